use milepost_types::{BrokerId, LeaderEpoch};

use super::*;
use crate::controller::placement;
use crate::metadata::sample::{self, brokers, nodes, stop};

/// Brokers 0 to 2 on nodes 1 to 3. All of them are voters of shard 1, which has one partition.
fn three_brokers() -> RootState {
    let mut state = brokers(&["a", "b", "c"]);
    sample::create_shard(&mut state, [1, 2, 3]);
    sample::topic(&mut state, "t", 1, 1, 1);
    state
}

fn registration(broker: BrokerId, node: NodeId) -> RegistrationRequest {
    RegistrationRequest { broker, node, internal_address: "h:1".into(), ..RegistrationRequest::default() }
}

fn register_start(
    state: &mut RootState,
    broker: BrokerId,
    node: NodeId,
    start_count: u64,
    start_id: u64,
) -> RootResponse {
    state.apply(RootEntry::RegisterBroker(RegistrationRequest { start_count, start_id, ..registration(broker, node) }))
}

/// The broker stops and registers with an empty data directory.
fn restart_empty(state: &mut RootState, broker: BrokerId, lost_node: Option<NodeId>) -> RootResponse {
    stop(state, broker);
    let RootResponse::Node(node) = state.apply(RootEntry::AllocateNodeId { directory: format!("empty {broker}") })
    else {
        unreachable!()
    };
    state.apply(RootEntry::RegisterBroker(RegistrationRequest { lost_node, ..registration(broker, node) }))
}

/// One round of the controller.
fn run_controller_round(state: &mut RootState) {
    for entry in placement::shard_changes(state) {
        state.apply(entry);
    }
}

fn rejected(rejection: RootRejection) -> RootResponse {
    RootResponse::Rejected(rejection)
}

#[test]
fn a_rolling_restart_without_volumes_stops_before_a_shard_loses_its_majority() {
    let mut state = three_brokers();
    assert!(matches!(restart_empty(&mut state, BrokerId(1), None), RootResponse::Epoch(_)));
    run_controller_round(&mut state);
    // The Raft group still has the voters 1, 2 and 3, and node 2 is lost.
    let required = rejected(RootRejection::DirectoryRequired { node: NodeId(3), shard: ShardId(1) });
    assert_eq!(restart_empty(&mut state, BrokerId(2), None), required);
    assert_eq!(
        restart_empty(&mut state, BrokerId(2), Some(NodeId(2))),
        required,
        "a leftover override from an earlier loss"
    );
    let mut lost = state.clone();
    assert!(
        matches!(restart_empty(&mut lost, BrokerId(2), Some(NodeId(3))), RootResponse::Epoch(_)),
        "an earlier release has proposed it"
    );
    let strict = RegistrationRequest { lost_node: Some(NodeId(3)), ..registration(BrokerId(2), NodeId(9)) };
    assert_eq!(state.check_registration(&strict).map_err(rejected), Err(required), "no leader proposes it");
    // The volume is mounted again.
    assert!(matches!(register_start(&mut state, BrokerId(2), NodeId(3), 1, 1), RootResponse::Epoch(_)));
}

#[test]
fn an_empty_directory_is_accepted_after_the_group_has_replaced_the_first_one() {
    let mut state = three_brokers();
    restart_empty(&mut state, BrokerId(1), None);
    assert_eq!(state.broker(BrokerId(1)).unwrap().replaced_node, Some(NodeId(2)));
    // The new node replaces the old one before its broker is ready.
    run_controller_round(&mut state);
    let shard = state.shard(ShardId(1)).unwrap();
    assert_eq!(shard.voters, nodes([1, 4, 3]));
    let change = shard.voters_version;
    state.apply(RootEntry::CompleteVoterChange { shard: ShardId(1), change });
    assert!(matches!(restart_empty(&mut state, BrokerId(2), None), RootResponse::Epoch(_)));
}

#[test]
fn a_second_broker_with_the_same_id_does_not_take_over_while_the_first_restarts() {
    let mut state = three_brokers();
    stop(&mut state, BrokerId(1));
    let RootResponse::Node(node) = state.apply(RootEntry::AllocateNodeId { directory: "second".into() }) else {
        unreachable!()
    };
    let second = RegistrationRequest { internal_address: "other:1".into(), ..registration(BrokerId(1), node) };
    let response = state.apply(RootEntry::RegisterBroker(second.clone()));
    assert_eq!(response, rejected(RootRejection::AddressMismatch { node: NodeId(2) }));
    assert!(matches!(register_start(&mut state, BrokerId(1), NodeId(2), 1, 1), RootResponse::Epoch(_)));
    stop(&mut state, BrokerId(1));
    let replacement = RegistrationRequest { lost_node: Some(NodeId(2)), ..second };
    assert!(matches!(state.apply(RootEntry::RegisterBroker(replacement)), RootResponse::Epoch(_)));
}

#[test]
fn the_only_replica_is_not_replaced_by_an_empty_directory() {
    let mut state = brokers(&["a", "b", "c"]);
    sample::create_shard(&mut state, [2]);
    sample::topic(&mut state, "t", 1, 1, 1);
    assert_eq!(
        restart_empty(&mut state, BrokerId(1), None),
        rejected(RootRejection::DirectoryRequired { node: NodeId(2), shard: ShardId(1) })
    );
}

#[test]
fn from_the_fifth_level_on_no_entry_gives_up_a_shard() {
    let mut state = sample::upgraded_brokers(&["a", "b", "c"]);
    sample::create_shard(&mut state, [2]);
    sample::topic(&mut state, "t", 1, 1, 1);
    stop(&mut state, BrokerId(1));
    let RootResponse::Node(node) = state.apply(RootEntry::AllocateNodeId { directory: "empty".into() }) else {
        unreachable!()
    };
    let format_levels = state.broker(BrokerId(1)).unwrap().format_levels;
    let new = RegistrationRequest { lost_node: Some(NodeId(2)), format_levels, ..registration(BrokerId(1), node) };
    let required = rejected(RootRejection::DirectoryRequired { node: NodeId(2), shard: ShardId(1) });
    assert_eq!(state.apply(RootEntry::RegisterBroker(new)), required);
}

#[test]
fn an_old_copy_of_a_data_directory_is_rejected() {
    let mut state = brokers(&["a", "b", "c"]);
    stop(&mut state, BrokerId(2));
    let latest = register_start(&mut state, BrokerId(2), NodeId(3), 9, 90);
    assert!(matches!(latest, RootResponse::Epoch(_)));
    assert_eq!(register_start(&mut state, BrokerId(2), NodeId(3), 9, 90), latest, "the same request, received twice");
    // Copies made during starts 5 and 8.
    assert_eq!(register_start(&mut state, BrokerId(2), NodeId(3), 6, 60), rejected(RootRejection::OutdatedDirectory));
    assert_eq!(register_start(&mut state, BrokerId(2), NodeId(3), 9, 91), rejected(RootRejection::OutdatedDirectory));
    assert!(matches!(register_start(&mut state, BrokerId(2), NodeId(3), 10, 100), RootResponse::Epoch(_)));
}

#[test]
fn a_data_directory_does_not_start_under_another_broker_id() {
    let mut state = brokers(&["a", "b"]);
    stop(&mut state, BrokerId(0));
    let before = state.clone();
    for other_broker in [1, 5] {
        assert_eq!(
            register_start(&mut state, BrokerId(other_broker), NodeId(1), 1, 1),
            rejected(RootRejection::BrokerIdChanged { from: BrokerId(0), to: BrokerId(other_broker) })
        );
    }
    assert_eq!(state, before);
}

/// Otherwise the root shard's leader would check its majority first and return the wrong reason.
#[test]
fn a_rejected_registration_removes_no_node() {
    let mut state = brokers(&["a", "b"]);
    let other_id = RootEntry::RegisterBroker(registration(BrokerId(0), NodeId(2)));
    assert_eq!(state.node_removed_by(&other_id), None, "broker 1 starts with the id of broker 0");
    stop(&mut state, BrokerId(0));
    let empty_directory = RootEntry::RegisterBroker(registration(BrokerId(0), NodeId(3)));
    assert_eq!(state.node_removed_by(&empty_directory), Some(NodeId(1)));
}

#[test]
fn a_dead_shard_is_dropped_with_its_last_topic_and_its_id_is_not_reused() {
    let mut state = three_brokers();
    let remove = |state: &mut RootState, broker| {
        let epoch = stop(state, broker);
        state.apply(RootEntry::RemoveBroker { broker, epoch })
    };
    assert_eq!(remove(&mut state, BrokerId(1)), RootResponse::Done);
    assert_eq!(remove(&mut state, BrokerId(2)), rejected(RootRejection::MajorityWouldBeLost));
    let topic = sample::topic_id(1);
    state.apply(RootEntry::DeleteTopic { topic, epoch: LeaderEpoch(0) });
    assert_eq!(remove(&mut state, BrokerId(2)), RootResponse::Done, "its topics are being deleted");
    assert!(state.shard(ShardId(1)).is_some(), "the deletion is not finished");
    state.apply(RootEntry::RemoveTopic { topic });
    assert!(state.shard(ShardId(1)).is_none());
    let create = RootEntry::CreateShard { replication_factor: 1, voters: vec![NodeId(1)], preferred: NodeId(1) };
    assert_eq!(state.apply(create), RootResponse::Shard(ShardId(2)));
}
