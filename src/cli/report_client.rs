//! Gets reports from a broker's listener for clients, or collects them over the internal port.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use kafka_protocol::messages::DescribeClusterRequest;
use milepost_admin::reports::{Report, ReportRequest, collect};
use milepost_admin::status::{ClusterSnapshot, StatusClient};
use milepost_api::REPORT_TAG;
use milepost_security::Permissions;
use milepost_types::ShardId;
use serde::de::DeserializeOwned;

use crate::any_broker::AnyBroker;
use crate::args::ClusterArgs;
use crate::audit::{any_live_broker, read_root_state};
use crate::kafka_client::check_error;

/// Uses the internal port if the command has a certificate for it. Brokers that don't respond are named on stderr.
pub(super) async fn read_report<T: DeserializeOwned>(
    cluster: &ClusterArgs,
    request: ReportRequest,
) -> anyhow::Result<T> {
    let is_internal = !cluster.internal.is_empty() || cluster.internal_tls()?.is_some();
    let json =
        if is_internal { collect_report(cluster, &request).await? } else { request_report(cluster, &request).await? };
    let report: Report<T> = serde_json::from_slice(&json).context("the broker's report is malformed")?;
    for (broker, error) in &report.broker_errors {
        eprintln!("broker {broker}: {error}");
    }
    Ok(report.content)
}

async fn request_report(cluster: &ClusterArgs, request: &ReportRequest) -> anyhow::Result<Bytes> {
    let broker = AnyBroker::connect_to(&cluster.bootstrap, &cluster.security).await?;
    let field = serde_json::to_vec(request)?.into();
    let request = DescribeClusterRequest::default().with_unknown_tagged_field(REPORT_TAG, field);
    let mut response = broker.send(&request).await?;
    check_error(response.error_code, response.error_message.as_deref())?;
    let report = response.unknown_tagged_fields.remove(&REPORT_TAG);
    report.context("the broker sends no report: it is no broker of Milepost, or its release is older than 0.2.0")
}

async fn collect_report(cluster: &ClusterArgs, request: &ReportRequest) -> anyhow::Result<Bytes> {
    let (client, broker) = any_live_broker(cluster).await?;
    let root = read_root_state(&client, &[broker]).await?;
    let snapshot = ClusterSnapshot::read(StatusClient::Command(client), Arc::new(root)).await;
    Ok(collect(&snapshot, request, &Permissions::unrestricted()).await?)
}

/// Call after a report is printed, so that a script does not take an incomplete one for complete.
pub(crate) fn check_available(unavailable_shards: &BTreeSet<ShardId>) -> anyhow::Result<()> {
    let shards: Vec<String> = unavailable_shards.iter().map(ToString::to_string).collect();
    let shards = shards.join(", ");
    ensure!(shards.is_empty(), "the report is incomplete: no response from shard {shards} (see `milepost cluster`)");
    Ok(())
}
