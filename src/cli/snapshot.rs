//! Reads a [`ClusterSnapshot`] from outside of the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::ensure;

use crate::cli::audit::{any_live_broker, read_root_state};
use crate::config::ClusterArgs;
use crate::status::{ClusterSnapshot, StatusClient};
use crate::types::{ShardId, with_causes};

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

/// Call after a report is printed, so that a script does not take an incomplete one for complete.
pub(crate) fn check_available(unavailable_shards: &BTreeSet<ShardId>) -> anyhow::Result<()> {
    let shards: Vec<String> = unavailable_shards.iter().map(ToString::to_string).collect();
    let shards = shards.join(", ");
    ensure!(shards.is_empty(), "the report is incomplete: no response from shard {shards} (see `milepost cluster`)");
    Ok(())
}
