//! Descriptions of topics in Metadata and DescribeTopicPartitions responses.

use std::collections::HashMap;

use kafka_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use milepost_cluster::metadata::{RootState, Topic, is_internal};
use milepost_types::{BrokerId, LeaderEpoch, Partition, ShardId};
use milepost_wire::protocol::metadata::{PartitionRun, TopicMetadata};
use milepost_wire::protocol::{ErrorCode, StrBytes, TopicRef};

use crate::common::partition_leaders::AdvertisedReplicas;
use crate::common::topic_names;

/// Describes topics for one client.
pub struct TopicDescriber<'a, E> {
    pub view: &'a RootState,
    /// At least the shards of the described topics.
    pub shards: HashMap<ShardId, AdvertisedReplicas>,
    /// Returns the leader epoch of a topic's partitions in a shard if it is known.
    pub leader_epoch: E,
}

impl<E: Fn(ShardId, &Topic) -> Option<LeaderEpoch>> TopicDescriber<'_, E> {
    /// `failed` has the errors of topics that could not be created.
    pub fn requested_topic(&self, topic_ref: &TopicRef, failed: &HashMap<TopicRef, ErrorCode>) -> TopicMetadata {
        let code = match (self.view.resolve_topic(topic_ref), topic_ref) {
            (Some(topic), _) if topic.live_partitions > 0 => return self.topic(topic),
            (Some(_), _) => ErrorCode::LeaderNotAvailable,
            (None, _) if failed.contains_key(topic_ref) => failed[topic_ref],
            (None, TopicRef::Name(name)) if topic_names::validate(name).is_err() => ErrorCode::InvalidTopic,
            (None, _) => topic_ref.unknown_topic_error(),
        };
        failed_topic(topic_ref, code)
    }

    /// Leaves out partitions that are still being created.
    pub fn topic(&self, topic: &Topic) -> TopicMetadata {
        let mut next = 0;
        let describe = |placement: &[ShardId]| {
            let indexes = next..next + placement.len() as i32;
            next = indexes.end;
            let replicas = self.shards.get(&placement[0]);
            PartitionRun {
                first: self.partition(topic, indexes.start),
                leaders: indexes.map(|index| replicas?.leader_of(&Partition { topic: topic.id, index })).collect(),
            }
        };
        let run_length = if topic.assigned_replicas.is_empty() { usize::MAX } else { 1 };
        let runs = topic.live_placement().chunk_by(|a, b| a == b).flat_map(|run| run.chunks(run_length));
        let partitions = runs.map(describe).collect();
        let response = MetadataResponseTopic::default()
            .with_name(Some(StrBytes::from_string(topic.name.clone()).into()))
            .with_topic_id(topic.id.into())
            .with_is_internal(is_internal(&topic.name));
        TopicMetadata { topic: response, partitions }
    }

    /// Describes a live partition.
    pub fn partition(&self, topic: &Topic, index: i32) -> MetadataResponsePartition {
        let shard = topic.placement[index as usize];
        let response = MetadataResponsePartition::default().with_partition_index(index);
        let replicas = self.shards.get(&shard);
        let response = match replicas.and_then(|replicas| replicas.leader_of(&Partition { topic: topic.id, index })) {
            Some(leader) => response.with_leader_id(leader.0.into()),
            None => response.with_leader_id((-1).into()).with_error_code(ErrorCode::LeaderNotAvailable.code()),
        };
        let Some(replicas) = replicas else { return response };
        let ids = |brokers: &[BrokerId]| brokers.iter().map(|id| id.0.into()).collect();
        let listed = replicas.of_partition(self.view, topic, index, shard);
        let (offline, live): (Vec<_>, Vec<_>) = listed.iter().partition(|broker| replicas.offline.contains(broker));
        response
            .with_leader_epoch((self.leader_epoch)(shard, topic).map_or(-1, |epoch| epoch.0))
            .with_replica_nodes(ids(&listed))
            .with_isr_nodes(ids(&live))
            .with_offline_replicas(ids(&offline))
    }
}

/// Whether the replicas of a partition begin with its leader, because monitors report any other leader as not preferred.
pub(crate) fn begins_with_leader(view: &RootState, topic: &Topic, index: i32) -> bool {
    let shard = topic.placement.get(index as usize).and_then(|shard| view.shard(*shard));
    shard.is_some_and(|shard| !shard.has_assigned_order() && view.assigned_replicas(topic, index, shard).is_none())
}

/// A topic with an error. The response shows nothing about it that the request does not contain.
pub fn failed_topic(topic_ref: &TopicRef, code: ErrorCode) -> TopicMetadata {
    let topic = MetadataResponseTopic::default().with_error_code(code.code());
    let topic = match topic_ref {
        TopicRef::Name(name) => topic.with_name(Some(name.clone().into())),
        TopicRef::Id(id) => topic.with_topic_id((*id).into()).with_name(None),
    };
    TopicMetadata { topic, partitions: Vec::new() }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::MetadataResponse;
    use milepost_cluster::metadata::RootEntry;
    use milepost_types::TopicId;
    use milepost_wire::protocol::{decode, metadata};

    use super::*;
    use crate::common::{partition_leaders, sample};

    fn by_name(name: &'static str) -> TopicRef {
        TopicRef::Name(StrBytes::from_static_str(name))
    }

    fn describe(view: &RootState, zone: Option<&str>, topic: &TopicRef) -> MetadataResponseTopic {
        let failed = HashMap::from([(by_name("failed"), ErrorCode::LeaderNotAvailable)]);
        let shards = view.shards().map(|shard| (shard.id, None));
        let describer = TopicDescriber {
            view,
            shards: partition_leaders::advertised_replicas(view, zone, shards),
            leader_epoch: |shard: ShardId, _: &Topic| (shard != ShardId(2)).then_some(LeaderEpoch(40)),
        };
        let topics = [describer.requested_topic(topic, &failed)];
        let response = metadata::encode(12, &MetadataResponse::default(), &topics, |_, _| false);
        let decoded: MetadataResponse = decode(12, response.unwrap().to_vec().into()).unwrap();
        decoded.topics.into_iter().next().unwrap()
    }

    fn code(view: &RootState, topic: &TopicRef) -> i16 {
        describe(view, None, topic).error_code
    }

    #[test]
    fn only_live_partitions_are_listed_with_their_replicas_and_epoch() {
        let mut view = sample::cluster(&["a", "b", "c"]);
        let id = sample::topic(&mut view, "t", 1, 6, 4);
        sample::set_dead(&mut view, 2);
        let topic = describe(&view, None, &by_name("t"));
        assert_eq!((topic.error_code, topic.topic_id), (0, id.into()));
        assert_eq!(topic.partitions.len(), 4, "two are still being created");
        for partition in &topic.partitions {
            let ids = |brokers: &[kafka_protocol::messages::BrokerId]| brokers.iter().map(|b| b.0).collect::<Vec<_>>();
            let shard = view.topic(id).unwrap().placement[partition.partition_index as usize];
            let preferred = shard.0 as i32 - 1;
            assert_eq!(partition.leader_id.0, if preferred == 2 { 0 } else { preferred });
            assert_eq!(partition.leader_epoch, if shard == ShardId(2) { -1 } else { 40 });
            assert_eq!(ids(&partition.replica_nodes)[0], preferred);
            assert_eq!((partition.replica_nodes.len(), partition.isr_nodes.len()), (3, 2));
            assert_eq!(ids(&partition.offline_replicas), [2]);
        }
        let in_zone_b = describe(&view, Some("b"), &by_name("t"));
        assert!(in_zone_b.partitions.iter().all(|partition| partition.leader_id.0 == 1));
        assert_eq!(describe(&view, Some("c"), &by_name("t")), topic, "a zone without live brokers is served elsewhere");
    }

    #[test]
    fn unavailable_topics_have_kafkas_error_code() {
        let mut view = sample::cluster(&["a"]);
        let id = sample::topic(&mut view, "deleting", 1, 1, 1);
        view.apply(RootEntry::DeleteTopic { topic: id, epoch: LeaderEpoch(0) });
        sample::topic(&mut view, "creating", 2, 1, 0);
        assert_eq!(code(&view, &by_name("creating")), ErrorCode::LeaderNotAvailable.code());
        assert_eq!(code(&view, &by_name("deleting")), ErrorCode::UnknownTopicOrPartition.code());
        assert_eq!(code(&view, &TopicRef::Id(id)), ErrorCode::UnknownTopicId.code());
        assert_eq!(code(&view, &TopicRef::Id(TopicId::from_bytes([9; 16]))), ErrorCode::UnknownTopicId.code());
        assert_eq!(code(&view, &by_name("a b")), ErrorCode::InvalidTopic.code());
        assert_eq!(code(&view, &by_name("failed")), ErrorCode::LeaderNotAvailable.code());
    }

    #[test]
    fn partitions_without_a_live_replica_have_no_leader() {
        let mut view = sample::cluster(&["a"]);
        sample::topic(&mut view, "t", 1, 1, 1);
        sample::set_dead(&mut view, 0);
        let topic = describe(&view, Some("a"), &by_name("t"));
        let partition = &topic.partitions[0];
        assert_eq!((partition.leader_id.0, partition.error_code), (-1, ErrorCode::LeaderNotAvailable.code()));
    }
}
