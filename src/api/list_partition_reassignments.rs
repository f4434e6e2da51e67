use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};
use milepost_cluster::metadata::{RootState, Shard, Topic};
use milepost_security::Operation;
use milepost_types::{NodeId, ShardId};
use milepost_wire::protocol::{StrBytes, decode, encode};

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::code_and_message;
use crate::common::replica_assignment::brokers_of;
use crate::common::topics::partitions_by_topic;
use crate::{ApiResult, RequestContext};

/// ListPartitionReassignments (API 46, KIP-455): the partitions of all shards that are being moved.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn list_partition_reassignments(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: ListPartitionReassignmentsRequest = decode(version, body)?;
    let authorized = authorize_cluster_operation(&context.permissions, Operation::Describe);
    if authorized.is_err() {
        let (code, message) = code_and_message(&authorized);
        let response = ListPartitionReassignmentsResponse::default().with_error_code(code).with_error_message(message);
        return encode(version, &response.with_topics(without_replicas(request)));
    }
    let requested = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| (topic.name, topic.partition_indexes));
        partitions_by_topic(topics)
    });
    let topics = ongoing(&admin.cluster.view(), requested.as_ref());
    encode(version, &ListPartitionReassignmentsResponse::default().with_error_message(None).with_topics(topics))
}

/// The requested partitions, which Kafka also returns with an error.
fn without_replicas(request: ListPartitionReassignmentsRequest) -> Vec<OngoingTopicReassignment> {
    let topics = request.topics.unwrap_or_default().into_iter().map(|topic| {
        let partition = |index| OngoingPartitionReassignment::default().with_partition_index(index);
        let partitions = topic.partition_indexes.into_iter().map(partition).collect();
        OngoingTopicReassignment::default().with_name(topic.name).with_partitions(partitions)
    });
    topics.collect()
}

/// All ongoing reassignments if none is requested. Partitions that do not move or do not exist are omitted.
fn ongoing(view: &RootState, requested: Option<&BTreeMap<String, BTreeSet<i32>>>) -> Vec<OngoingTopicReassignment> {
    let moving: BTreeMap<ShardId, &Shard> =
        view.shards().filter(|shard| shard.is_moving()).map(|shard| (shard.id, shard.as_ref())).collect();
    let topics = view.live_topics().filter_map(|topic| {
        let requested = match requested {
            None => None,
            Some(requested) => Some(requested.get(&topic.name)?),
        };
        let placed = (0..topic.live_partitions).zip(&topic.placement);
        let placed = placed.filter(|(index, _)| requested.is_none_or(|requested| requested.contains(index)));
        let partitions = placed.filter_map(|(index, shard)| {
            let shard = moving.get(shard).filter(|shard| !is_resized_for_others(shard, topic))?;
            Some(ongoing_partition(view, index, shard))
        });
        let partitions: Vec<_> = partitions.collect();
        let name = StrBytes::from_string(topic.name.clone()).into();
        (!partitions.is_empty())
            .then(|| OngoingTopicReassignment::default().with_name(name).with_partitions(partitions))
    });
    topics.collect()
}

/// The number of voters changes, but not the number of replicas that clients see of this topic.
fn is_resized_for_others(shard: &Shard, topic: &Topic) -> bool {
    let grows =
        shard.voters.starts_with(&shard.moving_from) && shard.moving_from.len() >= topic.replication_factor.into();
    grows || shard.is_shrinking() && !shard.manually_placed
}

fn ongoing_partition(view: &RootState, index: i32, shard: &Shard) -> OngoingPartitionReassignment {
    let without = |nodes: &[NodeId], others: &[NodeId]| -> Vec<NodeId> {
        nodes.iter().copied().filter(|node| !others.contains(node)).collect()
    };
    let ids = |nodes: Vec<NodeId>| brokers_of(view, &nodes).into_iter().map(|id| id.0.into()).collect::<Vec<_>>();
    OngoingPartitionReassignment::default()
        .with_partition_index(index)
        .with_replicas(ids(shard.members().collect()))
        .with_adding_replicas(ids(without(&shard.voters, &shard.moving_from)))
        .with_removing_replicas(ids(without(&shard.moving_from, &shard.voters)))
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::RootEntry;

    use super::*;
    use crate::common::sample::{cluster_with_a_spare_broker, nodes};

    #[test]
    fn a_move_is_listed_for_each_partition() {
        let mut view = cluster_with_a_spare_broker();
        assert!(ongoing(&view, None).is_empty());
        view.apply(RootEntry::MoveShard {
            shard: ShardId(1),
            from: nodes([1, 2, 3]),
            to: nodes([4, 2, 3]),
            by_operator: true,
        });
        let reassignments = ongoing(&view, None);
        assert_eq!(
            reassignments.iter().map(|t| (t.name.as_str(), t.partitions.len())).collect::<Vec<_>>(),
            [("t", 2), ("u", 1)]
        );
        let reassignment = &reassignments[0].partitions[1];
        let ids = |all: &[kafka_protocol::messages::BrokerId]| all.iter().map(|id| id.0).collect::<Vec<_>>();
        assert_eq!((ids(&reassignment.replicas), ids(&reassignment.adding_replicas)), (vec![3, 1, 2, 0], vec![3]));
        assert_eq!(ids(&reassignment.removing_replicas), [0]);
        let only = BTreeMap::from([("t".to_owned(), BTreeSet::from([1, 7])), ("v".to_owned(), BTreeSet::from([0]))]);
        assert_eq!(ongoing(&view, Some(&only)).iter().map(|t| t.partitions.len()).sum::<usize>(), 1);
    }
}
