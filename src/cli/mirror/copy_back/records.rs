//! Writes the committed records of a partition to the source.
//!
//! A request of a killed run may reach the source after the next run has read its end offset. So all runs are the same
//! idempotent producer: its id follows from the promotion, and its sequences follow from the offsets at the source. The source
//! then stores each record once, whichever request arrives first.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use bytes::Bytes;
use kafka_protocol::ResponseError::{DuplicateSequenceNumber, OutOfOrderSequenceNumber};
use milepost_base::kafka_client::requests::{check_produced, produce_request};
use milepost_client::BrokerError;
use milepost_types::{Offset, Producer, increment_sequence};
use milepost_wire::batch::TimestampType;
use milepost_wire::batch::build::{self, BatchOptions};
use milepost_wire::batch::records::Record;
use sha2::{Digest, Sha256};

use super::translation::Translation;
use crate::kafka_client::NO_RESULT;
use crate::mirror::logs::TopicPair;
use crate::mirror::scan::{FetchedRecord, RecordScan};

/// Before compression.
const BATCH_BYTES_MAX: i64 = 1 << 20;
/// At most the lengths and deltas of an encoded record, and those of a header.
const RECORD_OVERHEAD_BYTES: usize = 36;
const HEADER_OVERHEAD_BYTES: usize = 10;
/// Clusters assign producer ids from 0 on, so they never reach this one.
const PRODUCER_ID_MIN: i64 = 1 << 62;
/// While requests of another run arrive.
const ATTEMPTS_MAX: usize = 3;

pub(super) struct Copied {
    pub translation: Translation,
    /// The records that the source had before.
    pub found: u64,
}

/// The local records of a partition that follow the mirrored ones.
pub(super) struct NewRecords<'a> {
    pair: &'a TopicPair<'a>,
    index: i32,
    /// Where the mirrored records end.
    pub base: Offset,
    pub end: Offset,
    pub scan: RecordScan<'a>,
    translation: Translation,
    producer: Producer,
}

pub(super) async fn copy(pair: &TopicPair<'_>, index: i32, committed: BTreeSet<Offset>) -> anyhow::Result<Copied> {
    let is_overtaken = |e: &BrokerError| matches!(e.code, OutOfOrderSequenceNumber | DuplicateSequenceNumber);
    let mut attempts = 0;
    loop {
        let mut records = NewRecords::open(pair, index, committed.clone()).await?;
        records.skip_written().await?;
        let found = records.translation.record_count();
        attempts += 1;
        match records.write_remaining().await {
            Err(e) if attempts < ATTEMPTS_MAX && e.downcast_ref().is_some_and(is_overtaken) => {}
            result => return result.map(|()| Copied { translation: records.translation, found }),
        }
    }
}

/// Of all runs after one promotion.
pub(in crate::mirror) fn producer_id(pair: &TopicPair<'_>) -> i64 {
    let promoted_at = pair.report.promoted_at.unwrap_or_default();
    let hash = Sha256::new().chain_update(pair.copy.id.as_bytes()).chain_update(promoted_at.to_be_bytes());
    PRODUCER_ID_MIN + hash.finalize()[..7].iter().fold(0, |id, byte| id << 8 | i64::from(*byte))
}

impl<'a> NewRecords<'a> {
    pub async fn open(pair: &'a TopicPair<'a>, index: i32, committed: BTreeSet<Offset>) -> anyhow::Result<Self> {
        // A partition that was added after the promotion has no mirrored records.
        let base = pair.report.end_offsets.get(index as usize).copied().unwrap_or(Offset(0));
        let end = pair.copy.last_stable_offset(index).await?;
        let records = NewRecords {
            pair,
            index,
            base,
            end,
            scan: RecordScan::new(&pair.copy, index, base..end),
            translation: Translation::new(base, committed),
            producer: Producer { id: producer_id(pair), epoch: 0 },
        };
        records.check_start(pair.copy.start(index).await?)?;
        Ok(records)
    }

    fn check_start(&self, start: Offset) -> anyhow::Result<()> {
        let subject = || self.pair.copy.subject(self.index);
        ensure!(
            start <= self.base,
            "{} has lost offsets {} to {} since the promotion, by retention or deletion",
            subject(),
            self.base,
            start - 1
        );
        Ok(())
    }

    pub async fn next(&mut self) -> anyhow::Result<Option<FetchedRecord>> {
        let record = self.scan.next().await?;
        self.check_start(self.scan.batches.start)?;
        Ok(record.inspect(|record| self.translation.add(record.offset)))
    }

    /// Skips the records that an earlier run has written.
    ///
    /// # Errors
    /// The source has anything else after the mirrored records.
    pub async fn skip_written(&mut self) -> anyhow::Result<()> {
        let (source, index) = (&self.pair.source, self.index);
        let (subject, end) = (source.subject(index), source.high_watermark(index).await?);
        ensure!(source.last_stable_offset(index).await? >= end, "{subject} has an open transaction");
        ensure!(end >= self.base, "{subject} has lost records: it ends at offset {end}, the copy at {}", self.base);
        let late = |offset| format!("{subject} has late writes: offset {offset} is no record of this cluster");
        let mut written = RecordScan::new(source, index, self.base..end);
        while let Some(found) = written.next().await? {
            // The source may have cleaned or deleted records. Then the sequence shows that all of them were ours.
            let is_own = (found.header.producer, found.header.base_sequence)
                == (self.producer, self.sequence(found.header.base_offset));
            let expected = self.translation.next;
            ensure!(found.offset == expected || (found.offset > expected && is_own), late(expected));
            while self.translation.next < found.offset {
                self.next().await?.with_context(|| late(found.offset))?;
            }
            let local = self.next().await?.with_context(|| late(found.offset))?;
            let has_timestamp = found.header.attributes.timestamp_type() == TimestampType::LogAppendTime
                || found.record.timestamp == local.record.timestamp;
            ensure!(has_timestamp && found.has_content_of(&local), late(found.offset));
        }
        ensure!(self.translation.next == end, late(self.translation.next));
        Ok(())
    }

    fn sequence(&self, at_source: Offset) -> i32 {
        increment_sequence(0, (at_source - self.base) as u32)
    }

    async fn write_remaining(&mut self) -> anyhow::Result<()> {
        // The other half is for the header, and for compression that enlarges.
        let bytes_max = (self.pair.source.limit("max.message.bytes") / 2).clamp(0, BATCH_BYTES_MAX) as usize;
        let (mut first_offset, mut batch, mut bytes) = (self.translation.next, Vec::new(), 0);
        loop {
            let next = self.next().await?;
            if !batch.is_empty() && next.as_ref().is_none_or(|next| bytes + size(&next.record) > bytes_max) {
                self.write(first_offset, &batch).await?;
                first_offset += batch.len() as i64;
                (batch, bytes) = (Vec::new(), 0);
            }
            let Some(next) = next else { return Ok(()) };
            bytes += size(&next.record);
            batch.push(next);
        }
    }

    async fn write(&self, first_offset: Offset, records: &[FetchedRecord]) -> anyhow::Result<()> {
        let source = &self.pair.source;
        let options =
            BatchOptions { producer: self.producer, base_sequence: self.sequence(first_offset), ..Default::default() };
        let request = produce_request(&source.name, vec![(self.index, encode(records, options)?)]);
        let writing = source.send(self.index, &request, |mut response| {
            let result = response.responses.pop().and_then(|mut of| of.partition_responses.pop()).context(NO_RESULT)?;
            check_produced(&result)?;
            let offset = Offset(result.base_offset);
            ensure!(
                offset == first_offset,
                "late writes: records got offset {offset} instead of {first_offset}, because another producer writes"
            );
            Ok(())
        });
        writing.await
    }
}

/// With the codec that the first record had. So a record that was only accepted with compression fits again.
pub(super) fn encode(records: &[FetchedRecord], options: BatchOptions) -> anyhow::Result<Bytes> {
    let codec = records.first().context("a batch needs a record")?.header.attributes.codec()?;
    Ok(build::batch_of(records.iter().map(|fetched| &fetched.record), &BatchOptions { codec, ..options }))
}

/// At least its size in a batch without compression.
pub(super) fn size(record: &Record) -> usize {
    let length = |field: &Option<Bytes>| field.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|(key, value)| HEADER_OVERHEAD_BYTES + key.len() + length(value));
    RECORD_OVERHEAD_BYTES + length(&record.key) + length(&record.value) + headers.sum::<usize>()
}
