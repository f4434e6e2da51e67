//! Finds out whether the source still has the end of a copy. It may have lost its tail in an unclean election, and grown
//! again. A fetch then succeeds, and only the end of the leader epoch shows the loss (KIP-320).

use std::collections::HashMap;

use anyhow::{Context, anyhow, bail, ensure};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::{FetchRequest, OffsetForLeaderEpochRequest};
use milepost_base::config::HostPort;
use milepost_base::kafka_client::requests::{PartitionAtLeader, string};
use milepost_cluster::replica::{QueryKind, QueryResponse};
use milepost_records::fetch::{
    PartitionLocation, PartitionLookup, load_batches, locate_blocks, look_up_partitions, split_batches,
};
use milepost_types::{LeaderEpoch, Offset, TopicId};
use milepost_wire::batch::{BatchHeader, is_legacy};

use super::local_offsets::LocalLogs;
use super::source::{Source, check};

/// A restore raises leader epochs by twice as much.
pub(super) const RESTORE_EPOCHS: i32 = 1 << 15;

/// The end of a copy, and the leader epoch of its last batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct CopyEnd<'a> {
    pub partition: PartitionAtLeader<'a>,
    pub source_id: TopicId,
    pub local: PartitionLocation,
    pub is_compacted: bool,
    /// The last batch has been deleted, so only its epoch can be compared.
    pub is_empty: bool,
    /// The next batch shows a restore of the source, which its metadata may not show yet.
    pub follows_restore: bool,
    pub offset: Offset,
    pub epoch: LeaderEpoch,
}

impl LocalLogs {
    /// For each partition, how it has diverged, if it has.
    pub(super) async fn find_divergence(
        &self,
        source: &Source,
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
            let topic = OffsetForLeaderTopic::default().with_topic(string(of_topic[0].partition.topic).into());
            topic.with_partitions(partitions.collect())
        });
        let request = OffsetForLeaderEpochRequest::default().with_replica_id((-1).into()).with_topics(topics.collect());
        let response = source.send(leader, &request).await?;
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
                // A restored Milepost cluster has a gap in the old epoch where its tail was.
                let is_doubtful = end.follows_restore
                    || found.leader_epoch != epoch.0
                    || partition.leader_epoch.0 - epoch.0 >= RESTORE_EPOCHS;
                if found.end_offset >= offset.0 && is_doubtful && self.has_other_batch(source, leader, end).await? {
                    return Ok(Some(format!(
                        "the source's log has diverged: it lacks the copy's batch at offset {}",
                        offset - 1
                    )));
                }
                let has_diverged = found.end_offset < offset.0;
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

    /// Compares the last batch. An epoch that the source does not list proves nothing, because Milepost merges old ones.
    async fn has_other_batch(&self, source: &Source, leader: &HostPort, end: &CopyEnd<'_>) -> anyhow::Result<bool> {
        let partition = FetchPartition::default()
            .with_partition(end.partition.index)
            .with_current_leader_epoch(end.partition.leader_epoch.0)
            .with_fetch_offset(end.offset.0 - 1)
            .with_partition_max_bytes(1);
        let topic = FetchTopic::default().with_topic_id(end.source_id.into()).with_partitions(vec![partition]);
        let request = FetchRequest::default().with_max_wait_ms(5000).with_min_bytes(1).with_topics(vec![topic]);
        let response = source.send(leader, &request).await?;
        let data = response.responses.first().and_then(|topic| topic.partitions.first());
        let data = data.context("the source returns no records")?;
        if data.error_code == ResponseError::OffsetOutOfRange.code() {
            return Ok(false);
        }
        check(data.error_code, "Read")?;
        let records = data.records.as_deref().unwrap_or_default();
        if is_legacy(records) {
            // Such a message has no leader epoch.
            return Ok(false);
        }
        let header = BatchHeader::peek(records)?;
        if end.is_empty && header.is_offset_gap() {
            // The gap of a restore has the epoch of the records before it, and hides none that the copy still has.
            return Ok(false);
        }
        let is_there = header.base_offset < end.offset;
        // After a gap, a later epoch proves nothing.
        if header.leader_epoch < end.epoch || is_there && header.leader_epoch != end.epoch {
            return Ok(true);
        }
        if end.is_empty {
            return Ok(false);
        }
        if is_there && header.count > 0 {
            // This cluster was restored before it adopted the topic.
            return Ok(self.local_batch(end.local, end.offset - 1).await?.is_some_and(|batch| batch.is_offset_gap()));
        }
        let is_missing = !end.is_compacted || is_there && header.is_offset_gap();
        Ok(is_missing && self.local_batch(end.local, end.offset - 1).await?.is_some_and(|batch| batch.count > 0))
    }

    /// The header of the local batch with this offset.
    async fn local_batch(&self, location: PartitionLocation, offset: Offset) -> anyhow::Result<Option<BatchHeader>> {
        let kind = Some(QueryKind::Fetch { offset, bytes_max: 1 });
        let lookup =
            PartitionLookup { location: Ok(location), client_epoch: LeaderEpoch(-1), read_committed: false, kind };
        let Some(Ok(QueryResponse::Fetched(fetched))) = look_up_partitions(&self.replicas, &[lookup]).await.pop()
        else {
            bail!("the end of the copy cannot be read yet");
        };
        let unreadable = |e| anyhow!("the end of the copy cannot be read: {e:?}");
        let index = locate_blocks(&self.cache, &fetched.pointers, offset, 1).await.map_err(unreadable)?;
        let block = index.blocks.first().context("the end of the copy is not committed yet")?;
        let bytes = load_batches(&self.cache, block).await.map_err(unreadable)?;
        let mut batches = split_batches(block, bytes).flatten();
        Ok(batches.find(|batch| (batch.base_offset..=batch.last_offset()).contains(&offset)).map(|batch| batch.header))
    }
}
