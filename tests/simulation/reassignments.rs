//! Moves shards between brokers during the run, and counts the moves that take place.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ApiKey, BrokerId,
};
use kafka_protocol::protocol::StrBytes;
use milepost_cluster::metadata::Shard;
use milepost_raft::NodeId;
use milepost_types::{BrokerEpoch, ShardId};
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use tokio::time::sleep;

use crate::cluster::{REPLICAS, RunningBroker, SimulatedCluster, TOPIC_PARTITIONS};
use crate::connection::SimulatedConnection;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);

/// Moves shards to random brokers, whether they run or not, and cancels some of the moves.
pub async fn reassign_randomly(cluster: &SimulatedCluster) {
    while cluster.is_producing.get() {
        pause(4_000).await;
        let topic = *cluster.setup.topics.choose(&mut rand::rng()).expect("there are topics");
        let mut brokers: Vec<i32> = cluster.broker_ids().collect();
        brokers.shuffle(&mut rand::rng());
        brokers.truncate(REPLICAS);
        reassign(cluster, topic, Some(&brokers)).await;
        if rand::rng().random_bool(0.4) {
            pause(1_500).await;
            reassign(cluster, topic, None).await;
        }
    }
}

async fn pause(ms_max: u64) {
    let ms = rand::rng().random_range(1..ms_max);
    sleep(Duration::from_millis(ms)).await;
}

/// Moves the shard of a topic by moving all its partitions; `None` cancels the move. Ignores errors: [`MoveCounter`]
/// counts the moves that take place.
pub async fn reassign(cluster: &SimulatedCluster, topic: &'static str, replicas: Option<&[i32]>) {
    let broker = cluster.random_broker();
    let Ok(connection) = SimulatedConnection::open(broker, "administrator").await else { return };
    let ids: Option<Vec<BrokerId>> = replicas.map(|all| all.iter().map(|id| BrokerId(*id)).collect());
    let partitions = (0..TOPIC_PARTITIONS)
        .map(|index| ReassignablePartition::default().with_partition_index(index).with_replicas(ids.clone()));
    let reassignment = ReassignableTopic::default()
        .with_name(StrBytes::from_static_str(topic).into())
        .with_partitions(partitions.collect());
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![reassignment]).with_timeout_ms(10_000);
    let response = connection.send_request::<_, AlterPartitionReassignmentsResponse>(
        ApiKey::AlterPartitionReassignments,
        1,
        &request,
        REQUEST_TIMEOUT,
    );
    let error_code = response.await.ok().map(|response| response.responses[0].partitions[0].error_code);
    tracing::warn!(broker, topic, ?replicas, ?error_code, "reassignment requested");
}

const STARTED: &str = "moves started";
const CANCELLED: &str = "moves cancelled";
const COMPLETED: &str = "moves completed";
const CLOSED: &str = "replicas closed";
const REOPENED: &str = "replicas reopened";

/// Counts shard moves by comparing the state of the cluster between two calls.
#[derive(Default)]
pub struct MoveCounter {
    /// Index of the newest root state so far, and its shards.
    root_index: u64,
    shards: BTreeMap<ShardId, Arc<Shard>>,
    /// Shards that were open on each broker.
    open: BTreeMap<BrokerEpoch, BTreeSet<ShardId>>,
    /// Replicas that were closed and not opened again, also across restarts.
    closed: BTreeSet<(NodeId, ShardId)>,
    counts: BTreeMap<&'static str, u64>,
}

impl MoveCounter {
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        let count_of = |event| (event, self.counts.get(event).copied().unwrap_or(0));
        [STARTED, CANCELLED, COMPLETED, CLOSED, REOPENED].map(count_of).to_vec()
    }

    fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    pub fn observe(&mut self, cluster: &SimulatedCluster) {
        for broker in cluster.brokers.borrow().values() {
            self.observe_root(broker);
            self.observe_replicas(broker);
        }
    }

    fn observe_root(&mut self, broker: &RunningBroker) {
        let index = broker.cluster.root().applied().borrow().index;
        if index <= self.root_index {
            return;
        }
        self.root_index = index;
        for shard in broker.cluster.view().shards() {
            let Some(before) = self.shards.insert(shard.id, shard.clone()) else { continue };
            let is_same_move = before.is_moving() && shard.is_moving() && before.moving_from == shard.moving_from;
            if before.is_moving() && !is_same_move {
                self.count(if shard.voters == before.moving_from { CANCELLED } else { COMPLETED });
            }
            if shard.is_moving() && !is_same_move {
                self.count(STARTED);
            }
        }
    }

    fn observe_replicas(&mut self, broker: &RunningBroker) {
        let node = broker.cluster.node_id();
        let open: BTreeSet<ShardId> = broker.shards.all().iter().map(|shard| shard.id).collect();
        let open_before = self.open.insert(broker.cluster.epoch(), open.clone()).unwrap_or_default();
        for shard in open_before.difference(&open) {
            self.closed.insert((node, *shard));
            self.count(CLOSED);
        }
        for shard in open {
            if self.closed.remove(&(node, shard)) {
                self.count(REOPENED);
            }
        }
    }
}
