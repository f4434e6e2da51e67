//! Root entries for broker registration and for replacing data directories.

use std::collections::BTreeSet;
use std::sync::Arc;

use milepost_raft::NodeId;
use milepost_types::{BrokerEpoch, FormatLevel, ShardId};

use crate::metadata::entry::{RegistrationRequest, RootEntry, RootRejection, RootResponse};
use crate::metadata::{BrokerRegistration, RootState, Shard};

/// Node ids whose brokers have not registered. Usually there is at most one for each broker that is just joining.
const UNREGISTERED_NODES_MAX: usize = 64;
const RELEASE_CHARS_MAX: usize = 64;

impl RootState {
    /// A broker can get a node id and then fail to register, each time with a new data directory. The oldest of these
    /// ids are removed. Their directories have to be emptied before they can join.
    pub(super) fn allocate_node_id(&mut self, directory: String) -> RootResponse {
        let node = self.node_id_for(&directory);
        self.directories.insert(directory, node);
        self.node_next = self.node_next.max(NodeId(node.0 + 1));
        let registered: BTreeSet<NodeId> = self.brokers.values().map(|broker| broker.node).collect();
        let mut unregistered: Vec<NodeId> =
            self.directories.values().filter(|node| !registered.contains(node)).copied().collect();
        unregistered.sort_unstable();
        let excess = unregistered.len().saturating_sub(UNREGISTERED_NODES_MAX);
        self.directories.retain(|_, node| !unregistered[..excess].contains(node));
        RootResponse::Node(node)
    }

    /// The node id of a data directory, or the next free id if it has none.
    pub(crate) fn node_id_for(&self, directory: &str) -> NodeId {
        self.directories.get(directory).copied().unwrap_or(self.node_next.max(NodeId(1)))
    }

    /// Checks whether a node may run under its broker id. The root shard's leader also calls this before it issues a
    /// node id.
    ///
    /// # Errors
    /// The reason, with the action that the operator should take.
    pub(crate) fn check_registration(&self, new: &RegistrationRequest) -> Result<(), RootRejection> {
        self.check_format_range(new.format_levels)?;
        if let Some(owner) = self.broker_by_node(new.node).filter(|owner| owner.id != new.broker) {
            return Err(RootRejection::BrokerIdChanged { from: owner.id, to: new.broker });
        }
        let Some(current) = self.brokers.get(&new.broker) else { return Ok(()) };
        if current.node == new.node {
            let is_latest = (new.start_count, new.start_id) == (current.start_count, current.start_id);
            return if is_latest || new.start_count > current.start_count {
                Ok(())
            } else {
                Err(RootRejection::OutdatedDirectory)
            };
        }
        // Node ids increase: a late registration must not replace a newer data directory.
        if current.node > new.node {
            return Err(RootRejection::UnknownNode);
        }
        // A new data directory replaces the old one only if the old broker is not alive. Otherwise two brokers have the
        // same id.
        if current.alive {
            return Err(RootRejection::BrokerInUse);
        }
        let node = current.node;
        // A second broker with this id must not take over while the first one restarts.
        if current.internal_address != new.internal_address && new.lost_node != Some(node) {
            return Err(RootRejection::AddressMismatch { node });
        }
        self.shard_requiring(node).map_or(Ok(()), |shard| Err(RootRejection::DirectoryRequired { node, shard }))
    }

    /// The check of an entry in the log. Below format level 5, earlier releases apply the same log, and there `lost_node`
    /// gives up the shards that need the node. A leader of this release proposes no such entry.
    fn check_registration_entry(&self, new: &RegistrationRequest) -> Result<(), RootRejection> {
        match self.check_registration(new) {
            Err(RootRejection::DirectoryRequired { node, .. })
                if new.lost_node == Some(node) && self.format_level() < FormatLevel::FIFTH =>
            {
                Ok(())
            }
            checked => checked,
        }
    }

    /// The node whose data directory is lost when this entry is applied. `None` for a registration that is rejected, so
    /// that the broker receives the reason.
    pub(crate) fn node_removed_by(&self, entry: &RootEntry) -> Option<NodeId> {
        match entry {
            RootEntry::RemoveBroker { broker, .. } => self.broker(*broker).map(|b| b.node),
            RootEntry::RegisterBroker(new) if self.check_registration_entry(new).is_ok() => {
                self.broker(new.broker).map(|b| b.node).filter(|node| *node != new.node)
            }
            _ => None,
        }
    }

    pub fn next_broker_epoch(&self) -> BrokerEpoch {
        self.epoch_next.max(BrokerEpoch(1))
    }

    pub(super) fn register(&mut self, new: RegistrationRequest) -> RootResponse {
        if !self.directories.values().any(|node| *node == new.node) {
            return RootResponse::Rejected(RootRejection::UnknownNode);
        }
        if let Err(rejection) = self.check_registration_entry(&new) {
            return RootResponse::Rejected(rejection);
        }
        let current = self.brokers.get(&new.broker);
        let is_repeated = |c: &&Arc<BrokerRegistration>| {
            c.node == new.node && c.start_count == new.start_count && new.start_count > 0
        };
        if let Some(current) = current.filter(is_repeated) {
            return RootResponse::Epoch(current.epoch);
        }
        let replaced_node = current.and_then(|c| if c.node == new.node { c.replaced_node } else { Some(c.node) });
        let epoch = self.next_broker_epoch();
        self.epoch_next = BrokerEpoch(epoch.0 + 1);
        self.initialize_format_level(new.format_levels);
        let broker = BrokerRegistration {
            id: new.broker,
            node: new.node,
            epoch,
            zone: new.zone,
            host: new.host,
            port: new.port,
            internal_address: new.internal_address,
            ready: false,
            alive: false,
            listeners: new.listeners,
            start_count: new.start_count,
            start_id: new.start_id,
            replaced_node,
            format_levels: new.format_levels,
            release: new.release.chars().take(RELEASE_CHARS_MAX).collect(),
        };
        let replaced = self.brokers.insert(new.broker, Arc::new(broker)).filter(|old| old.node != new.node);
        self.brokers_by_node.insert(new.node, new.broker);
        if let Some(old) = replaced {
            self.brokers_by_node.remove(&old.node);
            self.remove_directory(old.node);
        }
        RootResponse::Epoch(epoch)
    }

    /// Removes a lost data directory. Drops shards without partitions that lost their majority with it.
    pub(super) fn remove_directory(&mut self, node: NodeId) {
        self.directories.retain(|_, id| *id != node);
        self.drop_unused_shards();
    }

    /// A shard with partitions that would lose its majority without this node's data directory.
    pub(crate) fn shard_requiring(&self, node: NodeId) -> Option<ShardId> {
        let mut shards = self.shards.values().filter(|shard| shard.members().any(|member| member == node));
        let requires_node = |shard: &&Arc<Shard>| {
            self.keeps_majority(shard, None)
                && !self.keeps_majority(shard, Some(node))
                && self.has_active_partitions(shard.id)
        };
        shards.find(requires_node).map(|shard| shard.id)
    }
}

#[cfg(test)]
#[path = "registration_test.rs"]
mod tests;
