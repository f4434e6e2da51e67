use bytes::Bytes;
use kafka_protocol::messages::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};
use milepost_cluster::metadata::RootState;
use milepost_coordinator::group::classic::{ClassicGroupRequest, MemberIdentity, OffsetCommit};
use milepost_security::{Operation, Resource};
use milepost_shard::group::CommittedOffset;
use milepost_types::{LeaderEpoch, Offset, Partition};
use milepost_wire::protocol::{ErrorCode, TopicRef, decode, encode};

use crate::common::groups::error_of;
use crate::common::leader_epochs::local_term;
use crate::common::offset_validation::{RequestedOffset, ValidatedOffsets};
use crate::{AdminService, ApiResult, RequestContext};

/// Clients support GROUP_ID_NOT_FOUND since this version.
const GROUP_ID_NOT_FOUND_SINCE: i16 = 9;
const TOPIC_IDS_SINCE: i16 = 10;

/// OffsetCommit (API 8).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn offset_commit(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let request: OffsetCommitRequest = decode(version, body)?;
    let view = groups.cluster.view();
    let permissions = &context.permissions;
    let may_read_group = permissions.allows(Operation::Read, Resource::Group(&request.group_id));
    let mut validated = ValidatedOffsets::with_limits_of(&view);
    let mut has_strict_topic = false;
    for topic in &request.topics {
        let found = if may_read_group {
            view.authorized_topic(
                &TopicRef::new(version >= TOPIC_IDS_SINCE, &topic.name, topic.topic_id),
                Operation::Read,
                permissions,
            )
        } else {
            Err(ErrorCode::GroupAuthorizationFailed)
        };
        has_strict_topic |= found.is_ok_and(|topic| topic.is_strict());
        for partition in &topic.partitions {
            let offset = RequestedOffset {
                index: partition.partition_index,
                offset: Offset(partition.committed_offset),
                leader_epoch: LeaderEpoch(partition.committed_leader_epoch),
                metadata: partition.committed_metadata.as_deref(),
            };
            validated.add(found, &offset);
        }
    }
    let mut error = ErrorCode::None;
    if validated.has_readable_partition() {
        if request.member_id.is_empty() && context.connection.is_new_offset_change(&request.group_id) {
            context.audit.log_change(Operation::Read, Resource::Group(&request.group_id));
        }
        let mut offsets = validated.take_offsets();
        if request.member_id.is_empty() && !context.client.is_java() {
            forget_advertised_epochs(&context.services.admin, &view, &mut offsets);
        }
        let caller = MemberIdentity {
            member_id: request.member_id.to_string(),
            instance_id: request.group_instance_id.map(|instance| instance.to_string()),
            generation: request.generation_id_or_member_epoch,
        };
        let commit = OffsetCommit {
            caller,
            retention_ms: u64::try_from(request.retention_time_ms).ok(),
            offsets,
            supports_group_id_not_found: version >= GROUP_ID_NOT_FOUND_SINCE,
            transaction: None,
        };
        error = error_of(groups.call_classic(&request.group_id, ClassicGroupRequest::Commit(commit)).await);
        if has_strict_topic && error == ErrorCode::None {
            error = Box::pin(groups.wait_for_archive(&request.group_id)).await.err().unwrap_or(error);
        }
    }
    let mut errors = validated.error_codes(error);
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(errors.next().unwrap_or(error).code())
        });
        let partitions = partitions.collect();
        OffsetCommitResponseTopic::default()
            .with_name(topic.name)
            .with_topic_id(topic.topic_id)
            .with_partitions(partitions)
    });
    encode(version, &OffsetCommitResponse::default().with_topics(topics.collect()))
}

/// librdkafka's consumer without a membership, as in `kcat -o stored`, commits the epoch from Metadata if it has read nothing
/// (`rd_kafka_offset_store_stop`). Later batches can have a lower one, and librdkafka commits no offset with a lower epoch.
///
/// Must not wait for another broker: commits keep their order only if they reach the coordinator at once. So without a replica
/// here, every doubtful epoch is forgotten.
fn forget_advertised_epochs(admin: &AdminService, view: &RootState, offsets: &mut [(Partition, CommittedOffset)]) {
    for (partition, committed) in offsets {
        let Some(topic) = view.topic(partition.topic) else { continue };
        let shard = topic.placement[partition.index as usize];
        let (epoch, changes) = (committed.leader_epoch, view.leader_changes(topic, shard));
        let is_advertised = |term| {
            let of_log = topic.epoch_base.in_term(term);
            of_log < epoch && epoch <= of_log.plus(changes)
        };
        if epoch > topic.epoch_base && changes > 0 && local_term(admin, view, shard).is_none_or(is_advertised) {
            committed.leader_epoch = LeaderEpoch(-1);
        }
    }
}
