use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use kafka_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::{DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse};
use milepost_cluster::metadata::RootState;
use milepost_coordinator::share_partition::SharePartitionManager;
use milepost_coordinator::share_partition::offsets::no_offset;
use milepost_coordinator::share_partition::wire::SharePartitionOffset;
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::{Partition, TopicId};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::error::error_message;
use crate::common::share_groups::{DENIED_TOPIC_MESSAGE, ShareGroupError, ShareGroupSummary};
use crate::common::topic_names::distinct;
use crate::common::topics::map_concurrently;
use crate::{ApiResult, RequestContext};

/// KIP-1226.
const LAG_SINCE: i16 = 1;

/// DescribeShareGroupOffsets (API 90, KIP-932). The coordinator of the group serves it, and gets the offsets from the
/// leaders of the share partitions.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_share_group_offsets(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: DescribeShareGroupOffsetsRequest = decode(version, body)?;
    let groups: Vec<_> = distinct(request.groups, |group| group.group_id.clone()).collect();
    let responses = map_concurrently(groups, async |group| {
        let response = DescribeShareGroupOffsetsResponseGroup::default().with_group_id(group.group_id.clone());
        match describe_group(context, &group).await {
            Ok(mut topics) => {
                if version >= LAG_SINCE {
                    add_lag(&context.services.share, &group.group_id, &mut topics).await;
                }
                response.with_topics(topics)
            }
            Err((error, message)) => response.with_error_code(error.code()).with_error_message(error_message(message)),
        }
    });
    encode(version, &DescribeShareGroupOffsetsResponse::default().with_groups(responses.await))
}

async fn add_lag(
    manager: &SharePartitionManager,
    group_id: &str,
    topics: &mut [DescribeShareGroupOffsetsResponseTopic],
) {
    let started = Vec::from_iter(topics.iter_mut().flat_map(|of| {
        let topic = of.topic_id.into();
        let partitions = of.partitions.iter_mut().filter(|partition| partition.start_offset >= 0);
        partitions.map(move |partition| (Partition { topic, index: partition.partition_index }, partition))
    }));
    let shards = started.iter().filter_map(|(partition, _)| manager.shard_of(partition).ok()).collect();
    let lags = manager.lags(group_id, shards).await;
    for (partition, response) in started {
        response.lag = lags.get(&partition).copied().unwrap_or(-1);
    }
}

/// A group that does not exist or is not a share group has no offsets, which is not an error (Kafka:
/// `GroupCoordinatorService.describeShareGroupOffsets`). The same applies to partitions that do not exist.
async fn describe_group(
    context: &RequestContext,
    group: &DescribeShareGroupOffsetsRequestGroup,
) -> Result<Vec<DescribeShareGroupOffsetsResponseTopic>, ShareGroupError> {
    let manager = &context.services.share;
    let groups = &context.services.groups;
    let permissions = &context.permissions;
    groups.check_share_groups_enabled()?;
    if !permissions.allows(Operation::Describe, Resource::Group(&group.group_id)) {
        return Err((ErrorCode::GroupAuthorizationFailed, String::new()));
    }
    let summary = match groups.share_group_summary(&group.group_id).await {
        Ok(summary) => Some(summary),
        Err((ErrorCode::GroupIdNotFound | ErrorCode::InvalidGroupId, _)) => None,
        Err(error) => return Err(error),
    };
    let Some(requested) = &group.topics else {
        let Some(summary) = summary else { return Ok(Vec::new()) };
        return describe_all_topics(manager, permissions, &group.group_id, &summary).await;
    };
    let mut topics = Vec::with_capacity(requested.len());
    for topic in requested {
        if !permissions.allows(Operation::Describe, Resource::Topic(&topic.topic_name)) {
            topics.push(describe_denied_topic(topic));
            continue;
        }
        let id = manager.topic_id(&topic.topic_name);
        let partitions: Vec<Partition> = topic
            .partitions
            .iter()
            .map(|index| Partition { topic: id.unwrap_or(TopicId::ZERO), index: *index })
            .collect();
        let offsets = match summary {
            Some(_) => manager.partition_offsets(&group.group_id, &partitions).await,
            None => partitions.into_iter().map(no_offset).collect(),
        };
        let exists = |offset: &SharePartitionOffset| offset.error_code != ErrorCode::UnknownTopicOrPartition.code();
        let offsets =
            offsets.into_iter().map(|offset| if exists(&offset) { offset } else { no_offset(offset.partition) });
        let response = DescribeShareGroupOffsetsResponseTopic::default()
            .with_topic_name(topic.topic_name.clone())
            .with_topic_id(id.unwrap_or(TopicId::ZERO).into());
        topics.push(response.with_partitions(offsets.map(describe_partition).collect()));
    }
    Ok(topics)
}

fn describe_denied_topic(topic: &DescribeShareGroupOffsetsRequestTopic) -> DescribeShareGroupOffsetsResponseTopic {
    let partitions = topic.partitions.iter().map(|index| {
        let offset = no_offset(Partition { topic: TopicId::ZERO, index: *index });
        describe_partition(offset)
            .with_error_code(ErrorCode::TopicAuthorizationFailed.code())
            .with_error_message(error_message(DENIED_TOPIC_MESSAGE))
    });
    DescribeShareGroupOffsetsResponseTopic::default()
        .with_topic_name(topic.topic_name.clone())
        .with_partitions(partitions.collect())
}

/// All topics for which the group has offsets or to which its members are subscribed, except those that the client may
/// not describe.
async fn describe_all_topics(
    manager: &SharePartitionManager,
    permissions: &Permissions,
    group_id: &str,
    summary: &ShareGroupSummary,
) -> Result<Vec<DescribeShareGroupOffsetsResponseTopic>, ShareGroupError> {
    let view = manager.cluster.view();
    let mut offsets = manager.group_offsets(group_id).await.map_err(|error| (error, String::new()))?;
    let known: HashSet<Partition> = offsets.iter().map(|offset| offset.partition).collect();
    let subscribed = summary.topics.iter().filter_map(|name| view.topic_by_name(name));
    for topic in subscribed.filter(|topic| !topic.deleting) {
        let partitions = (0..topic.live_partitions).map(|index| Partition { topic: topic.id, index });
        offsets.extend(partitions.filter(|partition| !known.contains(partition)).map(no_offset));
    }
    Ok(describe_by_topic(&view, permissions, offsets))
}

fn describe_by_topic(
    view: &RootState,
    permissions: &Permissions,
    offsets: Vec<SharePartitionOffset>,
) -> Vec<DescribeShareGroupOffsetsResponseTopic> {
    let mut topics: BTreeMap<StrBytes, DescribeShareGroupOffsetsResponseTopic> = BTreeMap::new();
    for offset in offsets {
        let Some(topic) = view.active_topic(offset.partition.topic) else { continue };
        let name = StrBytes::from_string(topic.name.clone());
        let response = topics.entry(name.clone()).or_default();
        response.topic_name = name.into();
        response.topic_id = topic.id.into();
        response.partitions.push(describe_partition(offset));
    }
    topics.retain(|name, _| permissions.includes(Operation::Describe, Resource::Topic(name)));
    topics.values_mut().for_each(|topic| topic.partitions.sort_by_key(|partition| partition.partition_index));
    topics.into_values().collect()
}

fn describe_partition(offset: SharePartitionOffset) -> DescribeShareGroupOffsetsResponsePartition {
    DescribeShareGroupOffsetsResponsePartition::default()
        .with_partition_index(offset.partition.index)
        .with_start_offset(offset.start_offset.0)
        .with_leader_epoch(offset.leader_epoch.0)
        .with_error_code(offset.error_code)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::sample;

    #[test]
    fn offsets_of_a_deleted_topic_are_not_added_to_a_new_one_with_its_name() {
        let (view, deleted, new) = sample::cluster_with_a_recreated_topic();
        let offsets = [new, deleted].map(|topic| no_offset(Partition { topic, index: 0 }));
        let permissions = sample::permissions(&[(Operation::Describe, Resource::Topic("t"))]);
        let topics = describe_by_topic(&view, &permissions, offsets.into());
        assert_eq!((topics.len(), topics[0].topic_id, topics[0].partitions.len()), (1, new.into(), 1));
    }
}
