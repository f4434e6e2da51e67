//! The storage class `journal`. Pointers name the final place in the bucket; until the PUT has ended, two disks have the bytes.
//!
//! ```text
//! writer   chunk ─┬─▶ own file ─────── sync ─┬─▶ Durable ─▶ commit
//!                 └─▶ backup's file ── sync ─┘
//!          after a second: close the segment ─▶ PUT ─▶ both delete their files
//! ```
//! Every failure has one response: close the segment and PUT it, if absent. A closed segment accepts no chunk, so each copy
//! has all acknowledged ones, and either PUT may win. A slow sync closes the segment too, but fails only if the PUT ends first.
//!
//! - **In**: chunks of this broker, one at a time; chunks of the brokers whose backup it is.
//! - **Out**: segments in the regional bucket; until then, ranges of them for readers.
//! - **Promises**: a chunk is durable when it is synced in two zones, or when the stored segment covers it.
//! - **Never**: acknowledges one copy; repeats an append; uploads a damaged file; deletes a file before the bucket has it.
//! - **Limits**: `journal_bytes` on disk, and as much in memory. Produce uses the bucket while [`Journal::obstacle`] has one.

mod backup;
mod directory;
mod flush_budget;
#[cfg(test)]
mod golden_test;
mod kept_files;
mod read;
mod segment;
mod segments;
mod transactions;
mod wire;
mod write;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use milepost_raft::NodeId;
use tokio::sync::Semaphore;
use tokio::time::Instant;

pub(crate) use backup::backups;
pub use flush_budget::FlushBudget;
pub use segments::{RunningSegments, Segments};
pub use transactions::{Flush, GIVEN_UP, unstored_segments};
pub use wire::split_request;
pub use write::OpenSegment;

use milepost_base::rpc::{self, RpcResponse};
use milepost_base::simulated::limit;
use milepost_storage::{FencedStore, ObjectPaths};
use milepost_types::{BrokerEpoch, BrokerId, FormatLevel};

use crate::metadata::Cluster;

/// New records go to the bucket while any segment is older than this. It bounds the data loss if both disks fail.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Backoff after a failure of the local journal or of a backup.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);
/// Reads share a connection with appends, which accepts 1,024 requests.
const READS_MAX: usize = 256;

pub struct Journal {
    cluster: Cluster,
    paths: ObjectPaths,
    store: Arc<FencedStore>,
    pub segments: Arc<Segments>,
    pub counters: JournalCounters,
    peers: Mutex<Peers>,
    reads: Semaphore,
    flush_budget: Mutex<FlushBudget>,
}

#[derive(Default)]
pub struct JournalCounters {
    /// Synced on two disks.
    pub chunks: AtomicU64,
    pub bytes: AtomicU64,
    pub segments: AtomicU64,
    /// Segments that a commit has closed.
    pub flushes: AtomicU64,
    pub failed_appends: AtomicU64,
    /// Sent to readers in other zones.
    pub served_bytes: AtomicU64,
}

#[derive(Default)]
struct Peers {
    failed_at: BTreeMap<BrokerId, Instant>,
    /// A writer's segments below this sequence are in the bucket. Only decides where a reader looks first.
    stored_below: BTreeMap<BrokerId, (BrokerEpoch, u64)>,
    /// Of this broker's latest segment.
    last_sequence: u64,
}

impl Journal {
    pub fn new(
        cluster: Cluster,
        paths: ObjectPaths,
        store: Arc<FencedStore>,
        segments: Arc<Segments>,
        flush_budget: FlushBudget,
    ) -> Journal {
        segments.set_cluster(paths.clone());
        let reads = Semaphore::new(limit("journal_reads", READS_MAX, 1..=4));
        Journal {
            cluster,
            paths,
            store,
            segments,
            counters: JournalCounters::default(),
            peers: Mutex::default(),
            reads,
            flush_budget: Mutex::new(flush_budget),
        }
    }

    /// Why new records should go to the bucket.
    pub fn obstacle(&self) -> Option<&'static str> {
        if self.cluster.format_level() < FormatLevel::SECOND {
            Some("the journal needs format level 2")
        } else if self.segments.oldest_age() > AGE_MAX {
            Some("a segment has been on disk for more than 10 s")
        } else if self.has_failed(self.cluster.broker_id()) {
            Some("the journal is full, or its disk has failed or is slow")
        } else if self.choose_backup().is_none() {
            Some("no broker is available for the second copy")
        } else {
            None
        }
    }

    pub async fn handle_request(self: Arc<Self>, from: NodeId, kind: u8, body: Bytes) -> RpcResponse {
        let Ok((id, range, frame)) = wire::split_request(body) else {
            return RpcResponse::Rejected("malformed".into());
        };
        match kind {
            rpc::JOURNAL_APPEND => self.handle_append(id, range.start, &frame).await,
            rpc::JOURNAL_READ => self.handle_read(from, id, range).await,
            rpc::JOURNAL_FLUSH => self.handle_flush(id, range.len != Flush::Scheduled as u64).await,
            _ => self.handle_release(id, range.len),
        }
    }

    fn peers(&self) -> MutexGuard<'_, Peers> {
        self.peers.lock().expect("no holder panics")
    }

    fn has_failed(&self, broker: BrokerId) -> bool {
        self.peers().failed_at.get(&broker).is_some_and(|at| at.elapsed() < FAILURE_PAUSE)
    }

    async fn call(&self, broker: BrokerId, kind: u8, body: Bytes, timeout: Duration) -> Result<RpcResponse, String> {
        let node = self.cluster.view().broker(broker).ok_or("the broker is not registered")?.node;
        let response = self.cluster.node().call_bulk(node, kind, body, timeout).await.map_err(|e| e.to_string())?;
        RpcResponse::decode(response).map_err(|e| e.to_string())
    }
}
