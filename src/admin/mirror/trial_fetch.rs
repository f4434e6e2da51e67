//! Fetches the first records of a new mirror, to find what would stop its copies later.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use anyhow::Context;
use futures::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use milepost_client::ClientError;
use milepost_records::fetch::timestamp_search::EARLIEST;
use milepost_types::{LeaderEpoch, Offset, TopicId};
use tokio::time::timeout;

use super::records::{self, Continuation};
use super::source::{Source, SourceMetadata, SourceTopic, check, text};

/// Partitions beyond these limits return no records, but still their errors.
const RESPONSE_BYTES_MAX: i32 = 1 << 20;
const PARTITION_BYTES_MAX: i32 = 32 << 10;
/// Leaves time for the other checks of a new mirror.
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);

struct TrialPartition<'a> {
    name: &'a str,
    topic: &'a SourceTopic,
    request: FetchPartition,
}

impl Source {
    /// The metadata of all topics.
    ///
    /// # Errors
    /// The source is unreachable, or too old for a mirror.
    pub async fn checked_metadata(&self) -> anyhow::Result<SourceMetadata> {
        let metadata = self.metadata(None).await?;
        match self.send(&metadata.address, &FetchRequest::default()).await {
            Err(e) if matches!(e.downcast_ref(), Some(ClientError::Unsupported(_))) => Err(e),
            _ => Ok(metadata),
        }
    }

    /// Returns a warning for each topic that cannot be copied. Leaves out those whose offsets are unknown.
    pub async fn try_fetch(&self, metadata: &SourceMetadata, names: &[&str]) -> Vec<String> {
        let starts = self.topic_offsets(metadata, names, EARLIEST).await;
        let mut by_leader: BTreeMap<i32, Vec<TrialPartition>> = BTreeMap::new();
        for (name, starts) in &starts {
            let (Ok(topic), Ok(starts)) = (metadata.topic(name), starts) else { continue };
            for ((index, start), (leader, leader_epoch)) in (0..).zip(starts).zip(&topic.partitions) {
                let request = FetchPartition::default()
                    .with_partition(index)
                    .with_current_leader_epoch(leader_epoch.0)
                    .with_fetch_offset(start.0)
                    .with_partition_max_bytes(PARTITION_BYTES_MAX);
                by_leader.entry(*leader).or_default().push(TrialPartition { name, topic, request });
            }
        }
        let fetches = by_leader.iter().map(|(leader, partitions)| self.fetch_first(metadata, *leader, partitions));
        let responses = join_all(fetches).await;
        let mut warnings = BTreeMap::new();
        for (partitions, mut response) in by_leader.values().zip(responses) {
            for TrialPartition { name, topic, request } in partitions {
                let index = request.partition;
                let result = match &mut response {
                    Ok(found) => check_first(found.remove(&(topic.id, index))).await.map_err(|e| text(&e)),
                    Err(e) => Err(text(e)),
                };
                if let Err(reason) = result {
                    let warning = || format!("topic {name} fails a trial fetch: partition {index}: {reason}");
                    warnings.entry(*name).or_insert_with(warning);
                }
            }
        }
        warnings.into_values().collect()
    }

    async fn fetch_first(
        &self,
        metadata: &SourceMetadata,
        leader: i32,
        partitions: &[TrialPartition<'_>],
    ) -> anyhow::Result<HashMap<(TopicId, i32), PartitionData>> {
        let mut request = FetchRequest::default().with_max_bytes(RESPONSE_BYTES_MAX);
        for of_topic in partitions.chunk_by(|a, b| a.name == b.name) {
            let topic = FetchTopic::default().with_topic_id(of_topic[0].topic.id.into());
            request.topics.push(topic.with_partitions(of_topic.iter().map(|of| of.request.clone()).collect()));
        }
        let response = timeout(FETCH_TIMEOUT, self.send(metadata.leader(leader)?, &request)).await;
        let response = response.ok().context("its leader has not responded in time")??;
        check(response.error_code, "Read")?;
        let found = response.responses.into_iter().flat_map(|topic| {
            let id = TopicId::from(topic.topic_id);
            topic.partitions.into_iter().map(move |data| ((id, data.partition_index), data))
        });
        Ok(found.collect())
    }
}

async fn check_first(data: Option<PartitionData>) -> anyhow::Result<()> {
    let data = data.context("the source has left it out of a response, perhaps because of a quota")?;
    // Retention may have moved the log start meanwhile.
    if data.error_code != ResponseError::OffsetOutOfRange.code() {
        check(data.error_code, "Read")?;
    }
    let copy = Continuation { offset: Offset(0), epoch_base: LeaderEpoch(i32::MAX), is_stale: false };
    records::check_without_blocking(data.records.unwrap_or_default(), copy).await.map(drop)
}
