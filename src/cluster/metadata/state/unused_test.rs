//! Topics and brokers that come and go leave nothing in the cluster metadata.

use super::tests::{allocate_node, assigned_topic, register, register_directory};
use super::*;
use crate::metadata::sample;

#[test]
fn shards_of_manually_assigned_replicas_are_dropped_with_their_last_partition() {
    let mut state = RootState::default();
    let nodes: Vec<NodeId> =
        (0..40).map(|broker| register_directory(&mut state, BrokerId(broker), &format!("dir{broker}")).0).collect();
    state.apply(RootEntry::CreateShard {
        replication_factor: 2,
        voters: vec![nodes[0], nodes[1]],
        preferred: nodes[0],
    });
    let shards = |state: &RootState| state.shards().map(|shard| shard.id.0).collect::<Vec<_>>();
    // More different lists of replicas than there may be shards.
    for (a, b) in (0..40).flat_map(|a| (0..40).map(move |b| (a, b))).filter(|(a, b)| a != b) {
        let assigned = state.apply(assigned_topic(1, vec![vec![nodes[a], nodes[b]]]));
        assert!(matches!(assigned, RootResponse::Topic(_)), "{assigned:?}");
        let topic = TopicId::from_bytes([1; 16]);
        state.apply(RootEntry::DeleteTopic { topic, epoch: LeaderEpoch(1) });
        state.apply(RootEntry::RemoveTopic { topic });
        assert_eq!(shards(&state), [1], "the automatic shard stays");
    }
    // Another topic uses the same shard.
    let replicas = vec![vec![nodes[2], nodes[3]]];
    state.apply(assigned_topic(1, replicas.clone()));
    state.apply(assigned_topic(2, replicas));
    let shard = *shards(&state).last().unwrap();
    state.apply(RootEntry::RemoveTopic { topic: TopicId::from_bytes([1; 16]) });
    assert_eq!(shards(&state), [1, shard]);
    assert!(!state.was_dropped(ShardId(shard)) && state.was_dropped(ShardId(shard - 1)));
    assert!(!state.was_dropped(ShardId(shard + 1)), "not created yet");
}

#[test]
fn brokers_that_come_and_go_leave_no_shards() {
    let mut view = sample::brokers(&["a", "b"]);
    for broker in 2..50 {
        sample::join(&mut view, broker, "c");
        let create = |view: &mut RootState| {
            let changes = crate::controller::placement::shard_changes(view);
            for entry in changes {
                view.apply(entry);
            }
        };
        if broker == 2 {
            sample::create_shard(&mut view, [1, 2]);
        }
        (0..3).for_each(|_| create(&mut view));
        assert_eq!(view.shards().count(), 3);
        let epoch = sample::stop(&mut view, BrokerId(broker));
        assert_eq!(view.apply(RootEntry::RemoveBroker { broker: BrokerId(broker), epoch }), RootResponse::Done);
        (0..3).for_each(|_| create(&mut view));
        assert_eq!(view.shards().count(), 2, "broker {broker}");
        let changes: Vec<(ShardId, u64)> = view.shards().map(|shard| (shard.id, shard.voters_version)).collect();
        for (shard, change) in changes {
            view.apply(RootEntry::CompleteVoterChange { shard, change });
        }
    }
}

#[test]
fn node_ids_of_brokers_that_never_register_are_removed() {
    let mut state = RootState::default();
    let (first, _) = register_directory(&mut state, BrokerId(0), "x");
    for attempt in 0..1000 {
        allocate_node(&mut state, &format!("failed {attempt}"));
    }
    assert_eq!(state.directories.len(), 65);
    assert_eq!(allocate_node(&mut state, "x"), first);
    assert_eq!(register(&mut state, BrokerId(1), NodeId(5)), RootResponse::Rejected(RootRejection::UnknownNode));
    assert!(matches!(register(&mut state, BrokerId(1), NodeId(1001)), RootResponse::Epoch(_)));
}
