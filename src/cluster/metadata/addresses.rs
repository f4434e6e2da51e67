use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use futures::future::join_all;
use milepost_raft::{NodeId, RaftNode};
use milepost_types::BrokerEpoch;
use tokio::time::sleep;

use crate::metadata::RootState;

const SEED_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Gives Raft the addresses of the other nodes. They come from broker registrations, and from the seeds as long as no
/// registration has been applied, or when all brokers have new addresses.
pub struct AddressBook {
    node: RaftNode,
    /// The broker epoch of the latest registration whose address was used, by node. The same registration must not
    /// overwrite an address that was discovered later.
    registered: Mutex<BTreeMap<NodeId, BrokerEpoch>>,
}

impl AddressBook {
    pub fn new(node: RaftNode) -> Self {
        AddressBook { node, registered: Mutex::default() }
    }

    pub fn update_from(&self, view: &RootState) {
        let node_id = self.node.identity().node_id;
        for broker in view.brokers().filter(|b| b.node != node_id) {
            if is_newer(&mut self.registered.lock().expect("no holder panics"), broker.node, broker.epoch) {
                self.node.set_address(broker.node, broker.internal_address.clone());
            }
        }
    }

    /// Forgets the nodes of removed brokers and of emptied data directories, when no Raft group needs them any more.
    /// `root_members` are the voters and learners of the root shard.
    pub fn forget_removed(&self, view: &RootState, root_members: &BTreeSet<NodeId>) {
        let mut registered = self.registered.lock().expect("no holder panics");
        for node in removed_nodes(&registered, view, root_members) {
            registered.remove(&node);
            self.node.forget_peer(node);
        }
    }

    /// Connects to each seed until it has returned its node id, then never returns.
    pub async fn discover_seeds(&self, mut seeds: Vec<String>) -> Infallible {
        while !seeds.is_empty() {
            let responses = join_all(seeds.iter().map(|seed| self.node.discover(seed))).await;
            let mut failed = responses.iter().map(Result::is_err);
            seeds.retain(|_| failed.next().unwrap_or(true));
            sleep(SEED_RETRY_PAUSE).await;
        }
        pending().await
    }
}

fn removed_nodes(
    registered: &BTreeMap<NodeId, BrokerEpoch>,
    view: &RootState,
    root_members: &BTreeSet<NodeId>,
) -> Vec<NodeId> {
    let is_removed = |node: &&NodeId| view.broker_by_node(**node).is_none() && !root_members.contains(node);
    let removed: Vec<NodeId> = registered.keys().filter(is_removed).copied().collect();
    // A Raft group may still have a removed node as a voter.
    if !removed.is_empty() && view.shards().any(|shard| shard.has_pending_voter_change()) {
        return Vec::new();
    }
    removed
}

fn is_newer(registered: &mut BTreeMap<NodeId, BrokerEpoch>, node: NodeId, epoch: BrokerEpoch) -> bool {
    let is_newer = registered.get(&node).is_none_or(|latest| *latest < epoch);
    if is_newer {
        registered.insert(node, epoch);
    }
    is_newer
}

#[cfg(test)]
mod tests {
    use milepost_types::ShardId;

    use super::*;
    use crate::metadata::RootEntry;
    use crate::metadata::sample::{self, brokers, join_with_directory, nodes};

    #[test]
    fn a_replaced_node_is_forgotten_when_no_group_needs_it() {
        let mut view = brokers(&["a", "b", "c"]);
        sample::create_shard(&mut view, [1, 2, 3]);
        let registered: BTreeMap<NodeId, BrokerEpoch> = [1, 2, 3].map(|node| (NodeId(node), BrokerEpoch(1))).into();
        let removed =
            |view: &RootState, members| removed_nodes(&registered, view, &BTreeSet::from_iter(nodes(members)));
        assert!(removed(&view, [1, 2, 3]).is_empty());
        join_with_directory(&mut view, 1, "b", "emptied");
        assert!(removed(&view, [1, 2, 3]).is_empty(), "still a member of the root shard");
        assert_eq!(removed(&view, [1, 3, 4]), nodes([2]));
        view.apply(RootEntry::SetVoters { shard: ShardId(1), voters: nodes([1, 4, 3]) });
        assert!(removed(&view, [1, 3, 4]).is_empty(), "the shard is still replacing it");
        let change = view.shard(ShardId(1)).unwrap().voters_version;
        view.apply(RootEntry::CompleteVoterChange { shard: ShardId(1), change });
        assert_eq!(removed(&view, [1, 3, 4]), nodes([2]));
    }

    #[test]
    fn a_registration_is_new_once() {
        let mut registered = BTreeMap::new();
        assert!(is_newer(&mut registered, NodeId(1), BrokerEpoch(5)));
        assert!(!is_newer(&mut registered, NodeId(1), BrokerEpoch(5)));
        assert!(is_newer(&mut registered, NodeId(2), BrokerEpoch(6)));
        assert!(is_newer(&mut registered, NodeId(1), BrokerEpoch(7)));
        assert!(!is_newer(&mut registered, NodeId(1), BrokerEpoch(6)));
    }
}
