use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use kafka_protocol::messages::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};
use milepost_coordinator::group::classic::{ClassicGroupRequest, ClassicGroupResponse};
use milepost_records::fetch::locate_partition;
use milepost_security::{Operation, Resource};
use milepost_types::Partition;
use milepost_wire::protocol::{ErrorCode, TopicRef, decode, encode};

use crate::common::groups::error_of;
use crate::{ApiResult, RequestContext};

/// OffsetDelete (API 47, KIP-496).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn offset_delete(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let request: OffsetDeleteRequest = decode(version, body)?;
    let response = OffsetDeleteResponse::default();
    let permissions = &context.permissions;
    if !permissions.allows(Operation::Delete, Resource::Group(&request.group_id)) {
        return encode(version, &response.with_error_code(ErrorCode::GroupAuthorizationFailed.code()));
    }
    let view = groups.cluster.view();
    let mut known = Vec::new();
    let mut seen = HashSet::new();
    let mut topic_ids = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let found = view.authorized_topic(&TopicRef::Name(topic.name.0.clone()), Operation::Read, permissions);
        topic_ids.push(found.map(|found| found.id));
        let Ok(found) = found else { continue };
        let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
        let locations = indexes.filter_map(|index| locate_partition(found, index).ok());
        let locations = locations.filter(|location| seen.insert(location.partition));
        known.extend(locations.map(|location| (topic.name.to_string(), location.partition)));
    }
    // Sent even without any known partition, because an error of the group takes precedence.
    let delete = ClassicGroupRequest::DeleteOffsets(known.clone());
    let errors = match groups.call_classic_with_id(&request.group_id, delete).await {
        ClassicGroupResponse::ErrorCodes(errors) => errors,
        other => return encode(version, &response.with_error_code(error_of(other).code())),
    };
    let is_strict =
        known.iter().any(|(_, partition)| view.topic(partition.topic).is_some_and(|topic| topic.is_strict()));
    if is_strict && let Err(error) = groups.wait_for_archive(&request.group_id).await {
        return encode(version, &response.with_error_code(error.code()));
    }
    let errors: HashMap<Partition, ErrorCode> = known.iter().map(|(_, partition)| *partition).zip(errors).collect();
    let topics = request.topics.iter().zip(topic_ids).map(|(topic, topic_id)| {
        let topic_error = topic_id.err().unwrap_or(ErrorCode::UnknownTopicOrPartition);
        let partitions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let error = topic_id.ok().and_then(|topic| errors.get(&Partition { topic, index })).copied();
            OffsetDeleteResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(error.unwrap_or(topic_error).code())
        });
        OffsetDeleteResponseTopic::default().with_name(topic.name.clone()).with_partitions(partitions.collect())
    });
    encode(version, &response.with_topics(topics.collect()))
}
