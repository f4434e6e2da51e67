//! A partition has the replicas of its shard, and a shard carries many partitions. So a request can only move a whole
//! shard: it must contain all partitions of the shard, with the same new replicas. Moving a single partition would mean
//! transferring its pointers to another shard without a gap in its offsets and in the order of its producers. No
//! records are copied. New replicas receive the pointers and read the records from the object store.
//!
//! A request for some partitions of a shard succeeds if it names only voters of that shard. Metadata then lists them as the
//! replicas, in that order. Probes use this to make each broker the first replica of a partition. Other brokers are refused,
//! although any broker could serve the partition: the operator may stop the old replicas next.
//!
//! A request with all partitions of a topic and another number of replicas changes the topic's replication factor. The
//! controller chooses the new voters, because tools such as Terraform name random brokers for each partition. Only a shard
//! with manually assigned replicas moves to the named brokers, if the request has all its partitions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;

use bytes::Bytes;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse};
use milepost_cluster::controller::resizing_moves;
use milepost_cluster::metadata::{RootEntry, RootRejection, RootState, SAFE_REPLICAS, Shard, Topic, is_internal};
use milepost_records::fetch::locate_partition;
use milepost_security::Operation;
use milepost_types::{BrokerId, FormatLevel, NodeId, Partition, ShardId, TopicId};
use milepost_wire::protocol::{StrBytes, decode, encode};
use tokio::time::Instant;

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::code_and_message;
use crate::common::replica_assignment::{brokers_of, node_of};
use crate::common::topics::{self, map_concurrently};
use crate::{AdminError, ApiResult, RequestContext};

/// (partition index, new replicas) by topic name. `None` cancels a reassignment.
type RequestedReplicas = BTreeMap<StrBytes, Vec<(i32, Option<Vec<BrokerId>>)>>;

/// A partition in a request.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Resolved<'a> {
    topic: &'a Topic,
    index: i32,
    shard: &'a Shard,
    /// The nodes of its new replicas.
    to: Option<Vec<NodeId>>,
}

/// The change of a shard that a partition's request requires.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ReassignmentAction {
    Unchanged,
    Move {
        shard: ShardId,
        from: Vec<NodeId>,
        to: Vec<NodeId>,
    },
    Cancel {
        shard: ShardId,
    },
    /// Only Metadata changes.
    Assign,
}

/// All changes that a partition's request requires.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Step {
    action: ReassignmentAction,
    /// The topic and its new replication factor.
    factor: Option<(TopicId, u16)>,
    /// The partition and its new entry in [`Topic::assigned_replicas`].
    assigned: Option<(Partition, Vec<NodeId>)>,
}

/// AlterPartitionReassignments (API 45, KIP-455). Moves whole shards and changes replication factors, as described above.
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
    let steps = match &authorized {
        Ok(()) => plan(&admin.cluster.view(), request.allow_replication_factor_change, &requested),
        Err(e) => requested.values().flatten().map(|_| Err(e.clone())).collect(),
    };
    let mut results = execute(context, steps, deadline).await.into_iter();
    let responses = requested.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().zip(&mut results).map(|((index, _), result)| {
            let (code, message) = code_and_message(&result);
            let response = ReassignablePartitionResponse::default().with_partition_index(index);
            response.with_error_code(code).with_error_message(message)
        });
        ReassignableTopicResponse::default().with_name(name.into()).with_partitions(partitions.collect())
    });
    let (code, message) = code_and_message(&authorized);
    let response = AlterPartitionReassignmentsResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_allow_replication_factor_change(request.allow_replication_factor_change)
        .with_responses(responses.collect());
    encode(version, &response)
}

/// Moves shards, and then sets the factors of the topics whose moves have started. Returns a result for each step.
async fn execute(
    context: &RequestContext,
    steps: Vec<Result<Step, AdminError>>,
    deadline: Instant,
) -> Vec<Result<(), AdminError>> {
    let entry = |step: &Step| match step.action.clone() {
        ReassignmentAction::Unchanged | ReassignmentAction::Assign => None,
        ReassignmentAction::Move { shard, from, to } => {
            Some((shard, RootEntry::MoveShard { shard, from, to, by_operator: true }))
        }
        ReassignmentAction::Cancel { shard } => Some((shard, RootEntry::CancelMove { shard })),
    };
    let entries = BTreeMap::from_iter(steps.iter().flatten().filter_map(entry));
    let moved =
        map_concurrently(entries, async |(shard, entry)| (shard, context.log_and_propose(entry, deadline).await));
    let moved = BTreeMap::from_iter(moved.await);
    let move_result = |step: &Step| entry(step).map_or(Ok(()), |(shard, _)| moved[&shard].clone().map(drop));
    let started = Vec::from_iter(steps.iter().flatten().filter(|step| move_result(step).is_ok()));
    let assigned = assign_replicas(context, started, deadline).await;
    let move_result = |step: &Step| {
        move_result(step)?;
        step.assigned.as_ref().map_or(Ok(()), |(partition, _)| assigned[&partition.topic].clone())
    };
    let mut factors = BTreeMap::new();
    for (step, factor) in steps.iter().flatten().filter_map(|step| Some((step, step.factor?))) {
        let result = factors.entry(factor).or_insert(Ok(()));
        *result = result.clone().and(move_result(step));
    }
    let factors = map_concurrently(factors, async |(factor, moved)| match moved {
        Ok(()) => (factor, set_factor(context, factor, deadline).await),
        Err(error) => (factor, Err(error)),
    });
    let factors = BTreeMap::from_iter(factors.await);
    if factors.values().any(Result::is_ok) {
        // Tools expect the moves in their next ListPartitionReassignments. After an error, the controller starts them.
        let admin = &context.services.admin;
        let view = admin.cluster.view();
        let changed = factors.keys().filter_map(|(topic, _)| view.topic(*topic));
        let shards = BTreeSet::from_iter(changed.flat_map(|topic| topic.live_placement()));
        let moves = resizing_moves(&view).into_iter().filter(|(shard, _)| shards.contains(shard));
        map_concurrently(Vec::from_iter(moves), |(_, entry)| admin.propose(entry, deadline)).await;
    }
    let result = |step: Step| step.factor.map_or_else(|| move_result(&step), |factor| factors[&factor].clone());
    steps.into_iter().map(|step| result(step?)).collect()
}

/// Proposes one entry for each topic.
async fn assign_replicas(
    context: &RequestContext,
    steps: Vec<&Step>,
    deadline: Instant,
) -> BTreeMap<TopicId, Result<(), AdminError>> {
    let mut by_topic = BTreeMap::<TopicId, Vec<_>>::new();
    for (partition, nodes) in steps.into_iter().filter_map(|step| step.assigned.clone()) {
        by_topic.entry(partition.topic).or_default().push((partition.index, nodes));
    }
    let admin = &context.services.admin;
    let results = map_concurrently(by_topic, async |(topic, replicas)| {
        if let Some(topic) = admin.cluster.view().topic(topic) {
            let details = format!("{} partitions", replicas.len());
            context.audit.log_details("AssignReplicas", format!("Topic:{}", topic.name), details);
        }
        (topic, admin.propose(RootEntry::AssignReplicas { topic, replicas }, deadline).await.map(drop))
    });
    BTreeMap::from_iter(results.await)
}

async fn set_factor(
    context: &RequestContext,
    (topic, factor): (TopicId, u16),
    deadline: Instant,
) -> Result<(), AdminError> {
    let admin = &context.services.admin;
    if let Some(topic) = admin.cluster.view().topic(topic) {
        context.audit.log_details("SetReplicationFactor", format!("Topic:{}", topic.name), factor.to_string());
    }
    admin.propose(RootEntry::SetReplicationFactor { topic, factor }, deadline).await.map(drop)
}

/// The step for each partition, in the order of `requested`.
fn plan(view: &RootState, may_change_factor: bool, requested: &RequestedReplicas) -> Vec<Result<Step, AdminError>> {
    let mut resolved: Vec<Result<Resolved, AdminError>> = Vec::new();
    for (name, partitions) in requested {
        let topic = view.topic_by_name(name);
        let mut seen = BTreeSet::new();
        resolved.extend(partitions.iter().map(|(index, replicas)| {
            if !seen.insert(*index) {
                return Err(AdminError::InvalidRequest("The request contains this partition more than once.".into()));
            }
            let topic = topic.ok_or(RootRejection::UnknownTopic)?;
            let shard = locate_partition(topic, *index).map_err(|_| RootRejection::UnknownTopic)?.shard;
            let shard = view.shard(shard).ok_or(RootRejection::NoShard)?;
            Ok(Resolved {
                topic,
                index: *index,
                shard,
                to: replicas.as_ref().map(|replicas| resolve(view, replicas)).transpose()?,
            })
        }));
    }
    let with_count = count(resolved.iter().flatten().map(|of| (of.topic.id, of.to.as_ref().map(Vec::len))));
    let with_factors = resolved.iter().map(|partition| {
        let partition = partition.as_ref().map_err(AdminError::clone)?;
        let Resolved { topic, to, .. } = partition;
        let Some(new) = to.as_ref().map(Vec::len).filter(|new| *new != usize::from(topic.replication_factor)) else {
            return Ok((partition, None));
        };
        check_factor(view, topic, new, may_change_factor, with_count[&(topic.id, Some(new))])?;
        Ok((partition, Some((topic.id, new as u16))))
    });
    let with_factors: Vec<Result<_, AdminError>> = with_factors.collect();
    let in_shard = count(view.topics().filter(|topic| !view.is_retained(topic.id)).flat_map(|topic| &topic.placement));
    let moved_together = count(with_factors.iter().flatten().map(|(of, _)| (of.shard.id, &of.to)));
    let steps = with_factors.into_iter().map(|partition| {
        let (partition, factor) = partition?;
        let id = partition.shard.id;
        let (together, all) = (moved_together[&(id, &partition.to)], in_shard[&id]);
        let factor = factor.or_else(|| factor_before_move(partition));
        let follows_names =
            partition.to.is_none() || factor.is_none() || partition.shard.manually_placed && together >= all;
        let action =
            if follows_names { action(view, partition, together, all)? } else { ReassignmentAction::Unchanged };
        let Resolved { topic, index, to, .. } = partition;
        let assigned = match action {
            ReassignmentAction::Assign => to.clone(),
            _ => topic.assigned_replicas.contains_key(index).then(Vec::new),
        };
        let assigned = assigned.map(|nodes| (Partition { topic: topic.id, index: *index }, nodes));
        Ok(Step { action, factor, assigned })
    });
    steps.collect()
}

/// A cancellation also ends the change of the factor.
fn factor_before_move(Resolved { topic, shard, to, .. }: &Resolved) -> Option<(TopicId, u16)> {
    let before = shard.moving_from.len();
    let is_changing = shard.voters.len() != before && shard.voters.len() == usize::from(topic.replication_factor);
    (to.is_none() && is_changing).then_some((topic.id, before as u16))
}

/// `partitions` is the number of the topic's partitions for which the request has `new` replicas.
fn check_factor(
    view: &RootState,
    topic: &Topic,
    new: usize,
    may_change: bool,
    partitions: usize,
) -> Result<(), AdminError> {
    let reason = if !may_change {
        "The request does not allow another replication factor.".to_owned()
    } else if !view.can_resize_shards() {
        "Another replication factor needs format level 4: run `milepost finalize-upgrade`.".to_owned()
    } else if is_internal(&topic.name) && new < view.planned_factor(1).into() {
        format!("The groups and transactions of all topics depend on this one, so it keeps {SAFE_REPLICAS} or more.")
    } else if partitions < topic.placement.len() {
        let all = topic.placement.len();
        format!("The request must contain all {all} partitions of the topic, each with the same number of replicas.")
    } else {
        return Ok(());
    };
    let current = topic.replication_factor;
    let message = format!("The request has {new} replicas, but the partition has {current}. {reason}");
    Err(AdminError::InvalidReplicationFactor(message))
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
    Resolved { topic, shard, to, .. }: &Resolved,
    moved_together: usize,
    in_shard: usize,
) -> Result<ReassignmentAction, AdminError> {
    let names_voters = to.as_ref().is_some_and(|to| to.iter().all(|node| shard.voters.contains(node)));
    if moved_together < in_shard && names_voters && view.format_level() >= FormatLevel::FIFTH {
        return Ok(ReassignmentAction::Assign);
    }
    // Not those of an earlier assignment, which this request removes.
    let listed = Vec::from_iter(view.listed_voters(topic, shard).into_iter().map(|broker| broker.node));
    // Metadata may begin with the leader. Below format level 5, only a request for the whole shard can choose another order.
    let may_rotate = moved_together < in_shard && !shard.has_assigned_order();
    let is_listed = |to: &[NodeId]| {
        let mut starts = if may_rotate { 0..listed.len() } else { 0..1 };
        starts.any(|start| listed[start..].iter().chain(&listed[..start]).eq(to))
    };
    let chooses_order = moved_together >= in_shard && !shard.has_assigned_order() && !shard.is_moving();
    match to {
        Some(to) if *to == shard.voters && chooses_order && view.can_resize_shards() => {}
        Some(to) if *to == shard.voters || is_listed(to) => return Ok(ReassignmentAction::Unchanged),
        None if !shard.is_moving() => return Err(RootRejection::NoMoveInProgress.into()),
        _ => {}
    }
    let id = shard.id;
    if moved_together < in_shard {
        let replicas: Vec<BrokerId> = brokers_of(view, &shard.voters);
        let others = in_shard - 1;
        return Err(AdminError::InvalidReplicaAssignment(format!(
            "The partition is in shard {id} with replicas {replicas:?}, which carries {others} other partitions. \
             They can only be moved together, so the request must contain all of them with the same replicas."
        )));
    }
    let Some(mut to) = to.clone() else { return Ok(ReassignmentAction::Cancel { shard: id }) };
    if !shard.manually_placed {
        // The controller may place topics with more replicas here, so the shard keeps its number of voters.
        let mut staying = Vec::from_iter(shard.voters.iter().rev().filter(|node| !to.contains(node)).copied());
        staying.truncate(shard.voters.len().saturating_sub(to.len()));
        to.extend(staying);
    }
    Ok(ReassignmentAction::Move { shard: id, from: shard.voters.clone(), to })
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
#[path = "alter_partition_reassignments_test.rs"]
mod tests;
