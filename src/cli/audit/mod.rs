//! `milepost audit`: checks from outside that every live pointer is correct.
//!
//! - **In**: an address of any broker. **Out**: a summary and an exit code.
//! - **Checks**, for every replica of every shard: the invariants of its state. For every pointer: the object exists,
//!   the range is inside it, every batch has a correct checksum, and the batches have exactly the pointer's offsets.
//!   Replicas at the same applied index have the same digest. If each zone has its own bucket, the copies of every
//!   object are counted; a missing copy is no fault while another one can be read, because it is repaired. A listed
//!   broker that does not respond is a fault, and the others are checked without it.
//! - **Never**: writes; trusts a broker for facts that the store can prove.

mod brokers;
mod check;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail};
use milepost_raft::{CallError, PeerClient};

use crate::args::ClusterArgs;
use crate::audit::brokers::{BrokerEndpoint, ListedBrokers, contact_brokers, read_shard_state};
pub(crate) use crate::audit::brokers::{any_live_broker, read_root_state};
use milepost_base::config::{HostPort, StoreUrl, StoreUrls};
use milepost_cluster::metadata::RootState;
use milepost_storage::{self as storage, marker};
use milepost_types::{BrokerId, ShardId, with_causes};

use crate::audit::check::AuditChecker;
use crate::kafka_client::KafkaClient;

/// Runs `milepost audit`. Returns an error if there are faults.
pub async fn run(cluster: ClusterArgs, store: Option<Vec<StoreUrl>>, print_copies: bool) -> anyhow::Result<()> {
    let ListedBrokers { client, responsive: brokers, unreachable } = contact_brokers(&cluster).await?;
    let urls = match (store, &brokers[0].store_url) {
        (Some(urls), _) => StoreUrls::new(urls).map_err(anyhow::Error::msg)?,
        (None, Some(url_list)) => {
            store_of_broker(url_list, &KafkaClient::new(&cluster.bootstrap, &cluster.security)?.bootstrap)?
        }
        (None, None) => bail!("the brokers don't disclose their store: set --store"),
    };
    let store = storage::open_cluster_store(&urls, None).await?;
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(30);
    let marker = marker::read(&*store, deadline).await.context("the store contains no cluster")?;
    if marker.cluster_id != client.cluster_id {
        bail!("the store belongs to cluster {}, the brokers to {}", marker.cluster_id, client.cluster_id);
    }
    let root = read_root_state(&client, &brokers).await?;
    let mut checker = AuditChecker::new(store, marker.paths()?, print_copies);
    for (broker, reason) in &unreachable {
        checker.report_unreachable(*broker, reason);
    }
    for shard in root.shards() {
        audit_shard(&mut checker, &client, shard.id, &root, &brokers).await?;
    }
    checker.finish()
}

/// The store that a broker has returned.
///
/// # Errors
/// It is not in a cloud, and the broker is on another machine. A false broker could otherwise have requests with the
/// operator's credentials sent to a server of its own.
fn store_of_broker(url_list: &str, bootstrap: &[HostPort]) -> anyhow::Result<StoreUrls> {
    let urls: Result<Vec<StoreUrl>, String> = url_list.split(',').map(str::parse).collect();
    let urls = urls.and_then(StoreUrls::new).map_err(anyhow::Error::msg)?;
    let is_in_cloud =
        urls.endpoints().next().is_none() && urls.all().all(|url| matches!(url.scheme(), "s3" | "gs" | "az"));
    if !is_in_cloud && !bootstrap.iter().all(HostPort::is_loopback) {
        bail!("the brokers use the store {url_list:?}: if you trust it, set --store");
    }
    Ok(urls)
}

async fn audit_shard(
    checker: &mut AuditChecker,
    client: &PeerClient,
    shard: ShardId,
    root: &RootState,
    brokers: &[BrokerEndpoint],
) -> anyhow::Result<()> {
    let record = root.shard(shard).context("the shard is in the metadata")?;
    let voters: BTreeSet<BrokerId> =
        record.voters.iter().filter_map(|node| root.broker_by_node(*node)).map(|b| b.id).collect();
    let mut digests: BTreeMap<u64, BTreeMap<u32, Vec<BrokerId>>> = BTreeMap::new();
    for broker in brokers.iter().filter(|broker| voters.contains(&broker.broker)) {
        // It did not respond for an earlier shard.
        if checker.is_unreachable(broker.broker) {
            continue;
        }
        match read_shard_state(client, broker, shard).await {
            Ok(Some((applied, state))) => {
                digests.entry(applied).or_default().entry(state.digest()).or_default().push(broker.broker);
                checker.check_replica(shard, broker.broker, state, root).await;
            }
            Ok(None) => checker.report_fault(format!("shard {shard}: broker {} has no replica yet", broker.broker)),
            Err(e) if e.is::<CallError>() => checker.report_unreachable(broker.broker, &e),
            Err(e) => {
                let reason = with_causes(e.as_ref());
                checker.report_fault(format!("shard {shard} at broker {}: {reason}", broker.broker));
            }
        }
    }
    // Brokers that are down are not listed.
    if digests.is_empty() && record.partition_count > 0 {
        checker.report_fault(format!("shard {shard}: no replica was checked, so its records are unknown"));
    }
    for (applied, digests) in digests.iter().filter(|(_, digests)| digests.len() > 1) {
        checker.report_fault(format!("shard {shard}: replicas differ at index {applied}: {digests:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_broker_on_this_machine_can_choose_a_store_outside_of_aws() {
        let accepts = |url, broker: &str| store_of_broker(url, &[broker.parse().unwrap()]).is_ok();
        assert!(accepts("s3://bucket?region=eu-west-1", "broker:9092"));
        assert!(accepts("gs://bucket", "broker:9092") && accepts("az://container?account=name", "broker:9092"));
        for url in ["s3://bucket?endpoint=https://other", "gs://bucket?endpoint=https://other", "file:///directory"] {
            assert!(accepts(url, "127.0.0.1:9092") && !accepts(url, "broker:9092"), "{url}");
        }
    }
}
