//! Creates the clients for all parts of this program.
//!
//! Consumers assign partitions with explicit offsets, except in the cases for groups. librdkafka requires a group.id
//! for `assign` too; commits are disabled.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Message};
use rdkafka::metadata::Metadata;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a reader waits for a new record before it fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub type Admin = AdminClient<DefaultClientContext>;

/// The variable `CLIENT_PROPERTIES` adds properties of librdkafka, as `NAME=VALUE,…`.
pub fn config(bootstrap: &str, client_id: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", bootstrap)
        .set("client.id", client_id)
        // A metadata request must not create the topic.
        .set("allow.auto.create.topics", "false");
    for property in std::env::var("CLIENT_PROPERTIES").unwrap_or_default().split_terminator(',') {
        let (name, value) = property.split_once('=').expect("CLIENT_PROPERTIES is NAME=VALUE,…");
        config.set(name, value);
    }
    config.set_log_level(RDKafkaLogLevel::Error);
    config
}

pub fn producer_config(bootstrap: &str, client_id: &str) -> ClientConfig {
    let mut config = config(bootstrap, client_id);
    config.set("enable.idempotence", "true").set("message.timeout.ms", "30000").set("linger.ms", "5");
    config
}

pub fn consumer_config(bootstrap: &str, client_id: &str) -> ClientConfig {
    let mut config = config(bootstrap, client_id);
    config
        .set("group.id", "assigned-by-hand")
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "error")
        .set("check.crcs", "true");
    config
}

pub fn consumer(bootstrap: &str, client_id: &str) -> Result<BaseConsumer> {
    Ok(consumer_config(bootstrap, client_id).create()?)
}

pub fn admin(bootstrap: &str, client_id: &str) -> Result<Admin> {
    Ok(config(bootstrap, client_id).create()?)
}

pub fn admin_options() -> AdminOptions {
    AdminOptions::new().request_timeout(Some(RESPONSE_TIMEOUT)).operation_timeout(Some(RESPONSE_TIMEOUT))
}

/// Creates a topic with the cluster's default replication factor and waits until all its
/// partitions have leaders.
pub async fn create_topic(admin: &Admin, topic: &str, partitions: i32) -> Result<()> {
    create_topic_with(admin, NewTopic::new(topic, partitions, TopicReplication::Fixed(-1))).await
}

/// Creates a topic of one partition that keeps records with old timestamps.
pub async fn create_topic_without_retention(admin: &Admin, topic: &str) -> Result<()> {
    create_topic_with(admin, NewTopic::new(topic, 1, TopicReplication::Fixed(-1)).set("retention.ms", "-1")).await
}

pub async fn create_topic_with(admin: &Admin, topic: NewTopic<'_>) -> Result<()> {
    let (name, partitions) = (topic.name, topic.num_partitions);
    let results = admin.create_topics([&topic], &admin_options()).await?;
    for result in results {
        if let Err((name, code)) = result {
            bail!("creating {name}: {code}");
        }
    }
    wait_metadata(admin, name, |metadata| leaders(metadata, name).is_ok_and(|l| l.len() == partitions as usize)).await
}

pub async fn delete_topic(admin: &Admin, topic: &str) -> Result<(), RDKafkaErrorCode> {
    let results = admin.delete_topics(&[topic], &admin_options()).await;
    let results = results.map_err(|error| error.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Fail))?;
    for result in results {
        result.map_err(|(_, code)| code)?;
    }
    Ok(())
}

/// Returns the leader's broker id of each partition, in order; an error if one has no leader.
pub fn leaders(metadata: &Metadata, topic: &str) -> Result<Vec<i32>> {
    let named = metadata.topics().iter().find(|named| named.name() == topic).context("topic is not in the metadata")?;
    if let Some(error) = named.error() {
        bail!("{topic}: {}", RDKafkaErrorCode::from(error));
    }
    let mut found: Vec<(i32, i32)> = Vec::new();
    for partition in named.partitions() {
        ensure!(partition.leader() >= 0, "partition {} has no leader", partition.id());
        found.push((partition.id(), partition.leader()));
    }
    found.sort_unstable();
    Ok(found.into_iter().map(|(_, leader)| leader).collect())
}

/// Polls the topic's metadata until `wanted` returns true.
pub async fn wait_metadata(admin: &Admin, topic: &str, wanted: impl Fn(&Metadata) -> bool) -> Result<()> {
    let started = Instant::now();
    loop {
        let metadata = admin.inner().fetch_metadata(Some(topic), RESPONSE_TIMEOUT)?;
        if wanted(&metadata) {
            return Ok(());
        }
        ensure!(started.elapsed() < IDLE_TIMEOUT, "timed out waiting for the metadata of {topic}");
        // Metadata has no notifications, so it must be polled.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The records of one partition from `start` to, but excluding, `end`.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    pub partition: i32,
    pub start: i64,
    pub end: i64,
}

/// All records of every partition, according to the watermarks that this consumer gets.
pub fn whole_topic(consumer: &BaseConsumer, topic: &str, partitions: i32) -> Result<Vec<Span>> {
    (0..partitions)
        .map(|partition| {
            let (start, end) = consumer
                .fetch_watermarks(topic, partition, RESPONSE_TIMEOUT)
                .with_context(|| format!("watermarks of {topic}-{partition}"))?;
            Ok(Span { partition, start, end })
        })
        .collect()
}

/// Reads the complete spans and passes each record to `visit`. Offsets must be in order without gaps, as in a topic
/// without compaction and transactions.
pub fn read_spans(
    consumer: &BaseConsumer,
    topic: &str,
    spans: &[Span],
    mut visit: impl FnMut(&BorrowedMessage<'_>) -> Result<()>,
) -> Result<()> {
    let mut assignment = TopicPartitionList::new();
    let mut next: std::collections::BTreeMap<i32, Span> = std::collections::BTreeMap::new();
    for span in spans.iter().filter(|span| span.start < span.end) {
        assignment.add_partition_offset(topic, span.partition, Offset::Offset(span.start))?;
        next.insert(span.partition, *span);
    }
    consumer.assign(&assignment)?;
    let mut last_record = Instant::now();
    while !next.is_empty() {
        let message = match consumer.poll(Duration::from_millis(200)) {
            None => {
                ensure!(last_record.elapsed() < IDLE_TIMEOUT, "no record for {IDLE_TIMEOUT:?}; still missing {next:?}");
                continue;
            }
            Some(Err(KafkaError::MessageConsumption(code))) if passing(code) => {
                ensure!(last_record.elapsed() < IDLE_TIMEOUT, "{code} for {IDLE_TIMEOUT:?}; still missing {next:?}");
                continue;
            }
            Some(result) => result?,
        };
        last_record = Instant::now();
        let Some(span) = next.get_mut(&message.partition()) else { continue };
        ensure!(message.offset() == span.start, "offset {} where {} was due", message.offset(), span.start);
        visit(&message).with_context(|| format!("{topic}-{} at offset {}", message.partition(), message.offset()))?;
        span.start += 1;
        if span.start == span.end {
            next.remove(&message.partition());
        }
    }
    consumer.unassign()?;
    Ok(())
}

/// Errors that librdkafka reports while it recovers by itself.
fn passing(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode::{AllBrokersDown, BrokerTransportFailure, OperationTimedOut, Resolve};
    matches!(code, AllBrokersDown | BrokerTransportFailure | OperationTimedOut | Resolve)
}

/// Checks that a result is exactly this error.
pub fn expect_refusal<T>(result: Result<T, RDKafkaErrorCode>, wanted: RDKafkaErrorCode) -> Result<()> {
    match result {
        Ok(_) => bail!("accepted, where {wanted:?} was due"),
        Err(code) if code == wanted => Ok(()),
        Err(code) => bail!("returned {code:?} ({code}) instead of {wanted:?}"),
    }
}
