//! Finds the records that a share group gives up, and builds their dead letters (KIP-1191).

use std::collections::BTreeMap;

use bytes::Bytes;
use milepost_cluster::cache::Cache;
use milepost_records::fetch::LoadError;
use milepost_shard::PartitionState;
use milepost_shard::share::{DeadRange, DeadRanges, DeliveryRange};
use milepost_types::{Offset, Timestamp};
use milepost_wire::batch::build::{self, BatchOptions, NewRecord};
use milepost_wire::batch::records::{self, INFLATED_BYTES_MAX};
use milepost_wire::batch::{BatchHeader, HEADER_BYTES};

use crate::share_partition::pointers::select_pointers;
use crate::share_partition::read::read_acquired;
use crate::share_partition::wire::{AckBatch, AckType, AcquiredPartition, AcquiredRange};

/// For one batch of letters.
const LETTERS_MAX: usize = 2000;
const READ_BYTES_MAX: usize = 2 << 20;
/// The lengths and deltas of a record with its headers, at most.
const RECORD_OVERHEAD_BYTES: usize = 48;

/// `changed` are the ranges of the transition that these acknowledgements have caused.
pub(super) fn of_acknowledgements(acks: &[AckBatch], changed: &[DeliveryRange]) -> Vec<DeadRange> {
    let negative =
        acks.iter().flat_map(AckBatch::by_type).filter(|of| matches!(of.2, AckType::Reject | AckType::Release));
    let dead = negative.flat_map(|(first, last, ack)| {
        let overlapping = changed[changed.partition_point(|range| range.last_offset < first)..].iter();
        overlapping.take_while(move |range| range.first_offset <= last).filter(|range| range.is_terminal).map(
            move |range| {
                let (first_offset, last_offset) = (range.first_offset.max(first), range.last_offset.min(last));
                DeadRange {
                    records: DeliveryRange { first_offset, last_offset, ..*range },
                    is_rejected: ack == AckType::Reject,
                }
            },
        )
    });
    dead.collect()
}

/// The next letters of a group in a partition.
pub struct Letters {
    pub group: String,
    pub topic: String,
    pub partition: i32,
    /// In the order of their offsets.
    pub waiting: Vec<(Offset, DeadRange)>,
    /// The batches with their records, if those are copied.
    pub source: Option<Bytes>,
}

pub fn next_waiting(ranges: &DeadRanges) -> Vec<(Offset, DeadRange)> {
    let offsets = |range: DeadRange| {
        (range.records.first_offset.0..=range.records.last_offset.0).map(move |at| (Offset(at), range))
    };
    let mut previous = Offset(-1);
    // After a reset of the group, ranges can overlap.
    let ascends = |(offset, _): &(Offset, DeadRange)| std::mem::replace(&mut previous, *offset) < *offset;
    ranges.values().copied().flat_map(offsets).take_while(ascends).take(LETTERS_MAX).collect()
}

impl Letters {
    /// Loads `source`, and leaves the letters whose records do not fit for a later batch.
    ///
    /// # Errors
    /// The first record cannot be read now.
    pub async fn load(
        &mut self,
        cache: &Cache,
        partition: &PartitionState,
        read_committed: bool,
    ) -> Result<(), LoadError> {
        let mut wanted = AcquiredPartition::empty(partition.id);
        for &(offset, _) in self.waiting.iter().filter(|(offset, _)| *offset >= partition.log_start_offset) {
            let range = AcquiredRange { first_offset: offset, last_offset: offset, delivery_count: 0 };
            AcquiredRange::push_merged(&mut wanted.ranges, range);
        }
        let ranges = Vec::from_iter(wanted.ranges.iter().map(|range| (range.first_offset, range.last_offset)));
        wanted.set_pointers(select_pointers(partition, &ranges, u64::MAX, true).pointers, partition, read_committed);
        let data = read_acquired(cache, &wanted, READ_BYTES_MAX, true).await;
        let unread = data.acks.iter().find(|ack| ack.types == [AckType::NotDelivered]).map(|ack| ack.first_offset);
        let count = self.waiting.partition_point(|(offset, _)| unread.is_none_or(|unread| *offset < unread));
        if let Some(error) = data.load_error.filter(|error| count == 0 && *error != LoadError::Corrupt) {
            return Err(error);
        }
        self.waiting.truncate(count.max(1));
        self.source = Some(data.records.to_vec().into());
        Ok(())
    }

    /// Returns a batch with the first letters, at least one, and the ranges of their offsets. Decompresses `source`.
    pub fn into_batch(self, bytes_max: usize, timestamp: Timestamp) -> (Bytes, Vec<(Offset, Offset)>) {
        let mut source = source_records(self.source.clone().unwrap_or_default()).peekable();
        let (mut letters, mut written, mut bytes) = (Vec::new(), BTreeMap::new(), HEADER_BYTES);
        for &(offset, range) in &self.waiting {
            while source.next_if(|(at, _)| *at < offset).is_some() {}
            let mut content = source.next_if(|(at, _)| *at == offset).map(|(_, record)| [record.key, record.value]);
            let mut headers = self.headers(offset, range);
            // One record that cannot be copied must not stop the others.
            let is_too_large = HEADER_BYTES + size(&headers, content.as_ref()) > bytes_max;
            if self.source.is_some() && (content.is_none() || is_too_large) {
                let reason = if content.take().is_some() { "too large" } else { "deleted or unreadable" };
                headers.push(("__dlq.errors.not.copied", reason.to_owned()));
            }
            bytes += size(&headers, content.as_ref());
            if bytes > bytes_max && !letters.is_empty() {
                break;
            }
            // A slice would keep its whole decompressed batch in memory.
            letters.push((headers, content.unwrap_or_default().map(|field| field.map(|field| field.to_vec()))));
            written.insert(range.records.first_offset, offset);
        }
        let headers =
            letters.iter().map(|(of, _)| of.iter().map(|(name, text)| (name.as_bytes(), Some(text.as_bytes()))));
        let headers: Vec<Vec<_>> = headers.map(Vec::from_iter).collect();
        let records = letters.iter().zip(&headers).map(|((_, [key, value]), headers)| NewRecord {
            key: key.as_deref(),
            value: value.as_deref(),
            timestamp,
            headers,
        });
        (build::batch(&Vec::from_iter(records), &BatchOptions::default()), written.into_iter().collect())
    }

    /// Applications compare the messages, so they are Kafka's.
    fn headers(&self, offset: Offset, range: DeadRange) -> Vec<(&'static str, String)> {
        let cause = if range.is_rejected { "rejected by client" } else { "delivery count exceeded the threshold" };
        vec![
            ("__dlq.errors.topic", self.topic.clone()),
            ("__dlq.errors.partition", self.partition.to_string()),
            ("__dlq.errors.offset", offset.to_string()),
            ("__dlq.errors.group", self.group.clone()),
            ("__dlq.errors.delivery.count", range.records.delivery_count.to_string()),
            ("__dlq.errors.message", format!("Offset {cause}.")),
        ]
    }
}

fn size(headers: &[(&str, String)], content: Option<&[Option<Bytes>; 2]>) -> usize {
    let headers = headers.iter().map(|(name, text)| name.len() + text.len());
    RECORD_OVERHEAD_BYTES + headers.chain(content.into_iter().flatten().flatten().map(Bytes::len)).sum::<usize>()
}

/// Skips what cannot be decoded, which may be why a consumer has given it up.
fn source_records(mut batches: Bytes) -> impl Iterator<Item = (Offset, records::Record)> {
    let split = std::iter::from_fn(move || {
        let base_offset = Offset(i64::from_be_bytes(*batches.first_chunk()?));
        Some((base_offset, batches.split_to(BatchHeader::peek(&batches).ok()?.total_len)))
    });
    split.flat_map(|(base_offset, batch)| {
        let decoded = records::iter(&batch, INFLATED_BYTES_MAX).into_iter().flatten().map_while(Result::ok);
        decoded.map(move |record| (base_offset + i64::from(record.offset_delta), record))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_is_too_large_or_gone_gets_a_letter_without_its_value() {
        let source = [&[1; 3000][..], b"small"].map(|value| NewRecord::value(value, 0));
        let records =
            DeliveryRange { first_offset: Offset(0), last_offset: Offset(99), delivery_count: 1, is_terminal: true };
        let waiting = next_waiting(&[(Offset(0), DeadRange { records, is_rejected: true })].into());
        let source = Some(build::batch(&source, &BatchOptions::default()));
        let (batch, written) =
            Letters { group: "g".into(), topic: "t".into(), partition: 0, waiting, source }.into_batch(800, 0);
        assert!(batch.len() <= 800);
        assert_eq!(written, [(Offset(0), Offset(2))]);
        let found = source_records(batch).map(|(_, of)| of.value.or_else(|| of.headers[6].1.clone()).unwrap());
        assert_eq!(Vec::from_iter(found), ["too large", "small", "deleted or unreadable"]);
    }
}
