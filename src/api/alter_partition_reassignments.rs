//! A partition has the replicas of its shard, and a shard carries many partitions. So a request can only move a whole
//! shard: it must contain all partitions of the shard, with the same new replicas. Moving a single partition would mean
//! transferring its pointers to another shard without a gap in its offsets and in the order of its producers. No
//! records are copied. New replicas receive the pointers and read the records from the object store.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;

use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse};

use crate::api::common::authorized_operations::authorize_cluster_operation;
use crate::api::common::error::code_and_message;
use crate::api::common::replica_assignment::{brokers_of, node_of};
use crate::api::common::topics;
use crate::api::{AdminError, ApiResult, RequestContext};
use crate::fetch::locate_partition;
use crate::metadata::{RootEntry, RootRejection, RootState};
use crate::protocol::{StrBytes, decode, encode};
use crate::security::Operation;
use crate::types::{BrokerId, NodeId, ShardId};

/// (partition index, new replicas) by topic name. `None` cancels a reassignment.
type RequestedReplicas = BTreeMap<StrBytes, Vec<(i32, Option<Vec<BrokerId>>)>>;

/// The partition's shard, and the nodes of its new replicas.
type ResolvedReplicas = (ShardId, Option<Vec<NodeId>>);

/// The change that a partition's request requires.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ReassignmentAction {
    /// The partition already has the requested replicas.
    Unchanged,
    Move {
        shard: ShardId,
        from: Vec<NodeId>,
        to: Vec<NodeId>,
    },
    Cancel {
        shard: ShardId,
    },
}

/// AlterPartitionReassignments (API 45, KIP-455). Moves whole shards, as described above.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn alter_partition_reassignments(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: AlterPartitionReassignmentsRequest = decode(version, body)?;
    let deadline = topics::deadline(request.timeout_ms);
    let mut requested = RequestedReplicas::new();
    for topic in request.topics.into_iter().filter(|topic| !topic.partitions.is_empty()) {
        requested.entry(topic.name.0).or_default().extend(topic.partitions.into_iter().map(|partition| {
            let replicas = partition.replicas.map(|all| all.into_iter().map(|id| BrokerId(id.0)).collect());
            (partition.partition_index, replicas)
        }));
    }
    let authorized = authorize_cluster_operation(&context.permissions, Operation::Alter);
    let actions = match &authorized {
        Ok(()) => plan(&admin.cluster.view(), &requested),
        Err(e) => requested.values().flatten().map(|_| Err(e.clone())).collect(),
    };
    let mut entries: BTreeMap<ShardId, RootEntry> = BTreeMap::new();
    for action in actions.iter().flatten() {
        match action.clone() {
            ReassignmentAction::Unchanged => {}
            ReassignmentAction::Move { shard, from, to } => {
                entries.insert(shard, RootEntry::MoveShard { shard, from, to, by_operator: true });
            }
            ReassignmentAction::Cancel { shard } => {
                entries.insert(shard, RootEntry::CancelMove { shard });
            }
        }
    }
    let results =
        entries.into_iter().map(async |(shard, entry)| (shard, context.log_and_propose(entry, deadline).await));
    let results: BTreeMap<ShardId, _> = join_all(results).await.into_iter().collect();
    let mut actions = actions.iter();
    let responses = requested.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().zip(&mut actions).map(|((index, _), action)| {
            let (code, message) = match action {
                Ok(ReassignmentAction::Move { shard, .. } | ReassignmentAction::Cancel { shard }) => {
                    code_and_message(&results[shard])
                }
                other => code_and_message(other),
            };
            let response = ReassignablePartitionResponse::default().with_partition_index(index);
            response.with_error_code(code).with_error_message(message)
        });
        ReassignableTopicResponse::default().with_name(name.into()).with_partitions(partitions.collect())
    });
    let (code, message) = code_and_message(&authorized);
    let response = AlterPartitionReassignmentsResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_responses(responses.collect());
    // Version 1 added this field. The replication factor of a shard never changes.
    encode(version, &if version >= 1 { response.with_allow_replication_factor_change(false) } else { response })
}

/// The action for each partition, in the order of `requested`.
fn plan(view: &RootState, requested: &RequestedReplicas) -> Vec<Result<ReassignmentAction, AdminError>> {
    let mut resolved: Vec<Result<ResolvedReplicas, AdminError>> = Vec::new();
    for (name, partitions) in requested {
        let topic = view.topic_by_name(name);
        let mut seen = BTreeSet::new();
        resolved.extend(partitions.iter().map(|(index, replicas)| {
            if !seen.insert(*index) {
                return Err(AdminError::InvalidRequest("The request contains this partition more than once.".into()));
            }
            let topic = topic.ok_or(RootRejection::UnknownTopic)?;
            let shard = locate_partition(topic, *index).map_err(|_| RootRejection::UnknownTopic)?.shard;
            Ok((shard, replicas.as_ref().map(|replicas| resolve(view, replicas)).transpose()?))
        }));
    }
    let in_shard = count(view.topics().filter(|topic| !view.is_retained(topic.id)).flat_map(|topic| &topic.placement));
    let moved_together = count(resolved.iter().flatten());
    let action_of = |partition: &Result<ResolvedReplicas, AdminError>| {
        let partition = partition.as_ref().map_err(AdminError::clone)?;
        action(view, partition, moved_together[partition], in_shard[&partition.0])
    };
    resolved.iter().map(action_of).collect()
}

/// How often each element occurs.
fn count<T: Eq + Hash>(elements: impl Iterator<Item = T>) -> HashMap<T, usize> {
    let mut counts = HashMap::<T, usize>::new();
    elements.for_each(|element| *counts.entry(element).or_default() += 1);
    counts
}

/// The action for one partition of a request. `moved_together` is the number of partitions in the request with the same
/// shard and the same new replicas, `in_shard` that of all partitions in the shard.
fn action(
    view: &RootState,
    (id, to): &ResolvedReplicas,
    moved_together: usize,
    in_shard: usize,
) -> Result<ReassignmentAction, AdminError> {
    let shard = view.shard(*id).ok_or(RootRejection::NoShard)?;
    match to {
        Some(to) if *to == shard.voters => return Ok(ReassignmentAction::Unchanged),
        Some(to) if to.len() != shard.voters.len() => {
            let requested = to.len();
            let current = shard.voters.len();
            return Err(AdminError::InvalidReplicationFactor(format!(
                "The request has {requested} replicas, but the partition has {current}, and the replication factor \
                 cannot be changed."
            )));
        }
        None if !shard.is_moving() => return Err(RootRejection::NoMoveInProgress.into()),
        _ => {}
    }
    if moved_together < in_shard {
        let replicas: Vec<BrokerId> = brokers_of(view, &shard.voters);
        let others = in_shard - 1;
        return Err(AdminError::InvalidReplicaAssignment(format!(
            "The partition is in shard {id} with replicas {replicas:?}, which carries {others} other partitions. \
             They can only be moved together, so the request must contain all of them with the same replicas."
        )));
    }
    Ok(match to {
        Some(to) => ReassignmentAction::Move { shard: *id, from: shard.voters.clone(), to: to.clone() },
        None => ReassignmentAction::Cancel { shard: *id },
    })
}

/// The nodes of the requested replicas.
fn resolve(view: &RootState, replicas: &[BrokerId]) -> Result<Vec<NodeId>, AdminError> {
    if replicas.is_empty() || replicas.iter().collect::<BTreeSet<_>>().len() != replicas.len() {
        let message = format!("The replica list {replicas:?} is empty or contains a broker twice.");
        return Err(AdminError::InvalidReplicaAssignment(message));
    }
    replicas.iter().map(|broker| node_of(view, *broker)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::common::sample::{cluster_with_a_spare_broker, nodes, topic};
    use crate::protocol::ErrorCode;

    fn requested(all: &[(&str, i32, Option<&[BrokerId]>)]) -> RequestedReplicas {
        let mut requested = RequestedReplicas::new();
        for (name, index, to) in all {
            let partitions = requested.entry(StrBytes::from_string((*name).to_owned())).or_default();
            partitions.push((*index, to.map(<[_]>::to_vec)));
        }
        requested
    }

    fn codes(steps: &[Result<ReassignmentAction, AdminError>]) -> Vec<Option<ErrorCode>> {
        steps.iter().map(|step| step.as_ref().err().map(AdminError::code)).collect()
    }

    const NEW_REPLICAS: Option<&[BrokerId]> = Some(&[BrokerId(3), BrokerId(1), BrokerId(2)]);

    const ALL_PARTITIONS: [(&str, i32, Option<&[BrokerId]>); 3] =
        [("t", 0, NEW_REPLICAS), ("t", 1, NEW_REPLICAS), ("u", 0, NEW_REPLICAS)];

    #[test]
    fn a_shard_moves_when_the_request_contains_all_its_partitions() {
        let view = cluster_with_a_spare_broker();
        let expected = ReassignmentAction::Move { shard: ShardId(1), from: nodes([1, 2, 3]), to: nodes([4, 2, 3]) };
        assert!(plan(&view, &requested(&ALL_PARTITIONS)).into_iter().all(|step| step.unwrap() == expected));
        let invalid = Some(ErrorCode::InvalidReplicaAssignment);
        assert_eq!(codes(&plan(&view, &requested(&ALL_PARTITIONS[..2]))), [invalid, invalid]);
        let other: Option<&[BrokerId]> = Some(&[BrokerId(3), BrokerId(2), BrokerId(1)]);
        let apart = plan(&view, &requested(&[ALL_PARTITIONS[0], ALL_PARTITIONS[1], ("u", 0, other)]));
        assert_eq!(codes(&apart), [invalid; 3], "the replicas differ");
        let message = apart[0].as_ref().unwrap_err().to_string();
        assert!(message.contains("in shard 1 with replicas [0, 1, 2], which carries 2 other"), "{message}");
    }

    #[test]
    fn many_partitions_are_planned() {
        let mut view = cluster_with_a_spare_broker();
        topic(&mut view, "large", 3, 20_000, 20_000);
        let large = (0..20_000).map(|index| ("large", index, NEW_REPLICAS));
        let all: Vec<_> = large.chain(ALL_PARTITIONS).collect();
        assert!(plan(&view, &requested(&all)).iter().all(Result::is_ok));
    }

    #[test]
    fn unchanged_replicas_succeed_and_invalid_requests_have_kafkas_error_code() {
        let view = cluster_with_a_spare_broker();
        let same: Option<&[BrokerId]> = Some(&[BrokerId(0), BrokerId(1), BrokerId(2)]);
        assert_eq!(plan(&view, &requested(&[("t", 1, same)]))[0].as_ref().unwrap(), &ReassignmentAction::Unchanged);
        for (reassignment, code) in [
            (("v", 0, same), ErrorCode::UnknownTopicOrPartition),
            (("t", 2, same), ErrorCode::UnknownTopicOrPartition),
            (("t", 0, Some(&[][..])), ErrorCode::InvalidReplicaAssignment),
            (("t", 0, Some(&[BrokerId(1), BrokerId(1), BrokerId(2)][..])), ErrorCode::InvalidReplicaAssignment),
            (("t", 0, Some(&[BrokerId(0), BrokerId(1), BrokerId(9)][..])), ErrorCode::InvalidReplicaAssignment),
            (("t", 0, Some(&[BrokerId(0), BrokerId(1)][..])), ErrorCode::InvalidReplicationFactor),
            (("t", 0, None), ErrorCode::NoReassignmentInProgress),
        ] {
            assert_eq!(codes(&plan(&view, &requested(&[reassignment]))), [Some(code)], "{reassignment:?}");
        }
        assert_eq!(
            codes(&plan(&view, &requested(&[ALL_PARTITIONS[0], ALL_PARTITIONS[0]])))[1],
            Some(ErrorCode::InvalidRequest)
        );
    }

    #[test]
    fn a_move_is_cancelled_for_all_partitions_of_the_shard() {
        let mut view = cluster_with_a_spare_broker();
        view.apply(RootEntry::MoveShard {
            shard: ShardId(1),
            from: nodes([1, 2, 3]),
            to: nodes([4, 2, 3]),
            by_operator: true,
        });
        let cancel = requested(&[("t", 0, None), ("t", 1, None), ("u", 0, None)]);
        assert!(
            plan(&view, &cancel)
                .into_iter()
                .all(|step| step.unwrap() == ReassignmentAction::Cancel { shard: ShardId(1) })
        );
        assert_eq!(codes(&plan(&view, &requested(&[("t", 0, None)]))), [Some(ErrorCode::InvalidReplicaAssignment)]);
        view.apply(RootEntry::CancelMove { shard: ShardId(1) });
        assert_eq!(codes(&plan(&view, &cancel)), [Some(ErrorCode::NoReassignmentInProgress); 3]);
    }

    /// A copy of the name for each partition would take 3 GB.
    #[test]
    fn many_partitions_of_a_topic_with_a_long_name_are_unknown() {
        let name = StrBytes::from_string("x".repeat(32_767));
        let requested = RequestedReplicas::from([(name, (0..100_000).map(|index| (index, None)).collect())]);
        let codes = codes(&plan(&cluster_with_a_spare_broker(), &requested));
        assert_eq!(codes, vec![Some(ErrorCode::UnknownTopicOrPartition); 100_000]);
    }
}
