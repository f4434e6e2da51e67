//! Decides whether an object may share the frame of a request.

use milepost_storage::layout::SHARED_SLICE_BYTES_MIN;
use milepost_types::MemoryPermit;

use crate::upload::PendingBatch;

/// An object shares a buffer only if the bytes that it does not need are at most one in this many.
const SPARE_SHARE: usize = 4;

/// A buffer also has room for the first bytes of the next frame.
const LOOKAHEAD_BYTES: usize = 12;

/// The frame in which a Produce request was received.
pub struct ProduceFrame {
    pub bytes: usize,
    /// The memory charged for it.
    pub memory: MemoryPermit,
}

impl ProduceFrame {
    /// Lets one object share the large ones of these batches, if they fill most of the buffer. They keep all of it in memory,
    /// with the header, small and rejected batches, and those of other objects.
    pub(super) fn share_with_object(&self, batches: &mut [PendingBatch]) {
        let large_len =
            |pending: &PendingBatch| Some(pending.batch.bytes().len()).filter(|len| *len >= SHARED_SLICE_BYTES_MIN);
        let buffer_bytes = allocated_bytes(self.bytes + LOOKAHEAD_BYTES);
        let mut spare_bytes = buffer_bytes.saturating_sub(batches.iter().filter_map(large_len).sum());
        if spare_bytes <= buffer_bytes / SPARE_SHARE {
            for pending in batches.iter_mut().filter(|pending| large_len(pending).is_some()) {
                pending.spare_bytes = Some(std::mem::take(&mut spare_bytes));
            }
        }
    }
}

/// jemalloc has four sizes for each power of two.
fn allocated_bytes(bytes: usize) -> usize {
    bytes.next_multiple_of(bytes.next_power_of_two().div_ceil(8))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use milepost_types::{Partition, ShardId, Slot, TopicId};
    use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
    use milepost_wire::batch::{BatchRules, validate};

    use super::*;
    use crate::commit::{CommitResultSender, InFlightBarrier};
    use crate::upload::assemble;

    /// Builds an object from a frame with `other_bytes` and batches with values of these lengths. Returns whether the object
    /// keeps the frame in memory, and the KiB that the cache counts for it.
    fn object_of_frame(value_bytes: &[usize], other_bytes: usize) -> (bool, usize) {
        let build = |len: &usize| batch(&[NewRecord::value(&vec![7; *len], 5)], &BatchOptions::default());
        let records = value_bytes.iter().map(build).collect::<Vec<_>>().concat();
        let bytes = Bytes::from([&vec![0; other_bytes], &records[..]].concat());
        let in_flight = Arc::new(InFlightBarrier::default()).enter();
        let pending = |batch| PendingBatch {
            shard: ShardId(1),
            slot: Slot(0),
            partition: Partition { topic: TopicId::ZERO, index: 0 },
            batch,
            transaction: None,
            result_sender: CommitResultSender::channel(&in_flight).0,
            memory: Arc::new(()),
            spare_bytes: None,
        };
        let batches = validate(bytes.slice(other_bytes..), &BatchRules::default()).unwrap();
        let mut batches: Vec<PendingBatch> = batches.into_iter().map(pending).collect();
        ProduceFrame { bytes: bytes.len(), memory: Arc::new(()) }.share_with_object(&mut batches);
        let object = assemble(batches, None).ok().expect("within the limits of the format").bytes;
        assert!(object.to_bytes().starts_with(&records));
        (!bytes.is_unique(), object.memory_bytes() / 1024)
    }

    #[test]
    fn an_object_shares_a_frame_that_its_large_batches_fill_and_counts_its_whole_buffer() {
        assert_eq!(object_of_frame(&[16_000], 100), (true, 16));
        assert_eq!(object_of_frame(&[16_400], 100), (true, 20));
        assert_eq!(object_of_frame(&[60_000, 10, 60_000], 1000), (true, 128));
    }

    #[test]
    fn an_object_keeps_no_frame_in_memory_of_which_it_needs_only_a_part() {
        assert_eq!(object_of_frame(&[16_000], 5000), (false, 15));
        assert_eq!(object_of_frame(&[16_000, 8000, 16_000], 5000), (false, 39));
        assert_eq!(object_of_frame(&[4000; 10], 100), (false, 39));
    }
}
