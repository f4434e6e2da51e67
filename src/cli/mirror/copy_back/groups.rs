//! Reads the committed offsets and start offsets of local groups, and sets them at the source.

use std::collections::BTreeMap;

use anyhow::Context;
use kafka_protocol::ResponseError::{
    GroupAuthorizationFailed, IllegalGeneration, RebalanceInProgress, StaleMemberEpoch, TopicAuthorizationFailed,
    UnknownMemberId,
};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{ListGroupsRequest, OffsetCommitRequest, OffsetFetchRequest};
use milepost_admin::mirror::{CopiedOffsets, GroupState, MirrorRequest};
use milepost_client::BrokerError;
use milepost_types::Offset;

use super::was_promoted;
use crate::any_broker::{AnyBroker, Coordinator};
use crate::kafka_client::{check_error, listed_brokers, metadata_request, string};
use crate::mirror::compare::print_warnings;
use crate::mirror::logs::{Clusters, TopicPair};
use crate::mirror::requests;
use crate::share_offsets;

/// By topic and partition.
type GroupOffsets = BTreeMap<String, BTreeMap<i32, Committed>>;

pub(super) struct Group {
    pub id: String,
    /// In this cluster.
    pub has_members: bool,
    pub is_share_group: bool,
    pub offsets: GroupOffsets,
}

pub(super) struct Committed {
    pub offset: Offset,
    metadata: String,
}

/// The groups with offsets in these topics. Before a promotion, only those count that a client has committed here.
pub(super) async fn read(local: &AnyBroker, pairs: &[TopicPair<'_>]) -> anyhow::Result<Vec<Group>> {
    let pairs: BTreeMap<&str, _> = pairs.iter().map(|pair| (pair.report.name.as_str(), pair)).collect();
    let is_selected = |topic: &str, group: &str| {
        let is_local = |pair: &TopicPair| pair.report.groups.get(group) == Some(&GroupState::Local);
        pairs.get(topic).is_some_and(|pair| was_promoted(pair) || is_local(pair))
    };
    let mut groups = Vec::new();
    for (id, group) in local.retry(|| list(local)).await.context("cannot list the groups")? {
        let reading = local.retry(|| read_offsets(local, &id, group.is_share_group, |topic| is_selected(topic, &id)));
        let offsets = reading.await.with_context(|| format!("cannot read group {id:?}"))?;
        groups.extend((!offsets.is_empty()).then_some(Group { offsets, ..group }));
    }
    Ok(groups)
}

/// Removes the offsets that are only copies, where the source still has its own. A group that has stayed there may have continued.
/// Warns of offsets that will go back at the source.
pub(super) async fn keep_local_commits(
    clusters: &Clusters,
    pairs: &[TopicPair<'_>],
    groups: &mut Vec<Group>,
) -> anyhow::Result<()> {
    let topics = pairs.iter().map(|pair| pair.report.name.clone()).collect();
    let request = MirrorRequest::CopiedOffsets { topics };
    let copied: CopiedOffsets = requests::read(&clusters.local, &request).await.context("cannot read the groups")?;
    let source = &clusters.source;
    for Group { id, is_share_group, offsets, .. } in groups.iter_mut() {
        let is_share_group = *is_share_group;
        let reading = source.retry(|| read_offsets(source, id, is_share_group, |topic| offsets.contains_key(topic)));
        let at_source = match reading.await {
            // The source may have no share groups. `commit` reports that.
            Err(_) if is_share_group => continue,
            read => read.with_context(|| format!("cannot read group {id:?} at the source"))?,
        };
        for (topic, local) in offsets.iter_mut() {
            let copied = copied.get(id).and_then(|copied| copied.get(topic));
            local.retain(|index, here| {
                let Some(there) = at_source.get(topic).and_then(|offsets| offsets.get(index)) else { return true };
                let is_local = !copied.is_some_and(|copied| copied.contains(index));
                if is_local && there.offset > here.offset {
                    let (there, here) = (there.offset, here.offset);
                    print_warnings(&[format!(
                        "group {id:?} has offset {there} in {topic}-{index} at the source, but has committed {here} here"
                    )]);
                }
                is_local
            });
        }
        offsets.retain(|_, offsets| !offsets.is_empty());
    }
    // Members may still commit.
    groups.retain(|group| group.has_members || !group.offsets.is_empty());
    Ok(())
}

/// By id, without their offsets.
async fn list(local: &AnyBroker) -> anyhow::Result<BTreeMap<String, Group>> {
    let mut groups = BTreeMap::new();
    for (_, address) in listed_brokers(&local.send(&metadata_request(&[])).await?) {
        let response = local.client.send(&address, &ListGroupsRequest::default()).await?;
        check_error(response.error_code, None)?;
        for listed in &response.groups {
            let group = Group {
                id: listed.group_id.to_string(),
                has_members: listed.group_state.as_str() != "Empty",
                is_share_group: listed.group_type.as_str() == "share",
                offsets: GroupOffsets::new(),
            };
            groups.insert(group.id.clone(), group);
        }
    }
    Ok(groups)
}

async fn read_offsets(
    local: &AnyBroker,
    id: &str,
    is_share_group: bool,
    is_selected: impl Fn(&str) -> bool,
) -> anyhow::Result<GroupOffsets> {
    let coordinator = local.coordinator(Coordinator::Group, id).await?;
    let mut offsets = GroupOffsets::new();
    if is_share_group {
        for (topic, starts) in share_offsets::read(&local.client, &coordinator, id).await? {
            let starts = starts
                .into_iter()
                .map(|(index, start)| (index, Committed { offset: Offset(start), metadata: String::new() }));
            if is_selected(&topic) {
                offsets.insert(topic, starts.collect());
            }
        }
        return Ok(offsets);
    }
    let request = OffsetFetchRequest::default().with_group_id(string(id).into()).with_topics(None);
    let response = local.client.send(&coordinator, &request.with_require_stable(true)).await?;
    check_error(response.error_code, None)?;
    for topic in response.topics.iter().filter(|topic| is_selected(topic.name.as_str())) {
        for found in &topic.partitions {
            check_error(found.error_code, None)?;
            if found.committed_offset >= 0 {
                let metadata = found.metadata.as_deref().unwrap_or_default().to_owned();
                let committed = Committed { offset: Offset(found.committed_offset), metadata };
                offsets.entry(topic.name.to_string()).or_default().insert(found.partition_index, committed);
            }
        }
    }
    Ok(offsets)
}

/// Commits to a partition that does not exist. Brokers check the permissions before they reject that.
pub(super) async fn check_permissions(source: &AnyBroker, group: &Group) -> anyhow::Result<()> {
    let missing = || [(i32::MAX, Committed { offset: Offset(0), metadata: String::new() })].into();
    let offsets: GroupOffsets = group.offsets.keys().map(|topic| (topic.clone(), missing())).collect();
    let is_denied = |e: &BrokerError| matches!(e.code, GroupAuthorizationFailed | TopicAuthorizationFailed);
    match source.retry(|| send_commit(source, &group.id, &offsets)).await {
        Err(e) if e.downcast_ref().is_some_and(is_denied) => {
            Err(e.context(format!("the user of --source-file needs Read on group {:?} and on its topics", group.id)))
        }
        _ => Ok(()),
    }
}

/// Returns why the group is not set, if it is not.
pub(super) async fn commit(source: &AnyBroker, group: &Group) -> anyhow::Result<Option<String>> {
    if group.has_members {
        return Ok(Some("it has members in this cluster".to_owned()));
    }
    if group.is_share_group {
        // The source may be a release of Kafka without share groups, which must not stop the other groups.
        return Ok(source.retry(|| send_starts(source, group)).await.err().map(|e| format!("{e:#}")));
    }
    let has_members = |e: &BrokerError| {
        matches!(e.code, UnknownMemberId | IllegalGeneration | RebalanceInProgress | StaleMemberEpoch)
    };
    match source.retry(|| send_commit(source, &group.id, &group.offsets)).await {
        Err(e) if e.downcast_ref().is_some_and(has_members) => Ok(Some("it has members at the source".to_owned())),
        result => result.map(|()| None).with_context(|| format!("cannot set group {:?} at the source", group.id)),
    }
}

async fn send_starts(source: &AnyBroker, group: &Group) -> anyhow::Result<()> {
    let mut starts = Vec::new();
    for (topic, offsets) in &group.offsets {
        starts.extend(offsets.iter().map(|(index, start)| (topic.as_str(), *index, start.offset.0)));
    }
    let coordinator = source.coordinator(Coordinator::Group, &group.id).await?;
    share_offsets::set(&source.client, &coordinator, &group.id, &starts).await
}

/// The offsets have no leader epoch, because the source has its own.
async fn send_commit(source: &AnyBroker, id: &str, offsets: &GroupOffsets) -> anyhow::Result<()> {
    let topics = offsets.iter().map(|(topic, offsets)| {
        let partitions = offsets.iter().map(|(index, committed)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(*index)
                .with_committed_offset(committed.offset.0)
                .with_committed_metadata(Some(string(&committed.metadata)))
        });
        OffsetCommitRequestTopic::default().with_name(string(topic).into()).with_partitions(partitions.collect())
    });
    let request = OffsetCommitRequest::default()
        .with_group_id(string(id).into())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(topics.collect());
    let response = source.client.send(&source.coordinator(Coordinator::Group, id).await?, &request).await?;
    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
    results.try_for_each(|result| check_error(result.error_code, None))
}
