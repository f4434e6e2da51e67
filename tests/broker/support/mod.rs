//! Starts brokers in this process, and sends them requests as a Kafka client.

mod client;
mod cluster;
pub mod gated_store;
pub mod share_member;
mod topic;
pub mod transactional_client;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milepost::broker::{BrokerServer, StartError};
use milepost_base::config::{Config, ServeArgs};
use milepost_storage::ObjectStore;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

pub use client::{GROUP_KEY, TRANSACTION_KEY, TestClient, str_bytes};
pub use cluster::{
    ReservedPort, TestCluster, call_group_coordinator, call_shard, coordinator_of, shut_down_all, wait_for_metadata,
    wait_for_replicas,
};
pub use topic::{T0, TOPIC, TestTopic, batches, idempotent_options, record_batch};

/// Flags for a broker with few partitions for groups, to make the tests faster.
pub const FEW_PARTITIONS: &[&str] = &["--offsets-topic-partitions=3"];

/// Flags for a broker that compacts and deletes objects within seconds.
pub const FAST: &[&str] = &["--compaction-delay-max=1s", "--gc-interval=1s", "--deleted-topic-retention=0s"];

/// Ends tests that would hang. No test relies on its length.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(90);

/// Interval for conditions that cannot be awaited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls `condition` until it is true. `description` is used in the panic message.
pub async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !condition().await {
            sleep(POLL_INTERVAL).await;
        }
    };
    let result = timeout(TEST_TIMEOUT, polling).await;
    result.unwrap_or_else(|_| panic!("timed out waiting for {description}"));
}

/// Starts a single broker on free ports, in its own directory.
pub async fn start_broker() -> (BrokerServer, TestClient, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let (broker, client) = start_broker_in(dir.path(), &[]).await;
    (broker, client, dir)
}

pub async fn start_broker_in(dir: &Path, flags: &[&str]) -> (BrokerServer, TestClient) {
    let broker = BrokerServer::start(config(dir, flags)).await.unwrap();
    let client = TestClient::connect(&broker).await;
    (broker, client)
}

/// Starts a broker on a store that may inject faults.
pub async fn start_broker_with_store(
    store: Arc<dyn ObjectStore>,
    dir: &Path,
    flags: &[&str],
) -> Result<BrokerServer, StartError> {
    BrokerServer::start_with_store(store, config(dir, flags)).await
}

/// A configuration with this data directory. Listeners use free ports unless `flags` contain others.
/// Garbage is not kept for the day of a new cluster's restore window.
pub fn config(data_dir: &Path, flags: &[impl AsRef<str>]) -> Config {
    let data_dir = format!("--data-dir={}", data_dir.display());
    let named = |name: &str| flags.iter().any(|flag| flag.as_ref().starts_with(name));
    let is_free = |name: &&str| !(named(name) || *name == "--listen=" && named("--listeners="));
    let listeners =
        ["--listen=", "--internal-listen="].iter().copied().filter(is_free).map(|name| format!("{name}127.0.0.1:0"));
    let all = [data_dir].into_iter().chain(listeners).chain(flags.iter().map(|flag| flag.as_ref().to_owned()));
    let args = ServeArgs::from_flags(all).unwrap();
    let gc_interval = flags.iter().find_map(|flag| flag.as_ref().strip_prefix("--gc-interval=")).unwrap_or("1h");
    Config::load_from(args, [("MILEPOST_RESTORE_WINDOW".to_owned(), gc_interval.to_owned())]).unwrap()
}
