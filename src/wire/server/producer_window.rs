//! Detects a producer whose window, the requests that it may have in flight, limits its rate.
//!
//! Clients do not send their settings. So the window is the largest number of requests that a connection had in progress,
//! and batches are full if nearly every request has one of the largest or the default size, for the same partition, or if
//! requests have no room for more. docs/clients.md has the windows of clients.
//!
//! A limited producer shows how much its window holds. From then on, its rate tells whether the bucket would limit it. The storage class
//! `auto` needs that, because the window is rarely full on the journal.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::batch::{BatchHeader, Codec, HEADER_BYTES, varint};
use crate::protocol::TopicRef;
use crate::protocol::produce::ProduceRequest;

/// A period ends when it has reached both.
const PERIOD_MIN: Duration = Duration::from_secs(5);
const PERIOD_REQUESTS_MIN: u64 = 20;
/// Default settings are recognized after a few round trips, before the application notices the limit.
const BRIEF_PERIOD_MIN: Duration = Duration::from_millis(250);
const BRIEF_PERIOD_REQUESTS_MIN: u64 = 3;
/// The usual latency of a request that waits for the bucket. A verdict from outside of this range is scaled to it.
const BUCKET_SECONDS: (f64, f64) = (0.1, 0.2);
/// Slower responses are a sign of overload, which the journal would only spread.
const HEALTHY_LATENCY_MAX: Duration = Duration::from_secs(1);
/// A producer needs the journal at this part of its ceiling.
const CEILING_SHARE: f64 = 0.8;
/// A ceiling changes with the number of busy partitions, so it is measured again.
const CEILING_AGE_MAX: Duration = Duration::from_secs(3600);
/// The default of most clients, and the maximum for idempotent ones.
const USUAL_WINDOW: usize = 5;
/// With faster responses, the window would limit the producer with any broker.
const LATENCY_MIN: Duration = Duration::from_millis(20);
/// The default `batch.size` of Java and kafka-python, which estimate the size of a batch.
const DEFAULT_BATCH_BYTES: usize = 16 << 10;
const ESTIMATE_ERROR_BYTES: usize = 1 << 10;
/// The default `max.request.size` of Java and kafka-python.
const DEFAULT_REQUEST_BYTES: usize = 1 << 20;
/// About half of the default `max.message.bytes`. Batches of this size cannot grow much.
const LARGE_BATCH_BYTES: u64 = 500_000;
/// Batches are full if their mean size is this part of the largest one, or if this part of them has reached the default size.
const FULL_BATCH_SHARE: f64 = 0.85;
/// The part of the time in which the window has to be full, and the part of the requests that have to be full.
const WAITING_SHARE: f64 = 0.6;
/// A producer that pauses, as it does to commit a transaction, has requests in progress for at least this part of the time.
const BUSY_SHARE: f64 = 0.3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WindowCause {
    /// Larger batches would carry more records.
    FullBatches,
    /// Partitions wait for each other, as in librdkafka with idempotence.
    OnePartitionPerRequest,
}

impl WindowCause {
    pub const ALL: [WindowCause; 2] = [WindowCause::FullBatches, WindowCause::OnePartitionPerRequest];

    /// The value of the label `cause` in metrics.
    pub fn name(self) -> &'static str {
        match self {
            WindowCause::FullBatches => "full_batches",
            WindowCause::OnePartitionPerRequest => "one_partition_per_request",
        }
    }
}

/// The window that has limited a connection.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct WindowLimit {
    pub cause: WindowCause,
    pub requests: usize,
    /// The mean of the largest batch of each request.
    pub batch_bytes: u64,
    pub latency_seconds: f64,
    /// Five requests in flight have reached the default `max.request.size`, so larger batches would not help.
    #[serde(default)]
    pub has_full_requests: bool,
}

impl WindowLimit {
    /// The client's setting that ends the limit. `None` if a larger `batch.size` would not help.
    pub fn client_setting(&self) -> Option<&'static str> {
        match (self.cause, self.batch_bytes) {
            (WindowCause::FullBatches, _) if self.has_full_requests => None,
            (WindowCause::FullBatches, ..100_000) => Some("batch.size=262144"),
            (WindowCause::FullBatches, ..LARGE_BATCH_BYTES) => Some("batch.size=1000000"),
            (WindowCause::FullBatches, _) => None,
            (WindowCause::OnePartitionPerRequest, _) => Some("enable.idempotence=false"),
        }
    }
}

/// The result of a period.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Verdict {
    pub window: WindowLimit,
    /// Set if the window would limit the producer, but the storage class `auto` prevents that.
    pub journal_bytes_per_second: Option<f64>,
}

/// The most that a connection can send to the bucket.
#[derive(Debug, Clone, Copy)]
struct Ceiling {
    window: WindowLimit,
    requests_per_second: f64,
    bytes_per_second: f64,
    measured_at: Instant,
}

/// A Produce request, and its largest batch.
#[derive(Debug, Clone, Copy, Default)]
struct RequestShape {
    partitions: usize,
    bytes: usize,
    /// The partition that seems to have a backlog. Hashes differ between partitions, except for rare collisions.
    partition_hash: u32,
    /// The size of this partition's batch.
    partition_bytes: usize,
    /// This partition's batch in the previous request was full by the default `batch.size`.
    follows_full_batch: bool,
    batch_bytes: usize,
    records: i32,
    is_idempotent: bool,
}

impl RequestShape {
    /// Keeps the partition of the previous request if its batch is nearly the largest, or follows a full batch.
    fn of(request: &ProduceRequest, previous: &RequestShape) -> Option<RequestShape> {
        let batches = request.topics.iter().flat_map(|topic| {
            let name: &[u8] = match &topic.topic {
                TopicRef::Name(name) => name.as_bytes(),
                TopicRef::Id(id) => id.as_bytes(),
            };
            let name_hash = name.iter().fold(0u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(u32::from(*byte)));
            topic
                .partitions
                .iter()
                .map(move |partition| (name_hash.rotate_left(16) ^ partition.index as u32, &partition.records))
        });
        let (largest_hash, largest) = batches.clone().max_by_key(|(_, records)| records.len())?;
        let header = BatchHeader::peek(largest).ok()?;
        let same_partition = batches.clone().find(|(hash, _)| *hash == previous.partition_hash);
        let follows_full_batch = same_partition.is_some_and(|(_, batch)| follows_full(batch, previous.partition_bytes));
        let (partition_hash, partition_batch) = same_partition
            .filter(|(_, batch)| follows_full_batch || batch.len() as f64 >= FULL_BATCH_SHARE * largest.len() as f64)
            .unwrap_or((largest_hash, largest));
        Some(RequestShape {
            partitions: batches.clone().count(),
            bytes: batches.map(|(_, records)| records.len()).sum(),
            partition_hash,
            partition_bytes: partition_batch.len(),
            follows_full_batch,
            batch_bytes: header.total_len,
            records: header.count,
            is_idempotent: header.producer.id >= 0,
        })
    }
}

/// Returns whether the first record of `batch` did not fit into the batch before it, with the default `batch.size`.
/// Java sends 2 KB as a full batch if the next record has 15 KB.
fn follows_full(batch: &[u8], previous_bytes: usize) -> bool {
    let Ok(header) = BatchHeader::peek(batch) else { return false };
    let first_record_bytes = match header.attributes.codec() {
        Ok(Codec::None) => varint::get_i32(&mut &batch[HEADER_BYTES..]).unwrap_or(0).max(0) as usize,
        _ => batch.len() / header.count.max(1) as usize,
    };
    let has_default_size = header.count == 1 || batch.len() <= DEFAULT_BATCH_BYTES + ESTIMATE_ERROR_BYTES;
    has_default_size && previous_bytes + first_record_bytes > DEFAULT_BATCH_BYTES - ESTIMATE_ERROR_BYTES
}

/// The requests of one connection during some seconds.
#[derive(Debug, Default)]
struct Period {
    seconds: f64,
    /// With any request in progress, and with [`USUAL_WINDOW`] of them.
    busy_seconds: f64,
    full_seconds: f64,
    /// The sum of the durations of all requests.
    request_seconds: f64,
    requests: u64,
    bytes: u64,
    /// The bytes that only the window has kept on the journal.
    journal_bytes: u64,
    in_flight_max: usize,
    /// Whether the client can put several partitions into a request. It stays set in later periods.
    joins_partitions: bool,
    /// A request with several partitions has exceeded the default `max.request.size`, so the client allows more.
    has_larger_requests: bool,
    /// The requests that would exceed the default `max.request.size` with one more batch like their largest.
    without_room_for_batch: u64,
    /// The requests that would exceed it with one more record.
    without_room_for_record: u64,
    partition_changes: u64,
    /// The requests that keep their partition, although its batch is not nearly the largest.
    short_batches: u64,
    batch_bytes_sum: u64,
    batch_bytes_max: usize,
    /// The largest batch with several records. A single record may exceed any `batch.size`.
    multi_record_bytes_max: usize,
    /// Counts requests that follow a full batch, or in which one more record would take the largest batch past the default `batch.size`.
    at_default_batch_size: u64,
    records_max: i32,
    is_idempotent: bool,
}

impl Period {
    fn add(&mut self, request: &RequestShape, in_flight: usize, has_other_partition: bool) {
        self.requests += 1;
        self.bytes += request.bytes as u64;
        self.in_flight_max = self.in_flight_max.max(in_flight);
        self.joins_partitions |= request.partitions > 1;
        self.has_larger_requests |= request.partitions > 1 && request.bytes > DEFAULT_REQUEST_BYTES;
        let room_bytes = DEFAULT_REQUEST_BYTES.saturating_sub(request.bytes);
        self.without_room_for_batch += u64::from(room_bytes < request.batch_bytes);
        let record_bytes = request.batch_bytes / request.records.max(1) as usize;
        self.without_room_for_record += u64::from(room_bytes < record_bytes);
        let is_full = request.batch_bytes + record_bytes > DEFAULT_BATCH_BYTES - ESTIMATE_ERROR_BYTES;
        self.at_default_batch_size += u64::from(is_full || request.follows_full_batch);
        self.partition_changes += u64::from(has_other_partition);
        self.short_batches +=
            u64::from((request.partition_bytes as f64) < FULL_BATCH_SHARE * request.batch_bytes as f64);
        self.batch_bytes_sum += request.batch_bytes as u64;
        self.batch_bytes_max = self.batch_bytes_max.max(request.batch_bytes);
        self.multi_record_bytes_max =
            self.multi_record_bytes_max.max(if request.records > 1 { request.batch_bytes } else { 0 });
        self.records_max = self.records_max.max(request.records);
        self.is_idempotent = request.is_idempotent;
    }

    fn advance(&mut self, seconds: f64, in_flight: usize) {
        self.seconds += seconds;
        self.busy_seconds += if in_flight > 0 { seconds } else { 0.0 };
        self.full_seconds += if in_flight == USUAL_WINDOW { seconds } else { 0.0 };
        self.request_seconds += seconds * in_flight as f64;
    }

    /// Returns the period if it has reached both, and begins the next one.
    fn take_after(&mut self, time: Duration, requests: u64) -> Option<Period> {
        (self.seconds >= time.as_secs_f64() && self.requests >= requests)
            .then(|| std::mem::replace(self, Period { joins_partitions: self.joins_partitions, ..Period::default() }))
    }

    fn ceiling(&self, now: Instant) -> Option<Ceiling> {
        let window = self.limit().filter(|window| window.latency_seconds <= HEALTHY_LATENCY_MAX.as_secs_f64())?;
        let seconds =
            self.seconds * window.latency_seconds.clamp(BUCKET_SECONDS.0, BUCKET_SECONDS.1) / window.latency_seconds;
        let requests_per_second = self.requests as f64 / seconds;
        Some(Ceiling { window, requests_per_second, bytes_per_second: self.bytes as f64 / seconds, measured_at: now })
    }

    /// Returns whether larger batches, or a request with several partitions, show that the ceiling had no such cause.
    fn disproves(&self, Ceiling { window, .. }: &Ceiling) -> bool {
        let bytes_max = (window.batch_bytes as f64 / FULL_BATCH_SHARE) as usize;
        match window.cause {
            WindowCause::FullBatches if window.has_full_requests || window.batch_bytes >= LARGE_BATCH_BYTES => false,
            WindowCause::FullBatches => {
                self.multi_record_bytes_max > bytes_max.max(DEFAULT_BATCH_BYTES) + ESTIMATE_ERROR_BYTES
            }
            WindowCause::OnePartitionPerRequest => self.joins_partitions,
        }
    }

    fn is_near(&self, ceiling: &Ceiling) -> bool {
        let seconds = CEILING_SHARE * self.seconds;
        self.requests as f64 >= seconds * ceiling.requests_per_second
            && self.bytes as f64 >= seconds * ceiling.bytes_per_second
    }

    fn limit(&self) -> Option<WindowLimit> {
        let latency_seconds = self.request_seconds / self.requests as f64;
        let cause = self.cause().filter(|_| latency_seconds >= LATENCY_MIN.as_secs_f64())?;
        let batch_bytes = self.batch_bytes_sum / self.requests;
        // With fewer requests in flight, larger batches would fill more of them.
        let has_full_requests = self.in_flight_max == USUAL_WINDOW && self.has_full_requests();
        Some(WindowLimit { cause, requests: self.in_flight_max, batch_bytes, latency_seconds, has_full_requests })
    }

    fn cause(&self) -> Option<WindowCause> {
        let waiting_seconds = match self.in_flight_max {
            USUAL_WINDOW if self.has_waiting_partitions() => return Some(WindowCause::OnePartitionPerRequest),
            USUAL_WINDOW if self.has_full_requests() => self.full_seconds,
            // Java fills one batch after the other if records have no key. It keeps up while their partition changes.
            USUAL_WINDOW if self.has_backlog() => self.full_seconds,
            // kafka-python has one batch in flight for each partition. Other producers with few requests also have
            // batches of equal size if their load is steady, or if the application waits for each record.
            ..USUAL_WINDOW if self.is_idempotent && self.has_default_batches() => self.busy_seconds,
            _ => return None,
        };
        let is_full = self.has_full_batches() || self.has_full_requests();
        (is_full && waiting_seconds >= WAITING_SHARE * self.seconds).then_some(WindowCause::FullBatches)
    }

    /// Returns whether one partition has a full batch in nearly every request, or in most requests if batches are equal.
    fn has_backlog(&self) -> bool {
        self.partition_changes <= self.requests / 16
            || self.has_equal_batches() && self.partition_changes + self.short_batches <= self.requests / 4
    }

    fn has_waiting_partitions(&self) -> bool {
        self.is_idempotent
            && !self.joins_partitions
            && self.partition_changes > self.requests / 2
            && self.full_seconds >= WAITING_SHARE * self.busy_seconds
            && self.busy_seconds >= BUSY_SHARE * self.seconds
    }

    /// Returns whether the largest batch has several records, and no room for another with the default `batch.size`.
    fn has_default_batches(&self) -> bool {
        let bytes = self.batch_bytes_max;
        self.records_max > 1
            && bytes <= DEFAULT_BATCH_BYTES + ESTIMATE_ERROR_BYTES
            && bytes + bytes / self.records_max as usize > DEFAULT_BATCH_BYTES - ESTIMATE_ERROR_BYTES
    }

    /// Returns whether most requests have no room for another full batch, or for another record if batches can grow.
    fn has_full_requests(&self) -> bool {
        let full = if self.has_full_batches() { self.without_room_for_batch } else { self.without_room_for_record };
        !self.has_larger_requests && full as f64 >= WAITING_SHARE * self.requests as f64
    }

    fn has_full_batches(&self) -> bool {
        let have_default_size = self.multi_record_bytes_max <= DEFAULT_BATCH_BYTES + ESTIMATE_ERROR_BYTES
            && self.at_default_batch_size as f64 >= FULL_BATCH_SHARE * self.requests as f64;
        self.has_equal_batches() || have_default_size && self.batch_bytes_max >= DEFAULT_BATCH_BYTES / 2
    }

    fn has_equal_batches(&self) -> bool {
        let mean = self.batch_bytes_sum as f64 / self.requests as f64;
        mean >= FULL_BATCH_SHARE * self.batch_bytes_max as f64 && self.batch_bytes_max >= DEFAULT_BATCH_BYTES / 2
    }
}

#[derive(Debug, Default)]
struct WindowState {
    in_flight: usize,
    changed_at: Option<Instant>,
    last_request: RequestShape,
    period: Period,
    brief_period: Period,
    /// Of the last complete period.
    verdict: Option<Verdict>,
    ceiling: Option<Ceiling>,
    /// The last brief period was limited, or near the ceiling.
    needs_journal: bool,
    /// In this brief period or the last one, a request has begun while another was in progress.
    has_pipelined: bool,
    allows_journal: bool,
}

impl WindowState {
    /// These clients can send several partitions in a request, but send only one while a batch is near `max.request.size`.
    fn set_software(&mut self, name: &str) {
        for period in [&mut self.period, &mut self.brief_period] {
            period.joins_partitions |= matches!(name, "apache-kafka-java" | "kafka-python");
        }
    }

    fn begin(&mut self, request: RequestShape, now: Instant) {
        self.advance(now);
        if let Some(period) = self.period.take_after(PERIOD_MIN, PERIOD_REQUESTS_MIN) {
            self.judge(&period, now);
        }
        if let Some(period) = self.brief_period.take_after(BRIEF_PERIOD_MIN, BRIEF_PERIOD_REQUESTS_MIN) {
            self.judge_briefly(&period, now);
        }
        self.in_flight += 1;
        self.has_pipelined |= self.in_flight > 1;
        let previous_partition = std::mem::replace(&mut self.last_request, request).partition_hash;
        for period in [&mut self.period, &mut self.brief_period] {
            period.add(&request, self.in_flight, previous_partition != request.partition_hash);
        }
    }

    fn judge(&mut self, period: &Period, now: Instant) {
        let limited = period.limit().map(|window| Verdict { window, journal_bytes_per_second: None });
        let spared = self.ceiling.filter(|_| period.journal_bytes > 0).map(|Ceiling { window, .. }| Verdict {
            window,
            journal_bytes_per_second: Some(period.journal_bytes as f64 / period.seconds),
        });
        self.verdict = limited.or(spared);
        self.ceiling = period.ceiling(now).or(self.ceiling);
    }

    fn judge_briefly(&mut self, period: &Period, now: Instant) {
        // Batches that can grow may have equal sizes for a moment, and any burst fills some requests.
        let is_small = period.batch_bytes_max <= DEFAULT_BATCH_BYTES + ESTIMATE_ERROR_BYTES
            && period.has_equal_batches()
            && !period.has_full_requests();
        let measured = period.ceiling(now);
        let certain = measured.filter(|of| is_small || of.window.cause != WindowCause::FullBatches);
        let holds = |ceiling: &Ceiling| now < ceiling.measured_at + CEILING_AGE_MAX && !period.disproves(ceiling);
        self.ceiling = certain.or(self.ceiling.filter(holds));
        self.has_pipelined = period.in_flight_max > 1;
        self.needs_journal = self.ceiling.is_some_and(|ceiling| measured.is_some() || period.is_near(&ceiling));
    }

    fn end(&mut self, now: Instant) {
        self.advance(now);
        self.in_flight -= 1;
    }

    fn advance(&mut self, now: Instant) {
        let seconds = (now - self.changed_at.replace(now).unwrap_or(now)).as_secs_f64();
        self.period.advance(seconds, self.in_flight);
        self.brief_period.advance(seconds, self.in_flight);
    }
}

/// The Produce requests of one connection. It has a fixed size, and its lock is not shared with other connections.
#[derive(Debug, Clone, Default)]
pub struct ProducerWindow(Arc<Mutex<WindowState>>);

/// Counts a request as in progress until it is dropped.
pub struct WindowGuard(ProducerWindow);

impl ProducerWindow {
    /// `None` for a request without a batch or without a response.
    pub fn enter(&self, request: &ProduceRequest) -> Option<WindowGuard> {
        let mut state = self.state();
        let shape = RequestShape::of(request, &state.last_request).filter(|_| request.acks != 0)?;
        state.begin(shape, Instant::now());
        Some(WindowGuard(self.clone()))
    }

    /// `name` is the `client_software_name` of ApiVersions (KIP-511).
    pub fn set_software(&self, name: &str) {
        self.state().set_software(name);
    }

    /// Returns the result of each period once.
    pub fn take_verdict(&self) -> Option<Verdict> {
        self.state().verdict.take()
    }

    /// Whether the window would limit the current rate on the bucket.
    pub fn needs_journal(&self) -> bool {
        self.state().needs_journal
    }

    /// Whether all topics of the last request have the class `auto` or `journal`.
    pub fn allows_journal(&self) -> bool {
        self.state().allows_journal
    }

    pub fn set_allows_journal(&self, allows: bool) {
        self.state().allows_journal = allows;
    }

    /// Counts bytes that took the journal because of [`ProducerWindow::needs_journal`].
    pub fn add_journal_bytes(&self, bytes: usize) {
        self.state().period.journal_bytes += bytes as u64;
    }

    /// False for a producer that waits for each response, whose rate falls with any delay.
    pub fn has_pipelined(&self) -> bool {
        self.state().has_pipelined
    }

    fn state(&self) -> MutexGuard<'_, WindowState> {
        self.0.lock().expect("no holder panics")
    }
}

impl Drop for WindowGuard {
    fn drop(&mut self) {
        self.0.state().end(Instant::now());
    }
}

#[cfg(test)]
#[path = "producer_window_test.rs"]
mod tests;
