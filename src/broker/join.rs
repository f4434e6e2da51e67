use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use milepost_base::config::{Config, HostPort};
use milepost_base::simulated::limit;
use milepost_cluster::archive::{ArchiveBucket, ArchiveKeys};
use milepost_cluster::metadata::{
    Bootstrap, BrokerStart, Cluster, DirectoryIdentity, Incarnation, JoinError, RegistrationError, RegistrationRequest,
    ReportWait, RootStateMachine, raft_dir,
};
use milepost_raft::{NodeError, NodeIdentity, RaftConfig, RaftNode};
use milepost_storage::marker::INCARNATION_FIRST;
use milepost_storage::{FencedStore, ObjectPaths, ObjectStore, PutWindows};
use milepost_types::ROOT_SHARD;
use tracing::{info, warn};

use crate::broker::StartError;
use crate::broker::incarnation::{resolve_identity, unless_superseded};
use crate::broker::internal_port;
use crate::broker::late_store::{LateStore, StoreState};
use crate::broker::listeners::{ClientListeners, resolve};
use crate::broker::seeding::seed_root;
use crate::broker::service::RpcService;
use crate::broker::snapshots::ObjectSnapshotStore;

/// The cluster that this broker has joined and registered with.
pub(super) struct JoinedCluster {
    pub cluster: Cluster,
    /// Responds to other brokers as soon as its handlers are set.
    pub rpc: Arc<RpcService>,
    pub paths: ObjectPaths,
    pub store: Arc<FencedStore>,
    pub archive: ArchiveBucket,
    pub writers: BucketWriters,
}

/// The snapshot writer and the state of the store, until the bucket is claimed.
pub(super) struct BucketWriters {
    pub snapshots: Arc<ObjectSnapshotStore>,
    pub store_state: StoreState,
}

/// Creates the cluster or joins it, starts the Raft node and registers this start of the broker.
///
/// # Errors
/// The bucket or the data directory can't be used, or the cluster rejected this broker.
pub(super) async fn join_cluster(
    config: &Config,
    store: &Arc<dyn ObjectStore>,
    windows: Arc<PutWindows>,
    late: Option<LateStore>,
    clients: &ClientListeners,
    keys: &ArchiveKeys,
    report_wait: ReportWait<'_>,
) -> Result<JoinedCluster, StartError> {
    let listen = resolve("internal_listen", &config.internal_listen).await?;
    let tls = internal_port::open_tls(config, &clients.certificates)?;
    if tls.is_none() && !listen.ip().is_loopback() {
        warn!(address = %listen, "the internal port accepts every caller: set internal_tls");
    }
    let registration = clients.registration(config);
    let seeds: Vec<String> = config.seeds.iter().map(HostPort::to_string).collect();
    let bootstrap = Bootstrap {
        store: &**store,
        store_url: &config.store.to_string(),
        data_dir: &config.data_dir,
        seeds: &seeds,
        registration: &registration,
        cluster_id: config.cluster_id.as_deref(),
        initial_credentials: config.initial_credentials_file.as_deref(),
        tls: tls.as_ref(),
        report_wait,
    };
    report_wait("looking for the cluster in the object store and at the seeds".to_owned());
    let mut seeds = seeds.clone();
    let (mut identity, store_state) = match late {
        Some(late) => (late.identity.clone(), StoreState::Late(late)),
        None => {
            let (identity, marker) = Box::pin(resolve_identity(&bootstrap, store, config)).await?;
            // A seed may not have joined yet.
            if !seeds.contains(&marker.address) {
                seeds.push(marker.address.clone());
            }
            let marker = match Incarnation(identity.incarnation) {
                Incarnation::FIRST => marker,
                _ => bootstrap.read_marker().await?.ok_or(JoinError::NoMarker { found: marker.cluster_id })?,
            };
            (identity, StoreState::Checked(marker))
        }
    };
    let incarnation = Incarnation(identity.incarnation);
    let paths = ObjectPaths::new(&identity.cluster_id, INCARNATION_FIRST)?;
    let fence = paths.of_incarnation(incarnation.0).fence_key();
    let store = Arc::new(FencedStore::new(store.clone(), fence).with_windows(windows));
    store.set_unclaimed(matches!(store_state, StoreState::Late(_)));
    let archive = ArchiveBucket::new(store.clone(), &paths, incarnation);
    let root = Arc::new(RootStateMachine::default());
    let rpc = Arc::new(RpcService::new(root.clone(), incarnation, store.clone()));
    let snapshots =
        Arc::new(ObjectSnapshotStore { store: store.clone(), paths: paths.clone(), owner: OnceLock::new() });
    let raft_config = RaftConfig { tls, ..raft_config(config, listen, &registration, &identity) };
    let node = NodeIdentity { cluster_id: identity.cluster_id.clone(), node_id: identity.node_id };
    report_wait("reading the Raft log".to_owned());
    let raft = RaftNode::start(raft_config, node, snapshots.clone(), rpc.clone()).await?;
    if identity.founder
        && !identity.started
        && incarnation > Incarnation::FIRST
        && let Err(e) = seed_root(&raft, &archive, keys).await
    {
        raft.shutdown().await;
        return Err(e);
    }
    // This must be on disk before the node votes or accepts entries. No group is open yet.
    identity.record_start(&config.data_dir).map_err(JoinError::from)?;
    let initial_credentials = config.initial_credentials_file.as_deref();
    let start = BrokerStart { identity: &identity, registration, seeds: &seeds, initial_credentials, report_wait };
    report_wait("registering with the controller".to_owned());
    let cluster = match unless_superseded(&archive, register(config, &raft, root, start)).await {
        Ok(cluster) => cluster,
        Err(e) => {
            // This node may lead the root shard already, so it transfers leadership first.
            raft.shutdown().await;
            if matches!(e, StartError::Registration(RegistrationError::Rejected(_)) | StartError::Config(_)) {
                identity.undo_start(&config.data_dir).map_err(JoinError::from)?;
            }
            return Err(e);
        }
    };
    if let Err(e) = internal_port::check_peers(config, &cluster) {
        raft.shutdown().await;
        return Err(e);
    }
    info!(node = identity.node_id.0, epoch = cluster.epoch().0, cluster = identity.cluster_id, "broker registered");
    Ok(JoinedCluster { cluster, rpc, paths, store, archive, writers: BucketWriters { snapshots, store_state } })
}

fn raft_config(
    config: &Config,
    listen: SocketAddr,
    registration: &RegistrationRequest,
    identity: &DirectoryIdentity,
) -> RaftConfig {
    let mut raft_config = RaftConfig::new(listen, raft_dir(&config.data_dir));
    raft_config.advertised_address = registration.internal_address.clone();
    // A lost log also lost votes and entries, so the node must not vote again under its id.
    raft_config.log_must_exist = identity.started;
    let election_ms = limit("election_ms", raft_config.election_timeout_min.as_millis() as usize, 320..=600);
    raft_config.election_timeout_min = Duration::from_millis(election_ms as u64);
    raft_config.election_timeout_max = raft_config.election_timeout_min * 4 / 3;
    raft_config.heartbeat_interval = raft_config.heartbeat_interval.min(raft_config.election_timeout_min / 2);
    if let Some(log) = &config.raft_log {
        raft_config.snapshot_entries = log.snapshot_entries;
        raft_config.kept_entries = log.kept_entries;
        raft_config.caught_up_entries = log.caught_up_entries;
    }
    raft_config
}

async fn register(
    config: &Config,
    raft: &RaftNode,
    root: Arc<RootStateMachine>,
    start: BrokerStart<'_>,
) -> Result<Cluster, StartError> {
    let BrokerStart { identity, registration, seeds, .. } = start;
    if identity.start_count > 1 {
        Cluster::check_log_is_current(raft, seeds).await?;
    }
    let registration = Cluster::register_through_seeds(identity, &raft.client(), registration, seeds).await?;
    let start = BrokerStart { registration, ..start };
    let root = raft.open_group(ROOT_SHARD, root).await?;
    // Registration needs this node's replica of the root shard and would never return after it has failed.
    tokio::select! {
        cluster = Cluster::register(raft.clone(), root.clone(), start) => Ok(cluster?),
        error = internal_port::find_other_voter(config, &root, identity.node_id) => Err(error),
        reason = raft.wait_for_failure() => Err(StartError::from(NodeError::Stopped(reason))),
    }
}
