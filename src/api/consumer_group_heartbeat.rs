use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment as ResponseAssignment, TopicPartitions};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use milepost_coordinator::group::consumer::{
    ConsumerAssignor, ConsumerGroupRequest, ConsumerGroupResponse, ConsumerHeartbeat, LEAVE_GROUP_MEMBER_EPOCH,
    LEAVE_GROUP_STATIC_MEMBER_EPOCH, TopicPattern,
};
use milepost_shard::group::Assignment;
use milepost_types::TopicId;
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};
use uuid::Uuid;

use crate::common::error::error_message;
use crate::common::groups::authorize_member;
use crate::{ApiResult, RequestContext};

/// Clients generate their member ids since this version (KIP-1082).
const CLIENT_MEMBER_ID_SINCE: i16 = 1;

/// ConsumerGroupHeartbeat (API 68, KIP-848): joins and leaves a group, and sends the state of the member.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn consumer_group_heartbeat(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let request: ConsumerGroupHeartbeatRequest = decode(version, body)?;
    let group_id = request.group_id.0.clone();
    // Topics that match a regular expression are checked by the coordinator.
    let authorized = authorize_member(&context.permissions, &group_id, request.subscribed_topic_names.as_deref());
    let result = match authorized.and_then(|()| validate(&request, version, &groups.config.consumer.assignors)) {
        Ok(()) => {
            let heartbeat = Box::new(decode_heartbeat(request, context));
            groups.call_consumer(&group_id, ConsumerGroupRequest::Heartbeat(heartbeat)).await
        }
        Err((error, message)) => ConsumerGroupResponse::failed(error, message),
    };
    let response = ConsumerGroupHeartbeatResponse::default();
    let response = match result {
        ConsumerGroupResponse::Heartbeat(heartbeat) => response
            .with_member_id(Some(StrBytes::from_string(heartbeat.member_id)))
            .with_member_epoch(heartbeat.epoch)
            .with_heartbeat_interval_ms(i32::try_from(heartbeat.heartbeat_interval.as_millis()).unwrap_or(i32::MAX))
            .with_assignment(heartbeat.assignment.map(encode_assignment)),
        ConsumerGroupResponse::Failed { error, message } => {
            response.with_error_code(error.code()).with_error_message(error_message(message))
        }
        ConsumerGroupResponse::Done | ConsumerGroupResponse::Described(_) => {
            response.with_error_code(ErrorCode::UnknownServerError.code())
        }
    };
    encode(version, &response)
}

/// As Kafka's `throwIfConsumerGroupHeartbeatRequestIsInvalid`.
fn validate(
    request: &ConsumerGroupHeartbeatRequest,
    version: i16,
    assignors: &[ConsumerAssignor],
) -> Result<(), (ErrorCode, String)> {
    let invalid = |message: &str| Err((ErrorCode::InvalidRequest, message.to_owned()));
    let is_blank = |text: &Option<StrBytes>| text.as_ref().is_some_and(|text| text.trim().is_empty());
    if request.group_id.trim().is_empty() {
        return invalid("GroupId can't be empty.");
    }
    if is_blank(&request.instance_id) {
        return invalid("InstanceId can't be empty.");
    }
    if is_blank(&request.rack_id) {
        return invalid("RackId can't be empty.");
    }
    let needs_member_id = version >= CLIENT_MEMBER_ID_SINCE || request.member_epoch != 0;
    if needs_member_id && request.member_id.trim().is_empty() {
        return invalid("MemberId can't be empty.");
    }
    match request.member_epoch {
        0 if request.rebalance_timeout_ms == -1 => {
            return invalid("RebalanceTimeoutMs must be provided in first request.");
        }
        0 if request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) => {
            return invalid("TopicPartitions must be empty when (re-)joining.");
        }
        0 if request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() => {
            return invalid("Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.");
        }
        LEAVE_GROUP_STATIC_MEMBER_EPOCH if request.instance_id.is_none() => {
            return invalid("InstanceId can't be null.");
        }
        0.. | LEAVE_GROUP_MEMBER_EPOCH | LEAVE_GROUP_STATIC_MEMBER_EPOCH => {}
        _ => return invalid("MemberEpoch is invalid."),
    }
    if let Some(requested) = &request.server_assignor
        && !assignors.iter().any(|assignor| assignor.name() == requested.as_str())
    {
        let supported: Vec<&str> = assignors.iter().map(|assignor| assignor.name()).collect();
        let supported = supported.join(", ");
        let requested = requested.as_str();
        let message = format!("ServerAssignor {requested} is not supported. Supported assignors: {supported}.");
        return Err((ErrorCode::UnsupportedAssignor, message));
    }
    if let Some(pattern) = &request.subscribed_topic_regex
        && let Err(reason) = TopicPattern::parse(pattern)
    {
        let pattern = pattern.as_str();
        let message = format!("SubscribedTopicRegex `{pattern}` is not a valid regular expression: {reason}.");
        return Err((ErrorCode::InvalidRegularExpression, message));
    }
    Ok(())
}

fn decode_heartbeat(request: ConsumerGroupHeartbeatRequest, context: &RequestContext) -> ConsumerHeartbeat {
    let client = &context.client;
    let text = |text: StrBytes| text.to_string();
    let owned = request.topic_partitions.map(|topics| {
        let mut owned = Assignment::new();
        for topic in topics.into_iter().filter(|topic| !topic.partitions.is_empty()) {
            owned.entry(TopicId::from(topic.topic_id)).or_default().extend(topic.partitions);
        }
        owned
    });
    let topics = request.subscribed_topic_names;
    let member_id = request.member_id.to_string();
    ConsumerHeartbeat {
        member_id: if member_id.is_empty() { Uuid::new_v4().to_string() } else { member_id },
        epoch: request.member_epoch,
        instance_id: request.instance_id.map(text),
        rack: request.rack_id.map(text),
        client_id: client.client_id.as_deref().unwrap_or_default().to_owned(),
        // The format of Java's InetAddress.
        client_host: format!("/{}", client.address.ip()),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms != -1),
        topics: topics.map(|names| names.iter().map(|name| name.to_string()).collect::<BTreeSet<_>>()),
        topic_pattern: request.subscribed_topic_regex.map(text),
        assignor: request.server_assignor.map(text),
        owned,
        permissions: context.permissions.without_log(),
    }
}

fn encode_assignment(assignment: Assignment) -> ResponseAssignment {
    let topics = assignment.into_iter().map(|(topic, partitions)| {
        let topic = TopicPartitions::default().with_topic_id(topic.into());
        topic.with_partitions(partitions.into_iter().collect())
    });
    ResponseAssignment::default().with_topic_partitions(topics.collect())
}
