//! Client metrics (KIP-714). The subscriptions in the cluster metadata select the metrics that clients push. Pushed
//! metrics are counted and dropped, because there is no receiver for them. Brokers keep no state per client, so a
//! client can push to any broker.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;

use milepost_cluster::dynamic_config::client_metrics::{
    INTERVAL_MS_CONFIG, INTERVAL_MS_DEFAULT, METRICS_CONFIG, match_patterns,
};
use milepost_cluster::dynamic_config::pattern::ClientPattern;
use milepost_cluster::dynamic_config::split_list;
use milepost_cluster::metadata::{ConfigResourceId, Configs, RootState};
use milepost_storage::crc32c;
use uuid::Uuid;

use crate::ClientInfo;

/// Kafka's `telemetry.max.bytes`.
pub const PUSH_BYTES_MAX: usize = 1024 * 1024;

/// Kafka's codes of the supported compression types, in the order of preference: zstd, lz4, gzip, snappy, none.
pub const COMPRESSIONS: [i8; 5] = [4, 3, 1, 2, 0];

/// Selects all metrics. An empty prefix does so too.
const ALL: &str = "*";

/// Counters of the metrics that were pushed to this broker.
#[derive(Debug, Default)]
pub struct TelemetryCounters {
    pub pushes: AtomicU64,
    pub bytes: AtomicU64,
}

/// The metrics that one client should push.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientSubscription {
    /// A checksum of the other fields and the client.
    pub id: i32,
    pub interval_ms: i32,
    /// Prefixes of metric names.
    pub metrics: Vec<String>,
}

/// Combines all subscriptions that match the client: the shortest interval and all metrics.
pub fn subscription(view: &RootState, client: &ClientInfo, instance: Uuid) -> ClientSubscription {
    let mut interval_ms = INTERVAL_MS_DEFAULT;
    let mut metrics = BTreeSet::new();
    for (resource, configs) in view.configured_resources() {
        if matches!(resource, ConfigResourceId::ClientMetrics(_)) && matches_client(configs, client, instance) {
            let configured = configs.get(INTERVAL_MS_CONFIG).and_then(|value| value.trim().parse().ok());
            interval_ms = interval_ms.min(configured.unwrap_or(INTERVAL_MS_DEFAULT));
            metrics.extend(split_list(configs.get(METRICS_CONFIG).map_or("", String::as_str)).map(str::to_owned));
        }
    }
    if metrics.contains(ALL) {
        metrics = BTreeSet::from([ALL.to_owned()]);
    }
    let metrics: Vec<String> = metrics.into_iter().collect();
    let text = format!("{}{interval_ms}{instance}", metrics.join(","));
    let id = crc32c(text.as_bytes()) as i32;
    ClientSubscription { id, interval_ms, metrics }
}

fn matches_client(configs: &Configs, client: &ClientInfo, instance: Uuid) -> bool {
    let (name, version) = client.software.as_deref().map_or(("", ""), |(name, version)| (name, version));
    match_patterns(configs).all(|pattern| {
        let Ok((selector, pattern)) = pattern else { return false };
        let value = match selector {
            "client_id" => client.client_id.as_deref().unwrap_or("").to_owned(),
            "client_instance_id" => instance.to_string(),
            "client_software_name" => name.to_owned(),
            "client_software_version" => version.to_owned(),
            "client_source_address" => client.address.ip().to_string(),
            "client_source_port" => client.address.port().to_string(),
            _ => return false,
        };
        ClientPattern::parse(pattern).is_some_and(|pattern| pattern.matches(&value))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milepost_cluster::metadata::RootEntry;
    use milepost_wire::protocol::StrBytes;

    use super::*;

    fn client(software: &str) -> ClientInfo {
        ClientInfo {
            client_id: Some(StrBytes::from_static_str("orders")),
            address: "10.0.0.7:4711".parse().unwrap(),
            listener: "PLAINTEXT".into(),
            software: Some(Arc::new((software.to_owned(), "3.9.1".to_owned()))),
        }
    }

    fn subscribe(view: &mut RootState, name: &str, configs: &[(&str, &str)]) {
        let after = configs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let resource = ConfigResourceId::ClientMetrics(name.to_owned());
        view.apply(RootEntry::AlterConfigs { resource, before: Configs::new(), after });
    }

    #[test]
    fn the_subscriptions_of_a_client_are_combined() {
        let mut view = RootState::default();
        let instance = Uuid::from_u128(7);
        let java = client("apache-kafka-java");
        let none = subscription(&view, &java, instance);
        assert_eq!((none.interval_ms, none.metrics.len()), (300_000, 0));
        subscribe(&mut view, "a", &[(METRICS_CONFIG, "b.,a."), (INTERVAL_MS_CONFIG, "5000")]);
        subscribe(
            &mut view,
            "b",
            &[(METRICS_CONFIG, "c."), ("match", "client_software_name=apache-.*,client_id=orders")],
        );
        let combined = subscription(&view, &java, instance);
        assert_eq!((combined.interval_ms, combined.metrics.join(" ")), (5000, "a. b. c.".to_owned()));
        assert_eq!(subscription(&view, &client("librdkafka"), instance).metrics.len(), 2);
        // The id depends on the requested metrics and on the client.
        assert_ne!(combined.id, none.id);
        assert_ne!(combined.id, subscription(&view, &java, Uuid::from_u128(8)).id);
        subscribe(&mut view, "c", &[(METRICS_CONFIG, ALL)]);
        assert_eq!(subscription(&view, &java, instance).metrics, [ALL]);
    }
}
