//! Manual replica assignments in requests. A partition has the replicas of its shard. So each distinct, ordered list of
//! brokers is mapped to a shard with exactly these replicas, which is created if there is none
//! (`metadata/state/topics.rs`). Assignments that Kafka rejects are rejected with Kafka's error code.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::BrokerId as ProtocolBrokerId;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsAssignment;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use milepost_cluster::metadata::RootState;
use milepost_types::{BrokerId, NodeId};

use crate::AdminError;

/// The nodes of the replicas of each partition, the preferred leader first.
pub type ReplicaAssignment = Vec<Vec<NodeId>>;

/// The assignment in a CreateTopics request.
///
/// # Errors
/// The assignment is invalid: see the module's documentation.
pub fn for_new_topic(view: &RootState, request: &CreatableTopic) -> Result<ReplicaAssignment, AdminError> {
    for (field, count) in
        [("replication factor", i32::from(request.replication_factor)), ("numPartitions", request.num_partitions)]
    {
        if count != -1 {
            let message = format!("A manual partition assignment was specified, but {field} was not set to -1.");
            return Err(AdminError::InvalidRequest(message));
        }
    }
    let mut by_index: BTreeMap<i32, &[ProtocolBrokerId]> = BTreeMap::new();
    for assigned in &request.assignments {
        let index = assigned.partition_index;
        if by_index.insert(index, &assigned.broker_ids).is_some() {
            return Err(invalid(&format!("Found multiple manual partition assignments for partition {index}")));
        }
    }
    let partitions = i32::try_from(request.assignments.len()).unwrap_or(i32::MAX);
    if !by_index.keys().copied().eq(0..partitions) {
        return Err(invalid("partitions should be a consecutive 0-based integer sequence"));
    }
    resolve(view, by_index.into_values(), None)
}

/// The assignment of `count` partitions that a request adds to a topic with `replication_factor` replicas.
///
/// # Errors
/// The assignment is invalid: see the module's documentation.
pub fn for_added_partitions(
    view: &RootState,
    count: usize,
    replication_factor: u16,
    assignments: &[CreatePartitionsAssignment],
) -> Result<ReplicaAssignment, AdminError> {
    if assignments.len() != count {
        return Err(invalid(&format!(
            "Attempted to add {count} additional partition(s), but only {} assignment(s) were specified.",
            assignments.len()
        )));
    }
    resolve(view, assignments.iter().map(|assigned| assigned.broker_ids.as_slice()), Some(replication_factor.into()))
}

/// Maps the brokers of each partition to nodes. All partitions must have the same number of replicas.
fn resolve<'a>(
    view: &RootState,
    partitions: impl Iterator<Item = &'a [ProtocolBrokerId]>,
    mut replication_factor: Option<usize>,
) -> Result<ReplicaAssignment, AdminError> {
    let replicas = |brokers: &[ProtocolBrokerId]| {
        let nodes = brokers.iter().map(|broker| node_of(view, BrokerId(broker.0)));
        let nodes = nodes.collect::<Result<Vec<NodeId>, AdminError>>()?;
        if nodes.is_empty() {
            return Err(invalid("The manual partition assignment includes an empty replica list."));
        }
        let mut seen = BTreeSet::new();
        if let Some(duplicate) = brokers.iter().find(|broker| !seen.insert(broker.0)) {
            let message =
                format!("The manual partition assignment includes the broker {} more than once.", duplicate.0);
            return Err(invalid(&message));
        }
        if *replication_factor.get_or_insert(nodes.len()) != nodes.len() {
            return Err(invalid("every partition of a topic must have the same number of replicas"));
        }
        Ok(nodes)
    };
    partitions.map(replicas).collect()
}

/// # Errors
/// The broker is not registered.
pub fn node_of(view: &RootState, broker: BrokerId) -> Result<NodeId, AdminError> {
    let registered = view.broker(broker).map(|registered| registered.node);
    registered.ok_or_else(|| {
        invalid(&format!("The manual partition assignment includes broker {broker}, but no such broker is registered."))
    })
}

/// The brokers of the nodes. Leaves out nodes that no longer belong to a broker.
pub fn brokers_of(view: &RootState, nodes: &[NodeId]) -> Vec<BrokerId> {
    nodes.iter().filter_map(|node| view.broker_by_node(*node)).map(|broker| broker.id).collect()
}

fn invalid(message: &str) -> AdminError {
    AdminError::InvalidReplicaAssignment(message.into())
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
    use milepost_wire::protocol::ErrorCode;

    use super::*;
    use crate::common::sample;

    fn topic(assigned: &[(i32, &[i32])]) -> CreatableTopic {
        let assigned = assigned.iter().map(|(index, replicas)| {
            let replicas = replicas.iter().copied().map(ProtocolBrokerId).collect();
            CreatableReplicaAssignment::default().with_partition_index(*index).with_broker_ids(replicas)
        });
        CreatableTopic::default()
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments(assigned.collect())
    }

    fn added(assigned: &[&[i32]]) -> Vec<CreatePartitionsAssignment> {
        let replicas = |all: &&[i32]| all.iter().copied().map(ProtocolBrokerId).collect();
        assigned.iter().map(|all| CreatePartitionsAssignment::default().with_broker_ids(replicas(all))).collect()
    }

    #[test]
    fn brokers_are_mapped_to_nodes_in_the_given_order() {
        let view = sample::cluster(&["a", "b", "c"]);
        let node = |broker| view.broker(broker).unwrap().node;
        let nodes = |lists: &[&[i32]]| -> ReplicaAssignment {
            lists.iter().map(|list| list.iter().map(|broker| node(BrokerId(*broker))).collect()).collect()
        };
        let assigned = for_new_topic(&view, &topic(&[(1, &[2, 0]), (0, &[0, 1])])).unwrap();
        assert_eq!(assigned, nodes(&[&[0, 1], &[2, 0]]));
        assert_eq!(for_added_partitions(&view, 2, 1, &added(&[&[1], &[0]])).unwrap(), nodes(&[&[1], &[0]]));
    }

    #[test]
    fn invalid_assignments_are_rejected_with_kafkas_error_code() {
        let view = sample::cluster(&["a", "b", "c"]);
        let all: &[i32] = &[0, 1, 2];
        for wrong in [
            topic(&[(0, &[0, 1, 3])]),
            topic(&[(0, &[0, 1, 1])]),
            topic(&[(0, &[])]),
            topic(&[(0, all), (1, &[0, 1])]),
            topic(&[(0, all), (0, all)]),
            topic(&[(1, all)]),
            topic(&[(-1, all)]),
        ] {
            assert_eq!(
                for_new_topic(&view, &wrong).unwrap_err().code(),
                ErrorCode::InvalidReplicaAssignment,
                "{wrong:?}"
            );
        }
        for contradictory in [topic(&[(0, all)]).with_num_partitions(1), topic(&[(0, all)]).with_replication_factor(3)]
        {
            assert_eq!(for_new_topic(&view, &contradictory).unwrap_err().code(), ErrorCode::InvalidRequest);
        }
        for (count, replication_factor, wrong) in
            [(2, 3, added(&[all])), (1, 3, added(&[&[0]])), (1, 2, added(&[all])), (1, 3, added(&[]))]
        {
            assert_eq!(
                for_added_partitions(&view, count, replication_factor, &wrong).unwrap_err().code(),
                ErrorCode::InvalidReplicaAssignment
            );
        }
    }
}
