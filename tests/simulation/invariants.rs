//! Compares the replicas between two steps of the simulation, and checks the numbered invariants of ARCHITECTURE.md.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use milepost_cluster::metadata::RootStateMachine;
use milepost_cluster::replica::LocalShard;
use milepost_raft::{Leadership, StateMachine};
use milepost_shard::{ShardState, invariants};
use milepost_storage::crc32c;
use milepost_types::{BrokerEpoch, NodeId, ROOT_SHARD, ShardId};

use crate::cluster::SimulatedCluster;

#[derive(Default)]
pub struct InvariantChecker {
    /// The leader of each shard and term.
    leaders: BTreeMap<(ShardId, u64), NodeId>,
    /// The digest of a shard's state at an applied index, and the broker where it was computed first.
    digests: BTreeMap<(ShardId, u64), (u32, i32)>,
    /// The last checked state of each open replica.
    replicas: BTreeMap<(ShardId, i32), CheckedReplica>,
    /// The last checked index of each broker's root state.
    root_indexes: BTreeMap<BrokerEpoch, u64>,
}

struct CheckedReplica {
    shard: Weak<LocalShard>,
    index: u64,
    state: ShardState,
}

impl InvariantChecker {
    /// Each shard has at most one leader per term.
    pub fn check_leaders(&mut self, cluster: &SimulatedCluster) {
        for broker in cluster.brokers.borrow().values() {
            let node = broker.cluster.node_id();
            let root = *broker.cluster.root().leadership().borrow();
            self.check_leader(cluster, ROOT_SHARD, node, root);
            for shard in broker.shards.all() {
                let leadership = *shard.group.leadership().borrow();
                self.check_leader(cluster, shard.id, node, leadership);
            }
        }
    }

    fn check_leader(&mut self, cluster: &SimulatedCluster, shard: ShardId, node: NodeId, leadership: Leadership) {
        if leadership.leader != Some(node) {
            return;
        }
        let term = leadership.term;
        let first = *self.leaders.entry((shard, term)).or_insert(node);
        if first != node {
            let violation = format!("shard {shard} has two leaders in term {term}: nodes {first} and {node}");
            cluster.history.report_violation(violation);
        }
    }

    pub fn term_count(&self) -> usize {
        self.leaders.len()
    }

    /// Invariants 2, 3, 6 and 7 of each replica, and 8 between replicas.
    pub fn check_states(&mut self, cluster: &SimulatedCluster) {
        let brokers = cluster.brokers.borrow();
        for (id, broker) in brokers.iter() {
            let root = broker.cluster.root();
            let index = root.applied().borrow().index;
            if self.root_indexes.insert(broker.cluster.epoch(), index) != Some(index) {
                let mut snapshot = Vec::new();
                RootStateMachine::snapshot(root.state_machine())(&mut snapshot).expect("written to memory");
                let digest = crc32c(&snapshot);
                self.check_digest(cluster, ROOT_SHARD, *id, index, digest);
            }
            for shard in broker.shards.all() {
                self.check_state(cluster, *id, &shard);
            }
        }
    }

    fn check_state(&mut self, cluster: &SimulatedCluster, broker: i32, shard: &Arc<LocalShard>) {
        let (index, state) = shard.replica().applied();
        let key = (shard.id, broker);
        let replica = Arc::downgrade(shard);
        if self.replicas.get(&key).is_some_and(|checked| !checked.shard.ptr_eq(&replica)) {
            // The replica was reopened and starts from its last snapshot.
            self.replicas.remove(&key);
        }
        if self.replicas.get(&key).is_some_and(|checked| checked.index == index) {
            return;
        }
        self.check_digest(cluster, shard.id, broker, index, state.digest());
        if !invariants::hold(&state) {
            let violation = format!("shard {} at broker {broker}: the state violates an invariant", shard.id);
            cluster.history.report_violation(violation);
        }
        let is_monotonic = self.replicas.get(&key).is_none_or(|checked| {
            checked
                .state
                .partitions()
                .all(|old| state.partition(&old.id).is_none_or(|new| invariants::watermarks_only_grow(old, new)))
        });
        if !is_monotonic {
            let violation = format!("shard {} at broker {broker}: a watermark decreased", shard.id);
            cluster.history.report_violation(violation);
        }
        self.replicas.insert(key, CheckedReplica { shard: replica, index, state });
    }

    fn check_digest(&mut self, cluster: &SimulatedCluster, shard: ShardId, broker: i32, index: u64, digest: u32) {
        let (first_digest, first_broker) = *self.digests.entry((shard, index)).or_insert((digest, broker));
        if first_digest != digest {
            let violation = format!("shard {shard} at index {index}: brokers {first_broker} and {broker} differ");
            cluster.history.report_violation(violation);
        }
    }
}
