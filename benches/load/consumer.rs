//! One consumer of many partitions on one connection. It reads batch headers and timestamps, but not records.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::protocol::StrBytes;
use milepost_types::Offset;
use milepost_wire::batch::BatchHeader;

use crate::frame::read_send_time;
use crate::wire::BrokerAddress;

pub const VERSION: i16 = 12;
const NOT_LEADER_OR_FOLLOWER: i16 = 6;

#[derive(Clone)]
pub struct ConsumerPlan {
    pub address: BrokerAddress,
    pub client_id: String,
    pub topic: String,
    pub partitions: Vec<i32>,
    pub send_time_position: usize,
    pub until: ReadUntil,
}

#[derive(Clone)]
pub enum ReadUntil {
    /// Reads from the beginning, repeatedly, until this many bytes were read.
    Bytes(u64),
    /// Reads new records until the flag is set.
    Stopped(Arc<AtomicBool>),
}

#[derive(Default)]
pub struct ConsumerReport {
    pub bytes: u64,
    /// Time from the producer's schedule to the receipt of the batch, as (partition, time).
    pub latencies: Vec<(i32, Duration)>,
}

pub async fn run(plan: ConsumerPlan, epoch: Instant) -> Result<ConsumerReport> {
    let mut connection = plan.address.connect(&plan.client_id).await?;
    let mut offsets = vec![Offset(0); plan.partitions.len()];
    let mut report = ConsumerReport::default();
    loop {
        match &plan.until {
            ReadUntil::Bytes(bytes) if report.bytes >= *bytes => return Ok(report),
            ReadUntil::Stopped(stopped) if stopped.load(Ordering::Relaxed) => return Ok(report),
            _ => {}
        }
        let response = connection.call(VERSION, &fetch_request(&plan, &offsets)).await?;
        ensure!(response.error_code == 0, "Fetch: error {}", response.error_code);
        let now = Instant::now();
        let bytes_before = report.bytes;
        let mut all_succeeded = true;
        for partition in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let index = partition.partition_index;
            if partition.error_code == NOT_LEADER_OR_FOLLOWER {
                // On a busy machine a replica may lose its leader for a moment; retry as clients do.
                tokio::time::sleep(Duration::from_millis(50)).await;
                all_succeeded = false;
                continue;
            }
            ensure!(partition.error_code == 0, "partition {index}: error {}", partition.error_code);
            let Some(mut records) = partition.records else { continue };
            let position = plan
                .partitions
                .iter()
                .position(|p| *p == index)
                .expect("the response contains only requested partitions");
            while let Ok(header) = BatchHeader::peek(&records) {
                let batch = records.split_to(header.total_len);
                let sent = epoch + Duration::from_nanos(read_send_time(&batch, plan.send_time_position));
                report.latencies.push((index, now.duration_since(sent)));
                report.bytes += batch.len() as u64;
                ensure!(header.base_offset == offsets[position], "partition {index}: gap between offsets");
                offsets[position] = header.base_offset + i64::from(header.last_offset_delta) + 1;
            }
        }
        if all_succeeded && report.bytes == bytes_before && matches!(plan.until, ReadUntil::Bytes(_)) {
            offsets.fill(Offset(0));
        }
    }
}

pub fn fetch_request(plan: &ConsumerPlan, offsets: &[Offset]) -> FetchRequest {
    let partitions = plan.partitions.iter().zip(offsets).map(|(index, offset)| {
        FetchPartition::default()
            .with_partition(*index)
            .with_current_leader_epoch(-1)
            .with_fetch_offset(offset.0)
            .with_partition_max_bytes(1 << 20)
    });
    let topic = FetchTopic::default()
        .with_topic(StrBytes::from_string(plan.topic.clone()).into())
        .with_partitions(partitions.collect());
    // A consumer that reads repeatedly must not wait at the end of the log.
    let max_wait_ms = if matches!(plan.until, ReadUntil::Bytes(_)) { 0 } else { 200 };
    FetchRequest::default()
        .with_max_wait_ms(max_wait_ms)
        .with_min_bytes(1)
        .with_max_bytes(16 << 20)
        .with_session_epoch(-1)
        .with_topics(vec![topic])
}
