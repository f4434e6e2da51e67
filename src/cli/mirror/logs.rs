//! A topic at the source and its copy, for the commands that connect to both clusters.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use milepost_admin::mirror::{MirrorRequest, NamePattern, Origin, TopicReport};
use milepost_base::config::HostPort;
use milepost_base::kafka_client::Connection;
use milepost_base::kafka_client::requests::{PartitionAtLeader, config_values, configs_request, offsets_request};
use milepost_client::Call;
use milepost_cluster::dynamic_config::CleanupPolicy;
use milepost_records::fetch::timestamp_search::{EARLIEST, LATEST};
use milepost_types::{LeaderEpoch, Offset, Timestamp, TopicId};
use milepost_wire::protocol::ErrorCode;
use tokio::time::timeout;
use uuid::Uuid;

use super::plain;
use super::requests::{read, read_mirrors};
use crate::any_broker::AnyBroker;
use crate::args::Isolation;
use crate::kafka_client::{KafkaClient, NO_RESULT, TOPIC_RESOURCE, check_error, listed_brokers, metadata_request};
use crate::mirror::args::TopicsAtSource;
use crate::table::bytes;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Clusters {
    pub local: AnyBroker,
    pub source: AnyBroker,
}

pub(super) struct TopicPair<'a> {
    pub report: TopicReport,
    pub source: TopicLog<'a>,
    pub copy: TopicLog<'a>,
}

/// A topic in one of the clusters. Requests are repeated after errors that may pass.
pub(super) struct TopicLog<'a> {
    broker: &'a AnyBroker,
    is_source: bool,
    pub name: String,
    pub id: Uuid,
    pub partitions: i32,
    /// A bit for each operation that the user may perform (KIP-430).
    pub authorized_operations: i32,
    configs: BTreeMap<String, String>,
    /// Empty after an error.
    leaders: RefCell<BTreeMap<i32, HostPort>>,
    pub fetched_bytes: Cell<u64>,
}

impl Clusters {
    pub async fn connect(args: &TopicsAtSource) -> anyhow::Result<Clusters> {
        let source = KafkaClient::with(Connection::of_source(&args.source_file)?);
        let local = AnyBroker::connect(&args.selected.args).await?;
        Ok(Clusters { local, source: AnyBroker::with(source).await.context("the source of --source-file")? })
    }

    /// At least one. Each topic at the source is the one that was copied.
    pub async fn select(&self, args: &TopicsAtSource) -> anyhow::Result<Vec<TopicPair<'_>>> {
        let (mirror, text) = (&args.selected.name, &args.selected.topics);
        let pattern = NamePattern::parse(text)?;
        let mut topics = read_mirrors(&self.local, Some(mirror)).await?.mirrors.pop().context(NO_RESULT)?.topics;
        topics.retain(|topic| pattern.matches(&topic.name));
        ensure!(!topics.is_empty(), "no topic of mirror {mirror} matches {text:?}: see `milepost mirror describe`");
        let request = MirrorRequest::Origins { topics: topics.iter().map(|topic| topic.name.clone()).collect() };
        let origins: BTreeMap<String, Origin> = read(&self.local, &request).await?;
        let mut pairs = Vec::new();
        for report in topics {
            let name = &report.name;
            let copy = TopicLog::open(&self.local, false, name).await.with_context(|| format!("topic {name}"))?;
            let source = TopicLog::open(&self.source, true, name).await;
            let source = source.with_context(|| format!("topic {name} at the source"))?;
            ensure!(
                origins.get(name).is_some_and(|origin| origin.source_topic_id == TopicId::from(source.id).to_string()),
                "{name} is no copy of the topic in the cluster of --source-file: that is not the source of mirror \
                 {mirror}, or the topic was created again"
            );
            pairs.push(TopicPair { report, source, copy });
        }
        Ok(pairs)
    }
}

impl TopicPair<'_> {
    /// Runs a task for each of the first partitions, and prints the progress. Returns the error of the lowest partition.
    pub async fn for_partitions<T, F>(
        &self,
        count: i32,
        concurrency: usize,
        task: impl Fn(i32) -> F,
    ) -> anyhow::Result<Vec<T>>
    where
        F: Future<Output = anyhow::Result<T>>,
    {
        let done = Cell::new(0);
        let results = stream::iter(0..count).map(task).buffered(concurrency).inspect(|_| done.set(done.get() + 1));
        let mut results = pin!(results.try_collect());
        loop {
            if let Ok(results) = timeout(PROGRESS_INTERVAL, &mut results).await {
                return results;
            }
            let read = bytes(self.source.fetched_bytes.get() + self.copy.fetched_bytes.get());
            eprintln!("{}: {} of {count} partitions done, {read} read", plain(&self.report.name), done.get());
        }
    }
}

impl<'a> TopicLog<'a> {
    async fn open(broker: &'a AnyBroker, is_source: bool, name: &str) -> anyhow::Result<TopicLog<'a>> {
        let (topic, leaders) = broker.retry(|| read_metadata(broker, name)).await?;
        Ok(TopicLog {
            broker,
            is_source,
            name: name.to_owned(),
            id: topic.topic_id,
            partitions: topic.partitions.len() as i32,
            authorized_operations: topic.topic_authorized_operations,
            configs: broker.retry(|| read_configs(broker, name)).await?,
            leaders: RefCell::new(leaders),
            fetched_bytes: Cell::new(0),
        })
    }

    pub fn config(&self, name: &str) -> &str {
        self.configs.get(name).map_or("", String::as_str)
    }

    /// A missing config sets no limit.
    pub fn limit(&self, name: &str) -> i64 {
        self.config(name).parse().unwrap_or(i64::MAX)
    }

    pub fn is_compacted(&self) -> bool {
        CleanupPolicy::parse(self.config(CleanupPolicy::NAME)).compacts
    }

    pub async fn start(&self, index: i32) -> anyhow::Result<Offset> {
        self.offset(index, EARLIEST, Isolation::ReadUncommitted).await
    }

    pub async fn last_stable_offset(&self, index: i32) -> anyhow::Result<Offset> {
        self.offset(index, LATEST, Isolation::ReadCommitted).await
    }

    pub async fn high_watermark(&self, index: i32) -> anyhow::Result<Offset> {
        self.offset(index, LATEST, Isolation::ReadUncommitted).await
    }

    async fn offset(&self, index: i32, timestamp: Timestamp, isolation: Isolation) -> anyhow::Result<Offset> {
        let partition = PartitionAtLeader { topic: &self.name, index, leader_epoch: LeaderEpoch(-1) };
        let request = offsets_request(&[partition], timestamp);
        let request = request.with_isolation_level(milepost_reader::Isolation::from(isolation) as i8);
        self.send(index, &request, |mut response| {
            let found = response.topics.pop().and_then(|mut topic| topic.partitions.pop()).context(NO_RESULT)?;
            check_error(found.error_code, None)?;
            ensure!(found.offset >= 0, NO_RESULT);
            Ok(Offset(found.offset))
        })
        .await
    }

    /// Sends a request for one partition. `check` returns the errors in the response.
    pub async fn send<R: Call, T>(
        &self,
        index: i32,
        request: &R,
        check: impl Fn(R::Response) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let attempt = || async {
            let result = self.broker.client.send(&self.address(index).await?, request).await.and_then(&check);
            result.inspect_err(|_| self.leaders.borrow_mut().clear())
        };
        self.broker.retry(attempt).await.with_context(|| self.subject(index))
    }

    async fn address(&self, index: i32) -> anyhow::Result<HostPort> {
        // Every local broker serves every partition.
        if !self.is_source {
            return Ok(self.broker.address().clone());
        }
        if !self.leaders.borrow().contains_key(&index) {
            let (topic, leaders) = read_metadata(self.broker, &self.name).await?;
            ensure!(topic.topic_id == self.id, "the topic was deleted");
            self.leaders.replace(leaders);
        }
        let leader = self.leaders.borrow().get(&index).cloned();
        check_error(if leader.is_some() { 0 } else { ErrorCode::LeaderNotAvailable.code() }, None)?;
        leader.context(NO_RESULT)
    }

    pub fn subject(&self, index: i32) -> String {
        format!("{}-{index}{}", self.name, if self.is_source { " at the source" } else { "" })
    }
}

/// Also returns the leaders of the partitions that have one.
async fn read_metadata(
    broker: &AnyBroker,
    name: &str,
) -> anyhow::Result<(MetadataResponseTopic, BTreeMap<i32, HostPort>)> {
    let mut response = broker.send(&metadata_request(&[name]).with_include_topic_authorized_operations(true)).await?;
    let topic = response.topics.pop().context(NO_RESULT)?;
    check_error(topic.error_code, None)?;
    let brokers = listed_brokers(&response);
    let leaders = topic.partitions.iter().filter_map(|partition| {
        let (_, leader) = brokers.iter().find(|(id, _)| id.0 == partition.leader_id.0)?;
        Some((partition.partition_index, leader.clone()))
    });
    let leaders = leaders.collect();
    Ok((topic, leaders))
}

async fn read_configs(broker: &AnyBroker, name: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let result = broker.send(&configs_request(TOPIC_RESOURCE, &[name])).await?.results.pop().context(NO_RESULT)?;
    check_error(result.error_code, result.error_message.as_deref()).context("cannot read its configs")?;
    Ok(config_values(&result.configs))
}
