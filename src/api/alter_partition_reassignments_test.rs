use milepost_cluster::metadata::{CONSUMER_OFFSETS, RootEntry, sample};
use milepost_wire::protocol::ErrorCode;

use super::*;
use crate::common::sample::{cluster_with_a_spare_broker, nodes, topic};

fn requested(all: &[(&str, i32, Option<&[BrokerId]>)]) -> RequestedReplicas {
    let mut requested = RequestedReplicas::new();
    for (name, index, to) in all {
        let partitions = requested.entry(StrBytes::from_string((*name).to_owned())).or_default();
        partitions.push((*index, to.map(<[_]>::to_vec)));
    }
    requested
}

fn codes(steps: &[Result<Step, AdminError>]) -> Vec<Option<ErrorCode>> {
    steps.iter().map(|step| step.as_ref().err().map(AdminError::code)).collect()
}

const NEW_REPLICAS: Option<&[BrokerId]> = Some(&[BrokerId(3), BrokerId(1), BrokerId(2)]);

const ALL_PARTITIONS: [(&str, i32, Option<&[BrokerId]>); 3] =
    [("t", 0, NEW_REPLICAS), ("t", 1, NEW_REPLICAS), ("u", 0, NEW_REPLICAS)];

#[test]
fn a_shard_moves_when_the_request_contains_all_its_partitions() {
    let view = cluster_with_a_spare_broker();
    let expected = ReassignmentAction::Move { shard: ShardId(1), from: nodes([1, 2, 3]), to: nodes([4, 2, 3]) };
    assert!(plan(&view, true, &requested(&ALL_PARTITIONS)).into_iter().all(|step| step.unwrap().action == expected));
    let invalid = Some(ErrorCode::InvalidReplicaAssignment);
    assert_eq!(codes(&plan(&view, true, &requested(&ALL_PARTITIONS[..2]))), [invalid, invalid]);
    let other: Option<&[BrokerId]> = Some(&[BrokerId(3), BrokerId(2), BrokerId(1)]);
    let apart = plan(&view, true, &requested(&[ALL_PARTITIONS[0], ALL_PARTITIONS[1], ("u", 0, other)]));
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
    assert!(plan(&view, true, &requested(&all)).iter().all(Result::is_ok));
}

#[test]
fn unchanged_replicas_succeed_and_invalid_requests_have_kafkas_error_code() {
    let view = cluster_with_a_spare_broker();
    let same: Option<&[BrokerId]> = Some(&[BrokerId(0), BrokerId(1), BrokerId(2)]);
    assert_eq!(
        plan(&view, true, &requested(&[("t", 1, same)]))[0].as_ref().unwrap().action,
        ReassignmentAction::Unchanged
    );
    for (reassignment, code) in [
        (("v", 0, same), ErrorCode::UnknownTopicOrPartition),
        (("t", 2, same), ErrorCode::UnknownTopicOrPartition),
        (("t", 0, Some(&[][..])), ErrorCode::InvalidReplicaAssignment),
        (("t", 0, Some(&[BrokerId(1), BrokerId(1), BrokerId(2)][..])), ErrorCode::InvalidReplicaAssignment),
        (("t", 0, Some(&[BrokerId(0), BrokerId(1), BrokerId(9)][..])), ErrorCode::InvalidReplicaAssignment),
        (("t", 0, Some(&[BrokerId(0), BrokerId(1)][..])), ErrorCode::InvalidReplicationFactor),
        (("t", 0, None), ErrorCode::NoReassignmentInProgress),
    ] {
        assert_eq!(codes(&plan(&view, true, &requested(&[reassignment]))), [Some(code)], "{reassignment:?}");
    }
    assert_eq!(
        codes(&plan(&view, true, &requested(&[ALL_PARTITIONS[0], ALL_PARTITIONS[0]])))[1],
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
        plan(&view, true, &cancel)
            .into_iter()
            .all(|step| step.unwrap().action == ReassignmentAction::Cancel { shard: ShardId(1) })
    );
    assert_eq!(codes(&plan(&view, true, &requested(&[("t", 0, None)]))), [Some(ErrorCode::InvalidReplicaAssignment)]);
    view.apply(RootEntry::CancelMove { shard: ShardId(1) });
    assert_eq!(codes(&plan(&view, true, &cancel)), [Some(ErrorCode::NoReassignmentInProgress); 3]);
}

/// A copy of the name for each partition would take 3 GB.
#[test]
fn many_partitions_of_a_topic_with_a_long_name_are_unknown() {
    let name = StrBytes::from_string("x".repeat(32_767));
    let requested = RequestedReplicas::from([(name, (0..100_000).map(|index| (index, None)).collect())]);
    let codes = codes(&plan(&cluster_with_a_spare_broker(), true, &requested));
    assert_eq!(codes, vec![Some(ErrorCode::UnknownTopicOrPartition); 100_000]);
}

/// Shard 1 has three voters and the topics `t`, with two partitions, and `u`.
fn upgraded_cluster() -> RootState {
    let mut view = sample::upgraded_brokers(&["a", "b", "c", "a"]);
    sample::create_shard(&mut view, [1, 2, 3]);
    topic(&mut view, "t", 1, 2, 2);
    topic(&mut view, "u", 2, 1, 1);
    view
}

#[test]
fn all_partitions_with_another_count_set_the_factor_whichever_brokers_they_name() {
    let view = upgraded_cluster();
    let two = [("t", 0, Some(&[BrokerId(3), BrokerId(0)][..])), ("t", 1, Some(&[BrokerId(1), BrokerId(2)][..]))];
    let expected =
        Step { action: ReassignmentAction::Unchanged, factor: Some((sample::topic_id(1), 2)), assigned: None };
    assert!(plan(&view, true, &requested(&two)).into_iter().all(|step| step.unwrap() == expected));
    let refused = Some(ErrorCode::InvalidReplicationFactor);
    assert_eq!(codes(&plan(&view, true, &requested(&two[..1]))), [refused]);
    assert_eq!(codes(&plan(&view, false, &requested(&two))), [refused; 2]);
    assert_eq!(codes(&plan(&cluster_with_a_spare_broker(), true, &requested(&two))), [refused; 2], "format level 1");
}

#[test]
fn an_internal_topic_keeps_three_replicas() {
    let mut view = upgraded_cluster();
    topic(&mut view, CONSUMER_OFFSETS, 3, 1, 1);
    let steps = plan(&view, true, &requested(&[(CONSUMER_OFFSETS, 0, Some(&[BrokerId(0)]))]));
    assert_eq!(codes(&steps), [Some(ErrorCode::InvalidReplicationFactor)]);
}

#[test]
fn assigned_replicas_move_to_the_named_brokers_and_a_cancellation_restores_the_factor() {
    let mut view = upgraded_cluster();
    let id = sample::assigned_topic(&mut view, "m", 3, vec![nodes([4])]);
    view.apply(RootEntry::SetLivePartitions { topic: id, partitions: 1 });
    let (shard, from, to) = (ShardId(2), nodes([4]), nodes([4, 2, 3]));
    let step = |view: &RootState, to| plan(view, true, &requested(&[("m", 0, to)])).remove(0).unwrap();
    let action = ReassignmentAction::Move { shard, from: from.clone(), to: to.clone() };
    assert_eq!(step(&view, NEW_REPLICAS), Step { action, factor: Some((id, 3)), assigned: None });
    view.apply(RootEntry::MoveShard { shard, from, to, by_operator: true });
    view.apply(RootEntry::SetReplicationFactor { topic: id, factor: 3 });
    assert_eq!(
        step(&view, None),
        Step { action: ReassignmentAction::Cancel { shard }, factor: Some((id, 1)), assigned: None }
    );
}

#[test]
fn the_stored_order_can_be_chosen() {
    let mut view = upgraded_cluster();
    let stored = [0, 1, 2].map(BrokerId);
    let action = |view: &RootState, all: &[_]| plan(view, true, &requested(all)).remove(0).unwrap().action;
    let whole = ALL_PARTITIONS.map(|(name, index, _)| (name, index, Some(&stored[..])));
    let ReassignmentAction::Move { shard, from, to } = action(&view, &whole) else { panic!("no order is stored") };
    view.apply(RootEntry::MoveShard { shard, from, to, by_operator: true });
    assert!(view.shard(shard).unwrap().has_assigned_order());
    assert_eq!(action(&view, &whole), ReassignmentAction::Unchanged);
}

#[test]
fn one_partition_of_a_shard_can_be_assigned_to_its_voters_while_they_stay_and_run() {
    let mut view = upgraded_cluster();
    let id = sample::topic_id(1);
    view.apply(RootEntry::SetReplicationFactor { topic: id, factor: 1 });
    let step =
        |view: &RootState, broker| plan(view, true, &requested(&[("t", 1, Some(&[BrokerId(broker)]))])).remove(0);
    let listed = |view: &RootState| {
        let (topic, shard) = (view.topic(id).unwrap(), view.shard(ShardId(1)).unwrap());
        [0, 1].map(|index| view.listed_replicas(topic, index, shard)[0].id.0)
    };
    assert_eq!(codes(&[step(&view, 3)]), [Some(ErrorCode::InvalidReplicaAssignment)], "it is no voter");
    let (partition, assigned) = step(&view, 2).unwrap().assigned.unwrap();
    let replicas = vec![(partition.index, assigned)];
    view.apply(RootEntry::AssignReplicas { topic: id, replicas });
    assert_eq!(listed(&view), [0, 2]);

    let mut with_dead_replica = view.clone();
    sample::set_dead(&mut with_dead_replica, 2);
    assert_eq!(listed(&with_dead_replica), [0, 0]);
    let (from, to) = (nodes([1, 2, 3]), nodes([1, 2, 4]));
    view.apply(RootEntry::MoveShard { shard: ShardId(1), from, to, by_operator: false });
    assert_eq!(listed(&view), [0, 0]);
}

#[test]
fn a_request_for_the_whole_shard_removes_the_assignments_of_its_partitions() {
    let mut view = sample::upgraded_brokers(&["a", "b", "c"]);
    sample::create_shard(&mut view, [1, 2, 3]);
    let id = topic(&mut view, "t", 1, 2, 2);
    view.apply(RootEntry::SetReplicationFactor { topic: id, factor: 1 });
    let replicas = vec![(1, nodes([3]))];
    view.apply(RootEntry::AssignReplicas { topic: id, replicas });
    let steps = plan(&view, true, &requested(&[0, 1].map(|index| ("t", index, Some(&[BrokerId(0)][..])))));
    let assigned = Vec::from_iter(steps.into_iter().map(|step| step.unwrap().assigned));
    assert_eq!(assigned, [None, Some((Partition { topic: id, index: 1 }, Vec::new()))]);
}
