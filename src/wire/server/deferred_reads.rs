//! The partitions whose records a Fetch response has left for a later request of the same connection.

use std::collections::HashMap;
use std::sync::Mutex;

use milepost_types::Partition;
use tokio::time::Instant;

/// Entries stay when a consumer stops fetching their partitions. Above this number, all are forgotten.
const PARTITIONS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub struct DeferredReads(Mutex<HashMap<Partition, Instant>>);

impl DeferredReads {
    /// Removes the entry of a partition. Returns since when its records are deferred.
    pub fn take(&self, partition: Partition) -> Option<Instant> {
        self.0.lock().expect("no holder panics").remove(&partition)
    }

    pub fn insert(&self, partition: Partition, since: Instant) {
        let mut deferred = self.0.lock().expect("no holder panics");
        if deferred.len() == PARTITIONS_MAX {
            deferred.clear();
        }
        deferred.insert(partition, since);
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    #[test]
    fn the_entry_above_the_limit_replaces_the_others() {
        let deferred = DeferredReads::default();
        let now = Instant::now();
        let partition = |index: usize| Partition { topic: TopicId::ZERO, index: index as i32 };
        (0..=PARTITIONS_MAX).for_each(|index| deferred.insert(partition(index), now));
        let taken = [0, PARTITIONS_MAX, PARTITIONS_MAX].map(|index| deferred.take(partition(index)));
        assert_eq!(taken, [None, Some(now), None]);
    }
}
