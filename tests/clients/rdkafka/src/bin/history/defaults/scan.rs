//! The final scan of the topics of default producers, in one zone.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::message::{Headers as _, Message};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use rdkafka_cases::client;

use crate::defaults::{TOPICS, Topic, payload, record_key};
use crate::event::{Bad, BadKind, EventKind, Isolation, Role, Value};
use crate::scan::{GIVE_UP_AFTER, POLL_TIME, REOPEN_AFTER};
use crate::workload::Workload;

/// What has been read of one partition.
#[derive(Default)]
struct Partition {
    records: Vec<(i64, Value)>,
    bad: Vec<Bad>,
    next: i64,
}

/// An incomplete scan is still recorded, and the checker reports the missing records.
pub fn run(workload: &Arc<Workload>, zone: &str) -> Result<()> {
    let process = workload.recorder.open(Role::DefaultScan, zone, Isolation::Committed);
    // Topic by topic, because the client reports the end of a partition without its topic.
    for topic in &TOPICS {
        let mut partitions: Vec<Partition> = topic.keys().map(|_| Partition::default()).collect();
        let mut progress = Instant::now();
        while !read(workload, zone, topic, &mut partitions, &mut progress)? && progress.elapsed() < GIVE_UP_AFTER {}
        for (key, Partition { records, bad, .. }) in topic.keys().zip(partitions) {
            workload.recorder.invoke(process, EventKind::Scanned { key, records, bad });
        }
    }
    workload.recorder.invoke(process, EventKind::Closed { error: None });
    Ok(())
}

/// Continues with a new client, and sets `progress` at each record. Returns whether all partitions are complete.
fn read(
    workload: &Workload,
    zone: &str,
    topic: &Topic,
    partitions: &mut [Partition],
    progress: &mut Instant,
) -> Result<bool> {
    let mut config = client::consumer_config(workload.bootstrap(), &workload.client_id(zone));
    let consumer: BaseConsumer = config.set("fetch.wait.max.ms", "50").set("enable.partition.eof", "true").create()?;
    let mut list = TopicPartitionList::new();
    for (number, partition) in (0..).zip(partitions.iter()) {
        let offset = if partition.next == 0 { Offset::Beginning } else { Offset::Offset(partition.next) };
        list.add_partition_offset(&topic.name(workload.recorder.run), number, offset)?;
    }
    consumer.assign(&list)?;
    let opened = Instant::now();
    let mut ended = HashSet::new();
    while opened.max(*progress).elapsed() < REOPEN_AFTER {
        match consumer.poll(POLL_TIME) {
            Some(Ok(message)) => {
                let key = topic.first_key + message.partition() as u32;
                let offset = message.offset();
                let partition = &mut partitions[message.partition() as usize];
                match value_of(&message) {
                    Ok(value) => partition.records.push((offset, value)),
                    Err(why) => partition.bad.push(Bad { key, offset, kind: BadKind::Record, reason: why.to_string() }),
                }
                partition.next = offset + 1;
                *progress = Instant::now();
            }
            Some(Err(KafkaError::PartitionEOF(number))) => drop(ended.insert(number)),
            Some(Err(_)) | None => {}
        }
        let has_acknowledged =
            |(key, partition): (_, &Partition)| partition.next >= workload.acknowledged_next(Isolation::Committed, key);
        if ended.len() == partitions.len() && topic.keys().zip(partitions.iter()).all(has_acknowledged) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the value of a record if its key and its payload are as they were sent.
fn value_of(message: &impl Message) -> Result<Value> {
    let header = message.headers().and_then(|headers| headers.try_get(0)?.value);
    let value = Value::from_be_bytes(header.context("a record without a header")?.try_into()?);
    let (key, found) = (message.key(), message.payload());
    ensure!(key == Some(&record_key(value).to_be_bytes()[..]), "value {value} has the record key {key:?}");
    ensure!(found == payload(value).as_ref().map(|due| &due[..]), "value {value} has the payload {found:?}");
    Ok(value)
}
