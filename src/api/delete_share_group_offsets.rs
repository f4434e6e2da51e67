use bytes::Bytes;
use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};
use milepost_security::{Operation, Resource};
use milepost_types::TopicId;
use milepost_wire::protocol::{ErrorCode, decode, encode};

use crate::common::error::error_message;
use crate::common::share_groups::{DENIED_TOPIC_MESSAGE, UNKNOWN_PARTITION_MESSAGE, authorize_group};
use crate::{ApiResult, RequestContext};

/// DeleteShareGroupOffsets (API 92, KIP-932). The group must have no members.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn delete_share_group_offsets(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let manager = &context.services.share;
    let groups = &context.services.groups;
    let request: DeleteShareGroupOffsetsRequest = decode(version, body)?;
    let response = DeleteShareGroupOffsetsResponse::default();
    let permissions = &context.permissions;
    let authorized = groups
        .check_share_groups_enabled()
        .and_then(|()| authorize_group(permissions, Operation::Delete, &request.group_id));
    let summary = match authorized {
        Ok(()) => groups.share_group_summary(&request.group_id).await,
        Err(error) => Err(error),
    };
    if let Err((error, message)) = summary.and_then(|group| group.check_empty()) {
        let response = response.with_error_code(error.code()).with_error_message(error_message(message));
        return encode(version, &response);
    }
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let is_denied = !permissions.allows(Operation::Read, Resource::Topic(&topic.topic_name));
        let id = manager.topic_id(&topic.topic_name).filter(|_| !is_denied);
        let (error, message) = match id {
            Some(id) => match manager.delete_topic_offsets(&request.group_id, id).await {
                Ok(true) => (ErrorCode::None, ""),
                Ok(false) => (ErrorCode::UnknownTopicOrPartition, "There is no offset information to delete."),
                Err(error) => (error, ""),
            },
            None if is_denied => (ErrorCode::TopicAuthorizationFailed, DENIED_TOPIC_MESSAGE),
            None => (ErrorCode::UnknownTopicOrPartition, UNKNOWN_PARTITION_MESSAGE),
        };
        let response = DeleteShareGroupOffsetsResponseTopic::default()
            .with_topic_name(topic.topic_name.clone())
            .with_topic_id(id.unwrap_or(TopicId::ZERO).into())
            .with_error_code(error.code())
            .with_error_message(error_message(message));
        topics.push(response);
    }
    encode(version, &response.with_responses(topics))
}
