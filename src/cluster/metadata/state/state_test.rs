use super::*;
use crate::metadata::state::topics::CONSECUTIVE_PARTITIONS;
use crate::metadata::{NewTopic, QuotaEntityName, RegistrationRequest, sample};

pub(super) fn allocate_node(state: &mut RootState, directory: &str) -> NodeId {
    match state.apply(RootEntry::AllocateNodeId { directory: directory.into() }) {
        RootResponse::Node(node) => node,
        response => panic!("{response:?}"),
    }
}

pub(super) fn register(state: &mut RootState, broker: BrokerId, node: NodeId) -> RootResponse {
    register_start(state, broker, node, 0)
}

fn register_start(state: &mut RootState, broker: BrokerId, node: NodeId, start_count: u64) -> RootResponse {
    state.apply(RootEntry::RegisterBroker(RegistrationRequest {
        broker,
        node,
        zone: "a".into(),
        host: "h".into(),
        port: 1,
        internal_address: "h:2".into(),
        start_count,
        ..RegistrationRequest::default()
    }))
}

pub(super) fn register_directory(state: &mut RootState, broker: BrokerId, directory: &str) -> (NodeId, RootResponse) {
    let node = allocate_node(state, directory);
    (node, register(state, broker, node))
}

#[test]
fn a_broker_is_alive_once_it_is_ready_and_only_in_its_own_epoch() {
    let mut state = RootState::default();
    register_directory(&mut state, BrokerId(0), "x");
    let alive = |state: &RootState| state.broker(BrokerId(0)).unwrap().alive;
    state.apply(RootEntry::SetBrokerAlive { broker: BrokerId(0), epoch: BrokerEpoch(1), alive: true });
    assert!(!alive(&state));
    state.apply(RootEntry::SetBrokerReady { broker: BrokerId(0), epoch: BrokerEpoch(1) });
    assert!(alive(&state));
    register_directory(&mut state, BrokerId(0), "x");
    state.apply(RootEntry::SetBrokerReady { broker: BrokerId(0), epoch: BrokerEpoch(1) });
    assert!(!alive(&state));
}

/// Found by the simulation: the broker used the first epoch that it had received, and was never listed for clients.
#[test]
fn a_start_that_registers_twice_keeps_its_epoch_and_a_late_request_changes_nothing() {
    let mut state = RootState::default();
    let node = allocate_node(&mut state, "x");
    // First the join, then the start.
    assert_eq!(register_start(&mut state, BrokerId(0), node, 0), RootResponse::Epoch(BrokerEpoch(1)));
    assert_eq!(register_start(&mut state, BrokerId(0), node, 1), RootResponse::Epoch(BrokerEpoch(2)));
    state.apply(RootEntry::SetBrokerReady { broker: BrokerId(0), epoch: BrokerEpoch(2) });
    let ready = state.clone();
    let outdated = RootResponse::Rejected(RootRejection::OutdatedDirectory);
    for (start_count, response) in [(1, RootResponse::Epoch(BrokerEpoch(2))), (0, outdated.clone())] {
        assert_eq!(register_start(&mut state, BrokerId(0), node, start_count), response);
        assert_eq!(state, ready);
    }
    assert_eq!(register_start(&mut state, BrokerId(0), node, 2), RootResponse::Epoch(BrokerEpoch(3)));
    assert_eq!(register_start(&mut state, BrokerId(0), node, 1), outdated);
}

#[test]
fn a_deregistered_broker_stays_dead_despite_late_heartbeats() {
    let mut state = RootState::default();
    let alive = |state: &RootState| state.broker(BrokerId(0)).unwrap().alive;
    register_directory(&mut state, BrokerId(0), "x");
    state.apply(RootEntry::SetBrokerReady { broker: BrokerId(0), epoch: BrokerEpoch(1) });
    state.apply(RootEntry::DeregisterBroker { broker: BrokerId(0), epoch: BrokerEpoch(1) });
    state.apply(RootEntry::SetBrokerAlive { broker: BrokerId(0), epoch: BrokerEpoch(1), alive: true });
    assert!(!alive(&state));
    register_directory(&mut state, BrokerId(0), "x");
    state.apply(RootEntry::SetBrokerReady { broker: BrokerId(0), epoch: BrokerEpoch(2) });
    state.apply(RootEntry::DeregisterBroker { broker: BrokerId(0), epoch: BrokerEpoch(1) });
    assert!(alive(&state));
}

#[test]
fn a_late_registration_does_not_replace_a_newer_node() {
    let mut state = RootState::default();
    let outdated = allocate_node(&mut state, "x");
    let current = allocate_node(&mut state, "y");
    assert_eq!(register(&mut state, BrokerId(0), current), RootResponse::Epoch(BrokerEpoch(1)));
    assert_eq!(register(&mut state, BrokerId(0), outdated), RootResponse::Rejected(RootRejection::UnknownNode));
    assert_eq!(state.broker(BrokerId(0)).unwrap().node, current);
}

#[test]
fn a_broker_that_is_alive_is_not_replaced() {
    let mut state = RootState::default();
    register_directory(&mut state, BrokerId(0), "x");
    state.apply(RootEntry::SetBrokerReady { broker: BrokerId(0), epoch: BrokerEpoch(1) });
    assert_eq!(register_directory(&mut state, BrokerId(0), "y").1, RootResponse::Rejected(RootRejection::BrokerInUse));
    assert_eq!(register_directory(&mut state, BrokerId(0), "x"), (NodeId(1), RootResponse::Epoch(BrokerEpoch(2))));
    state.apply(RootEntry::SetBrokerReady { broker: BrokerId(0), epoch: BrokerEpoch(2) });
    state.apply(RootEntry::SetBrokerAlive { broker: BrokerId(0), epoch: BrokerEpoch(2), alive: false });
    assert_eq!(register_directory(&mut state, BrokerId(0), "y"), (NodeId(2), RootResponse::Epoch(BrokerEpoch(3))));
}

fn topic(name: &str, id: u8, partitions: i32) -> RootEntry {
    RootEntry::CreateTopic(NewTopic {
        id: TopicId::from_bytes([id; 16]),
        name: name.into(),
        partitions,
        replication_factor: 1,
        configs: BTreeMap::new(),
        assignments: Vec::new(),
    })
}

/// A topic with two manually assigned replicas per partition.
pub(super) fn assigned_topic(id: u8, assignments: Vec<Vec<NodeId>>) -> RootEntry {
    RootEntry::CreateTopic(NewTopic {
        id: TopicId::from_bytes([id; 16]),
        name: id.to_string(),
        partitions: assignments.len() as i32,
        replication_factor: 2,
        configs: Configs::new(),
        assignments,
    })
}

/// Shards with one replica each.
fn with_shards(count: u64) -> RootState {
    let mut state = RootState::default();
    for node in 1..=count {
        state.apply(RootEntry::CreateShard {
            replication_factor: 1,
            voters: vec![NodeId(node)],
            preferred: NodeId(node),
        });
    }
    state
}

#[test]
fn a_directory_keeps_its_node_id_and_an_emptied_one_gets_a_new_one() {
    let mut state = RootState::default();
    assert_eq!(register_directory(&mut state, BrokerId(0), "x"), (NodeId(1), RootResponse::Epoch(BrokerEpoch(1))));
    assert_eq!(register_directory(&mut state, BrokerId(0), "x"), (NodeId(1), RootResponse::Epoch(BrokerEpoch(2))));
    assert_eq!(register_directory(&mut state, BrokerId(0), "y"), (NodeId(2), RootResponse::Epoch(BrokerEpoch(3))));
    // The replaced directory is no longer in the metadata, so it can't get its old node id back.
    assert_eq!(register_directory(&mut state, BrokerId(1), "x"), (NodeId(3), RootResponse::Epoch(BrokerEpoch(4))));
}

fn load(state: &RootState) -> Vec<u64> {
    state.shards().map(|s| s.partition_count).collect()
}

#[test]
fn a_topic_stays_together_and_topics_are_spread() {
    let mut state = with_shards(3);
    state.apply(topic("t", 1, 4));
    state.apply(topic("u", 2, 5));
    state.apply(topic("v", 3, 3));
    assert_eq!(load(&state), vec![4, 5, 3]);
    let grown =
        RootEntry::AddPartitions { topic: TopicId::from_bytes([1; 16]), partitions: 9, assignments: Vec::new() };
    state.apply(grown);
    assert_eq!(load(&state), vec![9, 5, 3]);
}

#[test]
fn a_large_topic_is_spread_in_runs() {
    let mut state = with_shards(3);
    let run = CONSECUTIVE_PARTITIONS as i32;
    state.apply(topic("t", 1, run + 1));
    assert_eq!(load(&state), vec![run as u64, 1, 0]);
    // New partitions fill the current run first, then the emptiest shard.
    let topic = TopicId::from_bytes([1; 16]);
    state.apply(RootEntry::AddPartitions { topic, partitions: 2 * run + 7, assignments: Vec::new() });
    assert_eq!(load(&state), vec![run as u64, run as u64, 7]);
}

#[test]
fn partitions_with_coordinators_are_spread_evenly() {
    let mut state = with_shards(3);
    state.apply(topic(crate::metadata::CONSUMER_OFFSETS, 1, 50));
    assert_eq!(load(&state), vec![17, 17, 16]);
}

#[test]
fn manually_assigned_replicas_get_their_own_shard() {
    let mut state = RootState::default();
    let nodes: Vec<NodeId> =
        (0..3).map(|broker| register_directory(&mut state, BrokerId(broker), &format!("dir{broker}")).0).collect();
    let [a, b, c] = nodes[..] else { unreachable!() };
    let automatic = |preferred| RootEntry::CreateShard { replication_factor: 2, voters: vec![a, b], preferred };
    state.apply(automatic(a));
    let placement = |state: &RootState, id: u8| state.topic(TopicId::from_bytes([id; 16])).unwrap().placement.clone();
    state.apply(assigned_topic(1, vec![vec![a, b], vec![b, a], vec![c, a], vec![b, a]]));
    assert_eq!(placement(&state, 1), [ShardId(1), ShardId(2), ShardId(3), ShardId(2)]);
    let shard = state.shard(ShardId(2)).unwrap();
    assert_eq!((shard.voters.clone(), shard.preferred_leader, shard.partition_count), (vec![b, a], b, 2));
    let automatically = NewTopic {
        id: TopicId::from_bytes([2; 16]),
        name: "u".into(),
        partitions: 300,
        replication_factor: 2,
        configs: Configs::new(),
        assignments: Vec::new(),
    };
    state.apply(RootEntry::CreateTopic(automatically));
    assert!(placement(&state, 2).iter().all(|shard| *shard == ShardId(1)));
    let topic = TopicId::from_bytes([2; 16]);
    let grow = |partitions, assignments| RootEntry::AddPartitions { topic, partitions, assignments };
    assert_eq!(
        state.apply(grow(302, vec![vec![c, a]])),
        RootResponse::Rejected(RootRejection::PartitionCountNotIncreased)
    );
    state.apply(grow(301, vec![vec![c, a]]));
    assert_eq!(placement(&state, 2).last(), Some(&ShardId(3)));
    // A manually assigned leader does not count as an automatic shard.
    assert_eq!(state.apply(automatic(c)), RootResponse::Shard(ShardId(4)));
    let before = state.clone();
    for wrong in [vec![vec![a, NodeId(9)]], vec![vec![]]] {
        assert_eq!(state.apply(assigned_topic(3, wrong)), RootResponse::Rejected(RootRejection::UnknownNode));
    }
    assert_eq!(state, before);
}

#[test]
fn manual_assignments_create_no_more_shards_than_allowed() {
    let mut state = RootState::default();
    let nodes: Vec<NodeId> =
        (0..40).map(|broker| register_directory(&mut state, BrokerId(broker), &format!("dir{broker}")).0).collect();
    let pairs = nodes.iter().flat_map(|a| nodes.iter().filter(move |b| a != *b).map(move |b| vec![*a, *b]));
    let empty = state.clone();
    let rejected = RootResponse::Rejected(RootRejection::TooManyShards);
    assert_eq!(state.apply(assigned_topic(1, pairs.clone().take(1001).collect())), rejected);
    assert_eq!(state, empty);
    let all: Vec<_> = pairs.take(1000).collect();
    for id in 2..4 {
        assert!(matches!(state.apply(assigned_topic(id, all.clone())), RootResponse::Topic(_)));
        assert_eq!(state.shards().count(), 1000);
    }
}

#[test]
fn unhealthy_shards_get_partitions_only_if_all_are_unhealthy() {
    let mut state = RootState::default();
    for broker in 0..3 {
        let (node, response) = register_directory(&mut state, BrokerId(broker), &format!("dir{broker}"));
        let RootResponse::Epoch(epoch) = response else { panic!("{response:?}") };
        state.apply(RootEntry::SetBrokerReady { broker: BrokerId(broker), epoch });
        state.apply(RootEntry::CreateShard { replication_factor: 1, voters: vec![node], preferred: node });
    }
    // Broker 0 is stopped. Broker 1 has a new directory, and its empty shard was dropped.
    state.apply(RootEntry::DeregisterBroker { broker: BrokerId(0), epoch: BrokerEpoch(1) });
    state.apply(RootEntry::DeregisterBroker { broker: BrokerId(1), epoch: BrokerEpoch(2) });
    let (_, response) = register_directory(&mut state, BrokerId(1), "emptied");
    let RootResponse::Epoch(epoch) = response else { panic!("{response:?}") };
    state.apply(RootEntry::SetBrokerReady { broker: BrokerId(1), epoch });
    state.apply(topic("t", 1, 3));
    assert_eq!(load(&state), vec![0, 3]);
    state.apply(RootEntry::DeregisterBroker { broker: BrokerId(2), epoch: BrokerEpoch(3) });
    state.apply(topic("u", 2, 3));
    assert_eq!(load(&state), vec![3, 3]);
}

#[test]
fn a_shard_with_fewer_voters_than_its_replication_factor_is_not_created() {
    let mut state = RootState::default();
    let create = RootEntry::CreateShard { replication_factor: 2, voters: vec![NodeId(1)], preferred: NodeId(1) };
    assert_eq!(state.apply(create), RootResponse::Rejected(RootRejection::NoShard));
    assert_eq!(state.shards().count(), 0);
}

#[test]
fn a_topic_name_can_be_reused_during_its_deletion() {
    let mut state = with_shards(1);
    state.apply(topic("t", 1, 1));
    assert_eq!(state.apply(topic("t", 2, 1)), RootResponse::Rejected(RootRejection::TopicExists));
    let id = TopicId::from_bytes([1; 16]);
    assert_eq!(state.apply(topic("t", 1, 1)), RootResponse::Topic(id));
    state.apply(RootEntry::DeleteTopic { topic: id, epoch: LeaderEpoch(7) });
    let next = TopicId::from_bytes([2; 16]);
    assert_eq!(state.apply(topic("t", 2, 1)), RootResponse::Topic(next));
    assert_eq!(state.topic(next).unwrap().epoch_base, LeaderEpoch(7), "its epochs continue");
    state.apply(RootEntry::RemoveTopic { topic: id });
    assert_eq!(state.shards().next().unwrap().partition_count, 1);
}

#[test]
fn adding_the_same_partitions_again_succeeds() {
    let mut state = with_shards(1);
    state.apply(topic("t", 1, 1));
    let mut grow = |partitions| {
        state.apply(RootEntry::AddPartitions {
            topic: TopicId::from_bytes([1; 16]),
            partitions,
            assignments: Vec::new(),
        })
    };
    assert_eq!(grow(3), RootResponse::Done);
    assert_eq!(grow(3), RootResponse::Done);
    assert_eq!(grow(2), RootResponse::Rejected(RootRejection::PartitionCountNotIncreased));
}

#[test]
fn entries_are_decoded_as_encoded() {
    let entry = topic("t", 1, 3);
    assert_eq!(RootEntry::decode(&entry.encode()).unwrap(), entry);
    assert!(RootEntry::decode(&[7]).is_err());
    assert!(RootEntry::decode(&[]).is_err());
}

fn configs(pairs: &[(&str, &str)]) -> Configs {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn configs_change_only_from_the_expected_value() {
    let mut state = RootState::default();
    let mut alter = |before: &[(&str, &str)], after: &[(&str, &str)]| {
        let resource = ConfigResourceId::Group("g".into());
        let before = configs(before);
        let after = configs(after);
        state.apply(RootEntry::AlterConfigs { resource, before, after })
    };
    let changed = RootResponse::Rejected(RootRejection::ConfigsChanged);
    assert_eq!(alter(&[], &[("a", "1")]), RootResponse::Done);
    // A retry after a lost response.
    assert_eq!(alter(&[], &[("a", "1")]), RootResponse::Done);
    assert_eq!(alter(&[], &[("a", "2")]), changed);
    assert_eq!(alter(&[("a", "1")], &[("a", "1"), ("b", "2")]), RootResponse::Done);
    assert_eq!(alter(&[("a", "1")], &[]), changed);
    assert_eq!(alter(&[("a", "1"), ("b", "2")], &[]), RootResponse::Done);
    assert_eq!(state.configured_resources().count(), 0);
}

#[test]
fn configs_of_a_topic_are_deleted_with_it() {
    let mut state = with_shards(1);
    let id = TopicId::from_bytes([1; 16]);
    let alter = |after: &[(&str, &str)]| {
        let resource = ConfigResourceId::Topic(id);
        let before = Configs::new();
        RootEntry::AlterConfigs { resource, before, after: configs(after) }
    };
    let unknown = RootResponse::Rejected(RootRejection::UnknownTopic);
    assert_eq!(state.apply(alter(&[("retention.ms", "1")])), unknown);
    state.apply(topic("t", 1, 1));
    assert_eq!(state.apply(alter(&[("retention.ms", "1")])), RootResponse::Done);
    assert_eq!(state.topic(id).unwrap().configs["retention.ms"], "1");
    state.apply(RootEntry::DeleteTopic { topic: id, epoch: LeaderEpoch(0) });
    assert_eq!(state.apply(alter(&[])), unknown);
}

#[test]
fn a_topic_has_pending_changes_until_all_partitions_apply_the_timestamp_type() {
    let mut state = with_shards(1);
    let id = TopicId::from_bytes([1; 16]);
    state.apply(topic("t", 1, 1));
    state.apply(RootEntry::SetLivePartitions { topic: id, partitions: 1 });
    let has_pending_changes = |state: &RootState| state.topic(id).unwrap().has_pending_changes();
    assert!(!has_pending_changes(&state));
    let append_time = configs(&[("message.timestamp.type", "LogAppendTime")]);
    state.apply(RootEntry::AlterConfigs {
        resource: ConfigResourceId::Topic(id),
        before: Configs::new(),
        after: append_time.clone(),
    });
    assert!(has_pending_changes(&state));
    // The topic grows while its first partition applies the change.
    state.apply(RootEntry::AddPartitions { topic: id, partitions: 2, assignments: Vec::new() });
    state.apply(RootEntry::CompleteAppendTimeChange { topic: id, change: 1, partitions: 1 });
    state.apply(RootEntry::SetLivePartitions { topic: id, partitions: 2 });
    assert!(has_pending_changes(&state));
    state.apply(RootEntry::CompleteAppendTimeChange { topic: id, change: 1, partitions: 2 });
    assert!(!has_pending_changes(&state));
    // Shards ignore other configs.
    let both = configs(&[("message.timestamp.type", "LogAppendTime"), ("retention.ms", "1")]);
    state.apply(RootEntry::AlterConfigs { resource: ConfigResourceId::Topic(id), before: append_time, after: both });
    assert!(!has_pending_changes(&state));
}

#[test]
fn quotas_are_set_and_removed_one_by_one() {
    let mut state = RootState::default();
    let entity = || QuotaEntity { user: Some(QuotaEntityName::Default), ..QuotaEntity::default() };
    let mut alter = |key: &str, limit: Option<f64>| {
        let changes = BTreeMap::from([(key.to_owned(), limit.map(QuotaLimit::new))]);
        state.apply(RootEntry::AlterQuotas { entity: entity(), changes });
        state.quotas().get(&entity()).map_or(0, |limits| limits.len())
    };
    let left =
        [alter("a", Some(0.5)), alter("b", Some(1.0)), alter("a", Some(2.0)), alter("a", None), alter("b", None)];
    assert_eq!(left, [1, 2, 2, 1, 0]);
    assert_eq!((state.quotas().len(), state.quotas_version()), (0, 5));
}

#[test]
fn changed_topics_are_found_by_comparing_two_versions() {
    let mut state = with_shards(1);
    let created = |name: &str, id| topic(name, id, 1);
    for id in 0..200 {
        state.apply(created(&format!("t{id}"), id));
    }
    let earlier = state.clone();
    state.apply(created("new", 200));
    state.apply(RootEntry::SetLivePartitions { topic: sample::topic_id(7), partitions: 1 });
    state.apply(RootEntry::RemoveTopic { topic: sample::topic_id(9) });
    let changed = state.changed_topics(&earlier).map(|(old, new)| {
        let live = |topic: Option<&Arc<Topic>>| topic.map(|topic| (topic.id, topic.live_partitions));
        (live(old), live(new))
    });
    let mut changed: Vec<_> = changed.collect();
    changed.sort();
    let [seventh, ninth, new] = [7, 9, 200].map(sample::topic_id);
    let expected = [(None, Some((new, 0))), (Some((seventh, 0)), Some((seventh, 1))), (Some((ninth, 0)), None)];
    assert_eq!(changed, expected);
}

#[test]
fn a_snapshot_restores_the_state() {
    let mut state = with_shards(1);
    state.apply(topic("t", 1, 1));
    state.apply(RootEntry::UpdateFeatures { levels: BTreeMap::from([("f".into(), 2)]) });
    for resource in [
        ConfigResourceId::Broker(BrokerId(1)),
        ConfigResourceId::AllBrokers,
        ConfigResourceId::ClientMetrics("m".into()),
    ] {
        state.apply(RootEntry::AlterConfigs { resource, before: Configs::new(), after: configs(&[("a", "1")]) });
    }
    let ip = Some(QuotaEntityName::Named("::1".into()));
    let changes = BTreeMap::from([("k".to_owned(), Some(QuotaLimit::new(1.5)))]);
    state.apply(RootEntry::AlterQuotas { entity: QuotaEntity { ip, ..QuotaEntity::default() }, changes });
    let bytes = rmp_serde::to_vec(&state).unwrap();
    let mut restored: RootState = rmp_serde::from_slice(&bytes).unwrap();
    restored.rebuild_indexes();
    assert_eq!(restored, state);
}

#[test]
fn the_timestamp_type_of_a_topic_overrides_the_broker_default() {
    let mut state = with_shards(1);
    state.apply(topic("t", 1, 1));
    state.apply(topic("u", 2, 1));
    let ids = [1, 2].map(|id| TopicId::from_bytes([id; 16]));
    for id in ids {
        state.apply(RootEntry::SetLivePartitions { topic: id, partitions: 1 });
    }
    let own = configs(&[("message.timestamp.type", "CreateTime")]);
    state.apply(RootEntry::AlterConfigs {
        resource: ConfigResourceId::Topic(ids[1]),
        before: Configs::new(),
        after: own,
    });
    let after = configs(&[(TIMESTAMP_TYPE_CONFIG, "LogAppendTime")]);
    state.apply(RootEntry::AlterConfigs { resource: ConfigResourceId::AllBrokers, before: Configs::new(), after });
    let result = ids.map(|id| state.topic(id).unwrap()).map(|t| (state.uses_append_time(t), t.has_pending_changes()));
    assert_eq!(result, [(true, true), (false, false)]);
}
