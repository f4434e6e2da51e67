use std::collections::HashMap;

use bytes::Bytes;
use kafka_protocol::messages::share_acknowledge_response::{PartitionData, ShareAcknowledgeTopicResponse};
use kafka_protocol::messages::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};
use milepost_coordinator::share_partition::request::{ParsedAcks, parse_acks};
use milepost_coordinator::share_partition::sessions::{FINAL_EPOCH, INITIAL_EPOCH};
use milepost_types::{Offset, Partition, TopicId};
use milepost_wire::protocol::{self, ErrorCode};

use crate::{ApiResult, RequestContext};

/// ShareAcknowledge (API 79, KIP-932): accepts, releases, rejects or renews acquired records.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn share_acknowledge(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let manager = &context.services.share;
    let request: ShareAcknowledgeRequest = protocol::decode(version, body)?;
    let lock_timeout_ms = manager.lock_timeout_ms(request.group_id.as_deref().map_or("", |group_id| group_id));
    protocol::encode(version, &response(acknowledge(context, request).await, lock_timeout_ms))
}

/// As in Kafka, the lock timeout is 0 with an error, because it is a config of the group.
fn response(
    result: Result<Vec<ShareAcknowledgeTopicResponse>, ErrorCode>,
    lock_timeout_ms: i32,
) -> ShareAcknowledgeResponse {
    let response = ShareAcknowledgeResponse::default();
    match result {
        Ok(topics) => response.with_responses(topics).with_acquisition_lock_timeout_ms(lock_timeout_ms),
        Err(error) => response.with_error_code(error.code()),
    }
}

async fn acknowledge(
    context: &RequestContext,
    request: ShareAcknowledgeRequest,
) -> Result<Vec<ShareAcknowledgeTopicResponse>, ErrorCode> {
    let manager = &context.services.share;
    let permissions = &context.permissions;
    let key = manager.member_key(permissions, request.group_id.as_ref(), request.member_id.as_ref())?;
    let closed_session = match request.share_session_epoch {
        INITIAL_EPOCH => return Err(ErrorCode::InvalidShareSessionEpoch),
        FINAL_EPOCH => Some(manager.sessions.close(&key)?),
        epoch => manager.sessions.update(&key, epoch, Vec::new(), &[]).map(|_| None)?,
    };
    let requested = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| {
            let batches = partition.acknowledgement_batches.iter();
            let acks = parse_acks(
                batches.map(|b| (Offset(b.first_offset), Offset(b.last_offset), &b.acknowledge_types[..])),
                request.is_renew_ack,
            );
            (Partition { topic: topic.topic_id.into(), index: partition.partition_index }, acks)
        })
    });
    let requested: Vec<(Partition, ParsedAcks)> = requested.collect();
    let partitions: Vec<Partition> = requested.iter().map(|(partition, _)| *partition).collect();
    let errors: HashMap<Partition, ErrorCode> =
        manager.acknowledge_partitions(permissions, &key, requested).await.into_iter().collect();
    if let Some(session) = closed_session {
        manager.release(session).await;
    }
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic).map(|partitions| {
        let partition_response = |partition: &Partition| {
            let error = errors.get(partition).copied().unwrap_or(ErrorCode::None);
            PartitionData::default().with_partition_index(partition.index).with_error_code(error.code())
        };
        let topic: TopicId = partitions[0].topic;
        ShareAcknowledgeTopicResponse::default()
            .with_topic_id(topic.into())
            .with_partitions(partitions.iter().map(partition_response).collect())
    });
    Ok(topics.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_does_not_show_the_lock_timeout_of_the_group() {
        assert_eq!(response(Ok(Vec::new()), 30_000).acquisition_lock_timeout_ms, 30_000);
        assert_eq!(response(Err(ErrorCode::GroupAuthorizationFailed), 30_000).acquisition_lock_timeout_ms, 0);
    }
}
