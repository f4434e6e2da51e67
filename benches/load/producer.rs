//! One idempotent or transactional producer on one connection.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kafka_protocol::messages::{InitProducerIdRequest, ProduceResponse, ResponseHeader};
use kafka_protocol::protocol::{Decodable, HeaderVersion};
use milepost_test_support::kafka::KafkaConnection;
use milepost_types::Producer as ProducerId;
use tokio::time::sleep_until;

use crate::frame::{BatchShape, ProduceFrame, VERSION};
use crate::transactions::ProducerTransactions;
use crate::wire::BrokerAddress;

/// Maximum number of requests in flight for an idempotent producer, as in Kafka's clients.
pub const IN_FLIGHT_MAX: usize = 5;

#[derive(Clone)]
pub struct ProducerPlan {
    pub address: BrokerAddress,
    pub client_id: String,
    pub topic: String,
    /// Each request has one batch for each of these partitions.
    pub partitions: Vec<i32>,
    pub shape: BatchShape,
    pub pace: Pace,
    /// Maximum number of requests in flight, at most [`IN_FLIGHT_MAX`].
    pub in_flight_max: usize,
    /// The transactional id and the duration of a transaction.
    pub transactions: Option<(String, Duration)>,
}

#[derive(Clone)]
pub enum Pace {
    /// Sends the next request after each response, until this many bytes were sent.
    Closed { bytes: u64 },
    /// Like `Closed`, but the producers share one limit of bytes, so they end together.
    ClosedTogether(Arc<SharedLoad>),
    /// Sends the next request after each response, for this time.
    ClosedFor { time: Duration },
    /// Sends a request per interval regardless of responses, for this time. Latency is measured from the scheduled
    /// time.
    Open { interval: Duration, time: Duration },
}

/// The bytes that several producers send together.
pub struct SharedLoad {
    bytes: u64,
    sent: AtomicU64,
    acknowledged: AtomicU64,
}

impl SharedLoad {
    pub fn new(bytes: u64) -> Arc<SharedLoad> {
        Arc::new(SharedLoad { bytes, sent: AtomicU64::new(0), acknowledged: AtomicU64::new(0) })
    }

    pub fn is_sent(&self) -> bool {
        self.sent.load(Relaxed) >= self.bytes
    }

    pub fn acknowledged_bytes(&self) -> u64 {
        self.acknowledged.load(Relaxed)
    }
}

#[derive(Default)]
pub struct ProducerReport {
    pub bytes: u64,
    /// Time from sending a request, or from its scheduled time for `Open`, to its response.
    pub latencies: Vec<Duration>,
    /// Number of committed transactions.
    pub transactions: u64,
}

/// Send times in batches are relative to `epoch`.
pub async fn run(plan: ProducerPlan, epoch: Instant) -> Result<ProducerReport> {
    let mut connection = plan.address.connect(&plan.client_id).await?;
    let (mut transactions, mut producer) = match &plan.transactions {
        Some((id, duration)) => {
            let (transactions, producer) =
                ProducerTransactions::begin(&plan.address, &plan.client_id, id, *duration).await?;
            (Some(transactions), producer)
        }
        None => (None, init_idempotent_producer(&mut connection).await?),
    };
    let mut frame = ProduceFrame::new(&plan, producer);
    let mut schedule = Schedule::new(plan.pace.clone(), frame.batch_bytes() as u64);
    let mut in_flight = VecDeque::with_capacity(IN_FLIGHT_MAX);
    let mut correlation = 0i32;
    let mut sequence = 0i32;
    let mut report = ProducerReport::default();
    loop {
        let must_commit =
            transactions.as_ref().is_some_and(|transactions| transactions.is_due() || schedule.due().is_none());
        if let Some(transactions) = transactions.as_mut().filter(|_| must_commit && in_flight.is_empty()) {
            let before = producer;
            producer = transactions.commit(producer).await?;
            report.transactions += u64::from(producer.epoch != before.epoch);
            frame.set_producer(producer);
            sequence = 0;
        }
        let due =
            schedule.due().filter(|_| in_flight.len() < plan.in_flight_max && (!must_commit || in_flight.is_empty()));
        match due {
            Some(due) if due <= Instant::now() => {
                let since = schedule.start_next(due);
                let send_time = since.duration_since(epoch).as_nanos() as u64;
                connection.send(frame.patch(correlation, sequence, send_time)).await?;
                if let Some(transactions) = &mut transactions {
                    transactions.mark_sent();
                }
                in_flight.push_back((correlation, since));
                correlation += 1;
                sequence += plan.shape.batch_records as i32;
                continue;
            }
            None if in_flight.is_empty() => return Ok(report),
            _ => {}
        }
        let wake = async {
            match due {
                Some(due) => sleep_until(due.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            response = connection.receive(), if !in_flight.is_empty() => {
                let (expected, since) = in_flight.pop_front().expect("a request is in flight");
                check_response(response?, expected)?;
                report.latencies.push(since.elapsed());
                report.bytes += frame.batch_bytes() as u64;
                if let Pace::ClosedTogether(load) = &plan.pace {
                    load.acknowledged.fetch_add(frame.batch_bytes() as u64, Relaxed);
                }
            }
            () = wake => {}
        }
    }
}

async fn init_idempotent_producer(connection: &mut KafkaConnection) -> Result<ProducerId> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_producer_id((-1).into())
        .with_producer_epoch(-1);
    let response = connection.call(4, &request).await?;
    ensure!(response.error_code == 0, "InitProducerId: error {}", response.error_code);
    Ok(ProducerId { id: response.producer_id.0, epoch: response.producer_epoch })
}

fn check_response(mut response: bytes::Bytes, correlation: i32) -> Result<()> {
    let header = ResponseHeader::decode(&mut response, ProduceResponse::header_version(VERSION))?;
    ensure!(header.correlation_id == correlation, "responses are out of order");
    let response = ProduceResponse::decode(&mut response, VERSION)?;
    for partition in response.responses.iter().flat_map(|topic| &topic.partition_responses) {
        ensure!(partition.error_code == 0, "partition {}: error {}", partition.index, partition.error_code);
    }
    Ok(())
}

struct Schedule {
    pace: Pace,
    frame_bytes: u64,
    started: Instant,
    sent_requests: u64,
}

impl Schedule {
    fn new(pace: Pace, frame_bytes: u64) -> Self {
        Schedule { pace, frame_bytes, started: Instant::now(), sent_requests: 0 }
    }

    /// When the next request has to be sent; `None` after the last one.
    fn due(&self) -> Option<Instant> {
        match self.pace {
            Pace::Closed { bytes } => (self.sent_requests * self.frame_bytes < bytes).then_some(self.started),
            Pace::ClosedTogether(ref load) => (!load.is_sent()).then_some(self.started),
            Pace::ClosedFor { time } => (self.started.elapsed() < time).then_some(self.started),
            Pace::Open { interval, time } => {
                let offset = interval * self.sent_requests as u32;
                (offset < time).then(|| self.started + offset)
            }
        }
    }

    /// Counts the next request as sent; returns the start of its latency measurement.
    fn start_next(&mut self, due: Instant) -> Instant {
        self.sent_requests += 1;
        match &self.pace {
            Pace::Closed { .. } | Pace::ClosedFor { .. } => Instant::now(),
            Pace::ClosedTogether(load) => {
                load.sent.fetch_add(self.frame_bytes, Relaxed);
                Instant::now()
            }
            Pace::Open { .. } => due,
        }
    }
}
