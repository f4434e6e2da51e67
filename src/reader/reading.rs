//! One read: Fetch requests, and the loads of the extents that they locate.
//!
//! ```text
//! remaining offsets ── Fetch ──▶ extents, of which the first are being loaded ──▶ caller
//!         ▲                 └──▶ records, which wait for these extents ─────────▶
//!         └── after a failed load, all that was not returned yet
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::error::with_causes;
use crate::lookup::{self, Location, Lookup};
use crate::{Chunk, Isolation, LoadError, ReadError, Reader, Topic};

const RESPONSE_BYTES: i32 = 16 << 20;
const PARTITION_BYTES: i32 = 4 << 20;
const WAIT_MS: i32 = 1000;
/// Consecutive responses without records, although the broker has some. A read without an end keeps waiting.
const EMPTY_RESPONSES_MAX: u32 = 120;
/// No object is longer.
const EXTENT_BYTES_MAX: u64 = 1 << 30;
/// After two failed loads in a row, the broker serves the records for this time. Each further failure adds as much.
const BUCKET_PAUSE: Duration = Duration::from_secs(60);
const INVALID_LOCATION: ReadError = ReadError::Unexpected("returned an invalid location");

#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct ReadBytes {
    pub from_bucket: u64,
    pub from_brokers: u64,
}

pub struct Reading<'a> {
    reader: &'a Reader,
    topic: Topic,
    isolation: Isolation,
    /// The offsets of each partition that were not fetched yet.
    remaining: BTreeMap<i32, Range<i64>>,
    extents: VecDeque<PendingExtent>,
    /// Of the latest response.
    records: Vec<Chunk>,
    /// The broker fills a response in the order of the request, so the next request begins after this partition.
    last_served: i32,
    /// The latest response had only locations, so the next one probably has more.
    may_fetch_ahead: bool,
    empty_responses: u32,
    failed_loads: u32,
    bucket_paused_until: Instant,
    bytes: ReadBytes,
}

struct PendingExtent {
    location: Location,
    offsets: Range<i64>,
    load: Option<JoinHandle<Result<Chunk, LoadError>>>,
}

impl Drop for PendingExtent {
    fn drop(&mut self) {
        self.load.iter().for_each(JoinHandle::abort);
    }
}

impl<'a> Reading<'a> {
    pub(crate) fn new(
        reader: &'a Reader,
        topic: Topic,
        remaining: BTreeMap<i32, Range<i64>>,
        isolation: Isolation,
    ) -> Self {
        Reading {
            reader,
            topic,
            isolation,
            remaining,
            extents: VecDeque::new(),
            records: Vec::new(),
            last_served: -1,
            may_fetch_ahead: false,
            empty_responses: 0,
            failed_loads: 0,
            bucket_paused_until: Instant::now(),
            bytes: ReadBytes::default(),
        }
    }

    /// The next chunks, or `None` at the end. The list may be empty, for example after a second without new records.
    /// A cancelled or failed call loses nothing.
    pub async fn next(&mut self) -> Result<Option<Vec<Chunk>>, ReadError> {
        if self.extents.is_empty() && self.records.is_empty() {
            if self.is_all_fetched() {
                return Ok(None);
            }
            let response = self.reader.retry(|| self.fetch(WAIT_MS)).await?;
            self.accept(response)?;
        }
        while self.start_loads() && !self.is_all_fetched() && std::mem::take(&mut self.may_fetch_ahead) {
            // An error is returned when it recurs, after the extents before it. Without any wait, the broker would
            // ask for a read index.
            drop(self.fetch(1).await.and_then(|response| self.accept(response)));
        }
        let Some(load) = self.extents.front_mut().and_then(|extent| extent.load.as_mut()) else {
            return Ok(Some(std::mem::take(&mut self.records)));
        };
        Ok(Some(match load.await.unwrap_or_else(|e| Err(e.into())) {
            Ok(chunk) => {
                self.bytes.from_bucket += self.extents.pop_front().map_or(0, |extent| extent.location.len);
                self.failed_loads = 0;
                vec![chunk]
            }
            Err(error) => {
                self.rewind(&error);
                Vec::new()
            }
        }))
    }

    /// Does nothing if the partition is already a part of this read.
    pub fn add_partition(&mut self, partition: i32, offsets: Range<i64>) {
        self.remaining.entry(partition).or_insert(offsets);
    }

    pub fn bytes(&self) -> ReadBytes {
        self.bytes
    }

    fn is_all_fetched(&self) -> bool {
        self.remaining.values().all(Range::is_empty)
    }

    /// Returns whether there is room for more.
    fn start_loads(&mut self) -> bool {
        let (config, isolation, mut bytes) = (&self.reader.config, self.isolation, 0);
        for (earlier, extent) in self.extents.iter_mut().enumerate() {
            bytes += extent.location.len;
            if earlier > 0 && (earlier >= config.loads_max || bytes > config.load_bytes_max) {
                return false;
            }
            if extent.load.is_none() {
                let (bucket, location, offsets) =
                    (self.reader.bucket.clone(), extent.location.clone(), extent.offsets.clone());
                extent.load = Some(tokio::spawn(async move {
                    Ok(Chunk::of_extent(&location, bucket.load(&location).await?, offsets, isolation)?)
                }));
            }
        }
        self.extents.len() < config.loads_max
    }

    /// The first extent has failed. The locations after it are as old, so all of them are looked up again.
    fn rewind(&mut self, error: &LoadError) {
        let Location { partition, key, .. } = &self.extents[0].location;
        self.last_served = partition - 1;
        self.bucket_paused_until = Instant::now() + BUCKET_PAUSE * self.failed_loads;
        if self.failed_loads > 0 {
            (self.reader.config.warn)(&format!(
                "reading through the broker: cannot load {key:?}: {}",
                with_causes(&**error)
            ));
        }
        self.failed_loads += 1;
        let extents = self.extents.drain(..).map(|extent| (extent.location.partition, extent.offsets.start));
        for (partition, start) in
            extents.chain(self.records.drain(..).map(|chunk| (chunk.partition, chunk.offsets.start)))
        {
            self.remaining.entry(partition).and_modify(|range| range.start = range.start.min(start));
        }
    }

    async fn fetch(&self, wait_ms: i32) -> Result<FetchResponse, ReadError> {
        let ranges = self.remaining.range(self.last_served + 1..).chain(self.remaining.range(..=self.last_served));
        let partitions = ranges.filter(|(_, range)| !range.is_empty()).map(|(index, range)| {
            FetchPartition::default()
                .with_partition(*index)
                .with_fetch_offset(range.start)
                .with_partition_max_bytes(PARTITION_BYTES)
        });
        let mut request = FetchRequest::default()
            .with_max_wait_ms(wait_ms)
            .with_min_bytes(1)
            .with_max_bytes(RESPONSE_BYTES)
            .with_isolation_level(self.isolation as i8)
            .with_topics(vec![
                FetchTopic::default().with_topic_id(self.topic.id).with_partitions(partitions.collect()),
            ]);
        let config = &self.reader.config;
        if config.reads_directly && Instant::now() >= self.bucket_paused_until {
            let lookup = Lookup {
                version: lookup::VERSION,
                bytes_min: config.extent_bytes_min,
                accepts_keys: config.bucket.is_some(),
            };
            request
                .unknown_tagged_fields
                .insert(lookup::TAG, serde_json::to_vec(&lookup).expect("it has no map").into());
        }
        let response = self.reader.send(&request).await?;
        ReadError::check(response.error_code, None, || format!("cannot read {}", self.topic.name))?;
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            let reason = match ResponseError::try_from_code(data.error_code) {
                Some(ResponseError::OffsetOutOfRange) => Some("records were deleted before they were read"),
                Some(ResponseError::UnknownTopicId) => Some("the topic was deleted"),
                _ => None,
            };
            ReadError::check(data.error_code, reason, || self.subject(data.partition_index))?;
        }
        Ok(response)
    }

    fn accept(&mut self, response: FetchResponse) -> Result<(), ReadError> {
        self.may_fetch_ahead = false;
        let field = response.unknown_tagged_fields.get(&lookup::TAG);
        let locations = field.map_or(Ok(Vec::new()), |json| serde_json::from_slice(json)).or(Err(INVALID_LOCATION))?;
        let (has_locations, mut is_behind) = (!locations.is_empty(), false);
        locations.into_iter().try_for_each(|location| self.add_extent(location))?;
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let index = data.partition_index;
            let wanted = self.remaining.get(&index).ok_or(ReadError::Unexpected("returned another partition"))?;
            let is_committed = self.isolation == Isolation::ReadCommitted;
            let log_end = if is_committed { data.last_stable_offset } else { data.high_watermark };
            is_behind |= wanted.start < log_end && wanted.end < i64::MAX;
            self.bytes.from_brokers += data.records.as_ref().map_or(0, |records| records.len() as u64);
            let chunk = Chunk::of_response(data, wanted);
            let chunk = chunk.map_err(|source| ReadError::Damaged { subject: self.subject(index), source })?;
            if !chunk.offsets.is_empty() {
                self.remaining.insert(index, chunk.offsets.end..wanted.end);
                self.last_served = if has_locations { self.last_served } else { index };
                self.records.push(chunk);
            }
        }
        self.may_fetch_ahead = has_locations && self.records.is_empty() && response.throttle_time_ms == 0;
        let is_stuck = is_behind && !has_locations && self.records.is_empty();
        self.empty_responses = if is_stuck { self.empty_responses + 1 } else { 0 };
        if self.empty_responses >= EMPTY_RESPONSES_MAX {
            return Err(ReadError::Unexpected("does not return the remaining records"));
        }
        Ok(())
    }

    fn add_extent(&mut self, location: Location) -> Result<(), ReadError> {
        let wanted = self.remaining.get_mut(&location.partition).ok_or(INVALID_LOCATION)?;
        if !(wanted.start..=location.last_offset).contains(&location.base_offset)
            || !(1..=EXTENT_BYTES_MAX).contains(&location.len)
        {
            return Err(INVALID_LOCATION);
        }
        let offsets = wanted.start..wanted.end.min(location.last_offset.saturating_add(1));
        if !offsets.is_empty() {
            (wanted.start, self.last_served) = (offsets.end, location.partition);
            self.extents.push_back(PendingExtent { location, offsets, load: None });
        }
        Ok(())
    }

    fn subject(&self, partition: i32) -> String {
        let offset = self.remaining.get(&partition).map_or(0, |range| range.start);
        format!("cannot read {}:{partition} from offset {offset}", self.topic.name)
    }
}
