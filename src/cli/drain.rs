//! `milepost brokers drain`: moves everything off a broker, and waits until it can be stopped.

use std::time::Duration;

use anyhow::{Context, bail};
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use serde::Serialize;
use tokio::time::sleep;

use crate::cli::kafka_client::{
    ALTER_CONFIGS_VERSION, BROKER_RESOURCE, DELETE, KafkaClient, SET, check_error, listed_brokers, string,
};
use crate::cli::snapshot::read_cluster;
use crate::cli::table::print_report;
use crate::config::{ClusterArgs, HostPort};
use crate::controller::{can_drain_further, placement};
use crate::metadata::{ANY_ZONE, DRAIN_CONFIG};
use crate::status::ClusterSnapshot;
use crate::types::{BrokerId, NodeId, ROOT_SHARD};

const INTERVAL: Duration = Duration::from_secs(2);
/// The command gives up after this many consecutive errors. While leaders change, some requests fail.
const ERRORS_MAX: u32 = 15;

#[derive(Serialize)]
struct DrainReport {
    broker: BrokerId,
    /// If true, the broker can be stopped.
    drained: bool,
    /// Shards of which it is a replica.
    replicas: usize,
}

/// The remaining load of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Remaining {
    replicas: usize,
    leads: usize,
    /// Shards of which it serves partitions.
    serves: usize,
    /// No more replicas can move.
    is_final: bool,
    /// Shards that would lose their majority without it.
    needed_by: usize,
}

/// Drains a broker, or ends that if `cancel` is true. With only the internal port, it waits for a broker that is being
/// drained already.
///
/// # Errors
/// The broker does not run, or the shards that it replicates would lose their majority without it.
pub async fn drain(broker: BrokerId, cluster: ClusterArgs, cancel: bool, json: bool) -> anyhow::Result<()> {
    let snapshot = read_cluster(&cluster).await?;
    let registration = snapshot.root.broker(broker).filter(|registration| registration.alive);
    let registration = registration.with_context(|| format!("broker {broker} is not running"))?;
    let address = HostPort { host: registration.host.clone(), port: registration.port };
    if cluster.internal.is_empty() {
        set_draining(&cluster, broker, address, !cancel).await?;
    } else if snapshot.root.is_draining(broker) == cancel {
        let change = if cancel { "delete" } else { "set to true" };
        bail!("with --internal, {DRAIN_CONFIG} of broker {broker} must be {change} with kafka-configs first");
    }
    if cancel {
        let replicas = snapshot.statuses.get(&broker).map_or(0, |status| status.shards.len());
        return print_report(&DrainReport { broker, drained: false, replicas }, json, format_report);
    }
    let mut printed = None;
    let mut errors = 0;
    loop {
        let status = read_cluster(&cluster).await.and_then(|snapshot| remaining(&snapshot, broker));
        if status.is_err() && errors < ERRORS_MAX {
            errors += 1;
            sleep(INTERVAL).await;
            continue;
        }
        errors = 0;
        let remaining = status?;
        let Remaining { replicas, leads, serves, is_final, needed_by } = remaining;
        if is_final && leads == 0 && serves == 0 {
            if needed_by > 0 {
                bail!("do not stop broker {broker}: {needed_by} shards would lose their majority");
            }
            return print_report(&DrainReport { broker, drained: true, replicas }, json, format_report);
        }
        if printed != Some(remaining) {
            let progress =
                format!("broker {broker} replicates {replicas} shards, leads {leads} and serves clients of {serves}");
            if json {
                eprintln!("{progress}");
            } else {
                println!("{progress}");
            }
            printed = Some(remaining);
        }
        sleep(INTERVAL).await;
    }
}

fn format_report(&DrainReport { broker, drained, replicas }: &DrainReport) -> String {
    if !drained {
        return format!("broker {broker} gets partitions and replicas again\n");
    }
    let remark = format!("it remains a replica of {replicas} shards, because there is no other broker for them\n");
    format!("broker {broker} can be stopped\n{}", if replicas > 0 { &remark } else { "" })
}

/// `registered` is the address of the broker's first listener. It is used if Metadata does not list the broker.
async fn set_draining(
    cluster: &ClusterArgs,
    broker: BrokerId,
    registered: HostPort,
    is_draining: bool,
) -> anyhow::Result<()> {
    let client = KafkaClient::new(&cluster.bootstrap, &cluster.security)?;
    let (_, metadata) = client.metadata(&[]).await?;
    let listed = listed_brokers(&metadata).into_iter().find(|(id, _)| *id == broker);
    let address = listed.map_or(registered, |(_, address)| address);
    let config = AlterableConfig::default()
        .with_name(string(DRAIN_CONFIG))
        .with_config_operation(if is_draining { SET } else { DELETE })
        .with_value(is_draining.then(|| string("true")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER_RESOURCE)
        .with_resource_name(string(&broker.to_string()))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response = client.send(&address, ALTER_CONFIGS_VERSION, &request).await?;
    let result = response.responses.first().context("the broker returned no result")?;
    check_error(result.error_code, result.error_message.as_deref())
}

fn remaining(snapshot: &ClusterSnapshot, broker: BrokerId) -> anyhow::Result<Remaining> {
    let root = &snapshot.root;
    let registration = root.broker(broker).with_context(|| format!("broker {broker} has been removed"))?;
    let node = registration.node;
    let replicated = || root.shards().filter(|shard| shard.members().any(|member| member == node));
    // The last broker of a zone keeps the partitions of the clients there until it stops.
    let is_last_in_zone = !root.brokers().any(|b| b.zone == registration.zone && root.is_available(b));
    let zones = [ANY_ZONE, &registration.zone];
    let serving_zones = if is_last_in_zone { &zones[..1] } else { &zones[..] };
    let serves = root.shards().filter(|shard| {
        let mut ranges = serving_zones.iter().filter_map(|zone| shard.serving.get(*zone)).flatten();
        ranges.any(|range| range.broker == broker)
    });
    let is_alive = |node| root.broker_by_node(node).is_some_and(|b| b.alive && b.id != broker);
    let needs_it = |voters: &[NodeId]| voters.iter().filter(|voter| is_alive(**voter)).count() * 2 <= voters.len();
    let needed_by = replicated().filter(|shard| needs_it(&shard.voters)).count();
    // The metadata does not contain the voters of the root shard.
    let (root_leader, quorum) = snapshot.leader(ROOT_SHARD).context("the root shard has no leader")?;
    let root_voters: Vec<NodeId> = quorum.members.iter().filter(|m| m.voter).map(|m| m.node).collect();
    let desired_root_voters =
        |leader| placement::root_voters(root, &root_voters.iter().copied().collect(), leader, |_| true);
    // A draining controller first transfers its leadership.
    let next_leader = [&quorum.leader].into_iter().chain(&root_voters).find(|voter| is_alive(**voter));
    let can_replace_root_voter = next_leader.is_some_and(|leader| !desired_root_voters(*leader).contains(&node));
    let is_root_voter = root_voters.contains(&node);
    Ok(Remaining {
        replicas: replicated().count() + usize::from(is_root_voter),
        leads: root.shards().filter(|shard| snapshot.leader(shard.id).is_some_and(|(id, _)| id == broker)).count()
            + usize::from(root_leader == broker),
        serves: serves.count(),
        is_final: root.is_draining(broker)
            && !can_drain_further(root, node)
            && !(is_root_voter && can_replace_root_voter),
        needed_by: needed_by + usize::from(is_root_voter && needs_it(&root_voters)),
    })
}
