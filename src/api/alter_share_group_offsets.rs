use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};
use milepost_security::{Operation, Resource};
use milepost_types::{Offset, Partition, ShardId, TopicId};
use milepost_wire::protocol::{ErrorCode, decode, encode};

use crate::common::error::error_message;
use crate::common::share_groups::{DENIED_TOPIC_MESSAGE, ShareGroupError, UNKNOWN_PARTITION_MESSAGE, authorize_group};
use crate::{ApiResult, RequestContext};

/// AlterShareGroupOffsets (API 91, KIP-932). The group must have no members. Creates the group if it does not exist and
/// the request contains existing partitions.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn alter_share_group_offsets(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let manager = &context.services.share;
    let groups = &context.services.groups;
    let request: AlterShareGroupOffsetsRequest = decode(version, body)?;
    let failed = |(error, message): ShareGroupError| {
        let response = AlterShareGroupOffsetsResponse::default().with_error_code(error.code());
        encode(version, &response.with_error_message(error_message(message)))
    };
    let authorized = groups
        .check_share_groups_enabled()
        .and_then(|()| authorize_group(&context.permissions, Operation::Read, &request.group_id));
    if let Err(error) = authorized {
        return failed(error);
    }
    context.audit.log_change(Operation::Read, Resource::Group(&request.group_id));
    let mut denied: HashSet<&str> = HashSet::new();
    let mut errors: HashMap<Partition, ErrorCode> = HashMap::new();
    let mut by_shard: BTreeMap<ShardId, BTreeMap<Partition, Offset>> = BTreeMap::new();
    for topic in &request.topics {
        if !context.permissions.allows(Operation::Read, Resource::Topic(&topic.topic_name)) {
            denied.insert(&topic.topic_name);
            continue;
        }
        let Some(id) = manager.topic_id(&topic.topic_name) else { continue };
        for requested in &topic.partitions {
            let partition = Partition { topic: id, index: requested.partition_index };
            match manager.shard_of(&partition) {
                Ok(shard) => {
                    // If the request repeats a partition, the last offset counts.
                    by_shard.entry(shard).or_default().insert(partition, Offset(requested.start_offset));
                }
                Err(_) => {
                    errors.insert(partition, ErrorCode::UnknownTopicOrPartition);
                }
            }
        }
    }
    let summary = groups.share_group_or_create(&request.group_id, !by_shard.is_empty()).await;
    if let Err(error) = summary.and_then(|group| group.check_empty()) {
        return failed(error);
    }
    let resets = by_shard.into_iter().map(|(shard, start_offsets)| {
        manager.reset_offsets(shard, &request.group_id, start_offsets.into_iter().collect())
    });
    let mut results = join_all(resets).await.concat();
    manager.wait_for_archive(&mut results).await;
    errors.extend(results);
    let topics = request.topics.iter().map(|topic| {
        let is_denied = denied.contains(topic.topic_name.as_str());
        let id = manager.topic_id(&topic.topic_name).filter(|_| !is_denied);
        let (topic_error, topic_message) = if is_denied {
            (ErrorCode::TopicAuthorizationFailed, DENIED_TOPIC_MESSAGE)
        } else {
            (ErrorCode::UnknownTopicOrPartition, UNKNOWN_PARTITION_MESSAGE)
        };
        let partitions = topic.partitions.iter().map(|requested| {
            let index = requested.partition_index;
            let error = id.and_then(|topic| errors.get(&Partition { topic, index })).copied();
            let error = error.unwrap_or(topic_error);
            AlterShareGroupOffsetsResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(error.code())
                .with_error_message(error_message(if error == topic_error { topic_message } else { "" }))
        });
        AlterShareGroupOffsetsResponseTopic::default()
            .with_topic_name(topic.topic_name.clone())
            .with_topic_id(id.unwrap_or(TopicId::ZERO).into())
            .with_partitions(partitions.collect())
    });
    encode(version, &AlterShareGroupOffsetsResponse::default().with_responses(topics.collect()))
}
