use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Mutex;
use std::time::Duration;

use milepost_shard::ProducerSequence;
use milepost_types::{Partition, Producer, sequence_distance};
use tokio::time::Instant;

/// A failed sequence expires after this time: a producer that has continued through another broker may return.
const FAILED_FOR: Duration = Duration::from_secs(30);

/// The most failed sequences kept. Dropping one too early costs a held batch and a retry, but never the order.
const FAILED_MAX: usize = 65_536;

/// Producers with a batch that was not appended. The first attempts of their later batches are refused at once. So retries
/// arrive in order, and no shard holds a batch that waits for one that was never stored.
///
/// A producer repeats its oldest batch first. If it repeats a later one, it has given up the failed batch, or sent it to
/// another broker.
pub struct FailedSequences {
    expires_after: Duration,
    failed: Mutex<HashMap<(Producer, Partition), Failures>>,
}

/// The base sequences of a producer's batches that were refused. They wrap to 0.
#[derive(Clone, Copy)]
struct Failures {
    lowest: i32,
    highest: i32,
    at: Instant,
}

/// What [`FailedSequences::admit`] has decided about a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    Admitted,
    /// Admitted, and the producer will send no earlier batch again.
    Repeated,
    Refused,
}

impl Default for FailedSequences {
    fn default() -> Self {
        FailedSequences { expires_after: FAILED_FOR, failed: Mutex::default() }
    }
}

impl FailedSequences {
    /// Records that the batch with this sequence was not appended.
    pub fn add(&self, partition: Partition, sequence: ProducerSequence) {
        let mut failed = self.failed.lock().expect("no holder panics");
        if failed.len() >= FAILED_MAX {
            failed.clear();
        }
        let new = Failures { lowest: sequence.base_sequence, highest: sequence.base_sequence, at: Instant::now() };
        let failures = failed.entry((sequence.producer, partition)).or_insert(new);
        if failures.at.elapsed() >= self.expires_after {
            *failures = new;
        }
        // Objects fail in any order.
        if sequence_distance(failures.lowest, new.lowest) < 0 {
            failures.lowest = new.lowest;
        }
        if sequence_distance(failures.highest, new.highest) > 0 {
            failures.highest = new.highest;
        }
        failures.at = new.at;
    }

    /// Decides on a batch that has just arrived. A repetition clears the failures.
    pub fn admit(&self, partition: Partition, sequence: ProducerSequence) -> Admission {
        let mut failed = self.failed.lock().expect("no holder panics");
        let Entry::Occupied(mut entry) = failed.entry((sequence.producer, partition)) else {
            return Admission::Admitted;
        };
        let failures = entry.get_mut();
        if failures.at.elapsed() >= self.expires_after {
            entry.remove();
            Admission::Admitted
        } else if sequence_distance(failures.lowest, sequence.base_sequence) < 0 {
            Admission::Admitted
        } else if sequence_distance(failures.highest, sequence.base_sequence) > 0 {
            failures.highest = sequence.base_sequence;
            Admission::Refused
        } else {
            entry.remove();
            Admission::Repeated
        }
    }

    /// Returns whether an earlier batch of the producer was not appended. For batches sealed before that failure.
    pub fn is_blocked(&self, partition: Partition, sequence: ProducerSequence) -> bool {
        let failed = self.failed.lock().expect("no holder panics");
        failed.get(&(sequence.producer, partition)).is_some_and(|failures| {
            sequence_distance(failures.lowest, sequence.base_sequence) > 0 && failures.at.elapsed() < self.expires_after
        })
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::Admission::{Admitted, Refused, Repeated};
    use super::*;

    const PARTITION: Partition = Partition { topic: TopicId::ZERO, index: 0 };

    fn sequence(epoch: i16, base_sequence: i32) -> ProducerSequence {
        ProducerSequence { producer: Producer { id: 1, epoch }, base_sequence, transaction: None }
    }

    #[test]
    fn later_sequences_are_refused_until_the_failed_one_is_sent_again() {
        let failed = FailedSequences::default();
        failed.add(PARTITION, sequence(0, 7));
        failed.add(PARTITION, sequence(0, 5));
        assert_eq!(failed.admit(PARTITION, sequence(0, 9)), Refused);
        assert_eq!(failed.admit(PARTITION, sequence(0, 10)), Refused);
        assert_eq!(failed.admit(PARTITION, sequence(1, 0)), Admitted);
        assert_eq!(failed.admit(Partition { index: 1, ..PARTITION }, sequence(0, 9)), Admitted);
        assert!(failed.is_blocked(PARTITION, sequence(0, 9)));
        assert_eq!(failed.admit(PARTITION, sequence(0, 5)), Repeated);
        assert!(!failed.is_blocked(PARTITION, sequence(0, 9)));
        assert_eq!(failed.admit(PARTITION, sequence(0, 7)), Admitted);
    }

    #[test]
    fn a_failure_does_not_stop_earlier_sequences_or_its_own_retry() {
        let failed = FailedSequences::default();
        failed.add(PARTITION, sequence(0, 5));
        assert_eq!([4, 5, 6].map(|at| failed.is_blocked(PARTITION, sequence(0, at))), [false, false, true]);
        assert_eq!(failed.admit(PARTITION, sequence(0, 4)), Admitted);
        assert_eq!(failed.admit(PARTITION, sequence(0, 6)), Refused);
    }

    #[test]
    fn a_producer_that_has_given_up_the_failed_batch_continues_with_its_next_retry() {
        let failed = FailedSequences::default();
        failed.add(PARTITION, sequence(0, 5));
        let admissions = [6, 7, 6, 7].map(|at| failed.admit(PARTITION, sequence(0, at)));
        assert_eq!(admissions, [Refused, Refused, Repeated, Admitted]);
    }

    #[test]
    fn the_lowest_sequence_may_stand_before_the_wrap_to_zero() {
        let failed = FailedSequences::default();
        failed.add(PARTITION, sequence(0, i32::MAX - 1));
        failed.add(PARTITION, sequence(0, 3));
        assert!(failed.is_blocked(PARTITION, sequence(0, 3)));
        assert_eq!(failed.admit(PARTITION, sequence(0, 4)), Refused);
        assert_eq!(failed.admit(PARTITION, sequence(0, i32::MAX - 2)), Admitted);
        assert_eq!(failed.admit(PARTITION, sequence(0, i32::MAX - 1)), Repeated);
    }

    #[test]
    fn failed_sequences_expire() {
        let failed = FailedSequences { expires_after: Duration::ZERO, ..FailedSequences::default() };
        failed.add(PARTITION, sequence(0, 5));
        assert_eq!(failed.admit(PARTITION, sequence(0, 21)), Admitted);
    }
}
