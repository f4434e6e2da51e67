//! The configs with which a new cluster begins. A changed default would also apply to existing ones.

use std::time::Duration;

use milepost_base::config::{Config, SettingSource};
use milepost_cluster::metadata::{
    CLAIMS, Cluster, ConfigResourceId, Incarnation, MetadataError, RESTORE_WINDOW_CONFIG, RootEntry, RootRejection,
};
use milepost_types::BrokerEpoch;
use tokio::time::sleep;
use tracing::warn;

const RESTORE_WINDOW: Duration = Duration::from_secs(86_400);
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Before the bucket is claimed. Has no effect in an existing cluster, or if the operator has chosen a window.
pub(super) async fn store_first_configs(cluster: &Cluster, config: &Config) {
    if !is_new(cluster) || is_set(config, "restore_window") {
        return;
    }
    loop {
        let resource = ConfigResourceId::AllBrokers;
        let before = cluster.view().configs(&resource).cloned().unwrap_or_default();
        let mut after = before.clone();
        after.entry(RESTORE_WINDOW_CONFIG.to_owned()).or_insert_with(|| RESTORE_WINDOW.as_millis().to_string());
        match cluster.propose(RootEntry::AlterConfigs { resource, before, after }, TIMEOUT).await {
            Ok(_) | Err(MetadataError::Rejected(RootRejection::TooManyConfigs) | MetadataError::StateFull(_)) => return,
            Err(error) => warn!(%error, "{RESTORE_WINDOW_CONFIG} of the new cluster was not stored, retrying"),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Whether this is the first start of the founder, or its earlier starts have ended before they claimed the bucket.
fn is_new(cluster: &Cluster) -> bool {
    let view = cluster.view();
    // Release 0.1.0 made no claims.
    let is_unused = view.configs(&CLAIMS).is_none() && view.topics().next().is_none();
    cluster.epoch() == BrokerEpoch(1) || cluster.node_id() == Incarnation::FIRST.first_node() && is_unused
}

pub(super) fn warn_of_longer_window(cluster: &Cluster, config: &Config) {
    if is_set(config, "restore_window") && config.restore_window < cluster.view().restore_window() {
        warn!("restore_window has no effect, because the cluster's {RESTORE_WINDOW_CONFIG} is longer");
    }
}

fn is_set(config: &Config, name: &str) -> bool {
    config.settings.iter().any(|setting| setting.name == name && setting.source != SettingSource::Default)
}
