//! The voters of the root shard, which Kafka's tools see as the voters of the metadata quorum (KIP-853).

use milepost_cluster::metadata::RootState;
use milepost_types::{BrokerId, NodeId};
use uuid::Uuid;

use crate::{AdminError, AdminService};

impl AdminService {
    /// # Errors
    /// The request is for another cluster.
    pub(crate) fn check_cluster_id(&self, requested: Option<&str>) -> Result<(), AdminError> {
        let cluster_id = self.cluster.cluster_id();
        if requested.is_some_and(|id| id != cluster_id) {
            return Err(AdminError::InconsistentClusterId(cluster_id.to_owned()));
        }
        Ok(())
    }

    /// Whether a broker is a voter of the root shard, with this directory id if one is given.
    pub(crate) fn is_root_voter(&self, broker: BrokerId, directory: Option<Uuid>) -> bool {
        let view = self.cluster.view();
        let Some(broker) = view.broker(broker) else { return false };
        self.cluster.root().voters().contains(&broker.node)
            && directory.is_none_or(|id| id == directory_id(&view, broker.node))
    }
}

/// Kafka's directory id. It is nil for a node without one.
pub fn directory_id(view: &RootState, node: NodeId) -> Uuid {
    view.directory_by_node(node).and_then(|name| name.parse().ok()).unwrap_or_default()
}
