//! Decides which brokers are impaired, from their symptoms over time. Pure: the caller passes the time.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::impairment::symptoms::{DISK, Observed, SILENT, Symptom, symptoms};
use crate::metadata::Impairment;
use crate::simulated::has_mutant;
use crate::types::BrokerId;

/// Longer than an election, and than the time between the probes of two brokers at the start or the end of an outage.
pub(super) const CONFIRM_TIME: Duration = Duration::from_secs(5);
/// The time without a symptom after which a broker returns.
const RECOVERY_TIME: Duration = Duration::from_secs(30);
/// The same, if it was impaired again within this time after its return.
const RELAPSE_TIME: Duration = Duration::from_secs(300);
/// A broker that goes silent again within this time is impaired immediately.
const FLAP_TIME: Duration = Duration::from_secs(60);
/// For this time, a symptom that has moved with the clients does not take the broker out again.
const EXCUSE_TIME: Duration = Duration::from_secs(600);
/// Load can delay a sync for seconds. A longer one hangs.
const LOADED_SYNC_MS_MAX: u32 = 10_000;

/// The memory of one controller. The next one starts from the impairments in the metadata.
#[derive(Debug, Default)]
pub(super) struct Judge(BTreeMap<BrokerId, History>);

#[derive(Debug, Default)]
struct History {
    sick_since: Option<Instant>,
    well_since: Option<Instant>,
    /// The last time at which it was silent, before the current symptoms.
    was_silent_at: Option<Instant>,
    silent_at: Option<Instant>,
    impaired_at: Option<Instant>,
    is_relapse: bool,
    /// The cause of the last impairment that ended early because other brokers were overloaded, and the time of that end.
    excuse: Option<(String, Instant)>,
}

/// Ordered by the strength of the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Recovering,
    Slow,
    Failing,
}

type Judged<'a> = (&'a Observed, Verdict, Impairment);

impl Judge {
    /// The brokers that are impaired from now on.
    pub fn impaired(&mut self, brokers: &[Observed], now: Instant) -> BTreeMap<BrokerId, Impairment> {
        self.0.retain(|id, _| brokers.iter().any(|broker| broker.id == *id));
        let mut symptoms = symptoms(brokers);
        let mut verdicts = Vec::new();
        for broker in brokers {
            let verdict = self.0.entry(broker.id).or_default().update(broker, symptoms.remove(&broker.id), now);
            verdicts.extend(verdict.map(|(verdict, impairment)| (broker, verdict, impairment)));
        }
        self.return_to_overloaded(brokers, &mut verdicts, now);
        // Overload looks like slowness, and spreads with the moved clients. So slowness takes out no further zone.
        verdicts.sort_by_key(|(broker, verdict, _)| (broker.impairment.is_none(), *verdict == Verdict::Slow));
        let first_zone = verdicts.first().map(|(broker, ..)| broker.zone.clone());
        verdicts.retain(|(broker, verdict, _)| {
            *verdict != Verdict::Slow || broker.impairment.is_some() || Some(&broker.zone) == first_zone.as_ref()
        });
        // If no broker would serve, those without a symptom return first, then the slow ones, then all.
        for weakest in [Verdict::Recovering, Verdict::Slow, Verdict::Failing] {
            let is_out = |id| verdicts.iter().any(|(broker, ..)| broker.id == id);
            if brokers.iter().all(|broker| !broker.is_alive || broker.is_draining || is_out(broker.id)) {
                verdicts.retain(|(_, verdict, _)| *verdict > weakest);
            }
        }
        verdicts.into_iter().map(|(broker, _, impairment)| (broker.id, impairment)).collect()
    }

    /// Each eviction is a test. If the symptom ends there and appears at a serving broker, the load has caused it.
    fn return_to_overloaded(&mut self, brokers: &[Observed], verdicts: &mut Vec<Judged>, now: Instant) {
        let serving = brokers.iter().filter(|broker| broker.is_alive && broker.impairment.is_none());
        let is_saturated = serving.filter_map(|broker| broker.vitals.as_ref()).any(|vitals| vitals.is_saturated);
        let has_symptom = verdicts.iter().any(|(broker, ..)| broker.impairment.is_none());
        verdicts.retain(|(broker, verdict, impairment)| {
            let history = self.0.entry(broker.id).or_default();
            let is_excused = |(cause, at): &(String, Instant)| *cause == impairment.cause && now - *at < EXCUSE_TIME;
            let is_excused = history.excuse.as_ref().is_some_and(is_excused);
            let serves = match verdict {
                Verdict::Recovering => is_saturated || has_symptom,
                Verdict::Slow => is_saturated || is_excused,
                Verdict::Failing => {
                    let is_loaded = broker.vitals.as_ref().is_some_and(|vitals| vitals.sync_ms < LOADED_SYNC_MS_MAX);
                    is_excused && impairment.cause == DISK && is_loaded
                }
            };
            if serves && *verdict == Verdict::Recovering {
                history.excuse = Some((impairment.cause.clone(), now));
            }
            !serves || has_mutant("saturation")
        });
    }
}

impl History {
    fn update(&mut self, broker: &Observed, symptom: Option<Symptom>, now: Instant) -> Option<(Verdict, Impairment)> {
        let is_within = |at: Option<Instant>, time| at.is_some_and(|at| now - at < time);
        if broker.impairment.is_some() {
            self.impaired_at = Some(now);
        } else {
            self.is_relapse = is_within(self.impaired_at, RELAPSE_TIME);
        }
        let Some(Symptom { impairment, is_slowness }) = symptom else {
            self.sick_since = None;
            self.was_silent_at = self.silent_at;
            let needed = if self.is_relapse { RELAPSE_TIME } else { RECOVERY_TIME };
            let is_recovering = now - *self.well_since.get_or_insert(now) < needed;
            return broker.impairment.clone().filter(|_| is_recovering).map(|current| (Verdict::Recovering, current));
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
        Some((if is_slowness { Verdict::Slow } else { Verdict::Failing }, impairment))
    }
}
