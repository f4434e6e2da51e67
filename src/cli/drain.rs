//! `milepost brokers drain`: moves everything off a broker, and waits until it can be stopped.

use std::time::Duration;

use anyhow::{Context, bail};
use milepost_admin::reports::{DrainStatus, Remaining, ReportRequest};
use milepost_admin::status::zone_loss::ZoneDependency;
use milepost_base::config::{HostPort, StoreScope};
use milepost_cluster::metadata::DRAIN_CONFIG;
use milepost_types::BrokerId;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::any_broker::AnyBroker;
use crate::args::ClusterArgs;
use crate::broker_configs;
use crate::cluster::format_zone_dependencies;
use crate::report_client::read_report;
use crate::table::print_report;

const INTERVAL: Duration = Duration::from_secs(2);
/// The command gives up after this many consecutive errors. While leaders change, some requests fail.
const ERRORS_MAX: u32 = 15;
/// During an election, a shard seems to need all its brokers.
const REFUSALS_MAX: u32 = 2;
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

/// Drains a broker, or ends that if `cancel` is true. With only the internal port, it waits for a broker that is being
/// drained already.
///
/// # Errors
/// The broker does not run, nothing moves for ten minutes, or the shards that it replicates would lose their majority
/// without it. Other draining brokers count as stopped.
pub async fn drain(broker: BrokerId, cluster: ClusterArgs, cancel: bool, json: bool) -> anyhow::Result<()> {
    let status = read_status(&cluster, broker).await?.filter(|status| status.is_alive);
    let status =
        status.with_context(|| format!("broker {broker} is not running, or the controller cannot reach it"))?;
    let address = HostPort { host: status.host, port: status.port };
    if cluster.internal.is_empty() {
        if !cancel && !status.has_successor {
            bail!(
                "do not stop broker {broker}: no other broker can take over, so its shards would lose their majority"
            );
        }
        set_draining(&cluster, broker, address, !cancel).await?;
    } else if status.is_draining == cancel {
        let change = if cancel { "delete" } else { "set to true" };
        bail!("with --internal, {DRAIN_CONFIG} of broker {broker} must be {change} with kafka-configs first");
    }
    if cancel {
        let replicas = status.open_replicas;
        return print_report(
            &DrainReport { broker, drained: false, replicas, zone_dependencies: None },
            json,
            format_report,
        );
    }
    print_report(&wait_until_drained(&cluster, broker, json).await?, json, format_report)
}

async fn read_status(cluster: &ClusterArgs, broker: BrokerId) -> anyhow::Result<Option<DrainStatus>> {
    read_report(cluster, ReportRequest::Drain { broker }).await
}

async fn wait_until_drained(cluster: &ClusterArgs, broker: BrokerId, json: bool) -> anyhow::Result<DrainReport> {
    let mut printed = String::new();
    let mut moved_at = None;
    let mut changed_at = Instant::now();
    let mut errors = 0;
    let mut refusals = 0;
    loop {
        let requested_at = Instant::now();
        let status = read_status(cluster, broker).await.and_then(|status| {
            let status = status.with_context(|| format!("broker {broker} has been removed"))?;
            Ok((status.remaining.context("the root shard has no leader")?, status))
        });
        if status.is_err() && errors < ERRORS_MAX {
            errors += 1;
            sleep(INTERVAL).await;
            continue;
        }
        errors = 0;
        let (remaining, status) = status?;
        let Remaining { replicas, leads, serves, is_final, needed_by } = remaining;
        let is_needed = is_final && needed_by > 0;
        refusals = if is_needed { refusals + 1 } else { 0 };
        if refusals > REFUSALS_MAX {
            let faults = String::from_iter(status.faults.iter().map(|fault| format!(", and {fault}")));
            bail!(
                "do not stop broker {broker}: {needed_by} shards would lose their majority{faults}. Draining brokers count \
                 as stopped; `milepost brokers drain {broker} --cancel` ends this drain"
            );
        }
        let progress = if is_final && !is_needed && leads == 0 && serves == 0 {
            // Until their next Metadata request, clients send new records, which the broker stores when it stops.
            let waited = requested_at.saturating_duration_since(*moved_at.get_or_insert_with(Instant::now));
            let Some(reason) = unstored_records(&status, waited) else {
                if status.unstored.is_none() {
                    eprintln!("warning: broker {broker} has not reported whether the bucket has all its records");
                }
                return Ok(DrainReport {
                    broker,
                    drained: true,
                    replicas,
                    zone_dependencies: status.zone_dependencies,
                });
            };
            format!("broker {broker} {reason}")
        } else {
            moved_at = None;
            format!("broker {broker} replicates {replicas} shards, leads {leads} and serves clients of {serves}")
        };
        if printed != progress {
            if json {
                eprintln!("{progress}");
            } else {
                println!("{progress}");
            }
            (printed, changed_at) = (progress, Instant::now());
        } else if changed_at.elapsed() > PROGRESS_TIMEOUT {
            bail!("do not stop broker {broker}: it is still draining, but nothing moves (see `milepost health`)");
        }
        sleep(INTERVAL).await;
    }
}

/// Why the bucket may lack records that the broker acknowledged at least `age` ago.
fn unstored_records(status: &DrainStatus, age: Duration) -> Option<&'static str> {
    if status.is_silent {
        Some("has not reported its records")
    } else if status.unstored?.early >= Some(age) {
        Some("has acknowledged records only in its memory")
    } else {
        (status.unstored?.journal >= Some(age)).then_some("has records in its journal that the bucket may lack")
    }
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
        text +=
            &format!("\nWhile it is stopped:\n{}", format_zone_dependencies(Some(dependencies), StoreScope::Unknown));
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
    let any = AnyBroker::connect_to(&cluster.bootstrap, &cluster.security).await?;
    let address = any.listed(Some(broker)).map_or(&registered, |(_, address)| address);
    let changes = [(DRAIN_CONFIG.to_owned(), is_draining.then(|| "true".to_owned()))].into();
    broker_configs::alter(&any.client, address, Some(broker), &changes).await
}
