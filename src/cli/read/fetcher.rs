//! Fetches ranges of offsets.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, ensure};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use tokio::sync::mpsc;
use tokio::time::Instant;
use uuid::Uuid;

use crate::cli::any_broker::AnyBroker;
use crate::cli::kafka_client::check_error;
use crate::cli::partitions::Partitions;
use crate::cli::read::chunk::Chunk;
use crate::config::record_args::ReadArgs;
use crate::protocol::ErrorCode;

const RESPONSE_BYTES: i32 = 16 << 20;
const PARTITION_BYTES: i32 = 4 << 20;
const WAIT_MS: i32 = 1000;
/// Consecutive responses without records, although the ends are not reached.
const EMPTY_RESPONSES_MAX: u32 = 120;
const NEW_PARTITIONS_INTERVAL: Duration = Duration::from_secs(5);
const TOPIC_DELETED: &str = "the topic was deleted";

pub(super) struct Fetcher<'a> {
    broker: &'a AnyBroker,
    read: &'a ReadArgs,
    topic_id: Uuid,
    /// The offsets of each partition that were not fetched yet.
    remaining: BTreeMap<i32, Range<i64>>,
    /// The broker fills a response in the order of the request, so the next request begins after this partition.
    last_served: i32,
}

impl<'a> Fetcher<'a> {
    pub fn new(
        broker: &'a AnyBroker,
        read: &'a ReadArgs,
        topic_id: Uuid,
        remaining: BTreeMap<i32, Range<i64>>,
    ) -> Self {
        Fetcher { broker, read, topic_id, remaining, last_served: -1 }
    }

    /// Sends the chunks of each response, also if there are none.
    pub async fn run(mut self, output: &mpsc::Sender<Vec<Chunk>>) -> anyhow::Result<()> {
        let (mut listed_at, mut empty_responses) = (Instant::now(), 0);
        while self.remaining.values().any(|range| !range.is_empty()) {
            let response = self.broker.retry(|| self.fetch()).await?;
            let may_be_empty = self.read.follow || response.throttle_time_ms > 0;
            let chunks = self.advance(response)?;
            empty_responses = if chunks.is_empty() && !may_be_empty { empty_responses + 1 } else { 0 };
            ensure!(empty_responses < EMPTY_RESPONSES_MAX, "the broker does not return the remaining records");
            if output.send(chunks).await.is_err() {
                break;
            }
            if self.read.follow && listed_at.elapsed() > NEW_PARTITIONS_INTERVAL {
                self.add_new_partitions().await?;
                listed_at = Instant::now();
            }
        }
        Ok(())
    }

    async fn fetch(&self) -> anyhow::Result<FetchResponse> {
        let ranges = self.remaining.range(self.last_served + 1..).chain(self.remaining.range(..=self.last_served));
        let partitions = ranges.filter(|(_, range)| !range.is_empty()).map(|(index, range)| {
            FetchPartition::default()
                .with_partition(*index)
                .with_fetch_offset(range.start)
                .with_partition_max_bytes(PARTITION_BYTES)
        });
        let request = FetchRequest::default()
            .with_max_wait_ms(WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(RESPONSE_BYTES)
            .with_isolation_level(self.read.isolation as i8)
            .with_topics(vec![
                FetchTopic::default().with_topic_id(self.topic_id).with_partitions(partitions.collect()),
            ]);
        let response = self.broker.send(&request).await?;
        check_error(response.error_code, None)?;
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            let reason = match data.error_code {
                code if code == ErrorCode::OffsetOutOfRange.code() => {
                    Some("records were deleted before they were read")
                }
                code if code == ErrorCode::UnknownTopicId.code() => Some(TOPIC_DELETED),
                _ => None,
            };
            check_error(data.error_code, reason).with_context(|| self.failure(data.partition_index))?;
        }
        Ok(response)
    }

    fn advance(&mut self, response: FetchResponse) -> anyhow::Result<Vec<Chunk>> {
        let mut chunks = Vec::new();
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let index = data.partition_index;
            let wanted = self.remaining.get(&index).context("the broker returned another partition")?;
            let chunk = Chunk::new(data, wanted).with_context(|| self.failure(index))?;
            if !chunk.offsets.is_empty() {
                self.remaining.insert(index, chunk.offsets.end..wanted.end);
                self.last_served = index;
                chunks.push(chunk);
            }
        }
        Ok(chunks)
    }

    async fn add_new_partitions(&mut self) -> anyhow::Result<()> {
        let partitions = Partitions::select(self.broker, &self.read.topic).await?;
        ensure!(partitions.topic_id == self.topic_id, TOPIC_DELETED);
        for index in partitions.indexes {
            self.remaining.entry(index).or_insert(0..i64::MAX);
        }
        Ok(())
    }

    fn failure(&self, index: i32) -> String {
        let offset = self.remaining.get(&index).map_or(0, |range| range.start);
        format!("cannot read {}:{index} from offset {offset}", self.read.topic.topic)
    }
}
