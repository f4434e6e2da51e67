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
mod local_cluster;
mod local_groups;
mod local_offsets;
mod messages;
pub mod msk_iam;
mod name_pattern;
mod ownership;
mod poll;
mod preview;
mod progress;
mod promotion;
mod recopy;
pub mod records;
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
pub mod undo;
mod uploader;
mod writers;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use milepost_raft::COMMIT_TIME_MAX;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

pub use messages::*;
pub use name_pattern::{GROUPS_OF_TOPICS, NamePattern};
pub(crate) use uploader::ObjectWriter;

use acls::AclCopier;
use assignment::Copying;
use compare::Comparer;
use findings::Findings;
use local_cluster::LocalCluster;
use local_groups::{GroupClient, GroupHandler};
use local_offsets::LocalLogs;
use milepost_api::AdminService;
use milepost_base::config::Config;
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::archive::Archive;
use milepost_cluster::cache::Cache;
use milepost_cluster::controller::run_while_leading;
use milepost_cluster::dynamic_config::StaticBrokerConfigs;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::{LocalShards, ReplicaReader};
use milepost_cluster::zone::ZoneMapping;
use milepost_coordinator::group::GroupCoordinators;
use milepost_records::commit::Sequencers;
use poll::PollContext;
use report::Reporter;
use requests::Commands;
use source::{Source, Sources};
use topics::Reservations;
use undo::Restores;
use uploader::CopyUploader;
use writers::Writers;

const MIRRORS_MAX: usize = 16;
/// For a request to another broker of this cluster.
const CALL_TIMEOUT: Duration = COMMIT_TIME_MAX;
const RESTART_PAUSE: Duration = Duration::from_millis(200);
/// Each has the offsets and ACLs of both clusters in memory.
const CONCURRENT_COMPARISONS: usize = 4;
const CONCURRENT_NAME_LOOKUPS: usize = 16;
const MALFORMED: &str = "the request is malformed";

/// The mirrors of a broker. Runs the tasks of the parts, and routes requests to them.
pub struct Mirrors {
    cluster: Cluster,
    archive: Arc<Archive>,
    findings: Arc<Findings>,
    sources: Arc<Sources>,
    copying: Arc<Copying>,
    uploader: CopyUploader,
    polling: PollContext,
    writers: Writers,
    group_handler: GroupHandler,
    commands: Commands,
    reservations: Arc<Reservations>,
    acls: Arc<AclCopier>,
    pub reporter: Arc<Reporter>,
    /// Of committed batches.
    pub copied_bytes: Arc<AtomicU64>,
}

impl Mirrors {
    #[expect(clippy::too_many_lines, reason = "it only connects the parts")]
    pub fn new(
        config: &Config,
        cluster: Cluster,
        (shards, replicas, cache): (Arc<LocalShards>, Arc<ReplicaReader>, Arc<Cache>),
        admin: AdminService,
        archive: Arc<Archive>,
        (sequencers, coordinators): (Arc<Sequencers>, Arc<GroupCoordinators>),
    ) -> Mirrors {
        let memory_bytes = config.memory_bytes_max / 4;
        let object_bytes = config.object_bytes.min(memory_bytes / 2);
        let admin = Arc::new(admin);
        let findings = Arc::new(Findings::default());
        let copied_bytes = Arc::new(AtomicU64::new(0));
        let zones = ZoneMapping::from(config);
        let static_configs = StaticBrokerConfigs::from(config);
        let local = Arc::new(LocalCluster { cluster: cluster.clone(), shards: shards.clone(), static_configs });
        let logs = Arc::new(LocalLogs { replicas, cache });
        let directory = config.mirror_sources_dir.clone();
        let sources = Arc::new(Sources { cluster: cluster.clone(), directory, zones: zones.clone() });
        let groups = Arc::new(GroupClient { local: local.clone(), admin: admin.clone() });
        let authorizer = config.authorizer.clone();
        let acls = Arc::new(AclCopier { local: local.clone(), admin: admin.clone(), authorizer });
        let reporter =
            Arc::new(Reporter { cluster: cluster.clone(), sources: sources.clone(), findings: findings.clone() });
        let reservations = Arc::new(Reservations {
            cluster: cluster.clone(),
            sources: sources.clone(),
            name_lookups: Semaphore::new(CONCURRENT_NAME_LOOKUPS),
            reservation_log: milepost_raft::LogLimit::default(),
        });
        let commands = Commands {
            local: local.clone(),
            admin: admin.clone(),
            sources: sources.clone(),
            groups: groups.clone(),
            acls: acls.clone(),
            reporter: reporter.clone(),
            comparer: Comparer {
                local: local.clone(),
                sources: sources.clone(),
                groups: groups.clone(),
                acls: acls.clone(),
                comparisons: Semaphore::new(CONCURRENT_COMPARISONS),
            },
            restores: Restores {
                local: local.clone(),
                logs: logs.clone(),
                admin: admin.clone(),
                archive: archive.clone(),
                plans: undo::Plans::default(),
                reservations: reservations.clone(),
                reporter: reporter.clone(),
            },
        };
        let copying = Arc::new(Copying {
            local: local.clone(),
            logs: logs.clone(),
            findings: findings.clone(),
            zones,
            memory: Arc::new(Semaphore::new(memory_bytes)),
            memory_bytes,
        });
        let uploader = CopyUploader {
            local: local.clone(),
            findings: findings.clone(),
            object_bytes,
            copied_bytes: copied_bytes.clone(),
        };
        let writers = Writers { local: local.clone(), findings: findings.clone() };
        let round_count = AtomicU64::new(0);
        let polling = PollContext {
            local,
            logs,
            admin,
            sources: sources.clone(),
            groups,
            acls: acls.clone(),
            findings: findings.clone(),
            round_count,
        };
        let group_handler = GroupHandler { cluster: cluster.clone(), shards, sequencers, coordinators };
        Mirrors {
            cluster,
            archive,
            findings,
            sources,
            copying,
            uploader,
            polling,
            writers,
            group_handler,
            commands,
            reservations,
            acls,
            reporter,
            copied_bytes,
        }
    }

    pub async fn run(self: Arc<Self>, writer: ObjectWriter) {
        let (uploads, fetched) = mpsc::unbounded_channel();
        let apply_writers = self.as_controller(|_| self.writers.apply_writers());
        let served_bytes = writer.served_bytes.clone();
        let restores = self.as_controller(|_| {
            undo::follow_restores(self.copying.clone(), self.archive.clone(), uploads.clone(), served_bytes.clone())
        });
        tokio::join!(
            self.uploader.upload(Arc::new(writer), fetched),
            apply_writers,
            restores,
            self.follow_mirrors(uploads.clone())
        );
    }

    /// Handles a request of another broker, if this one has started.
    pub async fn handle_request(mirrors: Option<Weak<Mirrors>>, kind: u8, body: Bytes) -> RpcResponse {
        match mirrors.as_ref().and_then(Weak::upgrade) {
            Some(mirrors) if kind == rpc::MIRROR_STATUS => mirrors.reporter.handle_status(body).await,
            Some(mirrors) => mirrors.group_handler.handle_offsets(body).await,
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
                    let source = self.sources.open(name, Some(cluster_id));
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
        let poll = self.as_controller(|term| poll::Poller::new(&self.polling, &source, term).run());
        tokio::join!(poll, self.copying.assign_partitions(&source, uploads));
    }

    /// Runs a task in each term in which this broker is the controller.
    async fn as_controller<F: Future<Output = ()>>(&self, task: impl Fn(u64) -> F) {
        let mut leadership = self.cluster.root().leadership();
        while let Ok(term) = leadership.wait_for(|leadership| leadership.is_ready).await.map(|now| now.term) {
            run_while_leading(leadership.clone(), term, task(term)).await;
            sleep(RESTART_PAUSE).await;
        }
    }
}
