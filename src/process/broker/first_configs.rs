//! The configs with which `milepost serve` begins a new cluster. A changed default would also apply to existing ones.

use std::time::Duration;

use tracing::warn;

use crate::config::{Config, SettingSource};
use crate::metadata::{Cluster, ConfigResourceId, Configs, RESTORE_WINDOW_CONFIG, RootEntry};
use crate::types::BrokerEpoch;

const RESTORE_WINDOW: Duration = Duration::from_secs(86_400);
const TIMEOUT: Duration = Duration::from_secs(30);

/// None if the operator has chosen a window.
pub(super) fn first_configs(config: &Config) -> Configs {
    if is_set(config, "restore_window") || is_set(config, "gc_interval") {
        return Configs::new();
    }
    Configs::from([(RESTORE_WINDOW_CONFIG.to_owned(), RESTORE_WINDOW.as_millis().to_string())])
}

/// Has an effect only after the first registration that the cluster has ever had.
pub(super) async fn store_first_configs(cluster: &Cluster, after: Configs) {
    if cluster.epoch() != BrokerEpoch(1) || after.is_empty() {
        return;
    }
    let entry = RootEntry::AlterConfigs { resource: ConfigResourceId::AllBrokers, before: Configs::new(), after };
    if let Err(error) = cluster.propose(entry, TIMEOUT).await {
        warn!(%error, "{RESTORE_WINDOW_CONFIG} may be missing in the new cluster: set it with `milepost config set`");
    }
}

pub(super) fn warn_of_longer_window(cluster: &Cluster, config: &Config) {
    if is_set(config, "restore_window") && config.restore_window < cluster.view().restore_window() {
        warn!("restore_window has no effect, because the cluster's {RESTORE_WINDOW_CONFIG} is longer");
    }
}

fn is_set(config: &Config, name: &str) -> bool {
    config.settings.iter().any(|setting| setting.name == name && setting.source != SettingSource::Default)
}
