//! Compares the brokers at one moment.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::impairment::vitals::{DENIED_MS, FAILED_MS, SLOW_MS, STORE_OPERATIONS, Vitals};
use crate::metadata::Impairment;
use crate::simulated::has_mutant;
use crate::types::BrokerId;

/// A broker is slow only if another one is this many times as fast.
const FASTER_MIN: u32 = 4;
pub(super) const DISK: &str = "disk";
pub(super) const SILENT: &str = "silent";

/// A broker that has started, and has neither stopped nor exited.
#[derive(Debug, Clone)]
pub(super) struct Observed {
    pub id: BrokerId,
    pub zone: String,
    pub is_alive: bool,
    pub is_draining: bool,
    pub is_controller: bool,
    pub impairment: Option<Impairment>,
    pub vitals: Option<Vitals>,
}

#[derive(Debug, Clone)]
pub(super) struct Symptom {
    pub impairment: Impairment,
    /// The broker works, and may only be overloaded.
    pub is_slowness: bool,
}

fn symptom(cause: &str, text: String, is_slowness: bool) -> Symptom {
    Symptom { impairment: Impairment { cause: cause.to_owned(), text }, is_slowness }
}

pub(super) fn symptoms(brokers: &[Observed]) -> BTreeMap<BrokerId, Symptom> {
    let silent = || symptom(SILENT, "it has not responded to the controller".to_owned(), false);
    let of_broker = |broker: &Observed| {
        let reported = broker.vitals.as_ref().and_then(|vitals| own_symptom(vitals, brokers));
        Some((broker.id, reported.or_else(|| (!broker.is_alive).then(silent))?))
    };
    let mut found = brokers.iter().filter_map(of_broker).collect();
    while let Some((broker, peer)) = worst_linked(brokers, &found) {
        found.insert(broker, symptom(Impairment::LINK, format!("calls between it and broker {peer} fail"), false));
    }
    found
}

fn own_symptom(own: &Vitals, brokers: &[Observed]) -> Option<Symptom> {
    let if_worse = |latency: &dyn Fn(&Vitals) -> Option<u32>| {
        let able = brokers.iter().filter(|broker| broker.is_alive && !broker.is_draining);
        let best = able.filter_map(|broker| latency(broker.vitals.as_ref()?)).min()?;
        latency(own).filter(|ms| *ms >= SLOW_MS && *ms / FASTER_MIN >= best)
    };
    let slow = |cause: &str, subject: &str, ms: u32| match ms {
        FAILED_MS.. => symptom(cause, format!("its {subject} fail or hang"), false),
        _ => symptom(cause, format!("its {subject} take {ms} ms"), true),
    };
    let clock = own.clock_error_ms.map(|ms| {
        let error = humantime::format_duration(Duration::from_secs(ms.unsigned_abs() / 1000));
        symptom("clock", format!("its clock is {error} {}", if ms > 0 { "ahead" } else { "behind" }), false)
    });
    let cpu =
        if_worse(&|of| Some(of.pause_ms)).map(|ms| symptom("cpu", format!("its process pauses for {ms} ms"), true));
    // Like overload, this may move with the clients.
    let descriptors = if_worse(&|of| Some(FAILED_MS * u32::from(of.lacks_descriptors)))
        .map(|_| symptom("descriptors", "it has no free file descriptor".to_owned(), true));
    let disk = if_worse(&|of| Some(of.sync_ms)).map(|ms| slow(DISK, "syncs of the disk", ms));
    let is_saturated = own.is_saturated && !has_mutant("saturation");
    let store = STORE_OPERATIONS.iter().enumerate().filter_map(|(operation, name)| {
        let ms = if_worse(&|of| Some(of.store.filter(|_| of == own || !of.is_store_erratic)?[operation]))?;
        (!is_saturated || ms == DENIED_MS).then(|| slow("store", &format!("{name} requests to the object store"), ms))
    });
    // In this order, because each can cause the later ones.
    descriptors.or([clock, cpu, disk].into_iter().flatten().chain(store).min_by_key(|found| found.is_slowness))
}

/// The end of the most failed links between brokers without a symptom, and one of its peers. The zone with the most
/// comes first, because each shard needs brokers of two zones.
fn worst_linked(brokers: &[Observed], found: &BTreeMap<BrokerId, Symptom>) -> Option<(BrokerId, BrokerId)> {
    let remaining = || brokers.iter().filter(|broker| !found.contains_key(&broker.id));
    let fails = |from: &Observed, to: &Observed| from.vitals.as_ref().is_some_and(|of| of.unreachable.contains(&to.id));
    let peers_of = |broker| Vec::from_iter(remaining().filter(|peer| fails(broker, peer) || fails(peer, broker)));
    let failed: BTreeMap<_, _> = remaining().map(|broker| (broker.id, peers_of(broker))).collect();
    let ends = remaining().filter_map(|broker| {
        let peers = &failed[&broker.id];
        let in_zone = || brokers.iter().filter(|other| other.zone == broker.zone);
        let zone_links: usize = in_zone().filter_map(|end| failed.get(&end.id)).map(Vec::len).sum();
        let is_zone_chosen =
            in_zone().filter_map(|other| found.get(&other.id)).any(|of| of.impairment.cause == Impairment::LINK);
        let rank = (
            zone_links,
            is_zone_chosen,
            peers.len(),
            broker.impairment.is_some(),
            broker.is_draining,
            !broker.is_controller,
        );
        Some((rank, broker.id, peers.first()?.id))
    });
    ends.max().map(|(_, broker, peer)| (broker, peer))
}
