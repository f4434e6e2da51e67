use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use milepost_admin::console::HistoryRecorder;
use milepost_admin::mirror::Mirrors;
use milepost_admin::status;
use milepost_base::config::EffectiveSetting;
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::archive::Archive;
use milepost_cluster::cache::Cache;
use milepost_cluster::controller::{PUT_SHARE_VALID, ServedBytes, assigned_put_share, handle_topic_share_groups};
use milepost_cluster::cost::CostLedger;
use milepost_cluster::impairment::{ImpairmentMonitor, VITALS_REQUEST, WITNESS_REQUEST};
use milepost_cluster::journal::Journal;
use milepost_cluster::metadata::{Cluster, Incarnation, RELEASE, RootStateMachine, Stamp};
use milepost_cluster::replica::{
    LocalShards, StateCopies, handle_follow_request, handle_read_index, handle_replica_query,
};
use milepost_coordinator::transaction::handle_verify;
use milepost_raft::{Caller, PeerIdentity, Service};
use milepost_records::commit::{
    InFlightBarrier, SettledTracker, handle_slots_request, handle_store_transaction, split_shard,
};
use milepost_records::ingest::EarlyAcks;
use milepost_records::ingest::PutShare;
use milepost_records::lifecycle::{JobRunner, handle_referenced_objects, handle_settled_watermark};
use milepost_storage::FencedStore;
use milepost_types::{BrokerId, ROOT_SHARD};

use crate::broker::shard_services::ShardServices;

/// Handles requests of other brokers. Until this broker is registered, it responds with [`RpcResponse::NotLeader`].
pub(super) struct RpcService {
    root: Arc<RootStateMachine>,
    incarnation: Incarnation,
    store: Arc<FencedStore>,
    handlers: OnceLock<RpcHandlers>,
    cache: OnceLock<Arc<Cache>>,
    job_runner: OnceLock<Weak<JobRunner>>,
    mirrors: OnceLock<Weak<Mirrors>>,
    put_share: OnceLock<PutShare>,
    history: OnceLock<Arc<HistoryRecorder>>,
}

pub(super) struct RpcHandlers {
    pub archive: Arc<Archive>,
    pub journal: Arc<Journal>,
    pub early: Arc<EarlyAcks>,
    pub impairment: Arc<ImpairmentMonitor>,
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub shard_services: ShardServices,
    /// Accepted batches that are still waiting for their commit result.
    pub in_flight: Arc<InFlightBarrier>,
    pub settled: Arc<SettledTracker>,
    pub served_bytes: Arc<ServedBytes>,
    pub cost: Arc<CostLedger>,
    pub state_copies: StateCopies,
    pub settings: Vec<EffectiveSetting>,
}

impl RpcService {
    pub fn new(root: Arc<RootStateMachine>, incarnation: Incarnation, store: Arc<FencedStore>) -> RpcService {
        RpcService {
            incarnation,
            store,
            root,
            handlers: OnceLock::new(),
            cache: OnceLock::new(),
            job_runner: OnceLock::new(),
            mirrors: OnceLock::new(),
            put_share: OnceLock::new(),
            history: OnceLock::new(),
        }
    }

    pub fn set_handlers(&self, handlers: RpcHandlers) {
        if self.handlers.set(handlers).is_err() {
            tracing::error!("request handlers were set twice");
        }
    }

    /// From now on, this broker reports its load.
    pub fn set_put_share(&self, put_share: PutShare) {
        if self.put_share.set(put_share).is_err() {
            tracing::error!("the share of PUT requests was set twice");
        }
    }

    /// From now on, the consoles of all brokers include this broker.
    pub fn set_history(&self, history: Arc<HistoryRecorder>) {
        if self.history.set(history).is_err() {
            tracing::error!("the history was set twice");
        }
    }

    /// From now on, this broker runs compaction jobs for others.
    pub fn set_job_runner(&self, runner: &Arc<JobRunner>) {
        self.job_runner.get_or_init(|| Arc::downgrade(runner));
    }

    pub fn set_mirrors(&self, mirrors: &Arc<Mirrors>) {
        self.mirrors.get_or_init(|| Arc::downgrade(mirrors));
    }

    /// From now on, other brokers of the zone may read from this broker's cache.
    pub fn set_cache(&self, cache: Arc<Cache>) {
        if self.cache.set(cache).is_err() {
            tracing::error!("the cache was set twice");
        }
    }
}

const NOT_LEADER: RpcResponse = RpcResponse::NotLeader { leader: None };

impl Service for RpcService {
    /// Requests that must keep their order are enqueued before the future is returned, because the frames of a
    /// connection arrive in order.
    fn call(&self, caller: Caller, kind: u8, body: Bytes) -> BoxFuture<'static, Bytes> {
        if rpc::min_level(kind).is_none() {
            let reason = format!("release {RELEASE} does not support requests of kind {kind}");
            return ready(RpcResponse::Rejected(reason).encode()).boxed();
        }
        if !rpc::is_allowed(caller.identity, kind) {
            let reason = format!("the caller may not send requests of kind {}", rpc::kind_name(kind));
            return ready(RpcResponse::Rejected(reason).encode()).boxed();
        }
        let Some(handlers) = self.handlers.get() else { return ready(NOT_LEADER.encode()).boxed() };
        if let Some((_, kind)) = rpc::STAMPED.into_iter().find(|(stamped, _)| *stamped == kind) {
            let refusal = match Stamp::split(body) {
                // The sender repeats the request here when it has caught up.
                Ok((stamp, _)) if !self.root.accepts(stamp) => {
                    RpcResponse::NotLeader { leader: Some(handlers.cluster.node_id()) }
                }
                Ok((stamp, body)) if kind == rpc::COMMIT => return handlers.call_shard(kind, body, Some(stamp)),
                Ok((_, body)) => return self.call(caller, kind, body),
                Err(e) => RpcResponse::Rejected(e.to_string()),
            };
            return ready(refusal.encode()).boxed();
        }
        match kind {
            // Brokers of the next incarnation may have this one as a seed.
            rpc::JOIN | rpc::FIND_ROOT_LEADER if self.store.is_fenced() => ready(NOT_LEADER.encode()).boxed(),
            rpc::ARCHIVE_ROUND..=rpc::ARCHIVE_STATUS => {
                handlers.archive.clone().handle_request(kind, body).map(|response| response.encode()).boxed()
            }
            rpc::JOURNAL_APPEND..=rpc::JOURNAL_RELEASE => {
                encoded(handlers.journal.clone().handle_request(caller.node, kind, body))
            }
            rpc::DRAIN_EARLY => encoded(handlers.early.clone().handle_drain(body)),
            rpc::READ_OBJECT => {
                let cache = self.cache.get().cloned();
                async move {
                    let Some(cache) = cache else { return NOT_LEADER.encode() };
                    cache.handle_read(caller.node, body).await
                }
                .boxed()
            }
            rpc::COMPACT => match self.job_runner.get().and_then(Weak::upgrade) {
                Some(runner) => runner.handle_request(body).map(|response| response.encode()).boxed(),
                None => ready(NOT_LEADER.encode()).boxed(),
            },
            rpc::MIRROR_STATUS | rpc::MIRROR_OFFSETS => {
                encoded(Mirrors::handle_request(self.mirrors.get().cloned(), kind, body))
            }
            rpc::PROPOSE_ROOT_ENTRY => {
                let cluster = handlers.cluster.clone();
                async move { cluster.handle_root_entry(caller.identity, body).await.encode() }.boxed()
            }
            rpc::BROKER_STATUS => ready(handlers.status(caller, &body, self.cache.get()).encode()).boxed(),
            rpc::BROKER_SETTINGS => ready(status::encode_response(&handlers.settings).encode()).boxed(),
            rpc::COST_REPORT => {
                // Waits while the ledger reads the counters of all sockets.
                let cost = handlers.cost.clone();
                let report = milepost_base::runtime::spawn_blocking(move || cost.handle_report());
                async move { report.await.unwrap_or(RpcResponse::OutcomeUnknown).encode() }.boxed()
            }
            rpc::CONSOLE_HISTORY => match self.history.get() {
                Some(history) => history.clone().handle_request(body).map(|response| response.encode()).boxed(),
                None => ready(NOT_LEADER.encode()).boxed(),
            },
            rpc::REPORT_LOAD => {
                let Some(put_share) = self.put_share.get() else { return ready(NOT_LEADER.encode()).boxed() };
                if let Some(per_second) = assigned_put_share(&body) {
                    put_share.set(per_second, PUT_SHARE_VALID);
                }
                ready(handlers.served_bytes.report(put_share.configured_per_second()).encode()).boxed()
            }
            rpc::DRAIN_IN_FLIGHT => encoded(handlers.in_flight.drain().map(|()| RpcResponse::Done(Bytes::new()))),
            rpc::SETTLED_WATERMARK => {
                ready(handle_settled_watermark(&handlers.cluster, &handlers.settled).encode()).boxed()
            }
            rpc::DESCRIBE_QUORUM => ready(handlers.cluster.handle_describe_quorum().encode()).boxed(),
            rpc::JOIN => {
                let cluster = handlers.cluster.clone();
                async move { cluster.handle_join(caller.identity, body).await.encode() }.boxed()
            }
            rpc::FIND_ROOT_LEADER => ready(handlers.cluster.handle_find_root_leader().encode()).boxed(),
            #[cfg(feature = "test-format-level")]
            rpc::TEST => ready(RpcResponse::Done(body).encode()).boxed(),
            _ => handlers.call_shard(kind, body, None),
        }
    }

    fn may_send(&self, kind: u8) -> bool {
        rpc::min_level(kind).is_some_and(|level| level.is_first() || level <= self.root.view().format_level())
    }

    /// A broker cannot use a node id that the root shard has issued to another one.
    fn accepts(&self, caller: Caller) -> bool {
        if caller.node.0 != 0 && Incarnation::of_node(caller.node) != self.incarnation {
            return false;
        }
        let PeerIdentity::Member(broker) = caller.identity else { return true };
        self.root.view().broker_by_node(caller.node).is_none_or(|owner| owner.id == BrokerId(broker))
    }
}

impl RpcHandlers {
    fn status(&self, caller: Caller, body: &[u8], cache: Option<&Arc<Cache>>) -> RpcResponse {
        let lifecycle = &self.shard_services.lifecycle_metrics;
        match body {
            VITALS_REQUEST => self.impairment.handle_request(),
            WITNESS_REQUEST => self.impairment.handle_witness_request(caller.node),
            _ => {
                status::handle_broker_status(&self.cluster, &self.shards, cache.map(|cache| cache.metrics()), lifecycle)
            }
        }
    }

    fn call_shard(&self, kind: u8, body: Bytes, stamp: Option<Stamp>) -> BoxFuture<'static, Bytes> {
        let (id, body) = match split_shard(body) {
            Ok(split) => split,
            Err(e) => return ready(RpcResponse::Rejected(e.to_string()).encode()).boxed(),
        };
        if (kind, id) == (rpc::REPLICA_SNAPSHOT, ROOT_SHARD) {
            let (copies, root) = (self.state_copies.clone(), self.cluster.root().clone());
            return async move { copies.handle_request(&root, &body).await.encode() }.boxed();
        }
        let Some(shard) = self.shards.get(id) else { return ready(NOT_LEADER.encode()).boxed() };
        match kind {
            rpc::COMMIT => await_response(self.shard_services.sequencers.commit(id, body, stamp)),
            rpc::PROPOSE_SHARD_ENTRY => await_response(self.shard_services.sequencers.propose(id, body)),
            rpc::READ_INDEX => async move { handle_read_index(&shard).await.encode() }.boxed(),
            rpc::SLOTS => ready(handle_slots_request(&shard, &body).encode()).boxed(),
            rpc::REPLICA_SNAPSHOT => {
                let copies = self.state_copies.clone();
                async move { copies.handle_request(&shard.group, &body).await.encode() }.boxed()
            }
            rpc::AWAIT_HELD_BATCHES => {
                let sequencers = self.shard_services.sequencers.clone();
                let cluster = self.cluster.clone();
                async move { sequencers.wait_for_held(&shard, &cluster, body).await.encode() }.boxed()
            }
            rpc::REFERENCED_OBJECTS => {
                let unpublished = self.shard_services.unpublished_objects.clone();
                async move { handle_referenced_objects(&shard, &unpublished).await.encode() }.boxed()
            }
            rpc::TOPIC_STATUS | rpc::SHARD_GROUPS | rpc::SHARD_LAG | rpc::SHARD_TOPICS => {
                let groups = self.shard_services.groups.clone();
                async move { status::handle_shard_request(kind, shard, &groups, body).await.encode() }.boxed()
            }
            rpc::ELECT_LEADER => {
                let cluster = self.cluster.clone();
                async move { milepost_cluster::controller::handle_elect_leader(&cluster, &shard, &body).await.encode() }
                    .boxed()
            }
            rpc::DELETE_RECORDS => {
                let sequencers = self.shard_services.sequencers.clone();
                async move { sequencers.delete_records(&shard, body).await.encode() }.boxed()
            }
            rpc::WRITE_TXN_MARKERS => {
                let sequencers = self.shard_services.sequencers.clone();
                let cluster = self.cluster.clone();
                async move { sequencers.write_txn_markers(&shard, &cluster, body).await.encode() }.boxed()
            }
            rpc::STORE_TRANSACTION => {
                let (cluster, journal) = (self.cluster.clone(), self.journal.clone());
                encoded(async move { handle_store_transaction(&cluster, &journal, &shard, &body).await })
            }
            rpc::VERIFY_TRANSACTION => {
                let transactions = self.shard_services.transactions.clone();
                async move { handle_verify(&transactions, &shard, body).await.encode() }.boxed()
            }
            rpc::SHARE_GROUP => {
                let leaders = self.shard_services.share_partitions.clone();
                async move { leaders.handle_request(&shard, body).await.encode() }.boxed()
            }
            rpc::TOPIC_SHARE_GROUPS => {
                let node = self.cluster.node().clone();
                encoded(async move { handle_topic_share_groups(&node, &shard, &body).await })
            }
            rpc::GROUP_RECORDS => {
                let groups = self.shard_services.groups.clone();
                encoded(async move { groups.handle_records_request(&shard, body).await })
            }
            rpc::QUERY_REPLICA => {
                let node = self.cluster.node().clone();
                async move { handle_replica_query(&node, &shard, body).await.encode() }.boxed()
            }
            rpc::FOLLOW_REPLICA => async move { handle_follow_request(&shard, body).await.encode() }.boxed(),
            _ => ready(RpcResponse::Rejected(format!("unknown request kind {kind}")).encode()).boxed(),
        }
    }
}

fn encoded(response: impl Future<Output = RpcResponse> + Send + 'static) -> BoxFuture<'static, Bytes> {
    response.map(|response| response.encode()).boxed()
}

fn await_response(response: tokio::sync::oneshot::Receiver<RpcResponse>) -> BoxFuture<'static, Bytes> {
    async move { response.await.unwrap_or(RpcResponse::OutcomeUnknown).encode() }.boxed()
}
