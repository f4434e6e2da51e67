use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use milepost_cluster::archive::Owner;
use milepost_cluster::cache::Cache;
use milepost_cluster::dynamic_config::StaticBrokerConfigs;
use milepost_coordinator::transaction::TransactionVerifier;
use milepost_records::commit::{
    CommitLanes, InFlightBarrier, PREDECESSOR_WAIT_MAX, SettledTracker, SlotResolver, TxnMarkerClient,
};
use milepost_records::ingest::{Ingest, IngestConfig, Routes, StrictMemory, TopicPaths};
use milepost_records::produce::{ProduceService, Recompressor, TopicProduceConfigs};
use milepost_records::upload::{
    ChunkWriter, FailedSequences, UploadConfig, UploadCounters, UploadFailureLog, Uploader,
};
use milepost_storage::{BACKLOG_GRACE, HedgeConfig, HedgeMetrics, Hedger};
use milepost_types::{FormatLevel, StorageClass, Stream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::broker::run::BrokerContext;

/// Timeout of an upload. Kafka producers wait 30 s by default.
pub(super) const PUT_TIMEOUT: Duration = Duration::from_secs(15);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
const _: () = assert!(
    PUT_TIMEOUT.as_secs() + BACKLOG_GRACE.as_secs() + COMMIT_TIMEOUT.as_secs() <= PREDECESSOR_WAIT_MAX.as_secs()
);
/// Sealed buffers that wait for the uploader. With only one, the next buffer keeps growing in the meantime.
const SEALED_QUEUE: usize = 1;
/// Requests that wait for the next chunk.
const CHUNK_QUEUE: usize = 1024;

/// The running write path: produce, ingest, upload and commit.
pub(super) struct WritePath {
    pub produce: Arc<ProduceService>,
    pub lanes: Arc<CommitLanes>,
    /// Ends when `produce` has been dropped and every object is committed.
    pub uploader: JoinHandle<()>,
    pub upload_counters: Arc<UploadCounters>,
    pub put_hedges: HedgeMetrics,
    pub for_mirrors: Uploader,
}

impl WritePath {
    pub fn start(
        context: &BrokerContext,
        owner: &Owner,
        cache: Arc<Cache>,
        in_flight: Arc<InFlightBarrier>,
        settled: Arc<SettledTracker>,
    ) -> WritePath {
        let BrokerContext { config, cluster, shards, paths, served_bytes, journal, early, .. } = context;
        let store = &owner.store();
        let failed_sequences = Arc::new(FailedSequences::default());
        let lanes = Arc::new(CommitLanes::new(cluster.clone(), shards.clone()));
        let upload_counters = Arc::new(UploadCounters::default());
        let put_hedges = HedgeMetrics::default();
        // Each stream has its own usual latency.
        let hedger = || {
            let mut hedger = Hedger::new(HedgeConfig::from_percent(config.hedge_percent));
            hedger.metrics = put_hedges.clone();
            hedger
        };
        let uploader = || Uploader {
            config: UploadConfig {
                broker: config.broker_id,
                epoch: cluster.epoch(),
                put_timeout: PUT_TIMEOUT,
                commit_timeout: COMMIT_TIMEOUT,
            },
            cluster: cluster.clone(),
            store: store.clone(),
            paths: paths.clone(),
            hedger: hedger(),
            cache: cache.clone(),
            lanes: lanes.clone(),
            settled: settled.clone(),
            failed_sequences: failed_sequences.clone(),
            counters: upload_counters.clone(),
            served_bytes: served_bytes.clone(),
            object_access: context.cost.object_access().clone(),
            failure_log: UploadFailureLog::default(),
            acceptance: Default::default(),
        };
        let (chunks, calls) = mpsc::channel(CHUNK_QUEUE);
        let mut tasks =
            vec![tokio::spawn(ChunkWriter::new(uploader(), journal.clone(), config.object_bytes).run(calls))];
        let mut start = |stream| {
            let (sealed, buffers) = mpsc::channel(SEALED_QUEUE);
            tasks.push(tokio::spawn(uploader().run(stream, buffers)));
            sealed
        };
        let main = start(Stream::Main);
        let has_streams =
            cluster.format_level() >= FormatLevel::SECOND && config.store.has_class(StorageClass::Regional);
        let classes = StorageClass::ALL.into_iter().filter(|class| config.store.has_class(*class)).map(|class| {
            (class, if class == StorageClass::Zonal && has_streams { start(Stream::Zonal) } else { main.clone() })
        });
        let for_mirrors = uploader();
        let topic_paths = TopicPaths {
            strict_memory: StrictMemory::new(config.memory_bytes_max),
            routes: Routes::new(config, cluster.clone(), journal.clone(), chunks),
            early: early.clone(),
            store: context.recovery.store.clone(),
        };
        let produce = ProduceService {
            cluster: cluster.clone(),
            slots: Arc::new(SlotResolver::new(cluster.clone(), shards.clone())),
            ingest: Ingest::start(IngestConfig::from(config), classes),
            paths: topic_paths,
            failed_sequences,
            lanes: lanes.clone(),
            in_flight,
            topic_configs: TopicProduceConfigs::new(StaticBrokerConfigs::from(config), cluster.broker_id()),
            recompressor: Recompressor::new(config.memory_bytes_max, config.request_bytes_max),
            shards: shards.clone(),
            verifier: Arc::new(TransactionVerifier::new(cluster.clone(), shards.clone())),
            txn_markers: TxnMarkerClient::new(cluster.clone(), shards.clone()),
        };
        let uploader = tokio::spawn(join_all(tasks).map(drop));
        WritePath { produce: Arc::new(produce), lanes, uploader, upload_counters, put_hedges, for_mirrors }
    }
}
