use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use milepost_shard::{BatchMetadata, PartitionBatches, ProducerSequence};
use milepost_storage::layout::{LayoutError, ObjectBuilder, SHARED_SLICE_BYTES_MIN, Seal, Section, SectionContents};
use milepost_storage::{CONCAT_BYTES_MIN, ChunkedBytes, concat_crc32c, crc32c};
use milepost_types::{Partition, ShardId, Slot, Timestamp, TopicId};
use milepost_wire::batch::{BatchPrefix, CRC_START};

use crate::commit::CommitResultSender;
use crate::upload::PendingBatch;

/// The bytes of an object, and its batches by shard.
pub struct AssembledObject {
    pub bytes: ChunkedBytes,
    /// The topic and the length of each section.
    pub topics: Vec<(TopicId, u64)>,
    pub shards: BTreeMap<ShardId, ShardBatches>,
}

/// The batches of one object for one shard.
#[derive(Default)]
pub struct ShardBatches {
    pub parts: Vec<PartitionBatches>,
    /// The partition of each element of `parts`.
    partitions: Vec<Partition>,
    /// One per batch, in the order of `parts`.
    pub result_senders: Vec<CommitResultSender>,
}

/// The batches of one partition.
#[derive(Default)]
struct PartitionGroup {
    slot: Slot,
    slices: Vec<Bytes>,
    prefixes: Vec<BatchPrefix>,
    batches: Vec<BatchMetadata>,
    result_senders: Vec<CommitResultSender>,
    record_count: u32,
    min_timestamp: Timestamp,
}

/// Combines the verified CRCs of adjacent batches into one checksum. Returns `None` for small batches, because reading their
/// bytes again is faster.
pub fn crc32c_of_batches(batches: &[BatchPrefix]) -> Option<u32> {
    let bytes: usize = batches.iter().map(BatchPrefix::total_len).sum();
    let parts = batches.iter().flat_map(|prefix| {
        [(crc32c(&prefix.0), CRC_START as u64), (prefix.crc(), (prefix.total_len() - CRC_START) as u64)]
    });
    (bytes >= batches.len() * CONCAT_BYTES_MIN).then(|| concat_crc32c(parts))
}

/// Orders the batches by shard and partition, keeps the order within a partition, and builds the object. It shares
/// the buffers of batches that allow this.
///
/// # Errors
/// The batches exceed the limits of the format, because the buffer was sealed too late.
pub fn assemble(
    pending: Vec<PendingBatch>,
    seal: Option<Seal>,
) -> Result<AssembledObject, (LayoutError, Vec<CommitResultSender>)> {
    let mut groups: BTreeMap<(ShardId, Partition), PartitionGroup> = BTreeMap::new();
    // The builder copies small batches itself.
    let needs_copy = |p: &PendingBatch| p.spare_bytes.is_none() && p.batch.bytes().len() >= SHARED_SLICE_BYTES_MIN;
    let mut copies =
        BytesMut::with_capacity(pending.iter().filter(|p| needs_copy(p)).map(|p| p.batch.bytes().len()).sum());
    let spare_bytes = pending.iter().filter_map(|p| p.spare_bytes).sum();
    for pending_batch in pending {
        let batch = &pending_batch.batch;
        let group = groups.entry((pending_batch.shard, pending_batch.partition)).or_default();
        let base_timestamp = batch.header().base_timestamp;
        let is_first = group.batches.is_empty();
        group.slot = pending_batch.slot;
        group.min_timestamp = if is_first { base_timestamp } else { group.min_timestamp.min(base_timestamp) };
        // The record counts of compressed batches are not verified and may be arbitrary.
        group.record_count = group.record_count.saturating_add(batch.count() as u32);
        group.batches.push(BatchMetadata {
            len: batch.bytes().len() as u32,
            offset_count: batch.count() as u32,
            max_timestamp: batch.max_timestamp(),
            sequence: pending_batch.sequence(),
        });
        group.slices.push(if needs_copy(&pending_batch) {
            copies.extend_from_slice(batch.bytes());
            copies.split().freeze()
        } else {
            batch.bytes().clone()
        });
        group.prefixes.push(BatchPrefix::of(batch.bytes()));
        group.result_senders.push(pending_batch.result_sender);
    }
    let mut builder = ObjectBuilder::with_seal(seal);
    for ((shard, partition), group) in &mut groups {
        let contents = SectionContents {
            shard: *shard,
            partition: *partition,
            crc32c: crc32c_of_batches(&group.prefixes),
            slices: std::mem::take(&mut group.slices),
            batch_count: group.batches.len() as u32,
            record_count: group.record_count,
            min_timestamp: group.min_timestamp,
            max_timestamp: group.batches.iter().map(|b| b.max_timestamp).max().unwrap_or(-1),
        };
        if let Err(e) = builder.push(contents) {
            return Err((e, groups.into_values().flat_map(|g| g.result_senders).collect()));
        }
    }
    let (bytes, sections) = builder.finish();
    let bytes = bytes.with_spare_bytes(spare_bytes);
    let topics = sections.iter().map(|section| (section.partition.topic, section.range.len)).collect();
    Ok(AssembledObject { bytes, topics, shards: by_shard(groups.into_values(), &sections) })
}

impl ShardBatches {
    /// Removes the batches for which `is_blocked` returns true, and returns their result senders. Splits a part where
    /// batches are removed, because the batches of a part are contiguous in the object.
    pub fn remove_blocked(
        &mut self,
        is_blocked: impl Fn(Partition, ProducerSequence) -> bool,
    ) -> Vec<CommitResultSender> {
        self.remove(|partition, batch, _| batch.sequence.is_some_and(|sequence| is_blocked(partition, sequence)))
    }

    pub fn remove(
        &mut self,
        matches: impl Fn(Partition, &BatchMetadata, &CommitResultSender) -> bool,
    ) -> Vec<CommitResultSender> {
        let parts = self.parts.iter().zip(&self.partitions);
        let batches = parts.flat_map(|(part, partition)| part.batches.iter().map(|batch| (*partition, batch)));
        if !batches.zip(&self.result_senders).any(|((partition, batch), sender)| matches(partition, batch, sender)) {
            return Vec::new();
        }
        let mut result_senders = std::mem::take(&mut self.result_senders).into_iter();
        let mut kept = ShardBatches::default();
        let mut removed = Vec::new();
        let parts = std::mem::take(&mut self.parts).into_iter().zip(std::mem::take(&mut self.partitions));
        for (part, partition) in parts {
            let mut start = part.start;
            let mut is_contiguous = false;
            for (batch, result_sender) in part.batches.into_iter().zip(result_senders.by_ref()) {
                let len = u64::from(batch.len);
                if matches(partition, &batch, &result_sender) {
                    removed.push(result_sender);
                    is_contiguous = false;
                } else {
                    if !is_contiguous {
                        kept.partitions.push(partition);
                        kept.parts.push(PartitionBatches { slot: part.slot, start, batches: Vec::new() });
                    }
                    kept.parts.last_mut().expect("pushed above").batches.push(batch);
                    kept.result_senders.push(result_sender);
                    is_contiguous = true;
                }
                start += len;
            }
        }
        *self = kept;
        removed
    }
}

fn by_shard(groups: impl Iterator<Item = PartitionGroup>, sections: &[Section]) -> BTreeMap<ShardId, ShardBatches> {
    let mut shards: BTreeMap<ShardId, ShardBatches> = BTreeMap::new();
    for (group, section) in groups.zip(sections) {
        let shard = shards.entry(section.shard).or_default();
        shard.partitions.push(section.partition);
        shard.parts.push(PartitionBatches { slot: group.slot, start: section.range.start, batches: group.batches });
        shard.result_senders.extend(group.result_senders);
    }
    shards
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milepost_types::Producer;

    use super::*;
    use crate::commit::InFlightBarrier;

    fn batch(producer: i64, len: u32) -> BatchMetadata {
        let producer = Producer { id: producer, epoch: 0 };
        let sequence = Some(ProducerSequence { producer, base_sequence: 0, transaction: None });
        BatchMetadata { len, offset_count: 1, max_timestamp: 0, sequence }
    }

    #[test]
    fn the_remaining_batches_keep_their_position_in_the_object() {
        let partition = Partition { topic: TopicId::ZERO, index: 0 };
        let batches = vec![batch(1, 10), batch(2, 20), batch(1, 30), batch(1, 40)];
        let parts = vec![PartitionBatches { slot: Slot(3), start: 100, batches }];
        let guard = Arc::new(InFlightBarrier::default()).enter();
        let result_senders = (0..4).map(|_| CommitResultSender::channel(&guard).0).collect();
        let mut shard = ShardBatches { parts, partitions: vec![partition], result_senders };
        assert!(shard.remove_blocked(|_, sequence| sequence.producer.id == 9).is_empty());
        assert_eq!(shard.parts.len(), 1);
        assert_eq!(shard.remove_blocked(|_, sequence| sequence.producer.id == 2).len(), 1);
        let remaining: Vec<(u64, usize)> = shard.parts.iter().map(|p| (p.start, p.batches.len())).collect();
        assert_eq!(remaining, [(100, 1), (130, 2)]);
        assert_eq!(shard.result_senders.len(), 3);
    }
}
