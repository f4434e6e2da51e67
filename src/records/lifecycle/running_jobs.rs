//! The jobs of this broker that may still publish extents: those of object compaction, log cleaning and repair.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use milepost_types::{ShardId, Slot};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JobNumber(u64);

#[derive(Debug, Clone, Default)]
pub(super) struct RunningJobs(Arc<Mutex<Jobs>>);

#[derive(Debug, Default)]
struct Jobs {
    next: JobNumber,
    /// The partitions that each job cleans.
    running: BTreeMap<(ShardId, JobNumber), Vec<Slot>>,
}

/// The job ends when this is dropped.
pub(super) struct RunningJob {
    jobs: RunningJobs,
    key: (ShardId, JobNumber),
}

impl RunningJobs {
    /// Call it before reading the state from which the job takes its pointers.
    pub fn begin(&self, shard: ShardId) -> RunningJob {
        let mut jobs = self.lock();
        let key = (shard, jobs.next);
        jobs.next.0 += 1;
        jobs.running.insert(key, Vec::new());
        RunningJob { jobs: self.clone(), key }
    }

    pub fn next_number(&self) -> JobNumber {
        self.lock().next
    }

    pub fn has_any_before(&self, shard: ShardId, end: JobNumber) -> bool {
        self.lock().running.range((shard, JobNumber(0))..(shard, end)).next().is_some()
    }

    pub fn cleaned_partitions(&self, shard: ShardId) -> Vec<Slot> {
        let jobs = self.lock();
        jobs.running.range((shard, JobNumber(0))..(shard, jobs.next)).flat_map(|(_, slots)| slots).copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Jobs> {
        self.0.lock().expect("no holder panics")
    }
}

impl RunningJob {
    /// No merge of these partitions begins until the job ends, because their passes would fail.
    pub fn set_cleaned_partitions(&self, slots: Vec<Slot>) {
        self.jobs.lock().running.insert(self.key, slots);
    }
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        self.jobs.lock().running.remove(&self.key);
    }
}
