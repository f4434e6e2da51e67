//! Mirrors copy topics from a source, Apache Kafka or Milepost, until they are promoted.
//!
//! - **In**: the responses of the source; [`MirrorRequest`]s of operators.
//! - **Out**: objects and shard entries with the batches; root entries for topics, configs and ACLs; committed offsets;
//!   a [`MirrorsReport`].
//! - **Promises**: batches keep their bytes, and so their offsets. A topic that cannot continue correctly fails, alone, and
//!   stays readable. A copied group offset is not ahead of the copied records. The next controller continues a promotion.
//!   Configs, offsets and ACLs are changed only while the source owns them (`ownership.rs`).
//! - **Never**: changes the source; truncates a copy; takes an address or a secret from a request, or writes one to Raft.
//! - **Limits**: fetched records take a quarter of the memory for requests, in addition to it. [`MIRRORS_MAX`] mirrors.
//!
//! ```text
//! every broker   assignment ─▶ fetcher, one per source leader ─▶ records (pure) ─▶ uploader ─▶ PUT ─▶ shard entry
//! controller     poll ─▶ topics, configs, acls, progress, groups, promotion ─▶ root entries ─▶ writers ─▶ shard entry
//! ```

mod acl_plan;
mod acl_scope;
mod acls;
mod assignment;
mod compare;
mod configs;
mod divergence;
mod fetcher;
mod findings;
mod first_offsets;
mod group_states;
mod groups;
mod late_commits;
mod local_groups;
mod local_offsets;
mod messages;
pub(crate) mod msk_iam;
mod name_pattern;
mod ownership;
mod poll;
mod preview;
mod progress;
mod promotion;
mod recopy;
pub(crate) mod records;
#[cfg(test)]
mod records_test;
mod report;
mod requests;
mod revoked_acls;
mod share_groups;
mod source;
mod source_groups;
mod stale;
mod stored_offsets;
mod topics;
mod trial_fetch;
pub(crate) mod undo;
mod uploader;
mod writers;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use milepost_raft::COMMIT_TIME_MAX;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

pub(crate) use messages::*;
pub(crate) use name_pattern::{GROUPS_OF_TOPICS, NamePattern};
pub(crate) use uploader::ObjectWriter;

use crate::api::AdminService;
use crate::archive::Archive;
use crate::cache::Cache;
use crate::commit::{Sequencers, with_shard};
use crate::config::Config;
use crate::controller::run_while_leading;
use crate::coordinator::group::GroupCoordinators;
use crate::dynamic_config::{ConfigResolver, StaticBrokerConfigs};
use crate::metadata::{Cluster, Mirror, MirrorChange, MirrorTopic, RootEntry, RootState};
use crate::replica::{LeaderCandidates, LocalShards, ReplicaReader};
use crate::rpc::{self, RpcResponse};
use crate::security::Authorizer;
use crate::types::{LeaderEpoch, ShardId, TopicId};
use crate::zone::ZoneMapping;
use findings::Findings;
use source::Source;

const MIRRORS_MAX: usize = 16;
/// For a request to another broker of this cluster.
const CALL_TIMEOUT: Duration = COMMIT_TIME_MAX;
const RESTART_PAUSE: Duration = Duration::from_millis(200);
/// Each has the offsets and ACLs of both clusters in memory.
const CONCURRENT_COMPARISONS: usize = 4;
const CONCURRENT_NAME_LOOKUPS: usize = 16;
/// Also the response of an earlier release to a request that it does not know.
const MALFORMED: &str = "the request is malformed";

/// The mirrors of a broker.
pub(crate) struct Mirrors {
    cluster: Cluster,
    shards: Arc<LocalShards>,
    replicas: Arc<ReplicaReader>,
    admin: AdminService,
    sequencers: Arc<Sequencers>,
    coordinators: Arc<GroupCoordinators>,
    static_configs: StaticBrokerConfigs,
    sources_dir: Option<PathBuf>,
    /// Bytes between the request of a fetch and the commit of its records.
    memory: Arc<Semaphore>,
    memory_bytes: usize,
    object_bytes: usize,
    cache: Arc<Cache>,
    archive: Arc<Archive>,
    undo_plans: undo::Plans,
    findings: Findings,
    authorizer: Authorizer,
    comparisons: Semaphore,
    name_lookups: Semaphore,
    zones: ZoneMapping,
    reservation_log: milepost_raft::LogLimit,
    /// Rounds of group offsets. A mirror may be deleted and created again in one term.
    round_count: AtomicU64,
    /// Of committed batches.
    pub copied_bytes: AtomicU64,
}

impl Mirrors {
    pub fn new(
        config: &Config,
        cluster: Cluster,
        (shards, replicas, cache): (Arc<LocalShards>, Arc<ReplicaReader>, Arc<Cache>),
        admin: AdminService,
        archive: Arc<Archive>,
        (sequencers, coordinators): (Arc<Sequencers>, Arc<GroupCoordinators>),
    ) -> Mirrors {
        let memory_bytes = config.memory_bytes_max / 4;
        Mirrors {
            cluster,
            shards,
            replicas,
            admin,
            sequencers,
            coordinators,
            static_configs: StaticBrokerConfigs::from(config),
            sources_dir: config.mirror_sources_dir.clone(),
            memory: Arc::new(Semaphore::new(memory_bytes)),
            memory_bytes,
            object_bytes: config.object_bytes.min(memory_bytes / 2),
            cache,
            archive,
            undo_plans: undo::Plans::default(),
            authorizer: config.authorizer.clone(),
            comparisons: Semaphore::new(CONCURRENT_COMPARISONS),
            name_lookups: Semaphore::new(CONCURRENT_NAME_LOOKUPS),
            zones: ZoneMapping::from(config),
            reservation_log: milepost_raft::LogLimit::default(),
            findings: Findings::default(),
            round_count: AtomicU64::new(0),
            copied_bytes: AtomicU64::new(0),
        }
    }

    pub async fn run(self: Arc<Self>, writer: ObjectWriter) {
        let (uploads, fetched) = mpsc::unbounded_channel();
        let apply_writers = self.as_controller(|_| self.apply_writers());
        let served_bytes = writer.served_bytes.clone();
        let restores =
            self.as_controller(|_| undo::follow_restores(self.clone(), uploads.clone(), served_bytes.clone()));
        tokio::join!(
            self.upload(Arc::new(writer), fetched),
            apply_writers,
            restores,
            self.follow_mirrors(uploads.clone())
        );
    }

    /// Handles a request of another broker, if this one has started.
    pub async fn handle_request(mirrors: Option<Weak<Mirrors>>, kind: u8, body: Bytes) -> RpcResponse {
        match mirrors.as_ref().and_then(Weak::upgrade) {
            Some(mirrors) if kind == rpc::MIRROR_STATUS => mirrors.handle_status(body).await,
            Some(mirrors) => mirrors.handle_offsets(body).await,
            None => RpcResponse::NotLeader { leader: None },
        }
    }

    /// Runs a task for each mirror, and starts it again if it ends.
    async fn follow_mirrors(self: &Arc<Self>, uploads: uploader::Uploads) {
        let (mut tasks, mut applied) = (JoinSet::new(), self.cluster.root().applied());
        let mut running: BTreeMap<(String, String), AbortHandle> = BTreeMap::new();
        loop {
            let view = self.cluster.view();
            let keys = view.mirrors().map(|(name, mirror)| (name.clone(), mirror.settings.source_cluster_id.clone()));
            let keys: Vec<(String, String)> = keys.collect();
            for ((name, _), task) in running.extract_if(.., |key, task| task.is_finished() || !keys.contains(key)) {
                task.abort();
                self.findings.remove(&name);
            }
            for key in keys {
                running.entry(key).or_insert_with_key(|(name, cluster_id)| {
                    let source = Source::new(self.sources_dir.as_deref(), name, Some(cluster_id));
                    tasks.spawn(self.clone().run_mirror(Arc::new(source), uploads.clone()))
                });
            }
            tokio::select! {
                biased;
                Some(_) = tasks.join_next() => sleep(RESTART_PAUSE).await,
                changed = applied.changed() => if changed.is_err() { return },
            }
        }
    }

    async fn run_mirror(self: Arc<Self>, source: Arc<Source>, uploads: uploader::Uploads) {
        let poll = self.as_controller(|term| poll::Poller::new(&self, &source, term).run());
        tokio::join!(poll, self.assign_partitions(&source, uploads));
    }

    /// Runs a task in each term in which this broker is the controller.
    async fn as_controller<F: Future<Output = ()>>(&self, task: impl Fn(u64) -> F) {
        let mut leadership = self.cluster.root().leadership();
        while let Ok(term) = leadership.wait_for(|leadership| leadership.is_ready).await.map(|now| now.term) {
            run_while_leading(leadership.clone(), term, task(term)).await;
            sleep(RESTART_PAUSE).await;
        }
    }

    /// With connections of its own, for one request.
    fn source_of(&self, name: &str) -> anyhow::Result<(Arc<Mirror>, Source)> {
        let mirror = self.cluster.view().mirror(name).with_context(|| requests::unknown_mirror(name))?.clone();
        let source = Source::new(self.sources_dir.as_deref(), name, Some(&mirror.settings.source_cluster_id));
        Ok((mirror, source))
    }

    async fn change(&self, change: MirrorChange) -> anyhow::Result<()> {
        self.cluster.propose(RootEntry::Mirror(change), CALL_TIMEOUT).await?;
        Ok(())
    }

    async fn update(&self, topics: Vec<(TopicId, MirrorTopic)>) -> anyhow::Result<()> {
        self.change(MirrorChange::Update { topics, epoch_base: LeaderEpoch(0) }).await
    }

    async fn call_leader(&self, shard: ShardId, kind: u8, body: &[u8]) -> anyhow::Result<Bytes> {
        let leader = LeaderCandidates::new(self.cluster.clone(), self.shards.clone(), shard);
        leader.call(kind, with_shard(shard, body), CALL_TIMEOUT).await.map_err(|e| anyhow!("local shard {shard}: {e}"))
    }

    fn resolver<'a>(&'a self, view: &'a RootState) -> ConfigResolver<'a> {
        self.static_configs.resolver(view, self.cluster.broker_id())
    }
}
