use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use milepost_admin::console::{HttpServer, MetricSources, Readiness, ReadinessState};
use milepost_admin::mirror::Mirrors;
use milepost_api::{AdminConfig, AdminService, ApiRouter, ApiServices, AuditLog, GroupService, TransactionService};
use milepost_base::config::Config;
use milepost_base::tls::CertificateExpiry;
use milepost_cluster::archive::Archive;
use milepost_cluster::cache::{Cache, CacheConfig, CacheMetrics, ClusterZonePeers};
use milepost_cluster::controller::ServedBytes;
use milepost_cluster::cost::{CostLedger, CostSources};
use milepost_cluster::impairment::ImpairmentMonitor;
use milepost_cluster::journal::{FlushBudget, Journal, RunningSegments, Segments};
use milepost_cluster::metadata::{Cluster, DirectoryIdentity, JoinError};
use milepost_cluster::replica::{IncomingEntry, LocalShard, LocalShards, ShardReplica, StateCopies};
use milepost_cluster::zone::ZoneMapping;
use milepost_coordinator::group::GroupConfig;
use milepost_coordinator::share_partition::SharePartitionManager;
use milepost_coordinator::transaction::TransactionConfig;
use milepost_records::commit::{CommitLanes, InFlightBarrier, SettledTracker, expire_idle_producers};
use milepost_records::fetch::{DirectReads, FetchService, prefetch};
use milepost_records::ingest::EarlyAcks;
use milepost_records::lifecycle::{Repairer, advance_settled_watermarks};
use milepost_records::produce::ProduceService;
use milepost_storage::{self as storage, ObjectPaths, ObjectStore};
use milepost_types::ShardId;
use milepost_wire::server::{KafkaServer, OpenClients, ServerLimits};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tracing::{error, info, warn};

use crate::broker::StartError;
use crate::broker::audit_file::open_audit_log;
use crate::broker::bucket_tasks::{claim_bucket, maintain_bucket};
use crate::broker::compaction_tasks::start_compaction;
use crate::broker::console_tasks::start_console;
use crate::broker::controlled_shutdown::move_leadership_and_clients;
use crate::broker::first_configs::{store_first_configs, warn_of_longer_window};
use crate::broker::join::{BucketWriters, JoinedCluster, join_cluster};
use crate::broker::late_store::probe_store;
use crate::broker::listeners::{ClientListeners, accept_clients, open_http};
use crate::broker::recovery::Recovery;
use crate::broker::seed_check::check_seeds;
use crate::broker::service::{RpcHandlers, RpcService};
use crate::broker::shard_services::ShardServices;
use crate::broker::state_count::count_state;
use crate::broker::write_path::{PUT_TIMEOUT, WritePath};

/// Time between two updates of the settled watermarks.
const SETTLE_INTERVAL: Duration = Duration::from_secs(10);

/// Log entries that wait for the prefetcher. If the queue is full, readers fetch the objects themselves.
const INCOMING_QUEUE: usize = 64;

/// Handles that most components of a broker are created from. Writers get the store from the owner of the bucket.
pub(super) struct BrokerContext {
    pub config: Config,
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub paths: ObjectPaths,
    pub recovery: Recovery,
    pub journal: Arc<Journal>,
    pub early: Arc<EarlyAcks>,
    pub impairment: Arc<ImpairmentMonitor>,
    pub direct_reads: Option<Arc<DirectReads>>,
    pub served_bytes: Arc<ServedBytes>,
    pub cost: Arc<CostLedger>,
    pub audit_log: Arc<AuditLog>,
    pub readiness: Readiness,
    pub is_listening: Arc<AtomicBool>,
}

/// A running broker.
pub struct BrokerServer {
    address: SocketAddr,
    cluster: Cluster,
    lanes: Arc<CommitLanes>,
    shard_services: ShardServices,
    shards: Arc<LocalShards>,
    stop: watch::Sender<bool>,
    server: Arc<KafkaServer>,
    listeners: JoinHandle<()>,
    uploader: JoinHandle<()>,
    segments: RunningSegments,
    early: Arc<EarlyAcks>,
    background: Vec<JoinHandle<()>>,
    readiness: Readiness,
    http: Option<HttpServer>,
    cache_metrics: CacheMetrics,
    recovery: Recovery,
}

impl BrokerServer {
    /// Starts a broker. Returns when it accepts clients.
    ///
    /// # Errors
    /// The configuration, the data directory or the bucket can't be used. The message contains the reason.
    pub async fn start(config: Config) -> Result<BrokerServer, StartError> {
        Self::start_with_readiness(Readiness::default(), config).await
    }

    /// As [`BrokerServer::start`]. The caller can follow the start in `readiness`.
    ///
    /// # Errors
    /// As for [`BrokerServer::start`].
    #[doc(hidden)]
    pub async fn start_with_readiness(readiness: Readiness, config: Config) -> Result<BrokerServer, StartError> {
        Box::pin(Self::join_and_start(config, None, readiness)).await
    }

    /// As [`BrokerServer::start`], with an object store that is already open.
    ///
    /// # Errors
    /// As for [`BrokerServer::start`].
    pub async fn start_with_store(store: Arc<dyn ObjectStore>, config: Config) -> Result<BrokerServer, StartError> {
        Box::pin(Self::join_and_start(config, Some(store), Readiness::default())).await
    }

    /// Callers box this future: it is large, and nested too deeply for the compiler's default limit.
    async fn join_and_start(
        config: Config,
        store: Option<Arc<dyn ObjectStore>>,
        readiness: Readiness,
    ) -> Result<BrokerServer, StartError> {
        for warning in config.warnings() {
            // Log filters of operators name this target.
            warn!(target: "milepost", "{warning}");
        }
        // Before the probe, which writes to the store: that may be a part of a data directory that must stay as it is.
        let identity = DirectoryIdentity::load(&config.data_dir).map_err(JoinError::from)?;
        let keys = Recovery::read_keys(&config)?;
        let audit_log = Arc::new(open_audit_log(&config)?);
        let certificates = CertificateExpiry::default();
        let http = open_http(&config, &readiness, &certificates).await?;
        let report_wait = |reason: String| readiness.set(ReadinessState::Joining(reason));
        report_wait("waiting for the object store".to_owned());
        let store = match store {
            Some(store) => store,
            None => storage::open_cluster_store(&config.store, config.zone.as_deref()).await?,
        };
        let (signer, late) = probe_store(&store, &config, identity).await?;
        // Before joining, so that a start changes nothing in the cluster if another process listens at an address.
        let clients = ClientListeners::bind(&config, certificates).await?;
        let segments = Segments::start(store.clone(), config.journal_dir.clone(), config.journal_bytes).await;
        let _reporting = milepost_admin::restore::report_while_starting(&store, &config);
        let JoinedCluster { cluster, rpc, paths, store, archive, writers } =
            join_cluster(&config, &store, segments.0.windows.clone(), late, &clients, &keys, &report_wait).await?;
        warn_of_longer_window(&cluster, &config);
        let shards: Arc<LocalShards> = Arc::default();
        #[cfg(feature = "simulation")]
        let shards = super::SIMULATED_SHARDS.try_with(Arc::clone).unwrap_or(shards);
        let archive = Arc::new(Archive::new(cluster.clone(), shards.clone(), archive, keys, config.clone()));
        let flushes = FlushBudget::new(config.puts_per_second, config.puts_burst);
        let context = BrokerContext {
            journal: Arc::new(Journal::new(cluster.clone(), paths.clone(), store.clone(), segments.0.clone(), flushes)),
            early: Arc::new(EarlyAcks::new(cluster.clone())),
            impairment: Arc::new(ImpairmentMonitor::new(cluster.clone(), shards.clone(), store.clone())),
            direct_reads: DirectReads::new(config.direct_reads, signer, &paths),
            cost: Arc::new(CostLedger::new(&config, store.clone())),
            config,
            cluster,
            shards,
            recovery: Recovery { archive, store, refusal: watch::Sender::default() },
            paths,
            served_bytes: Arc::default(),
            audit_log,
            readiness,
            is_listening: Arc::default(),
        };
        Self::start_services(context, &rpc, writers, segments, clients, http).await
    }

    /// Starts all components, from the shards to the client listeners.
    async fn start_services(
        context: BrokerContext,
        rpc: &RpcService,
        mut writers: BucketWriters,
        segments: RunningSegments,
        clients: ClientListeners,
        http: Option<HttpServer>,
    ) -> Result<BrokerServer, StartError> {
        let BrokerContext { config, cluster, shards, cost, readiness, recovery, .. } = &context;
        let shard_services = ShardServices::new(&context);
        let (in_flight, settled) = (Arc::new(InFlightBarrier::default()), Arc::new(SettledTracker::default()));
        rpc.set_handlers(rpc_handlers(&context, &shard_services, &in_flight, &settled));
        store_first_configs(cluster, config).await;
        let (incoming, entries) = mpsc::channel(INCOMING_QUEUE);
        let (stop, stopping) = watch::channel(false);
        let mut background = vec![tokio::spawn(recovery.clone().run(stop.clone(), readiness.clone()))];
        background.push(tokio::spawn(context.impairment.clone().run()));
        let begun = recovery.begin_shards(&context, &mut writers.store_state).await;
        let end = stop_on_error(begun, cluster, &shard_services, &background).await?;
        background.extend(start_shard_tasks(&context, &shard_services, incoming));
        let claiming = claim_bucket(&context, &shard_services, end, writers, &mut background);
        let claimed = recovery.unless_superseded(claiming).await;
        let owner = stop_on_error(claimed, cluster, &shard_services, &background).await?;

        stop_on_error(check_seeds(&context, &mut background).await, cluster, &shard_services, &background).await?;
        let cache = stop_on_error(open_cache(&context).await, cluster, &shard_services, &background).await?;
        rpc.set_cache(cache.clone());
        background.extend(maintain_bucket(&context, &owner, &shard_services, &cache));
        background.push(tokio::spawn(prefetch(cache.clone(), entries)));

        let write_path = WritePath::start(&context, &owner, cache.clone(), in_flight, settled);
        rpc.set_put_share(write_path.produce.ingest.put_share().clone());
        let uploads = write_path.upload_counters.clone();
        let repairer = start_compaction(&context, &owner, &shard_services, rpc, &cache, uploads, &mut background);
        let (services, mirrors) = api_services(&context, &shard_services, write_path.produce.clone(), &cache, repairer);
        rpc.set_mirrors(&mirrors);
        background.push(tokio::spawn(mirrors.clone().run(write_path.for_mirrors)));
        let (admin, fetch) = (services.admin.clone(), services.fetch.clone());
        background.push(tokio::spawn(admin.advertised_brokers.clone().track_liveness(cluster.clone())));
        let services = Arc::new(services);
        background.push(tokio::spawn(milepost_api::write_dead_letters(services.clone(), stopping.clone())));
        let router = Arc::new(ApiRouter(services));
        let server = KafkaServer::new(router, ServerLimits::from(config), admin.open_clients.clone());
        background.push(start_cost_accounting(&context, &shard_services, &server));
        let cache_metrics = cache.metrics().clone();
        let sources = MetricSources {
            readiness: readiness.clone(),
            config: config.clone(),
            cluster: cluster.clone(),
            shards: shards.clone(),
            cache,
            zonal: recovery.store.class_router().map(|classes| classes.zonal().clone()),
            produce: write_path.produce,
            uploads: write_path.upload_counters,
            put_hedges: write_path.put_hedges,
            server: server.clone(),
            certificates: clients.certificates.clone(),
            groups: shard_services.groups.clone(),
            lifecycle: shard_services.lifecycle_metrics.clone(),
            cost: cost.clone(),
            admin,
        };
        let token_keys = clients.token_keys(config);
        background.push(start_console(sources, fetch, mirrors, token_keys, &context, rpc, http.as_ref()));
        let address = clients.addresses[0];
        let listeners = recovery.unless_superseded(accept_clients(&context, clients, server.clone(), stopping)).await;
        let listeners = stop_on_error(listeners, cluster, &shard_services, &background).await?;
        info!(%address, "accepting clients");
        // No await may follow: the caller must be able to shut down a broker that is ready.
        context.is_listening.store(true, Ordering::Release);
        Ok(BrokerServer {
            address,
            cluster: cluster.clone(),
            lanes: write_path.lanes,
            shard_services,
            shards: shards.clone(),
            stop,
            server,
            listeners,
            uploader: write_path.uploader,
            segments,
            early: context.early.clone(),
            background,
            readiness: readiness.clone(),
            http,
            cache_metrics,
            recovery: recovery.clone(),
        })
    }

    /// The address of the client listener, with the port that was bound if the configured one is 0.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the reason when this broker can no longer work: a replica has failed, or the broker was replaced and its
    /// writes are fenced. The process must then exit, because clients would keep using it, and can be restarted when
    /// the cause is fixed.
    pub async fn failed(&self) -> String {
        tokio::select! {
            reason = self.cluster.node().wait_for_failure() => format!("a replica has failed: {reason}"),
            reason = self.recovery.superseded() => reason.to_owned(),
            reason = self.recovery.refused() => reason,
            () = self.lanes.fenced() => "fenced by a newer epoch of this broker: it was replaced".to_owned(),
        }
    }

    /// The cluster metadata that this broker has applied.
    #[doc(hidden)]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The replicas of this broker.
    #[doc(hidden)]
    pub fn shards(&self) -> &Arc<LocalShards> {
        &self.shards
    }

    #[doc(hidden)]
    pub fn cache_metrics(&self) -> &CacheMetrics {
        &self.cache_metrics
    }

    /// Moves leadership and clients to other brokers, then shuts down in reverse order: the remaining clients are
    /// disconnected after their pending responses, and uploads finish. Only logs the error of [`BrokerServer::stop`].
    pub async fn shut_down(self) {
        if let Err(reason) = self.stop().await {
            error!(reason, "not all acknowledged records are in the bucket");
        }
    }

    /// As [`BrokerServer::shut_down`].
    ///
    /// # Errors
    /// Acknowledged records are not in the bucket. The message says which.
    pub async fn stop(self) -> Result<(), String> {
        self.readiness.set(ReadinessState::Stopping);
        self.recovery.archive_before_stop(&self.cluster).await;
        move_leadership_and_clients(&self.cluster, self.server).await;
        self.shard_services.stop_coordinators();
        let _ = self.stop.send(true);
        // Returns when all pending responses are written. The console also holds the server; when both are gone, ingest
        // is dropped, and the uploader ends after its last commit.
        let _ = self.listeners.await;
        self.http.iter().for_each(HttpServer::detach);
        let deadline = Instant::now() + PUT_TIMEOUT;
        let (_, early) = futures::join!(timeout(PUT_TIMEOUT, self.uploader), self.early.finish(PUT_TIMEOUT));
        let journal = self.segments.0.stop(deadline - Instant::now()).await;
        self.background.iter().for_each(JoinHandle::abort);
        self.cluster.node().shutdown().await;
        if let Some(http) = self.http {
            http.close().await;
        }
        let reasons: Vec<String> = [journal, early].into_iter().filter_map(Result::err).collect();
        if reasons.is_empty() { Ok(()) } else { Err(reasons.join("; ")) }
    }
}

fn rpc_handlers(
    context: &BrokerContext,
    shard_services: &ShardServices,
    in_flight: &Arc<InFlightBarrier>,
    settled: &Arc<SettledTracker>,
) -> RpcHandlers {
    let BrokerContext { config, cluster, shards, served_bytes, cost, recovery, .. } = context;
    RpcHandlers {
        archive: recovery.archive.clone(),
        journal: context.journal.clone(),
        impairment: context.impairment.clone(),
        early: context.early.clone(),
        cluster: cluster.clone(),
        shards: shards.clone(),
        shard_services: shard_services.clone(),
        in_flight: in_flight.clone(),
        settled: settled.clone(),
        served_bytes: served_bytes.clone(),
        cost: cost.clone(),
        state_copies: StateCopies::default(),
        settings: config.settings.clone(),
    }
}

/// Starts the controller, and the tasks that open, close and maintain the shards of this broker.
fn start_shard_tasks(
    context: &BrokerContext,
    services: &ShardServices,
    incoming: mpsc::Sender<IncomingEntry>,
) -> Vec<JoinHandle<()>> {
    let BrokerContext { config, cluster, shards, readiness, is_listening, .. } = context;
    // Short intervals of compaction are used by tests.
    let settle_interval = SETTLE_INTERVAL.min(config.compaction_delay_max);
    let replica = move || ShardReplica::with_incoming(incoming.clone());
    let opening = services.clone();
    let opened = move |shard: Arc<LocalShard>| opening.open(&shard);
    let closing = services.clone();
    let closed = move |shard: ShardId| closing.close(shard);
    vec![
        tokio::spawn(readiness.clone().monitor(cluster.clone(), shards.clone(), is_listening.clone())),
        tokio::spawn(milepost_cluster::controller::run_controller(cluster.clone(), shards.clone())),
        tokio::spawn(milepost_cluster::controller::measure_shard_loads(cluster.clone())),
        tokio::spawn(advance_settled_watermarks(cluster.clone(), shards.clone(), settle_interval)),
        tokio::spawn(milepost_cluster::metadata::record_format_level(cluster.clone(), config.data_dir.clone())),
        #[cfg(feature = "test-format-level")]
        tokio::spawn(super::test_format_level::use_test_formats(
            cluster.clone(),
            shards.clone(),
            services.sequencers.clone(),
        )),
        tokio::spawn(milepost_cluster::controller::remove_former_replicas(cluster.clone())),
        cluster.spawn_with_confirmed_clock(expire_idle_producers(
            cluster.clone(),
            shards.clone(),
            services.sequencers.clone(),
        )),
        tokio::spawn(count_state(cluster.clone(), services.replicas.clone(), services.groups.clone())),
        tokio::spawn(milepost_cluster::controller::reconcile_shards(
            cluster.clone(),
            shards.clone(),
            replica,
            opened,
            closed,
        )),
    ]
}

/// Stops everything that runs already if a step of the start has failed, because the caller may start the broker again in
/// this process.
async fn stop_on_error<T>(
    step: Result<T, StartError>,
    cluster: &Cluster,
    services: &ShardServices,
    background: &[JoinHandle<()>],
) -> Result<T, StartError> {
    if step.is_err() {
        services.stop_coordinators();
        background.iter().for_each(JoinHandle::abort);
        cluster.node().shutdown().await;
    }
    step
}

async fn open_cache(context: &BrokerContext) -> Result<Arc<Cache>, StartError> {
    let BrokerContext { config, cluster, recovery: Recovery { store, .. }, paths, .. } = context;
    let zone_peers = Arc::new(ClusterZonePeers::new(cluster.clone()));
    let cache = Arc::new(Cache::open(store.clone(), paths.clone(), zone_peers, CacheConfig::from(config)).await?);
    cache.connect_journal(&context.journal);
    cache.connect_other_zones(cluster.clone(), store.clone());
    Ok(cache)
}

fn start_cost_accounting(context: &BrokerContext, services: &ShardServices, server: &KafkaServer) -> JoinHandle<()> {
    let garbage_collection = services.lifecycle_metrics.garbage_collection.clone();
    tokio::spawn(context.cost.clone().run(CostSources {
        cluster: context.cluster.clone(),
        shards: context.shards.clone(),
        clients: server.active_clients().clone(),
        unreferenced_bytes: Box::new(move || garbage_collection.bytes_unreferenced.load(Ordering::Relaxed)),
    }))
}

/// The handlers of Kafka requests.
fn api_services(
    context: &BrokerContext,
    shard_services: &ShardServices,
    produce: Arc<ProduceService>,
    cache: &Arc<Cache>,
    repairer: Repairer,
) -> (ApiServices, Arc<Mirrors>) {
    let BrokerContext { config, cluster, shards, served_bytes, .. } = context;
    let replicas = shard_services.replicas.clone();
    let zones = ZoneMapping::from(config);
    let object_access = context.cost.object_access().clone();
    let mut fetch = FetchService::new(
        cluster.clone(),
        replicas.clone(),
        cache.clone(),
        zones,
        served_bytes.clone(),
        object_access.clone(),
    );
    let open_clients = Arc::new(OpenClients::default());
    let reports = Arc::new(milepost_admin::reports::Reports::new(cluster.clone(), open_clients.clone()));
    let mut admin = AdminService::new(
        cluster.clone(),
        shards.clone(),
        replicas.clone(),
        AdminConfig::from(config),
        Arc::new(repairer),
        open_clients,
        reports,
    );
    fetch.direct_reads = context.direct_reads.clone();
    admin.direct_reads = context.direct_reads.clone();
    admin.audit_log = context.audit_log.clone();
    admin.auto_restore = config.auto_restore;
    admin.deleted_topic_retention = config.deleted_topic_retention;
    let leaders = (shard_services.sequencers.clone(), shard_services.groups.clone());
    let mirrors = Arc::new(Mirrors::new(
        config,
        cluster.clone(),
        (shards.clone(), replicas, cache.clone()),
        admin.clone(),
        context.recovery.archive.clone(),
        leaders,
    ));
    admin.mirrors = Some(mirrors.clone());
    let admin = Arc::new(admin);
    let groups = GroupService::new(
        cluster.clone(),
        shards.clone(),
        admin.clone(),
        shard_services.groups.clone(),
        produce.verifier.clone(),
        GroupConfig::from(config),
    );
    let transactions = TransactionService::new(
        cluster.clone(),
        shards.clone(),
        admin.clone(),
        shard_services.transactions.clone(),
        produce.verifier.clone(),
        TransactionConfig::from(config),
    );
    let share = SharePartitionManager::new(cluster.clone(), shards.clone(), cache.clone(), config);
    let (fetch, share) = (Arc::new(fetch), Arc::new(share));
    shard_services.fetch.get_or_init(|| Arc::downgrade(&fetch));
    (ApiServices { produce, fetch, admin, groups, transactions, share, object_access }, mirrors)
}
