//! Reads that have just ended with KAFKA_STORAGE_ERROR. The Java consumer repeats such a fetch without a pause.
//!
//! A response without records is held. One with the records of other partitions is not, so the error is remembered too. The cache
//! must not do that, because repair and compaction decide by what the store returns now.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use milepost_types::{ObjectId, Offset, Partition, PrunedMap};
use tokio::time::{Instant, sleep_until};

use crate::fetch::LoadError;

/// A failed read is repeated after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ReadStart {
    pub partition: Partition,
    pub offset: Offset,
    /// Of the first pointer, so that an error ends with a repair or a compaction.
    pub object: ObjectId,
}

#[derive(Default)]
pub struct FailedReads(Mutex<PrunedMap<ReadStart, (LoadError, Instant)>>);

impl FailedReads {
    /// An unavailable store is no error for the client, and has its own pauses.
    pub fn record(&self, start: ReadStart, error: LoadError) {
        if error != LoadError::Unavailable {
            let mut errors = self.errors();
            errors.prune_if_grown(|_, (_, at)| at.elapsed() < RETRY_PAUSE);
            errors.insert(start, (error, Instant::now()));
        }
    }

    /// The error to return instead of a read.
    pub fn recent(&self, start: &ReadStart) -> Option<LoadError> {
        self.errors().get(start).filter(|(_, at)| at.elapsed() < RETRY_PAUSE).map(|(error, _)| *error)
    }

    /// Holds a response that has only such errors. Not for all of a long wait, because other partitions may get records.
    pub async fn hold(deadline: Instant) {
        sleep_until(deadline.min(Instant::now() + RETRY_PAUSE)).await;
    }

    fn errors(&self) -> MutexGuard<'_, PrunedMap<ReadStart, (LoadError, Instant)>> {
        self.0.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_storage_error_is_remembered_for_a_second_and_only_for_its_read() {
        let (failed, partition) = (FailedReads::default(), Partition { topic: TopicId::ZERO, index: 0 });
        let start = ReadStart { partition, offset: Offset(5), object: ObjectId::default() };
        failed.record(start, LoadError::Unavailable);
        assert_eq!(failed.recent(&start), None);
        failed.record(start, LoadError::Refused);
        assert_eq!(failed.recent(&ReadStart { offset: Offset(6), ..start }), None);
        assert_eq!(failed.recent(&ReadStart { object: ObjectId { sequence: 1, ..start.object }, ..start }), None);
        FailedReads::hold(Instant::now() + Duration::from_millis(990)).await;
        assert_eq!(failed.recent(&start), Some(LoadError::Refused));
        let held = Instant::now();
        FailedReads::hold(held + 30 * RETRY_PAUSE).await;
        assert_eq!((failed.recent(&start), held.elapsed().as_secs()), (None, 1));
    }
}
