use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{OffsetFetchRequest, OffsetFetchResponse};
use milepost_coordinator::group::consumer::{ConsumerGroupRequest, ConsumerGroupResponse};
use milepost_security::{Operation, Permissions, Resource};
use milepost_shard::group::CommittedOffset;
use milepost_types::{LeaderEpoch, Offset, Partition, TopicId};
use milepost_wire::protocol::{ErrorCode, ProtocolError, StrBytes, TopicRef, decode, encode, text};

use crate::common::topic_names::distinct;
use crate::{ApiResult, GroupService, RequestContext};

/// The response has an error code for the whole group since this version.
const GROUP_ERROR_SINCE: i16 = 2;
/// A request contains several groups since this version.
const BATCHED_SINCE: i16 = 8;
const TOPIC_IDS_SINCE: i16 = 10;
/// The member epoch of clients that are not members with the consumer protocol.
const NO_EPOCH: i32 = -1;

/// Partitions by topic, in the order of the request. `None` requests all partitions with an offset.
type RequestedPartitions = Option<Vec<(TopicRef, Vec<i32>)>>;
/// UNSTABLE_OFFSET_COMMIT if an open transaction has committed another offset.
type OffsetResult = Result<CommittedOffset, ErrorCode>;
/// The version decides whether the name or the id is sent.
type TopicOffsets = ((StrBytes, TopicId), Vec<(i32, OffsetResult)>);

/// OffsetFetch (API 9): committed offsets.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn offset_fetch(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let permissions = &context.permissions;
    let request: OffsetFetchRequest = decode(version, body)?;
    if version >= BATCHED_SINCE {
        let mut responses = Vec::new();
        for group in distinct(request.groups, |group| group.group_id.clone()) {
            let has_ids = version >= TOPIC_IDS_SINCE;
            let topics = group.topics.map(|all| {
                all.into_iter().map(|t| (TopicRef::new(has_ids, &t.name, t.topic_id), t.partition_indexes)).collect()
            });
            let member_id = group.member_id.as_ref().map(|member| member.to_string());
            let group_id = &group.group_id;
            let offsets = match groups.validate_fetch(permissions, group_id, member_id, group.member_epoch).await {
                Ok(()) => groups.committed_offsets(context, group_id, topics, request.require_stable).await,
                Err(error) => Err(error),
            };
            let response = OffsetFetchResponseGroup::default().with_group_id(group.group_id);
            responses.push(match offsets {
                Ok(topics) => response.with_topics(topics.into_iter().map(encode_topic).collect()),
                Err(error) => response.with_error_code(error.code()),
            });
        }
        return encode(version, &OffsetFetchResponse::default().with_groups(responses));
    }
    if version < GROUP_ERROR_SINCE && request.topics.is_none() {
        return Err(ProtocolError::Invalid("null topics"));
    }
    let topics: RequestedPartitions = request.topics.map(|all| {
        all.into_iter().map(|t| (TopicRef::new(false, &t.name, Default::default()), t.partition_indexes)).collect()
    });
    let response = OffsetFetchResponse::default();
    let group_id = &request.group_id;
    let offsets = match groups.validate_fetch(permissions, group_id, None, NO_EPOCH).await {
        Ok(()) => groups.committed_offsets(context, group_id, topics.clone(), request.require_stable).await,
        Err(error) => Err(error),
    };
    let response = match offsets {
        Ok(topics) => response.with_topics(topics.into_iter().map(encode_topic_before_batched).collect()),
        Err(error) if version >= GROUP_ERROR_SINCE => response.with_error_code(error.code()),
        Err(error) => {
            let topics = topics.unwrap_or_default().into_iter().map(|(name, indexes)| {
                let partitions = indexes.into_iter().map(|index| (index, Err(error)));
                encode_topic_before_batched((name_and_id(&name), partitions.collect()))
            });
            response.with_topics(topics.collect())
        }
    };
    encode(version, &response)
}

impl GroupService {
    /// Returns an error if the client may not describe the group. Members with the consumer protocol send their id and
    /// epoch, and also get an error if they are fenced. Admin clients and older clients send neither.
    async fn validate_fetch(
        &self,
        permissions: &Permissions,
        group_id: &str,
        member_id: Option<String>,
        epoch: i32,
    ) -> Result<(), ErrorCode> {
        if !permissions.allows(Operation::Describe, Resource::Group(group_id)) {
            return Err(ErrorCode::GroupAuthorizationFailed);
        }
        if member_id.is_none() && epoch < 0 {
            return Ok(());
        }
        let request = ConsumerGroupRequest::ValidateOffsetFetch { member_id: member_id.unwrap_or_default(), epoch };
        match self.call_consumer(group_id, request).await {
            ConsumerGroupResponse::Failed { error, .. } => Err(error),
            ConsumerGroupResponse::Done | ConsumerGroupResponse::Heartbeat(_) | ConsumerGroupResponse::Described(_) => {
                Ok(())
            }
        }
    }

    /// With `require_stable`, partitions with an offset in an open transaction get UNSTABLE_OFFSET_COMMIT (KIP-447).
    /// Topics that the client may not describe get TOPIC_AUTHORIZATION_FAILED. If the request is for all topics, they
    /// are left out.
    async fn committed_offsets(
        &self,
        context: &RequestContext,
        group_id: &str,
        requested: RequestedPartitions,
        require_stable: bool,
    ) -> Result<Vec<TopicOffsets>, ErrorCode> {
        let permissions = &context.permissions;
        let (shard, partition) = match self.read_shard(group_id).await {
            Err(ErrorCode::NotCoordinator) if is_librdkafka(context) => self.read_replica(group_id).await?,
            found => found?,
        };
        let stored = shard.replica().read(|state| {
            let slot = state.partition(&partition)?.slot;
            let mut unstable: HashSet<Partition> = HashSet::new();
            if require_stable {
                unstable.extend(state.groups().pending_partitions(slot, group_id).copied());
            }
            Some((state.groups().get(slot, group_id).cloned(), unstable))
        });
        let (group, unstable) = stored.ok_or(ErrorCode::NotCoordinator)?;
        let view = self.cluster.view();
        let offsets = group.as_ref().map(|group| &group.offsets);
        let offset_of = |partition: &Partition| {
            if unstable.contains(partition) {
                return Err(ErrorCode::UnstableOffsetCommit);
            }
            let mut committed = offsets.and_then(|offsets| offsets.get(partition)).cloned().unwrap_or_else(no_offset);
            // kafka-go commits 0 for no epoch. Only a copy can have batches with it, so consumers would see a truncation.
            if committed.leader_epoch == LeaderEpoch(0) && view.mirror_topic(partition.topic).is_none() {
                committed.leader_epoch = LeaderEpoch(-1);
            }
            Ok(committed)
        };
        let Some(requested) = requested else {
            let mut topics: BTreeMap<(&str, TopicId), Vec<(i32, OffsetResult)>> = BTreeMap::new();
            for partition in offsets.into_iter().flat_map(|offsets| offsets.keys()) {
                let Some(topic) = view.active_topic(partition.topic) else { continue };
                topics.entry((&topic.name, topic.id)).or_default().push((partition.index, offset_of(partition)));
            }
            topics.retain(|(name, _), _| permissions.includes(Operation::Describe, Resource::Topic(name)));
            let topics = topics.into_iter().map(|((name, id), offsets)| ((text(name), id), offsets));
            return Ok(topics.collect());
        };
        // The metadata of an offset can be much larger than its partition in the request, so it is returned only once.
        let mut seen: HashMap<TopicRef, HashSet<i32>> = HashMap::new();
        let topics = requested.into_iter().map(|(name, indexes)| {
            let topic = view.authorized_topic(&name, Operation::Describe, permissions);
            let offset_at = |index: i32| match topic {
                Ok(topic) => (index, offset_of(&Partition { topic: topic.id, index })),
                Err(ErrorCode::UnknownTopicOrPartition) => (index, Ok(no_offset())),
                Err(error) => (index, Err(error)),
            };
            let seen = seen.entry(name.clone()).or_default();
            let indexes = indexes.into_iter().filter(|index| seen.insert(*index));
            let offsets: Vec<(i32, OffsetResult)> = indexes.map(offset_at).collect();
            (name_and_id(&name), offsets)
        });
        Ok(topics.collect())
    }
}

/// It does not repeat this request after NOT_COORDINATOR, and its consumer would read nothing until the next rebalance.
fn is_librdkafka(context: &RequestContext) -> bool {
    context
        .client
        .software
        .as_deref()
        .is_some_and(|(name, _)| name.contains("rdkafka") || name.starts_with("confluent-kafka"))
}

fn name_and_id(topic: &TopicRef) -> (StrBytes, TopicId) {
    match topic {
        TopicRef::Name(name) => (text(name), TopicId::ZERO),
        TopicRef::Id(id) => (StrBytes::new(), *id),
    }
}

/// The response for a partition without a committed offset.
fn no_offset() -> CommittedOffset {
    CommittedOffset { offset: Offset(-1), leader_epoch: LeaderEpoch(-1), ..CommittedOffset::default() }
}

fn split_error(offset: OffsetResult) -> (CommittedOffset, ErrorCode) {
    offset.map_or_else(|error| (no_offset(), error), |committed| (committed, ErrorCode::None))
}

fn encode_topic(((name, id), offsets): TopicOffsets) -> OffsetFetchResponseTopics {
    let partitions = offsets.into_iter().map(|(index, offset)| {
        let (committed, error) = split_error(offset);
        OffsetFetchResponsePartitions::default()
            .with_partition_index(index)
            .with_committed_offset(committed.offset.0)
            .with_committed_leader_epoch(committed.leader_epoch.0)
            .with_metadata(Some(StrBytes::from_string(committed.metadata)))
            .with_error_code(error.code())
    });
    OffsetFetchResponseTopics::default()
        .with_name(name.into())
        .with_topic_id(id.into())
        .with_partitions(partitions.collect())
}

/// The same fields in the type that versions before [`BATCHED_SINCE`] have.
fn encode_topic_before_batched(((name, _), offsets): TopicOffsets) -> OffsetFetchResponseTopic {
    let partitions = offsets.into_iter().map(|(index, offset)| {
        let (committed, error) = split_error(offset);
        OffsetFetchResponsePartition::default()
            .with_partition_index(index)
            .with_committed_offset(committed.offset.0)
            .with_committed_leader_epoch(committed.leader_epoch.0)
            .with_metadata(Some(StrBytes::from_string(committed.metadata)))
            .with_error_code(error.code())
    });
    OffsetFetchResponseTopic::default().with_name(name.into()).with_partitions(partitions.collect())
}
