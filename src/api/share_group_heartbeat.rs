use bytes::Bytes;
use kafka_protocol::messages::share_group_heartbeat_response::{Assignment as ResponseAssignment, TopicPartitions};
use kafka_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use milepost_coordinator::group::share::{
    LEAVE_GROUP_MEMBER_EPOCH, ShareGroupRequest, ShareGroupResponse, ShareHeartbeat,
};
use milepost_shard::group::Assignment;
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::error::error_message;
use crate::common::groups::authorize_member;
use crate::{ApiResult, ClientInfo, RequestContext};

/// As in Kafka, a member id is at most as long as a UUID.
const MEMBER_ID_CHARS_MAX: usize = 36;
/// Total length of the topic names that one member may subscribe to.
const SUBSCRIPTION_BYTES_MAX: usize = 1 << 20;

/// ShareGroupHeartbeat (API 76, KIP-932): joins and leaves a share group, and sends the state of the member.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn share_group_heartbeat(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let client = &context.client;
    let request: ShareGroupHeartbeatRequest = decode(version, body)?;
    let group_id = request.group_id.0.clone();
    let topics = request.subscribed_topic_names.as_deref();
    let validated = groups
        .check_share_groups_enabled()
        .and_then(|()| authorize_member(&context.permissions, &group_id, topics))
        .and_then(|()| validate(&request));
    let result = match validated {
        Ok(()) => {
            let heartbeat = Box::new(decode_heartbeat(request, client));
            groups.call_share(&group_id, ShareGroupRequest::Heartbeat(heartbeat)).await
        }
        Err((error, message)) => ShareGroupResponse::failed(error, message),
    };
    let response = ShareGroupHeartbeatResponse::default();
    let response = match result {
        ShareGroupResponse::Heartbeat(heartbeat) => response
            .with_member_id(Some(StrBytes::from_string(heartbeat.member_id)))
            .with_member_epoch(heartbeat.epoch)
            .with_heartbeat_interval_ms(i32::try_from(heartbeat.heartbeat_interval.as_millis()).unwrap_or(i32::MAX))
            .with_assignment(heartbeat.assignment.map(encode_assignment)),
        ShareGroupResponse::Failed { error, message } => {
            response.with_error_code(error.code()).with_error_message(error_message(message))
        }
        ShareGroupResponse::Described(_) => response.with_error_code(ErrorCode::UnknownServerError.code()),
    };
    encode(version, &response)
}

/// As Kafka's `throwIfShareGroupHeartbeatRequestIsInvalid`.
fn validate(request: &ShareGroupHeartbeatRequest) -> Result<(), (ErrorCode, String)> {
    let invalid = |message: &str| Err((ErrorCode::InvalidRequest, message.to_owned()));
    if request.member_id.trim().is_empty() {
        return invalid("MemberId can't be empty.");
    }
    if request.member_id.chars().count() > MEMBER_ID_CHARS_MAX {
        return invalid("Invalid member id in the request.");
    }
    if request.group_id.trim().is_empty() {
        return invalid("GroupId can't be empty.");
    }
    if request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) {
        return invalid("RackId can't be empty.");
    }
    let names = request.subscribed_topic_names.as_deref().unwrap_or_default();
    if request.member_epoch == 0 && names.is_empty() {
        return invalid("SubscribedTopicNames must be set in first request.");
    }
    if request.member_epoch < LEAVE_GROUP_MEMBER_EPOCH {
        return invalid("MemberEpoch is invalid.");
    }
    if names.iter().map(|name| name.len()).sum::<usize>() > SUBSCRIPTION_BYTES_MAX {
        return invalid("SubscribedTopicNames are too many.");
    }
    Ok(())
}

fn decode_heartbeat(request: ShareGroupHeartbeatRequest, client: &ClientInfo) -> ShareHeartbeat {
    ShareHeartbeat {
        member_id: request.member_id.to_string(),
        epoch: request.member_epoch,
        rack: request.rack_id.map(|rack| rack.to_string()),
        client_id: client.client_id.as_deref().unwrap_or_default().to_owned(),
        // The format of Java's InetAddress.
        client_host: format!("/{}", client.address.ip()),
        topics: request.subscribed_topic_names.map(|names| names.iter().map(|name| name.to_string()).collect()),
    }
}

fn encode_assignment(assignment: Assignment) -> ResponseAssignment {
    let topics = assignment.into_iter().map(|(topic, partitions)| {
        let topic = TopicPartitions::default().with_topic_id(topic.into());
        topic.with_partitions(partitions.into_iter().collect())
    });
    ResponseAssignment::default().with_topic_partitions(topics.collect())
}
