//! Finds out whether the source still has the end of a copy. It may have lost its tail in an unclean election, and grown
//! again. A fetch then succeeds, and only the end of the leader epoch shows the loss (KIP-320).

use std::collections::HashMap;

use anyhow::{Context, ensure};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::{FetchRequest, OffsetForLeaderEpochRequest};

use super::source::{Source, SourcePartition, check, topic_name};
use crate::batch::BatchHeader;
use crate::config::HostPort;
use crate::types::{LeaderEpoch, Offset, TopicId};

/// The end of a copy, and the leader epoch of its last batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct CopyEnd<'a> {
    pub partition: SourcePartition<'a>,
    pub source_id: TopicId,
    pub offset: Offset,
    pub epoch: LeaderEpoch,
}

impl Source {
    /// For each partition, how it has diverged, if it has.
    pub async fn find_divergence(
        &self,
        leader: &HostPort,
        ends: &[CopyEnd<'_>],
    ) -> anyhow::Result<Vec<anyhow::Result<Option<String>>>> {
        if ends.is_empty() {
            return Ok(Vec::new());
        }
        let topics = ends.chunk_by(|a, b| a.source_id == b.source_id).map(|of_topic| {
            let partitions = of_topic.iter().map(|CopyEnd { partition, epoch, .. }| {
                let requested = OffsetForLeaderPartition::default().with_partition(partition.index);
                requested.with_current_leader_epoch(partition.leader_epoch.0).with_leader_epoch(epoch.0)
            });
            let topic = OffsetForLeaderTopic::default().with_topic(topic_name(of_topic[0].partition.topic));
            topic.with_partitions(partitions.collect())
        });
        let request = OffsetForLeaderEpochRequest::default().with_replica_id((-1).into()).with_topics(topics.collect());
        let response = self.send(leader, &request).await?;
        let found = response
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|of| ((topic.topic.to_string(), of.partition), of.clone())));
        let found: HashMap<_, _> = found.collect();
        let mut results = Vec::with_capacity(ends.len());
        for end in ends {
            let CopyEnd { partition, offset, epoch, .. } = *end;
            let compare = async {
                let found = found.get(&(partition.topic.to_owned(), partition.index));
                let found = found.context("the source returns no end of a leader epoch")?;
                check(found.error_code, "Describe")?;
                ensure!(
                    found.end_offset >= 0,
                    "the source's leader does not know the copy's last leader epoch, {epoch}"
                );
                let has_diverged = found.end_offset < offset.0
                    || found.leader_epoch != epoch.0 && self.has_other_batch(leader, end).await?;
                Ok(has_diverged.then(|| {
                    format!(
                        "the source's log has diverged: the copy ends at offset {offset} in leader epoch {epoch}, but \
                         epoch {} of the source ends at {}",
                        found.leader_epoch, found.end_offset
                    )
                }))
            };
            results.push(compare.await);
        }
        Ok(results)
    }

    /// The source lists no such epoch. Kafka has then lost it, but Milepost also merges old ones.
    async fn has_other_batch(&self, leader: &HostPort, end: &CopyEnd<'_>) -> anyhow::Result<bool> {
        let partition = FetchPartition::default()
            .with_partition(end.partition.index)
            .with_current_leader_epoch(end.partition.leader_epoch.0)
            .with_fetch_offset(end.offset.0 - 1)
            .with_partition_max_bytes(1);
        let topic = FetchTopic::default().with_topic_id(end.source_id.into()).with_partitions(vec![partition]);
        let request = FetchRequest::default().with_max_wait_ms(5000).with_min_bytes(1).with_topics(vec![topic]);
        let response = self.send(leader, &request).await?;
        let data = response.responses.first().and_then(|topic| topic.partitions.first());
        let data = data.context("the source returns no records")?;
        if data.error_code == ResponseError::OffsetOutOfRange.code() {
            return Ok(false);
        }
        check(data.error_code, "Read")?;
        let header = BatchHeader::peek(data.records.as_deref().unwrap_or_default())?;
        // After a gap, a later epoch proves nothing.
        Ok(header.leader_epoch < end.epoch || header.base_offset < end.offset && header.leader_epoch != end.epoch)
    }
}
