//! Decides which brokers are impaired, from their symptoms over time. Pure: the caller passes the time.
//!
//! Overload has the symptoms of a fault, and moves with the clients. So each eviction is checked by its result: **if a serving
//! broker is worse off than the evicted one, the eviction is undone.** The broker is then *reinstated*, and its idempotent producers are sent
//! back to it. While any broker is reinstated, no broker that still works is evicted. The metadata has this state, because the
//! evicted broker is often the controller.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milepost_base::simulated::has_mutant;
use milepost_types::BrokerId;
use tokio::time::Instant;

use crate::impairment::symptoms::{Observed, SILENT, Severity, Symptom, is_slow_beside, symptoms};
use crate::impairment::vitals::Vitals;
use crate::metadata::Impairment;

/// Longer than an election, and than the time between the probes of two brokers at the start or the end of an outage.
pub(super) const CONFIRM_TIME: Duration = Duration::from_secs(5);
/// The time without a symptom after which a broker returns.
const RECOVERY_TIME: Duration = Duration::from_secs(30);
/// The same, if it was impaired again within this time after its return.
const RELAPSE_TIME: Duration = Duration::from_secs(300);
/// A broker that goes silent again within this time is impaired immediately.
const FLAP_TIME: Duration = Duration::from_secs(60);
/// A broker stays reinstated for this time, and then until no broker is saturated.
const REINSTATED_TIME: Duration = Duration::from_secs(300);
/// Replaces [`CONFIRM_TIME`] for a stall of a reinstated broker. An overloaded one completes some work in this time.
const REINSTATED_STALL_TIME: Duration = Duration::from_secs(60);

/// The memory of one controller. The next one starts from the last [`Decision`], which is in the metadata.
#[derive(Debug, Default)]
pub(super) struct Judge(BTreeMap<BrokerId, History>);

#[derive(Debug, Default)]
struct History {
    sick_since: Option<Instant>,
    stalled_since: Option<Instant>,
    well_since: Option<Instant>,
    /// The last time at which it was silent, before the current symptoms.
    was_silent_at: Option<Instant>,
    silent_at: Option<Instant>,
    impaired_at: Option<Instant>,
    is_relapse: bool,
}

#[derive(Debug)]
pub(super) struct Decision {
    pub impaired: BTreeMap<BrokerId, Impairment>,
    pub reinstated: BTreeSet<BrokerId>,
}

/// A reason to keep a broker out of service.
struct Verdict<'a> {
    broker: &'a Observed,
    severity: Severity,
    impairment: Impairment,
}

impl Verdict<'_> {
    /// Whether the broker still serves.
    fn is_new(&self) -> bool {
        self.broker.impairment.is_none()
    }
}

impl Judge {
    pub fn decide(&mut self, brokers: &[Observed], now: Instant) -> Decision {
        self.0.retain(|id, _| brokers.iter().any(|broker| broker.id == *id));
        let mut symptoms = symptoms(brokers);
        let judge = |broker| {
            let &Observed { id, .. } = broker;
            self.0.entry(id).or_default().update(broker, symptoms.remove(&id), now)
        };
        let mut verdicts = Vec::from_iter(brokers.iter().filter_map(judge));
        let reinstated =
            if has_mutant("saturation") { BTreeSet::new() } else { check_evictions(brokers, &mut verdicts) };
        // The clients of one zone can slow down the brokers of the next.
        verdicts.sort_by_key(|verdict| (verdict.is_new(), verdict.severity == Severity::Slow));
        let first_zone = verdicts.first().map(|verdict| verdict.broker.zone.clone());
        verdicts
            .retain(|of| of.severity != Severity::Slow || !of.is_new() || Some(&of.broker.zone) == first_zone.as_ref());
        // If no broker would serve, those without a symptom return first, then the slow ones, then all.
        for weakest in [Severity::Recovering, Severity::Slow, Severity::Broken] {
            let is_out = |id| verdicts.iter().any(|verdict| verdict.broker.id == id);
            if brokers.iter().all(|broker| !broker.is_alive || broker.is_draining || is_out(broker.id)) {
                verdicts.retain(|verdict| verdict.severity > weakest);
            }
        }
        let impaired = verdicts.into_iter().map(|verdict| (verdict.broker.id, verdict.impairment)).collect();
        Decision { impaired, reinstated }
    }
}

/// Removes the verdicts that do not help, and returns the reinstated brokers.
fn check_evictions(brokers: &[Observed], verdicts: &mut Vec<Verdict>) -> BTreeSet<BrokerId> {
    let serving = brokers.iter().filter(|broker| broker.is_alive && broker.impairment.is_none());
    let serving = Vec::from_iter(serving.filter_map(|broker| broker.vitals.as_ref()));
    let is_saturated = serving.iter().any(|vitals| vitals.is_saturated);
    let may_be_overloaded = verdicts.iter().any(|verdict| verdict.is_new() && verdict.severity < Severity::Broken);
    // `symptoms` ignores erratic probes, and those of an evicted broker count as erratic after they have become fast.
    let has_faster_puts = |verdict: &Verdict| {
        let put_ms = |vitals: &Vitals| vitals.store.map(|[put, ..]| put);
        let loaded = serving.iter().filter(|vitals| vitals.is_storing).filter_map(|vitals| put_ms(vitals)).max();
        let own = verdict.broker.vitals.as_ref().and_then(put_ms);
        loaded.zip(own).is_some_and(|(loaded, own)| is_slow_beside(loaded, own))
    };
    let is_better_off = |verdict: &mut Verdict| match verdict.severity {
        Severity::Recovering => is_saturated || may_be_overloaded || has_faster_puts(verdict),
        Severity::Slow => is_saturated,
        Severity::Stalled | Severity::Broken => false,
    };
    // Load causes none of these faults, so their end is no evidence that an overload has moved.
    let may_be_load = |of: &Verdict| ![SILENT, Impairment::LINK, "clock"].contains(&of.impairment.cause.as_str());
    let undone = verdicts.extract_if(.., is_better_off).filter(|verdict| !verdict.is_new() && may_be_load(verdict));
    let mut reinstated = BTreeSet::from_iter(undone.map(|verdict| verdict.broker.id));
    let stays = |broker: &&Observed| {
        let is_out = verdicts.iter().any(|of| of.broker.id == broker.id && of.severity > Severity::Slow);
        broker.reinstated_for.is_some_and(|time| time < REINSTATED_TIME || is_saturated) && !is_out
    };
    reinstated.extend(brokers.iter().filter(stays).map(|broker| broker.id));
    verdicts.retain(|verdict| reinstated.is_empty() || !verdict.is_new() || verdict.severity > Severity::Slow);
    reinstated
}

impl History {
    fn update<'a>(&mut self, broker: &'a Observed, symptom: Option<Symptom>, now: Instant) -> Option<Verdict<'a>> {
        let is_within = |at: Option<Instant>, time| at.is_some_and(|at| now - at < time);
        if broker.impairment.is_some() {
            self.impaired_at = Some(now);
        } else {
            self.is_relapse = is_within(self.impaired_at, RELAPSE_TIME);
        }
        let is_stalled = symptom.as_ref().is_some_and(|symptom| symptom.severity == Severity::Stalled);
        self.stalled_since = is_stalled.then(|| self.stalled_since.unwrap_or(now));
        let Some(Symptom { impairment, mut severity }) = symptom else {
            self.sick_since = None;
            self.was_silent_at = self.silent_at;
            let needed = if self.is_relapse { RELAPSE_TIME } else { RECOVERY_TIME };
            let is_recovering = now - *self.well_since.get_or_insert(now) < needed;
            let impairment = broker.impairment.clone().filter(|_| is_recovering)?;
            return Some(Verdict { broker, severity: Severity::Recovering, impairment });
        };
        self.well_since = None;
        let is_silent = impairment.cause == SILENT;
        if is_silent {
            self.silent_at = Some(now);
        }
        let is_confirmed = now - *self.sick_since.get_or_insert(now) >= CONFIRM_TIME
            || (is_silent && is_within(self.was_silent_at, FLAP_TIME));
        // The text has numbers, and each change of it would be a root entry. After a silence, reports of links are outdated.
        let is_current = |current: &Impairment| {
            !is_confirmed || current.cause == impairment.cause || is_within(self.silent_at, CONFIRM_TIME) && !is_silent
        };
        let impairment = broker.impairment.clone().filter(is_current).or(is_confirmed.then_some(impairment))?;
        if broker.reinstated_for.is_some() && is_within(self.stalled_since, REINSTATED_STALL_TIME) {
            severity = Severity::Slow;
        }
        Some(Verdict { broker, severity, impairment })
    }
}
