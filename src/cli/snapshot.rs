//! Reads a [`ClusterSnapshot`] from outside of the cluster.

use std::sync::Arc;

use crate::cli::audit::{any_live_broker, read_root_state};
use crate::config::ClusterArgs;
use crate::status::{ClusterSnapshot, StatusClient};
use crate::types::with_causes;

/// Brokers that don't respond are named on stderr.
pub(crate) async fn read_cluster(cluster: &ClusterArgs) -> anyhow::Result<ClusterSnapshot> {
    let (client, broker) = any_live_broker(cluster).await?;
    let root = read_root_state(&client, &[broker]).await?;
    let snapshot = ClusterSnapshot::read(StatusClient::Command(client), Arc::new(root)).await;
    for (broker, error) in &snapshot.errors {
        eprintln!("broker {broker}: {}", with_causes(error));
    }
    Ok(snapshot)
}
