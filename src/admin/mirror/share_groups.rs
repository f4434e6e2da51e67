//! Copies the start offsets of share groups. The source does not tell which later records are finished, so those are
//! delivered again.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use kafka_protocol::messages::DescribeShareGroupOffsetsRequest;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use milepost_base::config::HostPort;
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::metadata::Topic;
use milepost_coordinator::coordinator_partition;
use milepost_coordinator::group::share::{ShareGroupRequest, ShareGroupResponse};
use milepost_coordinator::share_partition::leader_client::send_to_leader;
use milepost_coordinator::share_partition::wire::{ShareLeaderResponse, ShareOperation};
use milepost_records::fetch::locate_partition;
use milepost_shard::group::CommittedOffset;
use milepost_types::{FormatLevel, Offset, Partition, ShardId, TopicId};
use milepost_wire::protocol::StrBytes;
use tokio::time::Instant;

use super::CALL_TIMEOUT;
use super::local_groups::{GroupClient, GroupHandler, GroupsRequest, LocalGroup, LocalGroups};
use super::source::{Source, check};
use super::source_groups::SourceGroups;

type Offsets = BTreeMap<Partition, (Offset, String)>;

impl Source {
    pub(super) async fn share_offsets(
        &self,
        coordinator: &HostPort,
        id: &str,
        ids: &BTreeMap<String, TopicId>,
    ) -> anyhow::Result<Offsets> {
        let group = DescribeShareGroupOffsetsRequestGroup::default().with_topics(None);
        let group = group.with_group_id(StrBytes::from_string(id.to_owned()).into());
        let response =
            self.send(coordinator, &DescribeShareGroupOffsetsRequest::default().with_groups(vec![group])).await?;
        let group = response.groups.first().context("the source returns no group")?;
        check(group.error_code, "Describe")?;
        let mut offsets = Offsets::new();
        for (topic, id) in group.topics.iter().filter_map(|of| Some((of, *ids.get(of.topic_name.as_str())?))) {
            for found in &topic.partitions {
                check(found.error_code, "Describe")?;
                if found.start_offset >= 0 && found.partition_index >= 0 {
                    let partition = Partition { topic: id, index: found.partition_index };
                    offsets.insert(partition, (Offset(found.start_offset), String::new()));
                }
            }
        }
        Ok(offsets)
    }
}

impl GroupClient {
    /// The start offsets here, or -1, in the partitions of `theirs`.
    async fn local_starts(
        &self,
        id: &str,
        theirs: &Offsets,
    ) -> anyhow::Result<BTreeMap<ShardId, Vec<(Partition, Offset)>>> {
        let view = self.local.cluster.view();
        let mut by_shard: BTreeMap<ShardId, Vec<Partition>> = BTreeMap::new();
        for location in theirs.keys().filter_map(|of| locate_partition(view.active_topic(of.topic)?, of.index).ok()) {
            by_shard.entry(location.shard).or_default().push(location.partition);
        }
        let mut starts = BTreeMap::new();
        for (shard, partitions) in by_shard {
            let operation = ShareOperation::Describe { partitions: Some(partitions) };
            let response = send_to_leader(&self.local.cluster, &self.local.shards, shard, id, operation).await;
            let Ok(ShareLeaderResponse::Offsets(found)) = response else { bail!("shard {} does not respond", shard.0) };
            starts.insert(shard, found.iter().map(|of| (of.partition, of.start_offset)).collect());
        }
        Ok(starts)
    }

    /// Adds the share groups that the source has. An offset counts as copied unless it is ahead of the source's.
    pub(super) async fn add_share_groups(&self, ours: &mut LocalGroups, source: &SourceGroups) -> anyhow::Result<()> {
        for (id, theirs) in source.offsets.iter().filter(|(id, _)| source.share_groups.contains(*id)) {
            let starts = self.local_starts(id, theirs).await?.into_values().flatten();
            let offsets = starts.filter(|(_, offset)| offset.0 >= 0).map(|(partition, offset)| {
                let commit_number = u64::from(theirs.get(&partition).is_some_and(|of| offset > of.0));
                (partition, CommittedOffset { offset, commit_number, ..CommittedOffset::default() })
            });
            ours.insert(id.clone(), LocalGroup { offsets: offsets.collect(), ..LocalGroup::default() });
        }
        Ok(())
    }

    /// Adds all share groups that have start offsets in the topic. They count as moved. Earlier format levels cannot list them.
    pub(super) async fn add_local_share_groups(&self, ours: &mut LocalGroups, topic: &Topic) -> anyhow::Result<()> {
        if self.local.cluster.view().format_level() < FormatLevel::FIFTH {
            return Ok(());
        }
        for shard in BTreeSet::from_iter(topic.live_placement().iter().copied()) {
            let listed = self.local.call_leader(shard, rpc::TOPIC_SHARE_GROUPS, topic.id.as_bytes()).await?;
            for id in rmp_serde::from_slice::<Vec<String>>(&listed)? {
                let operation = ShareOperation::Describe { partitions: None };
                let response = send_to_leader(&self.local.cluster, &self.local.shards, shard, &id, operation).await;
                let Ok(ShareLeaderResponse::Offsets(found)) = response else {
                    bail!("shard {} does not respond", shard.0)
                };
                let group = ours.entry(id).or_default();
                group.has_moved = true;
                for of in found.iter().filter(|of| of.partition.topic == topic.id && of.start_offset.0 >= 0) {
                    let start =
                        CommittedOffset { offset: of.start_offset, commit_number: 1, ..CommittedOffset::default() };
                    group.offsets.insert(of.partition, start);
                }
            }
        }
        Ok(())
    }

    /// A group that has had members here only moves forward, and only if the source has moved since `before`.
    pub(super) async fn store_share_offsets(
        &self,
        id: &str,
        [before, theirs]: [&Offsets; 2],
        is_last: bool,
    ) -> anyhow::Result<()> {
        let topic = self.admin.ensure_consumer_offsets_topic(Instant::now() + CALL_TIMEOUT).await?;
        let (shard, coordinator) = coordinator_partition(&topic, id).context("it has no coordinator")?;
        let request = rmp_serde::to_vec(&GroupsRequest::EnsureShareGroup { group: id.to_owned(), coordinator })?;
        let has_moved = self.local.call_leader(shard, rpc::MIRROR_OFFSETS, &request).await?[..] == [1];
        let mut shards = vec![shard];
        for (shard, ours) in self.local_starts(id, theirs).await? {
            shards.push(shard);
            let start_offsets = Vec::from_iter(ours.into_iter().filter_map(|(partition, here)| {
                let there = theirs.get(&partition)?.0;
                let is_new = here.0 < 0 || before.get(&partition) != theirs.get(&partition);
                let follows = if has_moved { here < there && is_new } else { here != there };
                follows.then_some((partition, there))
            }));
            if !start_offsets.is_empty() {
                let success = ShareLeaderResponse::ErrorCodes(vec![0; start_offsets.len()]);
                let operation = ShareOperation::ResetOffsets { start_offsets };
                let response = send_to_leader(&self.local.cluster, &self.local.shards, shard, id, operation).await;
                ensure!(response == Ok(success), "shard {} has not stored them", shard.0);
            }
        }
        if is_last {
            self.local.wait_for_archive(&shards).await?;
        }
        Ok(())
    }
}

impl GroupHandler {
    pub(super) async fn ensure_share_group(&self, shard: ShardId, coordinator: Partition, id: &str) -> RpcResponse {
        match self.coordinators.call(shard, coordinator, id, ShareGroupRequest::Create.into()).await.into_share() {
            ShareGroupResponse::Described(group) => RpcResponse::Done(vec![u8::from(group.epoch > 0)].into()),
            ShareGroupResponse::Failed { message, .. } if !message.is_empty() => RpcResponse::Rejected(message),
            _ => RpcResponse::NotLeader { leader: None },
        }
    }
}
