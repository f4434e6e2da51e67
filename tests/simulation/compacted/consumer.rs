//! Reads the compacted topic from its beginning, and skips aborted records as Kafka's consumer does (KIP-98).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::protocol::StrBytes;
use milepost_base::runtime::now_ms;
use milepost_wire::batch::records::{self, Record};
use milepost_wire::batch::{BatchError, BatchHeader, check_crc};
use milepost_wire::protocol::ErrorCode;
use tokio::time::sleep;

use super::model::{KeyedRecord, RecordId, Scan};
use super::{DELETE_RETENTION_MS, TOPIC};
use crate::cluster::{SimulatedCluster, TOPIC_PARTITIONS};
use crate::connection::call;
use crate::store::SimulatedStoreFault;

const READ_COMMITTED: i8 = 1;
/// Version 0, type 0.
const ABORT_MARKER_KEY: &[u8] = &[0; 4];

/// Scans random partitions on random brokers until the final scans begin.
pub async fn scan_repeatedly(cluster: &SimulatedCluster) {
    cluster.wait_for_topics().await;
    while !cluster.is_scanning.get() {
        scan(cluster, cluster.random_broker(), rand::random_range(0..TOPIC_PARTITIONS)).await;
        sleep(Duration::from_millis(rand::random_range(100..3_000))).await;
    }
}

/// Scans all partitions after cleaning has ended. Retries until the broker has returned all offsets.
pub async fn final_scan(cluster: &SimulatedCluster, broker: i32) {
    for partition in 0..TOPIC_PARTITIONS {
        let complete = loop {
            match scan(cluster, broker, partition).await {
                Some(scan) if scan.end >= cluster.compacted.borrow().end_offset(partition) => break scan,
                _ => sleep(Duration::from_millis(100)).await,
            }
        };
        report(cluster, broker, cluster.compacted.borrow().check_clean(&complete));
    }
}

/// Reads and checks a partition up to its last stable offset. `None` if a request has failed.
async fn scan(cluster: &SimulatedCluster, broker: i32, partition: i32) -> Option<Scan> {
    let mut scan = Scan { partition, end: 0, received: BTreeSet::new() };
    // Small responses begin and end inside of transactions.
    let bytes_max = if rand::random_bool(0.3) { 1_000 } else { 1 << 20 };
    loop {
        let fetched = fetch_records(broker, (TOPIC, partition), scan.end, bytes_max).await?;
        if fetched.error_code == ErrorCode::OffsetOutOfRange.code() {
            report(cluster, broker, Err(format!("partition {partition}: offset {} is out of range", scan.end)));
        }
        if fetched.error_code != 0 {
            return None;
        }
        let last_stable_offset = fetched.last_stable_offset;
        report(cluster, broker, receive(cluster, &mut scan, fetched))?;
        if scan.end >= last_stable_offset {
            break;
        }
    }
    // With a wrong date of the store, tombstones expire at any time.
    let had_wrong_date = cluster.store.counts().contains_key(&SimulatedStoreFault::WrongDate);
    let expired_until = if had_wrong_date { i64::MAX } else { now_ms() - DELETE_RETENTION_MS };
    report(cluster, broker, cluster.compacted.borrow_mut().check_complete(&scan, expired_until))?;
    Some(scan)
}

fn report(cluster: &SimulatedCluster, broker: i32, result: Result<(), String>) -> Option<()> {
    result
        .map_err(|violation| cluster.history.report_violation(format!("{TOPIC} at broker {broker}: {violation}")))
        .ok()
}

/// Reads with `read_committed`. `None` without a response.
pub async fn fetch_records(
    broker: i32,
    (topic, partition): (&'static str, i32),
    offset: i64,
    bytes_max: i32,
) -> Option<PartitionData> {
    let partition = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(bytes_max);
    let topic =
        FetchTopic::default().with_topic(StrBytes::from_static_str(topic).into()).with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_isolation_level(READ_COMMITTED)
        .with_max_wait_ms(500)
        .with_min_bytes(1)
        .with_topics(vec![topic]);
    call(broker, 11, &request).await.ok()?.responses.pop()?.partitions.pop()
}

/// Passes the records that an application would receive to the model.
fn receive(cluster: &SimulatedCluster, scan: &mut Scan, fetched: PartitionData) -> Result<(), String> {
    for (offset, _, record) in visible_records(fetched, &mut scan.end)? {
        let (id, record) = parse(scan.partition, &record).ok_or_else(|| format!("A14: {record:?}"))?;
        cluster.compacted.borrow_mut().receive(id, offset, &record)?;
        scan.received.insert(id);
    }
    Ok(())
}

/// The records from `position` on that an application would receive, with their offsets. Advances the position.
pub fn visible_records(fetched: PartitionData, position: &mut i64) -> Result<Vec<(i64, BatchHeader, Record)>, String> {
    let mut visible = Vec::new();
    let mut aborted = fetched.aborted_transactions.unwrap_or_default();
    let mut aborting_producers = BTreeSet::new();
    let mut bytes = fetched.records.unwrap_or_default();
    while !bytes.is_empty() {
        let (header, records) = split_batch(&mut bytes).map_err(|error| format!("A14: {error}"))?;
        let last_offset = header.base_offset.0 + i64::from(header.last_offset_delta);
        let begun = aborted.extract_if(.., |transaction| transaction.first_offset <= last_offset);
        aborting_producers.extend(begun.map(|transaction| transaction.producer_id.0));
        if header.attributes.is_control() {
            if records.first().is_some_and(|marker| marker.key.as_deref() == Some(ABORT_MARKER_KEY)) {
                aborting_producers.remove(&header.producer.id);
            }
        } else if !(header.attributes.is_transactional() && aborting_producers.contains(&header.producer.id)) {
            for record in records {
                let offset = header.base_offset.0 + i64::from(record.offset_delta);
                if offset >= *position {
                    visible.push((offset, header, record));
                }
            }
        }
        *position = (last_offset + 1).max(*position);
    }
    Ok(visible)
}

fn split_batch(bytes: &mut Bytes) -> Result<(BatchHeader, Vec<Record>), BatchError> {
    let header = BatchHeader::peek(bytes)?;
    let batch = bytes.split_to(header.total_len);
    check_crc(&header, &batch)?;
    Ok((header, records::iter(&batch, 1 << 20)?.collect::<Result<_, _>>()?))
}

fn parse(partition: i32, record: &Record) -> Option<(RecordId, KeyedRecord)> {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let id = RecordId(text(&record.headers.first()?.0).parse().ok()?);
    let (key, value) = (text(record.key.as_ref()?), record.value.as_ref().map(text));
    Some((id, KeyedRecord { partition, key, value, timestamp: record.timestamp }))
}
