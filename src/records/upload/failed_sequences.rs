use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::shard::ProducerSequence;
use crate::types::{Partition, Producer, sequence_distance};

/// A failed sequence expires after this time: a producer that has continued through another broker may return.
const FAILED_FOR: Duration = Duration::from_secs(30);

/// The most failed sequences kept. Dropping one too early costs a held batch and a retry, but never the order.
const FAILED_MAX: usize = 65_536;

/// Producers with a batch that could not be stored. Their later batches are refused until the failed sequence is sent
/// again. So retries arrive in order, and no shard holds a batch that waits for one that was never stored.
pub struct FailedSequences {
    expires_after: Duration,
    failed: Mutex<HashMap<(Producer, Partition), FailedSequence>>,
}

#[derive(Clone, Copy)]
struct FailedSequence {
    base_sequence: i32,
    at: Instant,
}

impl Default for FailedSequences {
    fn default() -> Self {
        FailedSequences { expires_after: FAILED_FOR, failed: Mutex::default() }
    }
}

impl FailedSequences {
    /// Records that the batch with this sequence was not stored.
    pub fn add(&self, partition: Partition, sequence: ProducerSequence) {
        let mut failed = self.failed.lock().expect("no holder panics");
        if failed.len() >= FAILED_MAX {
            failed.clear();
        }
        let new = FailedSequence { base_sequence: sequence.base_sequence, at: Instant::now() };
        let lowest = failed.entry((sequence.producer, partition)).or_insert(new);
        // Objects fail in any order; the producer retries from the lowest sequence. Sequences wrap to 0.
        if sequence_distance(lowest.base_sequence, new.base_sequence) < 0 {
            lowest.base_sequence = new.base_sequence;
        }
        lowest.at = new.at;
    }

    /// Returns whether a new batch may be accepted. The failed sequence itself is accepted and clears the failure.
    pub fn admit(&self, partition: Partition, sequence: ProducerSequence) -> bool {
        let mut failed = self.failed.lock().expect("no holder panics");
        let key = (sequence.producer, partition);
        let Some(lowest) = failed.get(&key) else { return true };
        if lowest.base_sequence != sequence.base_sequence && lowest.at.elapsed() < self.expires_after {
            return false;
        }
        failed.remove(&key);
        true
    }

    /// Returns whether an earlier batch of the producer was not stored. For batches sealed before that failure.
    pub fn is_blocked(&self, partition: Partition, sequence: ProducerSequence) -> bool {
        let failed = self.failed.lock().expect("no holder panics");
        failed.get(&(sequence.producer, partition)).is_some_and(|lowest| lowest.at.elapsed() < self.expires_after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::TopicId;

    const PARTITION: Partition = Partition { topic: TopicId::ZERO, index: 0 };

    fn sequence(epoch: i16, base_sequence: i32) -> ProducerSequence {
        ProducerSequence { producer: Producer { id: 1, epoch }, base_sequence, transaction: None }
    }

    #[test]
    fn later_sequences_are_refused_until_the_failed_one_is_sent_again() {
        let failed = FailedSequences::default();
        failed.add(PARTITION, sequence(0, 7));
        failed.add(PARTITION, sequence(0, 5));
        assert!(!failed.admit(PARTITION, sequence(0, 9)));
        assert!(!failed.admit(PARTITION, sequence(0, 7)));
        assert!(failed.admit(PARTITION, sequence(1, 0)));
        assert!(failed.admit(Partition { index: 1, ..PARTITION }, sequence(0, 9)));
        assert!(failed.is_blocked(PARTITION, sequence(0, 9)));
        assert!(failed.admit(PARTITION, sequence(0, 5)));
        assert!(!failed.is_blocked(PARTITION, sequence(0, 9)));
        assert!(failed.admit(PARTITION, sequence(0, 7)));
    }

    #[test]
    fn the_lowest_sequence_may_stand_before_the_wrap_to_zero() {
        let failed = FailedSequences::default();
        failed.add(PARTITION, sequence(0, i32::MAX - 1));
        failed.add(PARTITION, sequence(0, 3));
        assert!(!failed.admit(PARTITION, sequence(0, 3)));
        assert!(failed.admit(PARTITION, sequence(0, i32::MAX - 1)));
    }

    #[test]
    fn failed_sequences_expire() {
        let failed = FailedSequences { expires_after: Duration::ZERO, ..FailedSequences::default() };
        failed.add(PARTITION, sequence(0, 5));
        assert!(failed.admit(PARTITION, sequence(0, 21)));
    }
}
