//! Compares the brokers at one moment.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use milepost_base::simulated::has_mutant;
use milepost_types::BrokerId;

use crate::impairment::vitals::{DENIED_MS, FAILED_MS, SLOW_MS, STORE_OPERATIONS, Vitals};
use crate::metadata::Impairment;

/// A broker is slow only if another one is this many times as fast.
const FASTER_MIN: u32 = 4;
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
    /// The time since its eviction was undone.
    pub reinstated_for: Option<Duration>,
    pub vitals: Option<Vitals>,
}

#[derive(Debug, Clone)]
pub(super) struct Symptom {
    pub impairment: Impairment,
    pub severity: Severity,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// The symptom has ended.
    Recovering,
    /// The broker still works.
    Slow,
    /// Its disk or its store completes nothing. Overload can cause that for a while.
    Stalled,
    /// No load can cause it.
    Broken,
}

fn symptom(cause: &str, text: String, severity: Severity) -> Symptom {
    Symptom { impairment: Impairment { cause: cause.to_owned(), text }, severity }
}

pub(super) fn symptoms(brokers: &[Observed]) -> BTreeMap<BrokerId, Symptom> {
    let silent = || symptom(SILENT, "it has not responded to the controller".to_owned(), Severity::Broken);
    let of_broker = |broker: &Observed| {
        let reported = broker.vitals.as_ref().and_then(|vitals| own_symptom(vitals, brokers));
        Some((broker.id, reported.or_else(|| (!broker.is_alive).then(silent))?))
    };
    let mut found = brokers.iter().filter_map(of_broker).collect();
    while let Some((broker, peer)) = worst_linked(brokers, &found) {
        found.insert(
            broker,
            symptom(Impairment::LINK, format!("calls between it and broker {peer} fail"), Severity::Broken),
        );
    }
    found
}

pub(super) fn is_slow_beside(ms: u32, other_ms: u32) -> bool {
    ms >= SLOW_MS && ms / FASTER_MIN >= other_ms
}

fn own_symptom(own: &Vitals, brokers: &[Observed]) -> Option<Symptom> {
    let if_worse = |latency: &dyn Fn(&Vitals) -> Option<u32>| {
        let able = brokers.iter().filter(|broker| broker.is_alive && !broker.is_draining);
        let best = able.filter_map(|broker| latency(broker.vitals.as_ref()?)).min()?;
        latency(own).filter(|ms| is_slow_beside(*ms, best))
    };
    let slow = |cause: &str, subject: &str, ms: u32, if_failed: Severity| match ms {
        FAILED_MS.. => symptom(cause, format!("its {subject} fail or hang"), if_failed),
        _ => symptom(cause, format!("its {subject} take {ms} ms"), Severity::Slow),
    };
    let clock = own.clock_error_ms.map(|ms| {
        let error = humantime::format_duration(Duration::from_secs(ms.unsigned_abs() / 1000));
        symptom("clock", format!("its clock is {error} {}", if ms > 0 { "ahead" } else { "behind" }), Severity::Broken)
    });
    let cpu = if_worse(&|of| Some(of.pause_ms))
        .map(|ms| symptom("cpu", format!("its process pauses for {ms} ms"), Severity::Slow));
    // Like overload, this may move with the clients.
    let descriptors = if_worse(&|of| Some(FAILED_MS * u32::from(of.lacks_descriptors)))
        .map(|_| symptom("descriptors", "it has no free file descriptor".to_owned(), Severity::Slow));
    let disk = if_worse(&|of| Some(of.sync_ms)).map(|ms| slow("disk", "syncs of the disk", ms, Severity::Stalled));
    let is_saturated = own.is_saturated && !has_mutant("saturation");
    // A probe may fail because it waits behind uploads that succeed.
    let is_behind_uploads = own.is_storing && own.store.is_some_and(|[put, ..]| put >= SLOW_MS);
    let store = STORE_OPERATIONS.iter().enumerate().filter_map(|(operation, name)| {
        let ms = if_worse(&|of| Some(of.store.filter(|_| of == own || !of.is_store_erratic)?[operation]))?;
        let severity = match ms {
            DENIED_MS => Severity::Broken,
            _ if is_saturated => return None,
            _ if is_behind_uploads => Severity::Slow,
            _ => Severity::Stalled,
        };
        Some(slow("store", &format!("{name} requests to the object store"), ms, severity))
    });
    // In this order, because each can cause the later ones.
    descriptors.or([clock, cpu, disk].into_iter().flatten().chain(store).min_by_key(|found| Reverse(found.severity)))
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
