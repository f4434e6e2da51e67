//! `milepost support-bundle`. It has only what other commands print for the same user, so brokers apply their ACLs and hide
//! secrets. It reads no record, and copies no local file or variable.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use futures::future::join_all;
use milepost_admin::reports::{ConnectionFilter, ReportRequest};
use milepost_base::config::{HostPort, version_and_commit};
use milepost_base::runtime::now_ms;
use milepost_cluster::dynamic_config::ConfigSource;
use milepost_types::BrokerId;
use serde_json::{Value, json};

use super::brokers::{Brokers, Failures};
use super::{connections, log_level};
use crate::any_broker::AnyBroker;
use crate::args::ChangeArgs;
use crate::broker_configs;
use crate::kafka_client::KafkaClient;
use crate::mirror::read_mirrors;
use crate::table::{escaped, print_report};

const BUSIEST: ConnectionFilter = ConnectionFilter { user: None, client_id: None, address: None, limit: 1000 };

pub(super) async fn run(path: &Path, args: &ChangeArgs) -> anyhow::Result<()> {
    ensure!(path != Path::new("-"), "the bundle needs the name of a file, such as bundle.json");
    ensure!(!path.exists(), "{} exists already", path.display());
    let brokers = Brokers::connect(args, None).await?;
    // This report needs no quorum. If it fails, the others would too.
    let cluster = brokers.report::<Value>(&brokers.first, &ReportRequest::Cluster).await?;
    let mut bundle = json!({
        "created_ms": now_ms(),
        "command_version": version_and_commit(),
        "cluster": cluster.content,
        "silent_brokers": cluster.broker_errors,
    });
    let mut failures = Failures::default();
    add_reports(&mut bundle, &brokers, &mut failures).await;
    add_brokers(&mut bundle, &brokers, &mut failures).await;
    let mirrors = async { read_mirrors(&AnyBroker::connect(args).await?, None).await }.await;
    bundle["mirrors"] = json!(failures.record("mirrors", mirrors));
    bundle["errors"] = json!(failures.0);
    create(path, &bundle).with_context(|| format!("cannot create {}", path.display()))?;
    print_report(&json!({ "file": path.to_string_lossy(), "errors": failures.0 }), args.json, |_| {
        format!("wrote {}\nIt has names and addresses of brokers, clients, users, topics and groups.\n", path.display())
    })?;
    failures.expect_none().context("the bundle is incomplete")
}

async fn add_reports(bundle: &mut Value, brokers: &Brokers, failures: &mut Failures) {
    let parts = [
        ("health", ReportRequest::Health),
        ("settings", ReportRequest::Settings),
        ("cost", ReportRequest::Cost),
        ("topics", ReportRequest::Topics),
        ("deleted_topics", ReportRequest::DeletedTopics),
        ("groups", ReportRequest::Groups),
    ];
    let reports = join_all(parts.iter().map(|(_, request)| brokers.report::<Value>(&brokers.first, request))).await;
    for ((name, _), report) in parts.iter().zip(reports) {
        bundle[*name] = failures.record(name, report).map_or(Value::Null, |report| report.content);
    }
}

async fn add_brokers(bundle: &mut Value, brokers: &Brokers, failures: &mut Failures) {
    let client = &brokers.client;
    let configs = brokers.each(failures, async |id, address| changed_configs(client, id, address).await).await;
    bundle["configs"] = json!(failures.record("configs", configs));
    let levels = brokers.each(failures, async |id, address| log_level::describe(client, id, address).await).await;
    bundle["log_levels"] = json!(failures.record("log_levels", levels));
    let connections = connections::list(brokers, BUSIEST, failures).await;
    bundle["connections"] = json!(failures.record("connections", connections));
}

/// The dynamic configs that apply to a broker.
async fn changed_configs(
    client: &KafkaClient,
    broker: BrokerId,
    address: &HostPort,
) -> anyhow::Result<BTreeMap<String, Option<String>>> {
    let dynamic = [ConfigSource::DynamicBroker as i8, ConfigSource::DynamicDefaultBroker as i8];
    let mut configs = broker_configs::describe(client, address, Some(broker)).await?;
    configs.retain(|_, config| dynamic.contains(&config.config_source));
    Ok(configs.into_iter().map(|(name, config)| (name, config.value.map(|value| value.to_string()))).collect())
}

/// Replaces no file. Only the owner can read the new one.
fn create(path: &Path, bundle: &Value) -> anyhow::Result<()> {
    let text = escaped(&serde_json::to_string_pretty(bundle)?) + "\n";
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    Ok(file.write_all(text.as_bytes()).inspect_err(|_| drop(fs::remove_file(path)))?)
}
