use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use milepost_coordinator::group::classic::{ClassicGroupRequest, MemberIdentity, OffsetCommit, ProducerTransaction};
use milepost_security::{Operation, Permissions, Resource};
use milepost_shard::group::CommittedOffset;
use milepost_shard::transaction::input_partition;
use milepost_types::{FormatLevel, LeaderEpoch, Offset, Partition, Producer};
use milepost_wire::protocol::{ErrorCode, TopicRef, decode, encode};

use crate::common::groups::error_of;
use crate::common::offset_validation::{RequestedOffset, ValidatedOffsets};
use crate::{ApiResult, GroupService, RequestContext};

/// The commit itself adds the group to the transaction since this version (KIP-890, transaction version 2).
const ADDS_GROUP_SINCE: i16 = 5;
/// Producers support TRANSACTION_ABORTABLE since this version.
const ABORTABLE_SINCE: i16 = 4;
/// Older producers may crash on COORDINATOR_LOAD_IN_PROGRESS (KAFKA-7296).
const LOAD_IN_PROGRESS_SINCE: i16 = 2;
/// Producers also support GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH since this version (KIP-1319).
const TOPIC_IDS_SINCE: i16 = 6;

/// TxnOffsetCommit (API 28, KIP-98). Commits offsets that become visible when the transaction commits.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn txn_offset_commit(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let request: TxnOffsetCommitRequest = decode(version, body)?;
    let view = groups.cluster.view();
    let permissions = &context.permissions;
    let authorized = authorize(permissions, &request);
    let mut validated = ValidatedOffsets::with_limits_of(&view);
    for topic in &request.topics {
        let name = TopicRef::new(version >= TOPIC_IDS_SINCE, &topic.name, topic.topic_id);
        let found = authorized.and_then(|()| view.authorized_topic(&name, Operation::Read, permissions));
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
        let offsets = validated.take_offsets();
        error = error_for_version(groups.commit_in_transaction(version, &request, offsets).await, version);
    }
    let mut errors = validated.error_codes(error);
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(errors.next().unwrap_or(error).code())
        });
        let partitions = partitions.collect();
        TxnOffsetCommitResponseTopic::default()
            .with_name(topic.name)
            .with_topic_id(topic.topic_id)
            .with_partitions(partitions)
    });
    encode(version, &TxnOffsetCommitResponse::default().with_topics(topics.collect()))
}

/// # Errors
/// The client may not write with the transactional id, or not read the group.
fn authorize(permissions: &Permissions, request: &TxnOffsetCommitRequest) -> Result<(), ErrorCode> {
    if !permissions.allows(Operation::Write, Resource::TransactionalId(&request.transactional_id)) {
        return Err(ErrorCode::TransactionalIdAuthorizationFailed);
    }
    if !permissions.allows(Operation::Read, Resource::Group(&request.group_id)) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }
    Ok(())
}

impl GroupService {
    /// Stand for the shards of the records that were read. A restore gives new offsets to records that the archive lacks, so
    /// they would be processed again if the transaction could commit without these shards.
    fn input_partitions(&self, offsets: &[(Partition, CommittedOffset)]) -> BTreeSet<Partition> {
        let view = self.cluster.view();
        if view.format_level() < FormatLevel::FIFTH || !self.cluster.waits_for_archive() {
            return BTreeSet::new();
        }
        let shards = offsets.iter().filter_map(|(of, _)| view.topic(of.topic)?.placement.get(of.index as usize));
        shards.copied().map(input_partition).collect()
    }

    async fn commit_in_transaction(
        &self,
        version: i16,
        request: &TxnOffsetCommitRequest,
        offsets: Vec<(Partition, CommittedOffset)>,
    ) -> ErrorCode {
        if request.group_id.is_empty() {
            return ErrorCode::InvalidGroupId;
        }
        let producer = Producer { id: request.producer_id.0, epoch: request.producer_epoch };
        // Checked first, so that a request to the wrong broker adds nothing to the transaction.
        let partition = match self.coordinated_partition(&request.group_id) {
            Ok(partition) => partition,
            Err(error) => return error,
        };
        let adds_group = version >= ADDS_GROUP_SINCE;
        let partitions = Vec::from_iter([partition].into_iter().chain(self.input_partitions(&offsets)));
        let verified = self.verify.verify(&request.transactional_id, producer, &partitions, adds_group).await;
        let txn_no = match verified.into_iter().next() {
            Some(Ok(txn_no)) => txn_no,
            Some(Err(error)) => return error,
            None => return ErrorCode::CoordinatorNotAvailable,
        };
        let caller = MemberIdentity {
            member_id: request.member_id.to_string(),
            instance_id: request.group_instance_id.as_ref().map(|instance| instance.to_string()),
            generation: request.generation_id_or_member_epoch,
        };
        let commit = OffsetCommit {
            caller,
            retention_ms: None,
            offsets,
            supports_group_id_not_found: version >= TOPIC_IDS_SINCE,
            transaction: Some(ProducerTransaction { producer, txn_no }),
        };
        error_of(self.call_classic(&request.group_id, ClassicGroupRequest::Commit(commit)).await)
    }
}

/// Maps the errors of both coordinators to those that clients of this version support, as Kafka does.
fn error_for_version(error: ErrorCode, version: i16) -> ErrorCode {
    let error = match error {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < ABORTABLE_SINCE => ErrorCode::InvalidTxnState,
        // The client retries without a new FindCoordinator: the group's coordinator is available.
        ErrorCode::ConcurrentTransactions if version < ADDS_GROUP_SINCE => ErrorCode::CoordinatorLoadInProgress,
        error => error,
    };
    match error {
        ErrorCode::CoordinatorLoadInProgress if version < LOAD_IN_PROGRESS_SINCE => ErrorCode::CoordinatorNotAvailable,
        error => error,
    }
}
