//! Delivery of records to share groups (KIP-932): members of a group acquire records of the same partition and
//! acknowledge each of them.
//!
//! - **In**: ShareFetch, ShareAcknowledge and the APIs for share group offsets, on any broker
//!   ([`SharePartitionManager`]); requests between brokers to the leader of a share partition
//!   ([`SharePartitionLeaders`]).
//! - **Out**: batches, and the ranges in them that the member has acquired.
//! - **Promises**: a leader gives a record to one member at a time. A confirmed acknowledgement is in the shard's log.
//!   Accepted and rejected records are never delivered again, also after a leader change. Records are delivered again
//!   if their acquisition lock expires or the leader changes. Groups with `share.isolation.level=read_committed` never
//!   get records of open or aborted transactions.
//! - **Never**: tracks group membership (`coordinator/group/share` does), or sends record bytes between brokers. The
//!   leader returns pointers, and the broker of the client reads the bytes in its own zone.
//! - **Limits**: acquired records per partition ([`ShareDeliveryConfig::record_locks_max`]), sessions and their
//!   partitions, waiting requests, and memory per shard: see the constants in each file.
//!
//! ```text
//! member ─▶ SharePartitionManager (any broker) ══RPC══▶ SharePartitionLeader (one task per shard and term)
//!                 ▲      │ pointers                        │ SharePartition (pure): state of each record
//!                 │      ▼                                 ▼
//!                 └──── read ◀─ cache                  sequencer ─▶ Raft ─▶ apply (shard/share)
//! ```
//!
//! # Decisions
//! **The broker of the member finds the end of a batch.** The leader never reads record bytes, and a pointer covers several
//! batches. So the member acquires the rest of its last pointer, and its broker returns what follows the last batch.
//!
//! **Dead letters have a queue in the shard.** The entry that ends a record adds it there, and the leader's broker empties the
//! queue. Kafka has a further state of records for that, which holds back the start offset.
//!
//! **Acquisition locks are kept in memory, as in Kafka.** Acquiring writes no log entry, and acknowledgements are
//! written in batches. After a leader change, acquired records are available again, and deliveries without an
//! acknowledgement are not counted.

pub mod dead_letters;
mod leader;
pub mod leader_client;
mod leaders;
pub mod offsets;
mod partition;
mod pointers;
pub mod read;
pub mod request;
pub mod sessions;
pub mod wire;

#[cfg(test)]
mod golden_test;
#[cfg(test)]
mod partition_test;

use std::sync::Arc;

pub use leaders::LateFetchService;
pub use leaders::SharePartitionLeaders;
pub use wire::{ShareLeaderRequest, ShareLeaderResponse, ShareOperation, pack, unpack};

use milepost_base::config::Config;
use milepost_cluster::cache::Cache;
use milepost_cluster::dynamic_config::{ShareDeliveryConfig, StaticBrokerConfigs};
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::LocalShards;
use milepost_types::Partition;
use milepost_wire::protocol::ErrorCode;

use crate::share_partition::sessions::{MemberKey, ShareSessionCache};

/// The part of the share group APIs that runs on the broker of the client: sessions, requests to the leaders, and
/// reading the records.
pub struct SharePartitionManager {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub cache: Arc<Cache>,
    defaults: StaticBrokerConfigs,
    pub sessions: ShareSessionCache,
}

impl SharePartitionManager {
    pub fn new(cluster: Cluster, shards: Arc<LocalShards>, cache: Arc<Cache>, config: &Config) -> Self {
        let (defaults, sessions) = (StaticBrokerConfigs::from(config), ShareSessionCache::new(config.memory_bytes_max));
        SharePartitionManager { cluster, shards, cache, defaults, sessions }
    }

    /// Closes the sessions of a closed connection and releases the records that were acquired in them.
    pub fn handle_disconnect(self: &Arc<Self>, connection_id: u64) {
        for session in self.sessions.close_connection(connection_id) {
            let manager = self.clone();
            tokio::spawn(async move { manager.release(session).await });
        }
    }

    /// Opens a session. If the member already has one, it is closed, and the records that were acquired in it are
    /// released.
    ///
    /// # Errors
    /// See [`ShareSessionCache::open`].
    pub async fn open_session(
        &self,
        key: &MemberKey,
        partitions: Vec<Partition>,
        connection_id: u64,
    ) -> Result<Vec<Partition>, ErrorCode> {
        if let Ok(session) = self.sessions.close(key) {
            self.release(session).await;
        }
        self.sessions.open(key, partitions, connection_id)
    }

    /// The duration of an acquisition lock.
    pub fn lock_timeout_ms(&self, group_id: &str) -> i32 {
        i32::try_from(self.group_config(group_id).lock_duration.as_millis()).unwrap_or(i32::MAX)
    }

    fn group_config(&self, group_id: &str) -> ShareDeliveryConfig {
        let view = self.cluster.view();
        ShareDeliveryConfig::of(group_id, &view, self.defaults.resolver(&view, self.cluster.broker_id()))
    }
}
