//! Reads a range of a partition with `read_committed`. Unlike a consumer, it also returns markers and aborted batches.

use std::cmp::Reverse;
use std::collections::{HashSet, VecDeque};
use std::ops::Range;

use anyhow::{Context, ensure};
use bytes::Bytes;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use milepost_reader::Isolation;
use milepost_records::lifecycle::log_cleaner::{MarkerType, marker_type};
use milepost_types::Offset;
use milepost_wire::batch::records::{self, INFLATED_BYTES_MAX, Record, RecordIter};
use milepost_wire::batch::{BatchError, BatchHeader, StoredBatch, split_any_format};
use milepost_wire::protocol::ErrorCode;

use super::logs::TopicLog;
use crate::kafka_client::check_error;

const FETCH_BYTES: i32 = 4 << 20;
const WAIT_MS: i32 = 500;
/// Consecutive ones, although the range has not ended.
const EMPTY_RESPONSES_MAX: u32 = 120;

pub(super) struct FetchedBatch {
    pub batch: StoredBatch,
    pub is_aborted: bool,
}

/// Skips batches without records, because Milepost returns only some of them.
pub(super) struct BatchScan<'a> {
    log: &'a TopicLog<'a>,
    index: i32,
    /// Advances if records are deleted meanwhile. The scan then continues after them.
    pub start: Offset,
    remaining: Range<Offset>,
    batches: VecDeque<FetchedBatch>,
    /// Of all fetched batches.
    pub record_count: i64,
}

impl<'a> BatchScan<'a> {
    /// The range must not end after the last stable offset.
    pub fn new(log: &'a TopicLog<'a>, index: i32, range: Range<Offset>) -> Self {
        BatchScan { log, index, start: range.start, remaining: range, batches: VecDeque::new(), record_count: 0 }
    }

    /// Afterwards there is a first batch, unless the range has ended.
    pub async fn fill(&mut self) -> anyhow::Result<()> {
        let mut empty_responses = 0;
        while self.batches.is_empty() && !self.remaining.is_empty() {
            let position = self.remaining.start;
            self.fetch().await?;
            empty_responses = if self.remaining.start == position { empty_responses + 1 } else { 0 };
            let subject = || self.log.subject(self.index);
            ensure!(empty_responses < EMPTY_RESPONSES_MAX, "{} returns no records at offset {position}", subject());
        }
        Ok(())
    }

    pub fn first(&self) -> Option<&FetchedBatch> {
        self.batches.front()
    }

    pub fn pop(&mut self) -> Option<FetchedBatch> {
        self.batches.pop_front()
    }

    async fn fetch(&mut self) -> anyhow::Result<()> {
        let (log, index, position) = (self.log, self.index, self.remaining.start);
        let partition = FetchPartition::default().with_partition(index).with_fetch_offset(position.0);
        let partitions = vec![partition.with_partition_max_bytes(FETCH_BYTES)];
        let request = FetchRequest::default()
            .with_max_wait_ms(WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(FETCH_BYTES)
            .with_isolation_level(Isolation::ReadCommitted as i8)
            .with_topics(vec![FetchTopic::default().with_topic_id(log.id).with_partitions(partitions)]);
        let fetching = log.send(index, &request, |mut response| {
            check_error(response.error_code, None)?;
            // A response to a throttled client has no partition.
            let data = response.responses.pop().and_then(|mut topic| topic.partitions.pop()).unwrap_or_default();
            if data.error_code == ErrorCode::OffsetOutOfRange.code() {
                return Ok(None);
            }
            check_error(data.error_code, None).map(|()| Some(data))
        });
        let Some(data) = fetching.await? else {
            let start = log.start(index).await?;
            ensure!(start > position, "{} was truncated, and ends before offset {position}", log.subject(index));
            (self.start, self.remaining.start) = (start, start);
            return Ok(());
        };
        self.start = self.start.max(Offset(data.log_start_offset));
        log.fetched_bytes.set(log.fetched_bytes.get() + data.records.as_ref().map_or(0, Bytes::len) as u64);
        let batches = split_batches(data, &mut self.remaining);
        self.batches = batches.with_context(|| format!("{} is damaged after offset {position}", log.subject(index)))?;
        self.record_count += self.batches.iter().map(|fetched| i64::from(fetched.batch.header().count)).sum::<i64>();
        Ok(())
    }
}

/// Returns the batches in `remaining`, and advances it.
fn split_batches(data: PartitionData, remaining: &mut Range<Offset>) -> Result<VecDeque<FetchedBatch>, BatchError> {
    let mut upcoming = data.aborted_transactions.unwrap_or_default();
    upcoming.sort_by_key(|transaction| Reverse(transaction.first_offset));
    let (mut aborted_producers, mut batches) = (HashSet::new(), VecDeque::new());
    // A copy, so that the batches do not use up the client's memory for responses.
    let mut rest = Bytes::copy_from_slice(&data.records.unwrap_or_default());
    while !remaining.is_empty() {
        let Some(batch) = split_any_format(&mut rest, INFLATED_BYTES_MAX)? else { break };
        let (header, last_offset) = (*batch.header(), batch.last_offset());
        while let Some(transaction) = upcoming.pop_if(|transaction| transaction.first_offset <= last_offset.0) {
            aborted_producers.insert(transaction.producer_id.0);
        }
        if header.attributes.is_control() && matches!(marker_type(&batch)?, MarkerType::Abort) {
            aborted_producers.remove(&header.producer.id);
        }
        let is_data = header.attributes.is_transactional() && !header.attributes.is_control();
        if header.count > 0 && last_offset >= remaining.start && header.base_offset < remaining.end {
            let is_aborted = is_data && aborted_producers.contains(&header.producer.id);
            batches.push_back(FetchedBatch { batch, is_aborted });
        }
        remaining.start = remaining.start.max(last_offset + 1);
    }
    Ok(batches)
}

pub(super) struct FetchedRecord {
    pub offset: Offset,
    pub header: BatchHeader,
    pub record: Record,
}

impl FetchedRecord {
    pub fn has_content_of(&self, other: &FetchedRecord) -> bool {
        let (own, other) = (&self.record, &other.record);
        (&own.key, &own.value, &own.headers) == (&other.key, &other.value, &other.headers)
    }
}

/// The records that a consumer returns.
pub(super) struct RecordScan<'a> {
    pub batches: BatchScan<'a>,
    range: Range<Offset>,
    current: Option<(BatchHeader, RecordIter)>,
}

impl<'a> RecordScan<'a> {
    pub fn new(log: &'a TopicLog<'a>, index: i32, range: Range<Offset>) -> Self {
        RecordScan { batches: BatchScan::new(log, index, range.clone()), range, current: None }
    }

    pub async fn next(&mut self) -> anyhow::Result<Option<FetchedRecord>> {
        let (log, index) = (self.batches.log, self.batches.index);
        let damaged = |at: &BatchHeader| format!("{} is damaged at offset {}", log.subject(index), at.base_offset);
        loop {
            if let Some((header, records)) = &mut self.current
                && let Some(record) = records.next().transpose().with_context(|| damaged(header))?
            {
                let offset = Offset(header.base_offset.0.saturating_add(record.offset_delta.into()));
                if self.range.contains(&offset) {
                    return Ok(Some(FetchedRecord { offset, header: *header, record }));
                }
                continue;
            }
            self.batches.fill().await?;
            let Some(FetchedBatch { batch, is_aborted }) = self.batches.pop() else { return Ok(None) };
            if !is_aborted && !batch.header().attributes.is_control() {
                let records = records::iter(batch.bytes(), INFLATED_BYTES_MAX);
                self.current = Some((*batch.header(), records.with_context(|| damaged(batch.header()))?));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::fetch_response::AbortedTransaction;
    use milepost_types::{LeaderEpoch, Producer};
    use milepost_wire::batch::build::{BatchOptions, NewRecord, batch, end_transaction_marker};

    use super::*;

    #[test]
    fn only_the_batches_between_the_start_of_an_aborted_transaction_and_its_marker_are_aborted() {
        let producer = Producer { id: 7, epoch: 0 };
        let options = BatchOptions { producer, transactional: true, ..BatchOptions::default() };
        let data = batch(&[NewRecord::value(b"v", 0)], &options);
        let marker = |commit| end_transaction_marker(producer, commit, LeaderEpoch(0), 0);
        let log = [data.clone(), marker(true), data.clone(), batch(&[], &options), marker(false), data.clone(), data];
        let mut bytes = Vec::new();
        for (offset, batch) in (0_i64..).zip(log) {
            let mut batch = [&offset.to_be_bytes()[..], &batch[8..]].concat();
            // The last offset delta of the empty batch.
            batch[23..27].fill(0);
            milepost_wire::batch::build::write_crc(&mut batch);
            bytes.extend(batch);
        }
        bytes.pop();
        let aborted = AbortedTransaction::default().with_producer_id(7.into()).with_first_offset(2);
        let data = PartitionData::default().with_records(Some(bytes.into()));
        let mut remaining = Offset(1)..Offset(9);
        let batches = split_batches(data.with_aborted_transactions(Some(vec![aborted])), &mut remaining).unwrap();
        let found: Vec<_> = batches.iter().map(|of| (of.batch.last_offset().0, of.is_aborted)).collect();
        assert_eq!(found, [(1, false), (2, true), (4, false), (5, false)]);
        assert_eq!(remaining.start, Offset(6));
    }
}
