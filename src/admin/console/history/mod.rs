//! The recent past of this broker, in memory. The broker that serves a page requests it from all others.

mod background_work;
mod events;
mod journal;
mod ring;
pub(super) mod transactions;

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use bytes::Bytes;
use nix::sys::statvfs::statvfs;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use background_work::BackgroundWork;
pub use events::Event;
use events::{EventLog, controller_change, metadata_changes};
pub use journal::JournalHealth;
use journal::JournalHistory;
use milepost_base::config::version_and_commit;
use milepost_base::metrics::{HistogramSnapshot, StageHistograms, StageSnapshot};
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::runtime::{now_ms, spawn_blocking};
use milepost_base::tls::CertificateExpiry;
use milepost_cluster::cache::{CacheMetrics, DamagedObjects};
use milepost_cluster::cost::{CostLedger, LimitedProducer, MisalignedClient, Usage};
use milepost_cluster::metadata::{BrokerRegistration, Cluster};
use milepost_cluster::replica::LocalShards;
use milepost_records::lifecycle::LifecycleMetrics;
use milepost_records::produce::ProduceService;
use milepost_records::upload::UploadCounters;
use milepost_storage::zonal::ZonalStore;
use milepost_types::ShardId;
use ring::HistoryRing;
pub use ring::{Amounts, Interval, Window};
use transactions::OpenTransaction;

use crate::console::MetricSources;
use crate::console::self_check::{SelfCheck, SelfChecker};
use crate::status::{StatusClient, encode_response};

/// Time between two looks at the metadata.
const TICK: Duration = Duration::from_secs(1);
/// A failed upload is reported for this time.
const FAILURE_REPORTED: Duration = Duration::from_secs(60);

/// The body of [`CONSOLE_HISTORY`](milepost_base::rpc::CONSOLE_HISTORY). The large parts are only sent on request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryRequest {
    pub window: Window,
    pub with_topics: bool,
    pub with_clients: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_transactions: bool,
}

/// The response to a [`HistoryRequest`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerHistory {
    pub health: BrokerHealth,
    /// Of the whole window.
    pub sum: Interval,
    pub points: Vec<Point>,
    pub misaligned_clients: Vec<MisalignedClient>,
    /// Dollars per month for these clients. Also sent without them.
    pub misaligned_dollars: f64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limited_producers: Vec<LimitedProducer>,
    /// `None` from a broker that is stopping.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalHealth>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) open_transactions: Vec<OpenTransaction>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<SelfCheck>,
}

impl BrokerHistory {
    /// Without the large parts. `None` if the broker does not respond.
    pub async fn read(client: &StatusClient, broker: &BrokerRegistration) -> Option<BrokerHistory> {
        let request = rmp_serde::to_vec_named(&HistoryRequest::default()).expect("writing to memory does not fail");
        client.call(broker, rpc::CONSOLE_HISTORY, request.into()).await.ok()
    }
}

/// One interval in charts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Point {
    pub time_ms: i64,
    pub received_bytes_per_second: f64,
    pub sent_bytes_per_second: f64,
    pub produce: HistogramSnapshot,
    pub fetch: HistogramSnapshot,
}

/// The present state of a broker.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerHealth {
    pub version: String,
    pub uptime_seconds: u64,
    /// Of the file system of the data directory. Both are 0 if it cannot be read.
    pub disk_free_bytes: u64,
    pub disk_bytes: u64,
    /// Parts of objects that were read since the start, and those of them that came from the object store.
    pub reads: u64,
    pub store_reads: u64,
    /// An upload has failed within the last minute.
    pub uploads_fail: bool,
    /// By zone.
    pub unavailable_buckets: Vec<String>,
    pub diverged_shards: Vec<ShardId>,
    pub throttled_shards: u64,
    pub damaged_objects: u64,
    /// Two copies of the cluster have used the bucket.
    pub bucket_conflict: bool,
    /// Until the first certificate expires, if that is soon. Negative if it has expired.
    pub certificate_seconds_left: Option<i64>,
    /// The replicated state, and the memory for it. Both are 0 from releases without a budget.
    pub state_bytes: usize,
    pub state_limit_bytes: usize,
    /// The kind that takes the most, as in the metric.
    pub largest_state: String,
}

/// Keeps the history of this broker. It outlives the client listeners, so it must not hold the write path.
pub struct HistoryRecorder {
    cluster: Cluster,
    shards: Arc<LocalShards>,
    cost: Arc<CostLedger>,
    produce: Weak<ProduceService>,
    stages: Arc<StageHistograms>,
    uploads: Arc<UploadCounters>,
    cache: CacheMetrics,
    damaged: Arc<DamagedObjects>,
    lifecycle: LifecycleMetrics,
    zonal: Option<ZonalStore>,
    certificates: CertificateExpiry,
    data_dir: PathBuf,
    started: Instant,
    state: Mutex<RecorderState>,
    background: BackgroundWork,
    pub(crate) checker: Arc<SelfChecker>,
}

struct RecorderState {
    rings: [HistoryRing; Window::ALL.len()],
    events: EventLog,
    journal: JournalHistory,
    last_failed_upload: Option<Instant>,
}

/// The cumulative counters at one time.
#[derive(Default)]
struct Counters {
    time_ms: i64,
    usage: Usage,
    stages: StageSnapshot,
    budget_wait_micros: u64,
}

impl HistoryRecorder {
    pub fn new(sources: &MetricSources, checker: Arc<SelfChecker>) -> HistoryRecorder {
        let rings = Window::ALL.map(HistoryRing::new);
        HistoryRecorder {
            cluster: sources.cluster.clone(),
            shards: sources.shards.clone(),
            cost: sources.cost.clone(),
            produce: Arc::downgrade(&sources.produce),
            stages: sources.server.metrics().stages.clone(),
            uploads: sources.uploads.clone(),
            cache: sources.cache.metrics().clone(),
            damaged: sources.cache.damaged().clone(),
            lifecycle: sources.lifecycle.clone(),
            zonal: sources.zonal.clone(),
            certificates: sources.certificates.clone(),
            data_dir: sources.config.data_dir.clone(),
            started: Instant::now(),
            background: BackgroundWork::new(sources),
            checker,
            state: Mutex::new(RecorderState {
                rings,
                events: EventLog::default(),
                journal: JournalHistory::default(),
                last_failed_upload: None,
            }),
        }
    }

    /// Runs until it is aborted.
    pub async fn run(self: Arc<Self>) {
        let mut counters = Counters { time_ms: now_ms(), ..Counters::default() };
        let mut view = self.cluster.view();
        let mut controller = self.cluster.controller();
        let mut failed_uploads = 0;
        let mut sampled = Instant::now();
        loop {
            sleep(TICK).await;
            let time_ms = now_ms();
            let earlier = std::mem::replace(&mut view, self.cluster.view());
            let mut changes = metadata_changes(&earlier, &view);
            if std::mem::replace(&mut controller, self.cluster.controller()) != controller {
                changes.push(controller_change(controller));
            }
            changes.into_iter().for_each(|change| self.state().events.push(time_ms, change));
            if std::mem::replace(&mut failed_uploads, self.uploads.failed.load(Relaxed)) != failed_uploads {
                self.state().last_failed_upload = Some(Instant::now());
            }
            let step_ms = Window::Minutes.step_ms();
            if time_ms / step_ms != counters.time_ms / step_ms {
                counters = self.record_interval(&counters, time_ms);
                self.record_journal();
            }
            if sampled.elapsed() >= self.background.interval() {
                sampled = Instant::now();
                let this = self.clone();
                _ = spawn_blocking(move || this.background.sample()).await;
            }
        }
    }

    fn record_interval(&self, earlier: &Counters, time_ms: i64) -> Counters {
        let now = Counters {
            time_ms,
            usage: self.cost.snapshot(),
            stages: self.stages.snapshot(),
            budget_wait_micros: self.uploads.budget_wait_micros.iter().map(|micros| micros.load(Relaxed)).sum(),
        };
        let waited = (now.budget_wait_micros - earlier.budget_wait_micros) as f64 / 1e6;
        let usage = now.usage.since(&earlier.usage);
        let interval = Interval::new(usage, self.cost.prices(), now.stages.since(&earlier.stages), waited);
        self.state().rings.iter_mut().for_each(|ring| ring.record(earlier.time_ms, &interval));
        now
    }

    fn record_journal(&self) -> Option<JournalHealth> {
        let status = self.produce.upgrade()?.paths.class_status();
        Some(self.state().journal.record(status))
    }

    /// Of the last 24 hours, newest first.
    pub(super) fn events(&self) -> Vec<Event> {
        self.state().events.recent(now_ms())
    }

    /// Handles [`CONSOLE_HISTORY`](milepost_base::rpc::CONSOLE_HISTORY).
    pub async fn handle_request(self: Arc<Self>, body: Bytes) -> RpcResponse {
        match rmp_serde::from_slice(&body) {
            Ok(request) => spawn_blocking(move || encode_response(&self.history(request)))
                .await
                .unwrap_or(RpcResponse::OutcomeUnknown),
            Err(e) => RpcResponse::Rejected(e.to_string()),
        }
    }

    /// Blocks.
    fn history(&self, request: HistoryRequest) -> BrokerHistory {
        let health = self.health();
        let journal = self.record_journal();
        let mut check = self.checker.run();
        check.findings.extend(self.background.findings());
        let limited_producers = self.cost.limited_producers();
        let clients = self.cost.misaligned_clients();
        let open_transactions = if request.with_transactions { transactions::oldest(&self.shards) } else { Vec::new() };
        let state = self.state();
        let ring = &state.rings[request.window as usize];
        let points = ring.intervals().filter(|(_, interval)| interval.seconds > 0.0).map(|(time_ms, interval)| Point {
            time_ms: *time_ms,
            received_bytes_per_second: interval.total.received_bytes / interval.seconds,
            sent_bytes_per_second: interval.total.sent_bytes / interval.seconds,
            produce: interval.stages.produce,
            fetch: interval.stages.fetch,
        });
        BrokerHistory {
            health,
            sum: ring.sum(request.with_topics),
            points: points.collect(),
            misaligned_dollars: clients.iter().map(|client| client.dollars_per_month).sum(),
            misaligned_clients: if request.with_clients { clients } else { Vec::new() },
            limited_producers,
            journal,
            open_transactions,
            check: Some(check),
        }
    }

    fn health(&self) -> BrokerHealth {
        let disk = statvfs(&self.data_dir).ok();
        let disk_bytes = |blocks: f64| (blocks * disk.map_or(0.0, |disk| disk.fragment_size() as f64)) as u64;
        let root = self.cluster.root();
        let shards = self.shards.all();
        let divergences = shards.iter().map(|shard| (shard.id, shard.group.divergences()));
        let divergences = divergences.chain([(root.id(), root.divergences())]);
        let buckets = self.zonal.iter().flat_map(ZonalStore::availability);
        let cache = &self.cache;
        let last_failed_upload = self.state().last_failed_upload;
        let usage = self.cluster.state_budget().usage();
        BrokerHealth {
            version: version_and_commit().to_owned(),
            uptime_seconds: self.started.elapsed().as_secs(),
            disk_free_bytes: disk_bytes(disk.map_or(0.0, |disk| disk.blocks_available() as f64)),
            disk_bytes: disk_bytes(disk.map_or(0.0, |disk| disk.blocks() as f64)),
            reads: cache.hits.get() + cache.disk_hits.get() + cache.zone_reads.get() + cache.store_reads.get(),
            store_reads: cache.store_reads.get(),
            uploads_fail: last_failed_upload.is_some_and(|time| time.elapsed() < FAILURE_REPORTED),
            unavailable_buckets: buckets.filter(|(_, is_up)| !is_up).map(|(zone, _)| zone.to_string()).collect(),
            diverged_shards: divergences.filter(|(_, found)| !found.is_empty()).map(|(shard, _)| shard).collect(),
            throttled_shards: self.lifecycle.compaction.throttled_shards.load(Relaxed),
            damaged_objects: self.damaged.objects().len() as u64,
            bucket_conflict: self.lifecycle.garbage_collection.has_conflict.load(Relaxed),
            certificate_seconds_left: self.certificates.seconds_left_if_soon(now_ms() / 1000),
            state_bytes: usage.size.total(),
            state_limit_bytes: usage.limit,
            largest_state: usage.size.largest().label().to_owned(),
        }
    }

    fn state(&self) -> MutexGuard<'_, RecorderState> {
        self.state.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use milepost_test_support::golden;

    use super::*;

    #[test]
    fn requests_and_responses_keep_their_encoding() {
        let history = BrokerHistory { points: vec![Point::default()], ..BrokerHistory::default() };
        golden::check("console/history", &rmp_serde::to_vec_named(&(HistoryRequest::default(), history)).unwrap());
    }
}
