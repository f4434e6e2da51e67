//! The formats of [`FormatLevel::TEST`]: a root entry, a shard entry and a request. Only compiled for `tests/upgrade.sh`.
//!
//! Real code checks the level before it uses a new format. This task does not, so the test fails if the root shard, the
//! sequencer or the transport lets one of them pass too early.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milepost_base::rpc;
use milepost_cluster::metadata::{Cluster, RootEntry};
use milepost_cluster::replica::LocalShards;
use milepost_records::commit::Sequencers;
use milepost_shard::ShardEntry;
use milepost_types::FormatLevel;
use tokio::time::sleep;
use tracing::info;

const INTERVAL: Duration = Duration::from_millis(500);

/// Tries to use each format again and again, and logs once for each that it has taken effect on this broker.
pub(super) async fn use_test_formats(cluster: Cluster, shards: Arc<LocalShards>, sequencers: Arc<Sequencers>) {
    let mut logged = BTreeSet::new();
    loop {
        let _ = cluster.propose(RootEntry::Test, INTERVAL).await;
        let mut shards_with_entry = Vec::new();
        for shard in shards.all() {
            let _ = sequencers.propose(shard.id, ShardEntry::Test.encode()).await;
            shards_with_entry.push(shard.replica().read(|state| state.format_level() == FormatLevel::TEST));
        }
        let view = cluster.view();
        let mut has_response = false;
        for broker in view.brokers().filter(|broker| broker.id != cluster.broker_id()) {
            has_response |= cluster.node().call(broker.node, rpc::TEST, Bytes::new(), INTERVAL).await.is_ok();
        }
        let effects = [
            ("root_entry", view.test_entries > 0),
            ("shard_entry", shards_with_entry.contains(&true) && !shards_with_entry.contains(&false)),
            ("request", has_response),
        ];
        for (format, has_effect) in effects {
            if has_effect && logged.insert(format) {
                info!(format, "test format used");
            }
        }
        sleep(INTERVAL).await;
    }
}
