//! Merges adjacent batches of producers without idempotence, so that they share one batch pointer in the log.

use milepost_shard::{BatchMetadata, CommitResult, PartitionBatches};
use milepost_types::Offset;

use crate::commit::{CommitError, CommitResultSender};

/// One batch in the log, which may consist of several batches of clients. Has the senders of their results.
pub(super) struct MergedBatch {
    parts: Vec<MergedPart>,
    /// Its parts have [`Attempt`](crate::commit::Attempt)s, all on one connection.
    pub ends_with_request: bool,
    /// Whether the shard returns its right offset. Otherwise its producers get the offset -1.
    pub has_offset: bool,
}

struct MergedPart {
    /// Offset of the part relative to the base offset of the merged batch.
    offset_delta: u32,
    result_sender: CommitResultSender,
}

impl MergedBatch {
    /// Ends the wait of all producers, and returns whether parts are left that no producer would repeat.
    pub fn time_out(&mut self) -> bool {
        let waiting = self.parts.extract_if(.., |part| !part.result_sender.is_only_copy);
        waiting.for_each(|part| part.result_sender.send(Err(CommitError::OutcomeUnknown)));
        !self.parts.is_empty()
    }

    /// Whether retries may have overtaken all parts. Producers retry after [`MergedBatch::time_out`].
    pub fn is_outdated(&self) -> bool {
        self.ends_with_request && self.parts.iter().all(|part| part.result_sender.is_outdated())
    }

    pub fn mark_needs_archive(&self) {
        self.parts.iter().flat_map(|part| &part.result_sender.attempt).for_each(|attempt| attempt.mark_needs_archive());
    }

    /// Batches that may end at different times must stay apart.
    fn ends_like(&self, next: &CommitResultSender) -> bool {
        match (&self.parts[0].result_sender.attempt, &next.attempt) {
            (Some(first), Some(next)) => first.has_same_connection(next),
            (first, next) => first.is_none() && next.is_none(),
        }
    }

    pub fn send_result(self, result: Result<CommitResult, CommitError>) {
        for MergedPart { offset_delta, result_sender } in self.parts {
            let result_of_part = result.map(|result| match result {
                CommitResult::Appended { base_offset, append_time } => {
                    let base_offset = if self.has_offset { base_offset + i64::from(offset_delta) } else { Offset(-1) };
                    CommitResult::Appended { base_offset, append_time }
                }
                other => other,
            });
            result_sender.send(result_of_part);
        }
    }
}

/// Merges adjacent batches of a partition that have no sequences. Only batches with sequences are looked up one by one
/// later, to detect duplicates. A batch that ends with its request is merged only with those of its connection.
///
/// There must be one sender for each batch, in the same order. The returned [`MergedBatch`]es correspond to the batches
/// of the returned parts.
pub(super) fn merge_batches(
    parts: Vec<PartitionBatches>,
    result_senders: Vec<CommitResultSender>,
) -> (Vec<PartitionBatches>, Vec<MergedBatch>) {
    let mut result_senders = result_senders.into_iter();
    let mut merged_batches: Vec<MergedBatch> = Vec::new();
    let parts = parts.into_iter().map(|part| {
        let mut batches: Vec<BatchMetadata> = Vec::new();
        for (batch, result_sender) in part.batches.into_iter().zip(&mut result_senders) {
            let merged = batches.last().and_then(|last| Some((last.offset_count, merge(last, &batch)?)));
            let ends_with_request = result_sender.attempt.is_some();
            match merged.filter(|_| merged_batches.last().is_some_and(|last| last.ends_like(&result_sender))) {
                Some((offset_delta, merged)) => {
                    *batches.last_mut().expect("found above") = merged;
                    let last = merged_batches.last_mut().expect("one for each batch");
                    last.parts.push(MergedPart { offset_delta, result_sender });
                }
                None => {
                    batches.push(batch);
                    let parts = vec![MergedPart { offset_delta: 0, result_sender }];
                    merged_batches.push(MergedBatch { parts, ends_with_request, has_offset: true });
                }
            }
        }
        PartitionBatches { batches, ..part }
    });
    (parts.collect(), merged_batches)
}

fn merge(batch: &BatchMetadata, next: &BatchMetadata) -> Option<BatchMetadata> {
    if batch.sequence.is_some() || next.sequence.is_some() {
        return None;
    }
    Some(BatchMetadata {
        len: batch.len.checked_add(next.len)?,
        offset_count: batch.offset_count.checked_add(next.offset_count)?,
        max_timestamp: batch.max_timestamp.max(next.max_timestamp),
        ..*batch
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milepost_shard::{ProducerSequence, Rejection};
    use milepost_types::{Offset, Producer, Slot};

    use super::*;
    use crate::commit::InFlightBarrier;

    fn batch(len: u32, offset_count: u32, max_timestamp: i64) -> BatchMetadata {
        BatchMetadata { len, offset_count, max_timestamp, sequence: None }
    }

    fn idempotent_batch(base_sequence: i32) -> BatchMetadata {
        let producer = Producer { id: 7, epoch: 0 };
        let sequence = ProducerSequence { producer, base_sequence, transaction: None };
        BatchMetadata { sequence: Some(sequence), ..batch(10, 1, 0) }
    }

    #[test]
    fn adjacent_batches_without_sequences_are_merged_and_each_gets_its_own_offset() {
        let part = |slot, start, batches| PartitionBatches { slot, start, batches };
        let first_three = [batch(100, 2, 50), batch(30, 5, 40), batch(7, 1, 60)];
        let last_three = [idempotent_batch(0), idempotent_batch(1), batch(9, 1, 1)];
        let parts =
            vec![part(Slot(3), 0, [first_three, last_three].concat()), part(Slot(4), 156, vec![batch(11, 3, 9)])];
        let guard = Arc::new(InFlightBarrier::default()).enter();
        let (senders, mut receivers): (Vec<_>, Vec<_>) = (0..7).map(|_| CommitResultSender::channel(&guard)).unzip();
        let (merged_parts, merged_batches) = merge_batches(parts, senders);
        let expected = vec![
            part(Slot(3), 0, vec![batch(137, 8, 60), idempotent_batch(0), idempotent_batch(1), batch(9, 1, 1)]),
            part(Slot(4), 156, vec![batch(11, 3, 9)]),
        ];
        assert_eq!(merged_parts, expected);
        let appended = |base_offset| Ok(CommitResult::Appended { base_offset, append_time: None });
        let rejected = Ok(CommitResult::Rejected(Rejection::UnknownPartition));
        let results =
            [appended(Offset(1000)), appended(Offset(1008)), appended(Offset(1009)), appended(Offset(1010)), rejected];
        assert_eq!(merged_batches.len(), results.len());
        merged_batches.into_iter().zip(results).for_each(|(batch, result)| batch.send_result(result));
        let received: Vec<_> = receivers.iter_mut().map(|receiver| receiver.try_recv().unwrap()).collect();
        let offsets = [1000, 1002, 1007, 1008, 1009, 1010].map(|offset| appended(Offset(offset)));
        assert_eq!(received, [&offsets[..], &[rejected]].concat());
    }

    #[test]
    fn batches_are_not_merged_if_the_sum_would_overflow() {
        assert_eq!(merge(&batch(u32::MAX, 1, 0), &batch(1, 1, 0)), None);
        assert_eq!(merge(&batch(1, u32::MAX, 0), &batch(1, 1, 0)), None);
    }
}
