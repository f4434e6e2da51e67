//! Bytes of the root shard's log and snapshots, of `node.json`, and of the messages between brokers about the cluster.

use std::collections::BTreeMap;
use std::fs;

use bytes::Bytes;
use milepost_raft::{LogPosition, StateMachine};
use milepost_security::{
    AclBinding, ClusterSecret, Operation, PatternType, PermissionType, Principal, ResourceType, ScramChange,
    ScramCredential, ScramMechanism,
};
use milepost_test_support::golden;
use milepost_types::{BrokerEpoch, BrokerId, FormatLevel, FormatRange, LeaderEpoch, NodeId, ShardId, TopicId};

use crate::metadata::cluster::{decode_response, encode_response};
use crate::metadata::join::{JoinRequest, JoinResponse};
use crate::metadata::sample::nodes;
use crate::metadata::{
    ArchiveHead, ArchivePhase, Checkpoint, ConfigResourceId, Configs, Deletion, DirectoryIdentity, FORMAT_FEATURE,
    ListenerEndpoint, NewTopic, Quorum, QuorumMember, QuotaEntity, QuotaEntityName, QuotaLimit, RegistrationRequest,
    RootEntry, RootRejection, RootResponse, RootState, RootStateMachine, RoundId, SegmentId, SliceRange, write_state,
};

const LEVELS: FormatRange = FormatRange { min: FormatLevel(2), max: FormatLevel(300) };

fn registration(broker: i32, node: u64) -> RegistrationRequest {
    RegistrationRequest {
        broker: BrokerId(broker),
        node: NodeId(node),
        zone: format!("az{broker}"),
        host: "host".into(),
        port: 9092,
        internal_address: format!("host:{}", 9190 + broker),
        listeners: vec![ListenerEndpoint { listener: "far".into(), host: "other".into(), port: 9093 }],
        start_count: 300 + node,
        start_id: u64::MAX - 1,
        lost_node: Some(NodeId(3)),
        format_levels: FormatRange { min: FormatLevel::FIRST, max: FormatLevel(broker as i16) },
        release: "0.1.0".into(),
    }
}

fn configs(pairs: &[(&str, &str)]) -> Configs {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn scram_change(mechanism: ScramMechanism) -> ScramChange {
    let credential = ScramCredential::new(mechanism, b"salted password", b"salt".to_vec(), 4096);
    ScramChange { user: "user".to_owned(), mechanism, credential: Some(credential) }
}

fn acl(resource_name: &str) -> AclBinding {
    AclBinding {
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Prefixed,
        resource_name: resource_name.to_owned(),
        principal: Principal::user("user"),
        host: "::1".to_owned(),
        operation: Operation::Write,
        permission: PermissionType::Allow,
    }
}

/// Every kind of entry. Applied in this order they leave no field of the state empty.
fn entries() -> Vec<RootEntry> {
    let [live, deleted, later] = [1, 2, 3].map(|id| TopicId::from_bytes([id; 16]));
    let create = |id, name: &str, partitions, assignments| {
        let name = name.to_owned();
        let configs = configs(&[("retention.ms", "1")]);
        RootEntry::CreateTopic(NewTopic { id, name, partitions, replication_factor: 2, configs, assignments })
    };
    let alter = |resource, after| RootEntry::AlterConfigs { resource, before: Configs::new(), after };
    let some_configs = || configs(&[("name", "value")]);
    let mut entries: Vec<RootEntry> =
        (1..=5).map(|directory| RootEntry::AllocateNodeId { directory: format!("directory {directory}") }).collect();
    entries.extend([
        RootEntry::RegisterBroker(registration(1, 1)),
        RootEntry::RegisterBroker(registration(2, 2)),
        RootEntry::RegisterBroker(registration(3, 3)),
        // Replaces node 3.
        RootEntry::RegisterBroker(registration(3, 4)),
        RootEntry::SetBrokerReady { broker: BrokerId(1), epoch: BrokerEpoch(1) },
        RootEntry::SetBrokerReady { broker: BrokerId(2), epoch: BrokerEpoch(2) },
        RootEntry::SetBrokerAlive { broker: BrokerId(2), epoch: BrokerEpoch(2), alive: false },
        RootEntry::CreateShard { replication_factor: 2, voters: nodes([1, 2]), preferred: NodeId(1) },
        create(live, "live", 2, vec![nodes([1, 2]), nodes([2, 4])]),
        RootEntry::SetLivePartitions { topic: live, partitions: 2 },
        RootEntry::AddPartitions { topic: live, partitions: 3, assignments: vec![nodes([1, 2])] },
        RootEntry::MoveShard { shard: ShardId(1), from: nodes([1, 2]), to: nodes([4, 1]), by_operator: true },
        RootEntry::StartVoterChange { shard: ShardId(1), change: 1 },
        RootEntry::CancelMove { shard: ShardId(1) },
        RootEntry::CompleteVoterChange { shard: ShardId(1), change: 2 },
        RootEntry::MoveShard { shard: ShardId(1), from: nodes([1, 2]), to: nodes([4, 1]), by_operator: true },
        RootEntry::SetVoters { shard: ShardId(2), voters: nodes([2, 1]) },
        create(deleted, "deleted", 1, Vec::new()),
        RootEntry::DeleteTopic { topic: deleted, epoch: LeaderEpoch(7) },
        create(later, "later", 1, Vec::new()),
        RootEntry::RemoveTopic { topic: TopicId::from_bytes([9; 16]) },
        RootEntry::AlterConfigs {
            resource: ConfigResourceId::Topic(live),
            before: configs(&[("retention.ms", "1")]),
            after: configs(&[("message.timestamp.type", "LogAppendTime")]),
        },
        RootEntry::CompleteAppendTimeChange { topic: live, change: 1, partitions: 3 },
        RootEntry::SetServing {
            zone: "az1".into(),
            shards: vec![(ShardId(1), vec![SliceRange { end: 128, broker: BrokerId(2) }])],
        },
        alter(ConfigResourceId::Broker(BrokerId(1)), some_configs()),
        alter(ConfigResourceId::AllBrokers, some_configs()),
        alter(ConfigResourceId::Group("group".into()), some_configs()),
        alter(ConfigResourceId::ClientMetrics("subscription".into()), some_configs()),
        RootEntry::AlterQuotas {
            entity: QuotaEntity {
                user: Some(QuotaEntityName::Default),
                client_id: Some(QuotaEntityName::Named("client".into())),
                ip: Some(QuotaEntityName::Named("::1".into())),
            },
            changes: BTreeMap::from([("set".to_owned(), Some(QuotaLimit::new(1.5))), ("removed".to_owned(), None)]),
        },
        RootEntry::AlterScramCredentials {
            changes: ScramMechanism::ALL.map(scram_change).into(),
            secret: Some(ClusterSecret::from_bytes([8; 32])),
        },
        RootEntry::ChangeAcls { created: vec![acl("kept")], deleted: vec![acl("deleted")] },
        RootEntry::SetLoads { shards: vec![(ShardId(1), BTreeMap::from([("az1".to_owned(), 300)]))] },
        RootEntry::UpdateFeatures { levels: BTreeMap::from([("feature".to_owned(), 2)]) },
        RootEntry::AllocateProducerIds { count: 1000 },
        RootEntry::RemoveBroker { broker: BrokerId(9), epoch: BrokerEpoch(400) },
        RootEntry::DeregisterBroker { broker: BrokerId(2), epoch: BrokerEpoch(2) },
    ]);
    entries
}

#[test]
fn root_entries_and_snapshots_keep_their_bytes() {
    let entries = entries();
    let encoded: Vec<Bytes> = entries.iter().map(RootEntry::encode).collect();
    golden::check("metadata/root_entries", &encoded.concat());
    let golden = golden::read("metadata/root_entries");
    let mut rest = &golden[..];
    let machine = RootStateMachine::default();
    for (entry, bytes) in entries.iter().zip(encoded) {
        let (entry_bytes, remaining) = rest.split_at(bytes.len());
        assert_eq!(RootEntry::decode(entry_bytes).unwrap(), *entry);
        rest = remaining;
        machine.apply(LogPosition::default(), bytes).unwrap();
    }
    let mut snapshot = Vec::new();
    machine.snapshot()(&mut snapshot).unwrap();
    golden::check("metadata/root_snapshot", &snapshot);
    assert_eq!(RootStateMachine::read_snapshot(&golden::read("metadata/root_snapshot")[..]).unwrap(), *machine.view());
}

const REJECTIONS: [RootRejection; 25] = [
    RootRejection::TopicExists,
    RootRejection::UnknownTopic,
    RootRejection::NoShard,
    RootRejection::PartitionCountNotIncreased,
    RootRejection::TooManyShards,
    RootRejection::UnknownNode,
    RootRejection::BrokerInUse,
    RootRejection::BrokerIdChanged { from: BrokerId(1), to: BrokerId(300) },
    RootRejection::OutdatedDirectory,
    RootRejection::DirectoryRequired { node: NodeId(7), shard: ShardId(300) },
    RootRejection::AddressMismatch { node: NodeId(7) },
    RootRejection::MoveInProgress,
    RootRejection::NoMoveInProgress,
    RootRejection::ShardChanged,
    RootRejection::UnknownBroker,
    RootRejection::BrokerAlive,
    RootRejection::MajorityWouldBeLost,
    RootRejection::ConfigsChanged,
    RootRejection::TooManyPartitions,
    RootRejection::TooManyConfigs,
    RootRejection::TooManyAcls,
    RootRejection::ReleaseTooOld { level: FormatLevel(301), supported: LEVELS },
    RootRejection::ReleaseTooNew { level: FormatLevel(1), supported: LEVELS },
    RootRejection::BrokerNotUpgraded { broker: BrokerId(7), level: FormatLevel(301), supported: LEVELS },
    RootRejection::FormatLevelLowered { current: FormatLevel(2) },
];

#[test]
fn the_entry_that_skips_broker_epochs_keeps_its_bytes() {
    let entry = RootEntry::SkipBrokerEpochs { below: BrokerEpoch(70_000) };
    golden::check("metadata/skip_broker_epochs", &entry.encode());
    assert_eq!(RootEntry::decode(&golden::read("metadata/skip_broker_epochs")).unwrap(), entry);
    assert_eq!(entry.min_level(), FormatLevel::SECOND);
}

const SEGMENT: SegmentId = SegmentId { term: 3, time: 1_700_000_000_000, number: 300 };

/// The entries of the log archive, of restores and of deleted topics. They follow [`entries`] and a restore.
fn recovery_entries() -> Vec<RootEntry> {
    let [live, later] = [1, 3].map(|id| TopicId::from_bytes([id; 16]));
    let deletion = Deletion { time: SEGMENT.time, retention_ms: 1, purge_time: SEGMENT.time + 1 };
    let advance = |phase| {
        let (horizon, round) = (SegmentId { number: 200, ..SEGMENT }, RoundId { term: 4, number: 500 });
        RootEntry::AdvanceArchive(ArchiveHead { segment: SEGMENT, horizon, phase, round, absent: [ShardId(2)].into() })
    };
    vec![
        advance(ArchivePhase::Starting),
        advance(ArchivePhase::Ended),
        advance(ArchivePhase::Restorable),
        RootEntry::PlaceRestoredShards { shards: vec![(ShardId(1), nodes([6]))] },
        RootEntry::DeleteAndRetainTopic { topic: live, epoch: LeaderEpoch(8), deletion },
        RootEntry::DeleteAndRetainTopic { topic: later, epoch: LeaderEpoch(9), deletion },
        RootEntry::UndeleteTopic { topic: live, name: "undeleted".into() },
        RootEntry::CompleteCreation { topic: live, partitions: 3, epoch_base: LeaderEpoch(9) },
        RootEntry::PurgeTopics { topics: vec![(live, deletion)] },
    ]
}

#[test]
fn root_entries_and_snapshots_of_the_second_level_keep_their_bytes() {
    let mut state = RootState::default();
    for entry in entries() {
        state.apply(entry);
    }
    let checkpoint = Checkpoint { index: 70_000, started: SEGMENT, unique: u64::MAX - 2, parts: 2, bytes: 900 };
    state.complete_restore(SEGMENT, &state.shards().map(|shard| (shard.id, checkpoint)).collect());
    state.apply(RootEntry::AllocateNodeId { directory: "restored".into() });
    state.apply(RootEntry::RegisterBroker(registration(2, 6)));
    state.apply(RootEntry::UpdateFeatures { levels: [(FORMAT_FEATURE.name.to_owned(), 2)].into() });
    let mut bytes = Vec::new();
    for entry in recovery_entries() {
        assert_eq!(entry.min_level(), FormatLevel::SECOND);
        assert_eq!(RootEntry::decode(&entry.encode()).unwrap(), entry);
        bytes.extend(entry.encode());
        assert_eq!(state.apply(entry), RootResponse::Done);
    }
    golden::check("metadata/recovery_entries", &bytes);
    assert_eq!(state.restored_shard(ShardId(1)).unwrap().voters, nodes([6]));
    let mut snapshot = Vec::new();
    write_state(&state, &mut snapshot).unwrap();
    assert_eq!(snapshot[0], 7);
    golden::check("metadata/root_snapshot_7", &snapshot);
    assert_eq!(RootStateMachine::read_snapshot(&golden::read("metadata/root_snapshot_7")[..]).unwrap(), state);
}

#[test]
fn a_class_change_keeps_its_bytes_and_counts_for_five_minutes() {
    let mut state = RootState::default();
    for entry in entries() {
        state.apply(entry);
    }
    state.apply(RootEntry::UpdateFeatures { levels: [(FORMAT_FEATURE.name.to_owned(), 2)].into() });
    let [changed, other] = [1, 3].map(|id| state.topic(TopicId::from_bytes([id; 16])).unwrap().clone());
    let changing = |state: &RootState, time| [&changed, &other].map(|topic| state.is_changing_class(topic, time));
    let entry = RootEntry::AnnounceClassChange { topic: changed.id, time: 1000 };
    let mut bytes = entry.encode().to_vec();
    let snapshot_start = bytes.len();
    state.apply(entry);
    write_state(&state, &mut bytes).unwrap();
    golden::check("metadata/class_change", &bytes);
    assert_eq!(RootStateMachine::read_snapshot(&bytes[snapshot_start..]).unwrap(), state);
    assert_eq!([changing(&state, 300_999), changing(&state, 301_000)], [[true, false], [false, false]]);
    state.apply(RootEntry::AnnounceClassChange { topic: other.id, time: 301_000 });
    assert_eq!(changing(&state, 0), [false, true]);
    state.apply(RootEntry::AnnounceClassChange { topic: TopicId::ZERO, time: 301_000 });
    assert_eq!(changing(&state, 301_000), [true, true]);
}

#[test]
fn root_responses_keep_their_bytes() {
    let responses = [
        RootResponse::Done,
        RootResponse::Node(NodeId(300)),
        RootResponse::Epoch(BrokerEpoch(301)),
        RootResponse::FirstProducerId(302),
        RootResponse::Shard(ShardId(303)),
        RootResponse::Topic(TopicId::from_bytes([5; 16])),
    ];
    let responses: Vec<RootResponse> = responses.into_iter().chain(REJECTIONS.map(RootResponse::Rejected)).collect();
    let encoded: Vec<Bytes> = responses.iter().map(|response| encode_response(70_000, response)).collect();
    golden::check("metadata/root_responses", &encoded.concat());
    let golden = golden::read("metadata/root_responses");
    let mut rest = &golden[..];
    for (response, bytes) in responses.into_iter().zip(encoded) {
        let (entry_bytes, remaining) = rest.split_at(bytes.len());
        assert_eq!(decode_response(entry_bytes), Some((70_000, response)));
        rest = remaining;
    }
}

#[test]
fn join_messages_keep_their_bytes() {
    let request = JoinRequest { directory: "directory".into(), registration: registration(2, 0) };
    golden::check("metadata/join_request", &rmp_serde::to_vec(&request).unwrap());
    let read: JoinRequest = rmp_serde::from_slice(&golden::read("metadata/join_request")).unwrap();
    assert_eq!((read.directory, read.registration), (request.directory, request.registration));

    let responses: Vec<JoinResponse> = vec![Ok(NodeId(300)), Err(RootRejection::BrokerInUse)];
    golden::check("metadata/join_responses", &rmp_serde::to_vec(&responses).unwrap());
    let read: Vec<JoinResponse> = rmp_serde::from_slice(&golden::read("metadata/join_responses")).unwrap();
    assert_eq!(read, responses);
}

#[test]
fn a_quorum_keeps_its_bytes() {
    let members = vec![
        QuorumMember { node: NodeId(3), voter: true, match_index: Some(900), silent_ms: Some(20) },
        QuorumMember { node: NodeId(4), voter: false, match_index: None, silent_ms: None },
    ];
    let quorum = Quorum { term: 5, leader: NodeId(3), commit_index: 800, members };
    golden::check("metadata/quorum", &rmp_serde::to_vec(&quorum).unwrap());
    assert_eq!(rmp_serde::from_slice::<Quorum>(&golden::read("metadata/quorum")).unwrap(), quorum);
}

#[test]
fn the_identity_file_keeps_its_bytes() {
    let identity = DirectoryIdentity {
        cluster_id: "cluster".into(),
        incarnation: 2,
        directory_id: "directory".into(),
        node_id: NodeId(3),
        founder: true,
        started: true,
        start_count: 4,
        format_level: FormatLevel::FIRST,
    };
    let dir = tempfile::tempdir().unwrap();
    identity.store(dir.path()).unwrap();
    golden::check("metadata/node_json", &fs::read(dir.path().join("node.json")).unwrap());
    fs::write(dir.path().join("node.json"), golden::read("metadata/node_json")).unwrap();
    assert_eq!(DirectoryIdentity::load(dir.path()).unwrap(), Some(identity));
}
