//! `milepost finalize-upgrade`: raises the format level of the cluster, after all brokers run the new release.

use anyhow::bail;
use clap::Args;
use kafka_protocol::messages::UpdateFeaturesRequest;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use milepost_admin::reports::{ReportRequest, UpgradePlan};
use milepost_cluster::metadata::FORMAT_FEATURE;
use milepost_types::FormatLevel;
use serde_json::json;

use crate::args::ClusterArgs;
use crate::kafka_client::{KafkaClient, check_error, string};
use crate::report_client::read_report;

#[derive(Debug, Args)]
pub struct FinalizeUpgradeArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// The new format level [default: the highest level of the newest broker]
    #[arg(long)]
    pub level: Option<i16>,
    /// Only check whether the level can be raised
    #[arg(long)]
    pub dry_run: bool,
    /// Print JSON instead of text
    #[arg(long)]
    pub json: bool,
}

/// Kafka's `FeatureUpdate.UpgradeType`.
const UPGRADE: i8 = 1;
const TIMEOUT_MS: i32 = 20_000;

/// Raises the level with UpdateFeatures, so that the ACLs apply. The levels are those of the brokers, not those of this
/// program, which may be of another release.
///
/// # Errors
/// A registered broker does not support the level, the level is below the current one, or no broker responds. Safe to
/// repeat.
pub async fn run(args: FinalizeUpgradeArgs) -> anyhow::Result<()> {
    let FinalizeUpgradeArgs { cluster, level, dry_run, json } = args;
    let request = ReportRequest::Upgrade { level: level.map(FormatLevel) };
    let UpgradePlan { previous, level, awaits_archive } = read_report(&cluster, request).await?;
    // An earlier attempt may have raised the level, and timed out while it waited for the archive.
    if level > previous || (awaits_archive && cluster.internal.is_empty()) {
        if !cluster.internal.is_empty() {
            let name = FORMAT_FEATURE.name;
            bail!(
                "--internal can only read. All brokers are ready for: kafka-features upgrade --feature {name}={level}"
            );
        }
        update_level(&KafkaClient::new(&cluster.bootstrap, &cluster.security)?, level, dry_run).await?;
    }
    if json {
        println!("{:#}", json!({ "previous_format_level": previous, "format_level": level, "dry_run": dry_run }));
    } else if level == previous {
        println!("the format level is {level} already");
    } else if dry_run {
        println!("the format level can be raised from {previous} to {level}");
    } else {
        println!("format level raised from {previous} to {level}; releases without level {level} can no longer start");
    }
    Ok(())
}

async fn update_level(client: &KafkaClient, level: FormatLevel, validate_only: bool) -> anyhow::Result<()> {
    let update = FeatureUpdateKey::default()
        .with_feature(string(FORMAT_FEATURE.name))
        .with_max_version_level(level.0)
        .with_upgrade_type(UPGRADE);
    let request = UpdateFeaturesRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_feature_updates(vec![update])
        .with_validate_only(validate_only);
    let (address, _) = client.metadata(&[]).await?;
    let response = client.send(&address, &request).await?;
    check_error(response.error_code, response.error_message.as_deref())
}
