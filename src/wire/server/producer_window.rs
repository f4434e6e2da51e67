//! Detects a producer whose window, the requests that it may have in flight, limits its rate.
//!
//! Clients do not send their settings. So the window is the largest number of requests that a connection had in progress,
//! and batches are full if nearly every request has one of the largest size. docs/clients.md has the windows of clients.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::batch::BatchHeader;
use crate::protocol::TopicRef;
use crate::protocol::produce::ProduceRequest;

/// A period ends when it has reached both.
const PERIOD_MIN: Duration = Duration::from_secs(5);
const PERIOD_REQUESTS_MIN: u64 = 20;
/// The default of most clients, and the maximum for idempotent ones.
const USUAL_WINDOW: usize = 5;
/// With faster responses, the window would limit the producer with any broker.
const LATENCY_MIN: Duration = Duration::from_millis(20);
/// The default `batch.size` of Java and kafka-python, which estimate the size of a batch.
const DEFAULT_BATCH_BYTES: usize = 16 << 10;
const ESTIMATE_ERROR_BYTES: usize = 1 << 10;
/// Batches are full if their mean size is this part of the largest one.
const FULL_BATCH_SHARE: f64 = 0.85;
/// The part of the time in which the window has to be full.
const WAITING_SHARE: f64 = 0.6;
/// A producer that pauses, as it does to commit a transaction, has requests in progress for at least this part of the time.
const BUSY_SHARE: f64 = 0.3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WindowCause {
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
pub(crate) struct WindowLimit {
    pub cause: WindowCause,
    pub requests: usize,
    /// The mean of the largest batch of each request.
    pub batch_bytes: u64,
    pub latency_seconds: f64,
}

/// A Produce request, and its largest batch.
#[derive(Debug, Clone, Copy)]
struct RequestShape {
    partitions: usize,
    /// Differs between partitions, except for rare collisions.
    partition_hash: u32,
    batch_bytes: usize,
    records: i32,
    is_idempotent: bool,
}

impl RequestShape {
    fn of(request: &ProduceRequest) -> Option<RequestShape> {
        let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
        let largest = partitions.max_by_key(|partition| partition.records.len())?;
        let header = BatchHeader::peek(&largest.records).ok()?;
        let topic: &[u8] = match &request.topics.first()?.topic {
            TopicRef::Name(name) => name.as_bytes(),
            TopicRef::Id(id) => id.as_bytes(),
        };
        let hash = |hash: u32, byte: &u8| hash.wrapping_mul(31).wrapping_add(u32::from(*byte));
        Some(RequestShape {
            partitions: request.topics.iter().map(|topic| topic.partitions.len()).sum(),
            partition_hash: topic.iter().fold(largest.index as u32, hash),
            batch_bytes: header.total_len,
            records: header.count,
            is_idempotent: header.producer.id >= 0,
        })
    }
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
    in_flight_max: usize,
    partitions_max: usize,
    partition_changes: u64,
    batch_bytes_sum: u64,
    batch_bytes_max: usize,
    records_max: i32,
    is_idempotent: bool,
}

impl Period {
    fn limit(&self) -> Option<WindowLimit> {
        let latency_seconds = self.request_seconds / self.requests as f64;
        let cause = self.cause().filter(|_| latency_seconds >= LATENCY_MIN.as_secs_f64())?;
        let batch_bytes = self.batch_bytes_sum / self.requests;
        Some(WindowLimit { cause, requests: self.in_flight_max, batch_bytes, latency_seconds })
    }

    fn cause(&self) -> Option<WindowCause> {
        let waiting_seconds = match self.in_flight_max {
            USUAL_WINDOW if self.has_waiting_partitions() => return Some(WindowCause::OnePartitionPerRequest),
            USUAL_WINDOW => self.full_seconds,
            // kafka-python has one batch in flight for each partition. Other producers with few requests also have
            // batches of equal size if their load is steady, or if the application waits for each record.
            ..USUAL_WINDOW if self.is_idempotent && self.has_default_batches() => self.busy_seconds,
            _ => return None,
        };
        (waiting_seconds >= WAITING_SHARE * self.seconds && self.has_full_batches()).then_some(WindowCause::FullBatches)
    }

    fn has_waiting_partitions(&self) -> bool {
        self.is_idempotent
            && self.partitions_max == 1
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

    fn has_full_batches(&self) -> bool {
        let mean = self.batch_bytes_sum as f64 / self.requests as f64;
        self.batch_bytes_max >= DEFAULT_BATCH_BYTES / 2 && mean >= FULL_BATCH_SHARE * self.batch_bytes_max as f64
    }
}

#[derive(Debug, Default)]
struct WindowState {
    in_flight: usize,
    changed_at: Option<Instant>,
    partition_hash: u32,
    period: Period,
    /// Of the last complete period.
    limit: Option<WindowLimit>,
}

impl WindowState {
    fn begin(&mut self, request: RequestShape, now: Instant) {
        self.advance(now);
        if self.period.seconds >= PERIOD_MIN.as_secs_f64() && self.period.requests >= PERIOD_REQUESTS_MIN {
            self.limit = std::mem::take(&mut self.period).limit();
        }
        self.in_flight += 1;
        let previous_partition = std::mem::replace(&mut self.partition_hash, request.partition_hash);
        let period = &mut self.period;
        period.requests += 1;
        period.in_flight_max = period.in_flight_max.max(self.in_flight);
        period.partitions_max = period.partitions_max.max(request.partitions);
        period.partition_changes += u64::from(previous_partition != request.partition_hash);
        period.batch_bytes_sum += request.batch_bytes as u64;
        period.batch_bytes_max = period.batch_bytes_max.max(request.batch_bytes);
        period.records_max = period.records_max.max(request.records);
        period.is_idempotent = request.is_idempotent;
    }

    fn end(&mut self, now: Instant) {
        self.advance(now);
        self.in_flight -= 1;
    }

    fn advance(&mut self, now: Instant) {
        let seconds = (now - self.changed_at.replace(now).unwrap_or(now)).as_secs_f64();
        let period = &mut self.period;
        period.seconds += seconds;
        period.busy_seconds += if self.in_flight > 0 { seconds } else { 0.0 };
        period.full_seconds += if self.in_flight == USUAL_WINDOW { seconds } else { 0.0 };
        period.request_seconds += seconds * self.in_flight as f64;
    }
}

/// The Produce requests of one connection. It has a fixed size, and its lock is not shared with other connections.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProducerWindow(Arc<Mutex<WindowState>>);

/// Counts a request as in progress until it is dropped.
pub(crate) struct WindowGuard(ProducerWindow);

impl ProducerWindow {
    /// `None` for a request without a batch or without a response.
    pub fn enter(&self, request: &ProduceRequest) -> Option<WindowGuard> {
        let shape = RequestShape::of(request).filter(|_| request.acks != 0)?;
        self.state().begin(shape, Instant::now());
        Some(WindowGuard(self.clone()))
    }

    /// Returns the result of each period once.
    pub fn take_limit(&self) -> Option<WindowLimit> {
        self.state().limit.take()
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
mod tests {
    use super::WindowCause::{FullBatches, OnePartitionPerRequest};
    use super::*;

    /// Idempotent requests with these numbers of records of 1 KB in their largest batch.
    fn requests(partitions: usize, records: &[i32]) -> Vec<RequestShape> {
        let shape = |&records: &i32| {
            let batch_bytes = 61 + 1020 * records as usize;
            RequestShape { partitions, partition_hash: 0, batch_bytes, records, is_idempotent: true }
        };
        records.iter().map(shape).collect()
    }

    fn in_different_partitions(requests: Vec<RequestShape>) -> Vec<RequestShape> {
        (0..).zip(requests).map(|(partition_hash, request)| RequestShape { partition_hash, ..request }).collect()
    }

    fn without_idempotence(requests: Vec<RequestShape>) -> Vec<RequestShape> {
        requests.into_iter().map(|request| RequestShape { is_idempotent: false, ..request }).collect()
    }

    /// The producer sends all requests, waits for their responses, pauses, and repeats that.
    fn cause(round: &[RequestShape], latency_ms: u64, pause_ms: u64) -> Option<WindowCause> {
        let (mut state, mut now) = (WindowState::default(), Instant::now());
        for _ in 0..2000 {
            round.iter().for_each(|request| state.begin(*request, now));
            now += Duration::from_millis(latency_ms);
            round.iter().for_each(|_| state.end(now));
            now += Duration::from_millis(pause_ms);
        }
        state.limit.map(|limit| limit.cause)
    }

    #[test]
    fn a_window_of_full_batches_is_a_limit_unless_responses_are_fast_or_the_producer_pauses() {
        for round in [requests(1, &[16; 5]), requests(4, &[16; 5]), requests(1, &[64; 5]), requests(1, &[16])] {
            assert_eq!([cause(&round, 100, 2), cause(&round, 1000, 2)], [Some(FullBatches); 2], "{round:?}");
            assert_eq!([cause(&round, 5, 0), cause(&round, 100, 100)], [None; 2], "{round:?}");
        }
    }

    #[test]
    fn five_requests_for_one_partition_each_are_a_limit_also_between_commits() {
        let round = in_different_partitions(requests(1, &[1, 3, 2, 1, 4]));
        assert_eq!([cause(&round, 100, 2), cause(&round, 100, 150)], [Some(OnePartitionPerRequest); 2]);
        assert_eq!(cause(&round, 100, 1000), None);
    }

    #[test]
    fn producers_that_keep_up_or_wait_for_each_record_are_not_limited() {
        let large_record = RequestShape { records: 1, ..requests(1, &[16])[0] };
        for (case, round) in [
            ("many partitions", requests(33, &[16, 16, 9, 2, 2])),
            ("large batch.size", requests(1, &[980, 300, 75, 75, 75])),
            ("no window", requests(1, &[16; 20])),
            ("batches that grow with the load", requests(1, &[500])),
            ("the same at a low rate", without_idempotence(requests(1, &[16]))),
            ("light load", in_different_partitions([requests(3, &[2]), requests(1, &[1; 4])].concat())),
            ("light load in one partition", requests(1, &[1; 5])),
            ("light load without a window", without_idempotence(in_different_partitions(requests(1, &[1; 5])))),
            ("one record at a time", requests(1, &[1])),
            ("one large record at a time", vec![large_record]),
            ("small transactions", requests(1, &[10])),
        ] {
            assert_eq!(cause(&round, 100, 2), None, "{case}");
        }
    }
}
