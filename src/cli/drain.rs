//! `milepost brokers drain`: moves everything off a broker, and waits until it can be stopped.

use std::time::Duration;

use anyhow::{Context, bail};
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::cli::cluster::format_zone_dependencies;
use crate::cli::kafka_client::{
    ALTER_CONFIGS_VERSION, BROKER_RESOURCE, DELETE, KafkaClient, SET, check_error, listed_brokers, string,
};
use crate::cli::snapshot::read_cluster;
use crate::cli::table::print_report;
use crate::config::{ClusterArgs, HostPort};
use crate::controller::{can_drain_further, placement};
use crate::metadata::{ANY_ZONE, BrokerRegistration, DRAIN_CONFIG};
use crate::status::ClusterSnapshot;
use crate::status::zone_loss::{ZoneDependency, zone_dependencies};
use crate::types::{BrokerId, NodeId, ROOT_SHARD};

const INTERVAL: Duration = Duration::from_secs(2);
/// The command gives up after this many consecutive errors. While leaders change, some requests fail.
const ERRORS_MAX: u32 = 15;
/// The command gives up if nothing has left the broker for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Serialize)]
struct DrainReport {
    broker: BrokerId,
    /// If true, the broker can be stopped.
    drained: bool,
    /// Shards of which it is a replica.
    replicas: usize,
    /// After all draining brokers have stopped. `None` if the drain was cancelled.
    zone_dependencies: Option<Vec<ZoneDependency>>,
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
    /// Shards that would lose their majority without it and the other draining brokers.
    needed_by: usize,
}

/// Drains a broker, or ends that if `cancel` is true. With only the internal port, it waits for a broker that is being
/// drained already.
///
/// # Errors
/// The broker does not run, nothing moves for ten minutes, or the shards that it replicates would lose their majority
/// without it. Other draining brokers count as stopped.
pub async fn drain(broker: BrokerId, cluster: ClusterArgs, cancel: bool, json: bool) -> anyhow::Result<()> {
    let snapshot = read_cluster(&cluster).await?;
    let registration = snapshot.root.broker(broker).filter(|registration| registration.alive);
    let registration = registration.with_context(|| format!("broker {broker} is not running"))?;
    let address = HostPort { host: registration.host.clone(), port: registration.port };
    if cluster.internal.is_empty() {
        if !cancel && !snapshot.root.brokers().any(|other| other.id != broker && is_staying(&snapshot, other)) {
            bail!(
                "do not stop broker {broker}: no other broker can take over, so its shards would lose their majority"
            );
        }
        set_draining(&cluster, broker, address, !cancel).await?;
    } else if snapshot.root.is_draining(broker) == cancel {
        let change = if cancel { "delete" } else { "set to true" };
        bail!("with --internal, {DRAIN_CONFIG} of broker {broker} must be {change} with kafka-configs first");
    }
    if cancel {
        let replicas = snapshot.statuses.get(&broker).map_or(0, |status| status.shards.len());
        return print_report(
            &DrainReport { broker, drained: false, replicas, zone_dependencies: None },
            json,
            format_report,
        );
    }
    let mut printed = None;
    let mut changed_at = Instant::now();
    let mut errors = 0;
    loop {
        let status = read_cluster(&cluster).await.and_then(|snapshot| Ok((remaining(&snapshot, broker)?, snapshot)));
        if status.is_err() && errors < ERRORS_MAX {
            errors += 1;
            sleep(INTERVAL).await;
            continue;
        }
        errors = 0;
        let (remaining, snapshot) = status?;
        let Remaining { replicas, leads, serves, is_final, needed_by } = remaining;
        if is_final && needed_by > 0 {
            bail!(
                "do not stop broker {broker}: {needed_by} shards would lose their majority. Draining brokers count as \
                 stopped; `milepost brokers drain {broker} --cancel` ends this drain"
            );
        }
        if is_final && leads == 0 && serves == 0 {
            let dependencies =
                |voters: Vec<NodeId>| zone_dependencies(&snapshot.root, &voters, |b| is_staying(&snapshot, b));
            let zone_dependencies = snapshot.root_voters().map(dependencies);
            return print_report(
                &DrainReport { broker, drained: true, replicas, zone_dependencies },
                json,
                format_report,
            );
        }
        if printed != Some(remaining) {
            let progress =
                format!("broker {broker} replicates {replicas} shards, leads {leads} and serves clients of {serves}");
            if json {
                eprintln!("{progress}");
            } else {
                println!("{progress}");
            }
            (printed, changed_at) = (Some(remaining), Instant::now());
        } else if changed_at.elapsed() > PROGRESS_TIMEOUT {
            bail!("do not stop broker {broker}: it is still draining, but nothing moves (see `milepost health`)");
        }
        sleep(INTERVAL).await;
    }
}

fn is_staying(snapshot: &ClusterSnapshot, broker: &BrokerRegistration) -> bool {
    snapshot.root.is_available(broker) && snapshot.statuses.contains_key(&broker.id)
}

fn format_report(&DrainReport { broker, drained, replicas, ref zone_dependencies }: &DrainReport) -> String {
    if !drained {
        return format!("broker {broker} gets partitions and replicas again\n");
    }
    let mut text = format!("broker {broker} can be stopped\n");
    if replicas > 0 {
        text += &format!("it remains a replica of {replicas} shards, because there is no other broker for them\n");
    }
    if let Some(dependencies) = zone_dependencies.as_deref().filter(|dependencies| !dependencies.is_empty()) {
        text += &format!("\nWhile it is stopped:\n{}", format_zone_dependencies(Some(dependencies)));
    }
    text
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
    let is_alive = |node| root.broker_by_node(node).is_some_and(|b| is_staying(snapshot, b) && b.id != broker);
    let needs_it = |voters: &[NodeId]| voters.iter().filter(|voter| is_alive(**voter)).count() * 2 <= voters.len();
    let needed_by = replicated().filter(|shard| needs_it(&shard.voters)).count();
    // The metadata does not contain the voters of the root shard.
    let (root_leader, quorum) = snapshot.leader(ROOT_SHARD).context("the root shard has no leader")?;
    let root_voters = snapshot.root_voters().unwrap_or_default();
    let current = root_voters.iter().copied().collect();
    let desired_root_voters = placement::root_voters(root, &current, quorum.leader, |_| true);
    // A draining controller first transfers its leadership.
    let root_is_changing =
        root_voters.iter().any(|voter| root_leader == broker && is_alive(*voter)) || desired_root_voters != current;
    let is_root_voter = root_voters.contains(&node);
    Ok(Remaining {
        replicas: replicated().count() + usize::from(is_root_voter),
        leads: root.shards().filter(|shard| snapshot.leader(shard.id).is_some_and(|(id, _)| id == broker)).count()
            + usize::from(root_leader == broker),
        serves: serves.count(),
        is_final: root.is_draining(broker) && !can_drain_further(root, node) && !(is_root_voter && root_is_changing),
        needed_by: needed_by + usize::from(is_root_voter && needs_it(&root_voters)),
    })
}
