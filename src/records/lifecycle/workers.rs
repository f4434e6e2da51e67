//! Chooses the brokers for the compaction jobs of a leader.
//!
//! The jobs of a window read the same objects, so they stay in one zone, whose caches load each object once. Zones get windows
//! in proportion to the bytes that they wrote, which they have without a GET. A busy zone is skipped.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use milepost_cluster::metadata::RootState;
use milepost_types::{BrokerId, FormatLevel};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::lifecycle::compaction_planner::CompactionJob;

/// A broker without a zone shares its cache with no other.
type Zone = Result<String, BrokerId>;

pub(super) struct Workers {
    local: BrokerId,
    /// For each worker. One with less memory makes further jobs wait.
    jobs_max: usize,
    workers: BTreeMap<BrokerId, Worker>,
    /// The bytes that each zone has written, less those that it was given.
    credits: BTreeMap<Zone, i64>,
    assignments: u64,
}

struct Worker {
    /// Each assignment has a clone.
    turns: Arc<Semaphore>,
    last_assignment: u64,
    paused_until: Instant,
}

/// Counts as load of the broker until it is dropped.
pub(super) struct Assignment {
    pub broker: BrokerId,
    pub turns: Arc<Semaphore>,
}

impl Workers {
    pub fn new(local: BrokerId, jobs_max: usize) -> Workers {
        Workers { local, jobs_max, workers: BTreeMap::new(), credits: BTreeMap::new(), assignments: 0 }
    }

    /// The number of jobs that can run at the same time.
    pub fn capacity(&self, view: &RootState) -> usize {
        self.jobs_max * self.available(view).len()
    }

    /// A broker for each job.
    pub fn assign_window(&mut self, view: &RootState, jobs: &[CompactionJob]) -> Vec<Assignment> {
        let zone_of = |id: BrokerId| view.broker(id).map(|b| b.zone.clone()).filter(|zone| !zone.is_empty()).ok_or(id);
        let mut zones: BTreeMap<Zone, Vec<BrokerId>> = BTreeMap::new();
        self.available(view).into_iter().for_each(|broker| zones.entry(zone_of(broker)).or_default().push(broker));
        let mut written: BTreeMap<BrokerId, i64> = BTreeMap::new();
        for pointer in jobs.iter().flat_map(|job| &job.inputs).flat_map(|input| &input.pointers) {
            *written.entry(pointer.object.broker).or_default() += pointer.stored_bytes() as i64;
        }
        let total: i64 = written.values().sum();
        written.into_iter().for_each(|(broker, bytes)| *self.credits.entry(zone_of(broker)).or_default() += bytes);
        let rank = |(zone, brokers): &(Zone, Vec<BrokerId>)| {
            let load: usize = brokers.iter().map(|broker| self.load(*broker).0).sum();
            (load / (brokers.len() * self.jobs_max), Reverse(self.credits.get(zone).copied().unwrap_or(0)))
        };
        let credit_max = total * zones.len() as i64;
        let (zone, brokers) = zones.into_iter().min_by_key(rank).expect("a broker is always available");
        *self.credits.entry(zone).or_default() -= total;
        // A zone that was down or busy does not make up for it.
        self.credits.values_mut().for_each(|credit| *credit = (*credit).clamp(-credit_max, credit_max));
        jobs.iter().map(|_| self.assign_among(&brokers)).collect()
    }

    /// For a job that no cache helps with.
    pub fn assign(&mut self, view: &RootState) -> Assignment {
        self.assign_among(&self.available(view))
    }

    pub fn assign_among(&mut self, brokers: &[BrokerId]) -> Assignment {
        let broker = *brokers.iter().min_by_key(|broker| self.load(**broker)).expect("not empty");
        let worker = self.workers.entry(broker).or_insert_with(|| Worker {
            turns: Arc::new(Semaphore::new(self.jobs_max)),
            last_assignment: 0,
            paused_until: Instant::now(),
        });
        self.assignments += 1;
        worker.last_assignment = self.assignments;
        Assignment { broker, turns: worker.turns.clone() }
    }

    pub fn pause(&mut self, broker: BrokerId, until: Instant) {
        self.workers.entry(broker).and_modify(|worker| worker.paused_until = until);
    }

    /// Never empty: this broker is the last resort, and the only one at format level 1.
    pub fn available(&self, view: &RootState) -> Vec<BrokerId> {
        let is_paused = |id| self.workers.get(&id).is_some_and(|worker| Instant::now() < worker.paused_until);
        let brokers = view.brokers().filter(|broker| view.is_in_service(broker) && !is_paused(broker.id));
        let brokers: Vec<BrokerId> = brokers.map(|broker| broker.id).collect();
        if brokers.is_empty() || view.format_level() < FormatLevel::SECOND { vec![self.local] } else { brokers }
    }

    /// The number of jobs, and when the broker got its last one.
    fn load(&self, broker: BrokerId) -> (usize, u64) {
        self.workers
            .get(&broker)
            .map_or((0, 0), |worker| (Arc::strong_count(&worker.turns) - 1, worker.last_assignment))
    }
}
