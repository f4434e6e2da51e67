use std::collections::{HashSet, VecDeque};
use std::sync::Mutex;

use tokio::sync::Notify;

use crate::ObjectKey;
use crate::zonal::ZonalMetrics;

/// The most missing copies recorded per bucket: a quarter of an hour at ten objects per second. Comparisons find the
/// rest.
pub const MISSING_MAX: usize = 10_000;

/// Missing copies that writers and readers have noticed, per bucket, oldest first.
#[derive(Debug)]
pub struct MissingCopies {
    buckets: Vec<BucketQueue>,
    metrics: ZonalMetrics,
}

#[derive(Debug, Default)]
struct BucketQueue {
    keys: Mutex<MissingKeys>,
    added: Notify,
}

/// Keys in the order of their addition, each once.
#[derive(Debug, Default)]
struct MissingKeys {
    order: VecDeque<ObjectKey>,
    set: HashSet<ObjectKey>,
}

impl MissingCopies {
    pub fn new(buckets: usize, metrics: ZonalMetrics) -> MissingCopies {
        MissingCopies { buckets: (0..buckets).map(|_| BucketQueue::default()).collect(), metrics }
    }

    pub fn add(&self, bucket: usize, key: &ObjectKey) {
        let queue = &self.buckets[bucket];
        let mut keys = queue.keys.lock().expect("no holder panics");
        if keys.order.len() >= MISSING_MAX || !keys.set.insert(key.clone()) {
            return;
        }
        keys.order.push_back(key.clone());
        self.metrics.missing_copies.inc();
        queue.added.notify_one();
    }

    /// Waits until copies are missing, then takes at most `max` of them.
    pub async fn take(&self, bucket: usize, max: usize) -> Vec<ObjectKey> {
        let queue = &self.buckets[bucket];
        loop {
            let taken = queue.pop(max);
            if !taken.is_empty() {
                self.metrics.missing_copies.dec_by(taken.len() as i64);
                return taken;
            }
            queue.added.notified().await;
        }
    }

    #[cfg(test)]
    pub fn keys_of_bucket(&self, bucket: usize) -> Vec<ObjectKey> {
        self.buckets[bucket].keys.lock().unwrap().order.iter().cloned().collect()
    }
}

impl BucketQueue {
    fn pop(&self, max: usize) -> Vec<ObjectKey> {
        let mut keys = self.keys.lock().expect("no holder panics");
        let count = max.min(keys.order.len());
        let taken: Vec<ObjectKey> = keys.order.drain(..count).collect();
        for key in &taken {
            keys.set.remove(key);
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> ObjectKey {
        ObjectKey::parse(&format!("k/{number}")).unwrap()
    }

    #[tokio::test]
    async fn keys_are_recorded_once_and_up_to_the_limit() {
        let missing = MissingCopies::new(2, ZonalMetrics::default());
        missing.add(1, &key(0));
        missing.add(1, &key(0));
        (0..MISSING_MAX + 5).for_each(|number| missing.add(1, &key(number)));
        assert_eq!(missing.metrics.missing_copies.get(), MISSING_MAX as i64);
        assert_eq!(missing.take(1, 2).await, [key(0), key(1)]);
        missing.add(1, &key(0));
        assert_eq!(missing.keys_of_bucket(1).last(), Some(&key(0)));
        assert_eq!(missing.keys_of_bucket(0), []);
    }
}
