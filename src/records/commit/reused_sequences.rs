//! Finds new transactional batches that look like retries.
//!
//! When librdkafka aborts a transaction, it drops the batches that wait for a retry. It uses their sequences again in
//! the same epoch, although they may have been appended. Apply takes the new batches for duplicates. If they were
//! acknowledged, their transaction would be committed without them.
//!
//! Only the leader's response changes. The results of apply are replicated state, which all releases must agree on.

use milepost_cluster::replica::LocalShard;
use milepost_shard::{BatchMetadata, CommitResult, ObjectAppend, Rejection};
use milepost_types::Offset;

pub(super) fn has_transactional_batch(append: &ObjectAppend) -> bool {
    append.parts.iter().flat_map(|part| &part.batches).any(|batch| transactional_producer_id(batch).is_some())
}

/// Rejects each transactional duplicate, unless its original is in the producer's open transaction.
/// `shard` must have applied `append`.
pub(super) fn reject_reused_sequences(shard: &LocalShard, append: &ObjectAppend, results: &mut [CommitResult]) {
    let batches = append.parts.iter().flat_map(|part| part.batches.iter().map(move |batch| (part.slot, batch)));
    for ((slot, batch), result) in batches.zip(results) {
        let Some(id) = transactional_producer_id(batch) else { continue };
        // If the original is forgotten, five later batches have followed it. The oldest of them stands in for it.
        let is_in_open_transaction = |offset: Option<Offset>| {
            let found = shard.replica().read(|state| {
                let producer = state.partition_in_slot(slot)?.producer(id)?;
                let offset = offset.or(producer.recent_batches.front().map(|oldest| oldest.base_offset))?;
                Some(offset >= producer.open_transaction?.first_offset)
            });
            found == Some(true)
        };
        match *result {
            // librdkafka aborts, and continues with the sequence after this batch.
            CommitResult::Duplicate { base_offset, .. } if !is_in_open_transaction(Some(base_offset)) => {
                *result = CommitResult::Rejected(Rejection::InvalidTxnState);
            }
            // Kafka returns the same error (`ProducerAppendInfo.checkSequence`).
            CommitResult::Rejected(Rejection::DuplicateSequence) if !is_in_open_transaction(None) => {
                *result = CommitResult::Rejected(Rejection::OutOfOrderSequence);
            }
            _ => {}
        }
    }
}

fn transactional_producer_id(batch: &BatchMetadata) -> Option<i64> {
    batch.sequence.filter(|sequence| sequence.transaction.is_some()).map(|sequence| sequence.producer.id)
}
