//! Controlled shutdown: leadership and clients move to other brokers while this one still accepts requests.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use milepost_cluster::metadata::Cluster;
use milepost_wire::protocol::ApiKey;
use milepost_wire::server::{KafkaServer, ServerMetrics};
use tokio::time::{sleep, timeout};
use tracing::info;

const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(2);
/// Clients have moved when none has read for this long. Longer than the default wait of a fetch.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The same after the first read. A client that lists offsets moves one topic at a time, between its requests to other
/// brokers.
const QUIET_TIME_AFTER_READ: Duration = Duration::from_secs(2);
/// Some clients never move, for example those that ignore Metadata.
const MOVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns when the clients have moved, or immediately if there is no other broker for them.
pub(super) async fn move_leadership_and_clients(cluster: &Cluster, server: Arc<KafkaServer>) {
    let has_others = cluster.view().brokers().filter(|broker| broker.alive).count() > 1;
    if !has_others || cluster.deregister(DEREGISTER_TIMEOUT).await.is_err() {
        return;
    }
    // Coordinators move with the leadership of their shards.
    cluster.node().transfer_leadership().await;
    let has_clients = server.metrics().connections_open.load(Relaxed) > 0;
    if has_clients && timeout(MOVE_TIMEOUT, wait_until_quiet(server.metrics())).await.is_err() {
        info!("some clients still use this broker");
    }
}

/// Does not wait for producers: those without idempotence are served until their connections close.
async fn wait_until_quiet(metrics: &ServerMetrics) {
    let reads = || metrics.requests(ApiKey::Fetch) + metrics.requests(ApiKey::ListOffsets);
    let mut quiet_time = QUIET_TIME;
    loop {
        let before = reads();
        sleep(quiet_time).await;
        if reads() == before {
            return;
        }
        quiet_time = QUIET_TIME_AFTER_READ;
    }
}
