//! Cluster metadata for tests, built by applying entries.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use milepost_raft::{
    Caller, GroupId, LogPosition, NodeId, NodeIdentity, RaftConfig, RaftNode, Service, SnapshotStore, StateMachine,
};
use milepost_types::{BrokerEpoch, BrokerId, FormatLevel, FormatRange, ROOT_SHARD, ShardId, TopicId};

use crate::metadata::addresses::AddressBook;
use crate::metadata::{
    Cluster, ListenerEndpoint, NewTopic, RegistrationRequest, RootEntry, RootResponse, RootState, RootStateMachine,
};

/// The listener of all brokers.
pub const LISTENER: &str = "PLAINTEXT";

pub fn nodes<const N: usize>(ids: [u64; N]) -> Vec<NodeId> {
    ids.map(NodeId).to_vec()
}

pub fn topic_id(byte: u8) -> TopicId {
    TopicId::from_bytes([byte; 16])
}

/// As [`brokers`], at the latest format level.
pub fn upgraded_brokers(zones: &[&str]) -> RootState {
    brokers_at(FormatLevel::LATEST, zones)
}

pub fn brokers_at(level: FormatLevel, zones: &[&str]) -> RootState {
    let mut view = RootState::default();
    for (broker, zone) in (0..).zip(zones) {
        let directory = format!("dir{broker}.{}", view.next_broker_epoch());
        register(&mut view, broker, zone, &directory, FormatRange { min: FormatLevel::FIRST, max: level });
    }
    view
}

/// As [`join_with_directory`], with a new directory and a release that supports the latest format level.
pub fn join_upgraded(view: &mut RootState, broker: i32, zone: &str) -> NodeId {
    let directory = format!("dir{broker}.{}", view.next_broker_epoch());
    register(view, broker, zone, &directory, FormatRange { min: FormatLevel::FIRST, max: FormatLevel::LATEST })
}

/// Registers a broker, marks it as ready and returns its node id.
pub fn join(view: &mut RootState, broker: i32, zone: &str) -> NodeId {
    join_with_directory(view, broker, zone, &format!("dir{broker}"))
}

/// As [`join`], from this data directory. It replaces the broker's former one, which is declared lost.
pub fn join_with_directory(view: &mut RootState, broker: i32, zone: &str, directory: &str) -> NodeId {
    register(view, broker, zone, directory, FormatRange::default())
}

fn register(view: &mut RootState, broker: i32, zone: &str, directory: &str, format_levels: FormatRange) -> NodeId {
    let id = BrokerId(broker);
    let RootResponse::Node(node) = view.apply(RootEntry::AllocateNodeId { directory: directory.into() }) else {
        unreachable!("a node id is always issued")
    };
    let lost_node = view.broker(id).map(|former| former.node);
    if lost_node.is_some() {
        stop(view, id);
    }
    let registration = RegistrationRequest {
        broker: id,
        node,
        zone: zone.into(),
        host: format!("host{broker}"),
        port: 9092,
        internal_address: "h:1".into(),
        listeners: vec![ListenerEndpoint { listener: LISTENER.into(), host: format!("host{broker}"), port: 9092 }],
        lost_node,
        format_levels,
        ..RegistrationRequest::default()
    };
    let RootResponse::Epoch(epoch) = view.apply(RootEntry::RegisterBroker(registration)) else {
        unreachable!("the node was issued above")
    };
    view.apply(RootEntry::SetBrokerReady { broker: id, epoch });
    node
}

/// Deregisters a broker and returns its epoch.
pub fn stop(view: &mut RootState, broker: BrokerId) -> BrokerEpoch {
    let epoch = view.broker(broker).expect("registered").epoch;
    view.apply(RootEntry::DeregisterBroker { broker, epoch });
    epoch
}

/// Brokers without shards. Broker i is in `zones[i]`, on node i + 1.
pub fn brokers(zones: &[&str]) -> RootState {
    let mut view = RootState::default();
    for (id, zone) in (0..).zip(zones) {
        join(&mut view, id, zone);
    }
    view
}

/// The brokers of [`brokers`]. Shard i + 1 has replicas on all of them and prefers broker i as its leader.
pub fn cluster(zones: &[&str]) -> RootState {
    let mut view = brokers(zones);
    let nodes: Vec<NodeId> = view.brokers().map(|broker| broker.node).collect();
    for (i, preferred) in nodes.iter().enumerate() {
        let mut voters = nodes.clone();
        voters.rotate_left(i);
        let replication_factor = zones.len() as u16;
        view.apply(RootEntry::CreateShard { replication_factor, voters, preferred: *preferred });
    }
    view
}

/// Creates a shard with these voters. The first one is the preferred leader.
pub fn create_shard<const N: usize>(view: &mut RootState, voters: [u64; N]) -> RootResponse {
    let replication_factor = N as u16;
    view.apply(RootEntry::CreateShard { replication_factor, voters: nodes(voters), preferred: NodeId(voters[0]) })
}

pub fn set_dead(view: &mut RootState, broker: i32) {
    let epoch = view.broker(BrokerId(broker)).expect("registered").epoch;
    view.apply(RootEntry::SetBrokerAlive { broker: BrokerId(broker), epoch, alive: false });
}

/// Creates a topic with `partitions` partitions, of which the first `live` are live.
pub fn topic(view: &mut RootState, name: &str, id: u8, partitions: i32, live: i32) -> TopicId {
    let replication_factor = view.shards().next().expect("a shard").replication_factor;
    let id = topic_id(id);
    view.apply(RootEntry::CreateTopic(NewTopic {
        id,
        name: name.to_owned(),
        partitions,
        replication_factor,
        configs: BTreeMap::new(),
        assignments: Vec::new(),
    }));
    view.apply(RootEntry::SetLivePartitions { topic: id, partitions: live });
    id
}

/// Creates a topic with these replicas of each partition.
pub fn assigned_topic(view: &mut RootState, name: &str, id: u8, assignments: Vec<Vec<NodeId>>) -> TopicId {
    let id = topic_id(id);
    view.apply(RootEntry::CreateTopic(NewTopic {
        id,
        name: name.to_owned(),
        partitions: assignments.len() as i32,
        replication_factor: assignments[0].len() as u16,
        configs: BTreeMap::new(),
        assignments,
    }));
    id
}

/// Starts a node and returns its metadata with one shard, which the node leads. `service` handles the requests to it.
pub async fn start_node(data_dir: &Path, service: Arc<dyn Service>) -> (Cluster, ShardId) {
    let config = RaftConfig::new(([127, 0, 0, 1], 0).into(), data_dir);
    let identity = NodeIdentity { cluster_id: "test".into(), node_id: NodeId(1) };
    let node = RaftNode::start(config, identity, Arc::new(NoSnapshotStore), service).await.expect("started");
    let metadata = RootStateMachine::default();
    let create = RootEntry::CreateShard { replication_factor: 1, voters: nodes([1]), preferred: NodeId(1) };
    let Ok(RootResponse::Shard(shard)) = metadata.apply(LogPosition::default(), create.encode()) else {
        unreachable!("the shard has the required number of voters")
    };
    let root = node.open_group(ROOT_SHARD, Arc::new(metadata)).await.expect("opened");
    (Cluster::new(node.clone(), root, AddressBook::new(node), BrokerId(0), BrokerEpoch(1)), shard)
}

/// For a node that receives no requests.
pub struct NoRequests;

impl Service for NoRequests {
    fn call(&self, _: Caller, _: u8, _: Bytes) -> BoxFuture<'static, Bytes> {
        unreachable!("there is no other node")
    }
}

/// For a node that transfers no snapshots.
struct NoSnapshotStore;

impl SnapshotStore for NoSnapshotStore {
    fn new_key(&self, _: GroupId, _: LogPosition) -> String {
        unreachable!("there is no other node")
    }

    fn put_part(&self, _: &str, _: u32, _: Bytes) -> BoxFuture<'_, io::Result<()>> {
        unreachable!("there is no other node")
    }

    fn get_part(&self, _: &str, _: u32) -> BoxFuture<'_, io::Result<Bytes>> {
        unreachable!("there is no other node")
    }
}
