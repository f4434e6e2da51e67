use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use milepost_base::rpc::{self, RpcResponse};
use milepost_raft::{NodeId, RaftNode};
use milepost_types::{LeaderEpoch, Offset, Partition, ShardId, TopicId};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::debug;

use crate::metadata::Cluster;
use crate::replica::LeaderCandidates;
use crate::replica::local_shards::ReadableShard;
use crate::replica::query::{self, PartitionQuery, QueryError, QueryKind, QueryResponses};
use crate::replica::remote_replicas::{Floors, RemoteReplicas};
use crate::replica::subscription::{Subscription, Subscriptions};
use crate::replica::wire::{self, ReadMode};
use crate::replica::{ChangeWaiter, ChangedPartitions, LocalShard, LocalShards, ReaderLocation, ShardReplica, local};

/// Timeout of a remote query, in addition to the time that it waits for data.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for linearizable queries, which contact the shard's leader first.
const LINEARIZABLE_TIMEOUT: Duration = Duration::from_secs(6);
/// Maximum wait of one remote query, so that a dead replica is noticed.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// A replica that has not applied `floor` after this time rejects the query.
const FLOOR_WAIT_MAX: Duration = Duration::from_millis(500);
/// A subscription that is further behind is not waited for.
const SUBSCRIPTION_LAG_MAX: Duration = Duration::from_millis(200);
/// Reads continue while a shard has no leader.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Limit of waiting remote queries: a quarter of the requests that a broker accepts from another one.
const WAITING_MAX: usize = 256;

/// Reads partitions of any shard: from a replica on this broker, or else from another broker.
pub struct ReplicaReader {
    cluster: Cluster,
    shards: Arc<LocalShards>,
    /// Reads from one source never return older state than earlier ones from another source.
    floors: Floors,
    remote: Arc<RemoteReplicas>,
    subscriptions: Subscriptions,
    waiting: Semaphore,
    /// Counts the queries of [`ReplicaReader::wait_for_data`].
    pub lookups: AtomicU64,
}

/// A shard with partitions that a reader watches.
#[derive(Debug)]
pub struct WatchedShard {
    shard: ShardId,
    source: Source,
}

impl WatchedShard {
    pub fn has_source_of(&self, other: &WatchedShard) -> bool {
        match (&self.source, &other.source) {
            (Source::Replica(a), Source::Replica(b)) => a.ptr_eq(b),
            (Source::Subscription(a), Source::Subscription(b)) => a.ptr_eq(b),
            _ => false,
        }
    }
}

/// Weak, so that idle readers keep no replica in memory that has moved away.
#[derive(Debug)]
enum Source {
    Replica(Weak<LocalShard>),
    Subscription(Weak<Subscription>),
}

impl ReplicaReader {
    pub fn new(cluster: Cluster, shards: Arc<LocalShards>) -> Self {
        let remote = Arc::new(RemoteReplicas::new(cluster.clone()));
        ReplicaReader {
            cluster,
            shards,
            floors: Floors::default(),
            subscriptions: Subscriptions::new(remote.clone()),
            remote,
            waiting: Semaphore::new(WAITING_MAX),
            lookups: AtomicU64::new(0),
        }
    }

    /// Copies of the states that this broker has in memory: those of its replicas and of its subscriptions.
    pub fn states(&self) -> Vec<milepost_shard::ShardState> {
        let replicas = self.shards.all().into_iter().map(|shard| shard.replica().applied().1);
        replicas.chain(self.subscriptions.all().into_iter().map(|copy| copy.replica().applied().1)).collect()
    }

    pub fn leader(&self, shard: ShardId) -> LeaderCandidates {
        LeaderCandidates::new(self.cluster.clone(), self.shards.clone(), shard)
    }

    /// Runs linearizable queries on one shard: they see everything committed before the call.
    pub async fn query(&self, shard: ShardId, queries: &[PartitionQuery]) -> QueryResponses {
        let responses = match self.local_replica(shard) {
            Some(open) => {
                let responses = local::query(self.cluster.node(), &*open, queries, ReaderLocation::Local).await;
                self.floors.raise(shard, open.applied());
                responses
            }
            None => self.query_remote(shard, queries, ReadMode::Linearizable, Duration::ZERO).await,
        };
        responses.unwrap_or_else(|e| all_failed(queries, e))
    }

    /// Lets later reads of these shards see everything committed before the call, unless that takes [`CATCH_UP_TIME_MAX`].
    pub async fn catch_up(&self, shards: BTreeSet<ShardId>) {
        // Any linearizable query raises the floor.
        let partition = Partition { topic: TopicId::ZERO, index: 0 };
        let kind = QueryKind::Fetch { offset: Offset(0), bytes_max: 0 };
        let query = [PartitionQuery { partition, client_epoch: LeaderEpoch(-1), read_committed: false, kind }];
        _ = timeout(CATCH_UP_TIME_MAX, join_all(shards.into_iter().map(|shard| self.query(shard, &query)))).await;
    }

    /// Reads applied state. Returns when there are `bytes_min` bytes, an error, or at the deadline. Never returns older
    /// state than an earlier call on this broker.
    pub async fn wait_for_data(
        &self,
        shard: ShardId,
        queries: &[PartitionQuery],
        bytes_min: usize,
        deadline: Instant,
    ) -> QueryResponses {
        self.lookups.fetch_add(queries.len() as u64, Relaxed);
        if let Some(open) = self.local_replica(shard) {
            return self.wait_for_local_data(&*open, queries, bytes_min, deadline).await;
        }
        // Other reads, such as those of Metadata, include shards without readers here.
        if bytes_min > 0 {
            self.subscriptions.start_or_renew(shard);
        }
        if let Some(copy) = self.subscription(shard).await {
            return self.wait_for_local_data(&*copy, queries, bytes_min, deadline).await;
        }
        let responses = self.wait_for_remote_data(shard, queries, bytes_min, deadline).await;
        responses.unwrap_or_else(|e| all_failed(queries, e))
    }

    async fn wait_for_local_data(
        &self,
        shard: &impl ReadableShard,
        queries: &[PartitionQuery],
        bytes_min: usize,
        deadline: Instant,
    ) -> QueryResponses {
        let node = self.cluster.node();
        let responses = local::wait_for_data(node, shard, queries, bytes_min, deadline, ReaderLocation::Local).await;
        self.floors.raise(shard.id(), shard.applied());
        responses
    }

    /// Wakes `waiter` when one of these partitions changes. `None` if this broker has no state with all of them that can serve
    /// reads.
    pub fn watch(&self, shard: ShardId, partitions: &[Partition], waiter: &ChangeWaiter) -> Option<WatchedShard> {
        self.register(shard, |replica| local::wake_on_change(replica, partitions, waiter, ReaderLocation::Local))
    }

    /// Like [`ReplicaReader::watch`], for a reader that must know which partitions have changed.
    pub fn report_changes(
        &self,
        shard: ShardId,
        partitions: &[Partition],
        changed: &ChangedPartitions,
    ) -> Option<WatchedShard> {
        let mut chunks = partitions.chunks(local::QUERIES_PER_LOCK);
        self.register(shard, |replica| chunks.all(|partitions| replica.report_changes(partitions, changed)))
    }

    fn register(&self, shard: ShardId, add_all: impl FnOnce(&ShardReplica) -> bool) -> Option<WatchedShard> {
        let (source, has_all, applied) = match self.local_replica(shard) {
            Some(open) => (Source::Replica(Arc::downgrade(&open)), add_all(open.replica()), open.applied()),
            None => {
                let copy = self.current_subscription(shard)?;
                (Source::Subscription(Arc::downgrade(&copy)), add_all(copy.replica()), copy.applied())
            }
        };
        // So the next read does not use older state from another source.
        self.floors.raise(shard, applied);
        has_all.then_some(WatchedShard { shard, source })
    }

    /// Whether reads would still use the watched state.
    pub fn is_watched(&self, watched: &WatchedShard) -> bool {
        let replica = self.local_replica(watched.shard);
        match &watched.source {
            Source::Replica(watched) => replica.is_some_and(|open| std::ptr::eq(watched.as_ptr(), Arc::as_ptr(&open))),
            Source::Subscription(copy) => {
                self.subscriptions.start_or_renew(watched.shard);
                let current = self.current_subscription(watched.shard);
                replica.is_none() && current.is_some_and(|current| std::ptr::eq(copy.as_ptr(), Arc::as_ptr(&current)))
            }
        }
    }

    /// The subscription to a shard, if it can serve reads without waiting.
    fn current_subscription(&self, shard: ShardId) -> Option<Arc<Subscription>> {
        let floor = self.floors.get(shard)?;
        self.subscriptions.get(shard).filter(|copy| copy.can_serve_reads() && copy.applied() >= floor)
    }

    /// The replica on this broker, if it can serve reads.
    fn local_replica(&self, shard: ShardId) -> Option<Arc<LocalShard>> {
        let open = self.shards.get(shard).filter(|open| open.can_serve_reads())?;
        let floor = self.floors.get(shard).unwrap_or(0);
        (open.applied() >= floor).then_some(open)
    }

    /// The subscription to a shard, if it can serve reads. Before the first other read it cannot: this broker may have
    /// returned newer state before its restart.
    async fn subscription(&self, shard: ShardId) -> Option<Arc<Subscription>> {
        let copy = self.subscriptions.get(shard).filter(|copy| copy.can_serve_reads())?;
        let floor = self.floors.get(shard)?;
        (copy.applied() >= floor || copy.wait_applied(floor, SUBSCRIPTION_LAG_MAX).await).then_some(copy)
    }

    async fn wait_for_remote_data(
        &self,
        shard: ShardId,
        queries: &[PartitionQuery],
        bytes_min: usize,
        deadline: Instant,
    ) -> Result<QueryResponses, QueryError> {
        let mut responses = match self.floors.get(shard) {
            Some(floor) => {
                let mode = ReadMode::Applied { floor, bytes_min, wait_ms: 0 };
                self.query_remote(shard, queries, mode, Duration::ZERO).await?
            }
            // Before its restart, this broker may have returned everything that was committed then.
            None => self.query_remote(shard, queries, ReadMode::Linearizable, Duration::ZERO).await?,
        };
        while !query::is_complete(&responses, bytes_min) && Instant::now() < deadline {
            let permit = timeout_at(deadline, self.waiting.acquire()).await;
            let Ok(_permit) = permit else { break };
            let wait = WAIT_MAX.min(deadline.saturating_duration_since(Instant::now()));
            let floor = self.floors.get(shard).unwrap_or(0);
            let mode = ReadMode::Applied { floor, bytes_min, wait_ms: wait.as_millis() as u64 };
            responses = self.query_remote(shard, queries, mode, wait).await?;
        }
        Ok(responses)
    }

    /// Sends the queries to other brokers until all have a response.
    async fn query_remote(
        &self,
        shard: ShardId,
        queries: &[PartitionQuery],
        mode: ReadMode,
        wait: Duration,
    ) -> Result<QueryResponses, QueryError> {
        let mut responses = self.query_any_replica(shard, queries, mode, wait).await?;
        while responses.len() < queries.len() {
            let mode = match mode {
                ReadMode::Linearizable => mode,
                // The floor includes the responses so far.
                ReadMode::Applied { floor, bytes_min, .. } => {
                    ReadMode::Applied { floor: self.floors.get(shard).unwrap_or(floor), bytes_min, wait_ms: 0 }
                }
            };
            let missing = &queries[responses.len()..];
            responses.extend(self.query_any_replica(shard, missing, mode, Duration::ZERO).await?);
        }
        Ok(responses)
    }

    /// Queries one replica after another until one responds. Returns responses to the first queries, at least one.
    async fn query_any_replica(
        &self,
        shard: ShardId,
        queries: &[PartitionQuery],
        mode: ReadMode,
        wait: Duration,
    ) -> Result<QueryResponses, QueryError> {
        let body = wire::encode_queries(shard, mode, queries);
        let response_timeout = if mode == ReadMode::Linearizable { LINEARIZABLE_TIMEOUT } else { RESPONSE_TIMEOUT };
        let attempt_timeout = wait + response_timeout;
        let deadline = Instant::now() + attempt_timeout + RESPONSE_TIMEOUT;
        loop {
            let nodes = self.remote.nodes(shard);
            for node in &nodes {
                let timeout = attempt_timeout.min(deadline.saturating_duration_since(Instant::now()));
                if timeout.is_zero() {
                    return Err(QueryError::Unavailable);
                }
                match self.call(*node, queries, body.clone(), timeout).await {
                    Ok((applied, responses)) => {
                        self.floors.raise(shard, applied);
                        return Ok(responses);
                    }
                    Err(reason) => {
                        debug!(shard = shard.0, node = node.0, reason, "replica did not respond to a query");
                        self.remote.mark_unresponsive(*node);
                    }
                }
            }
            if nodes.is_empty() {
                return Err(QueryError::Unavailable);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn call(
        &self,
        node: NodeId,
        queries: &[PartitionQuery],
        body: Bytes,
        timeout: Duration,
    ) -> Result<(u64, QueryResponses), String> {
        let response =
            self.cluster.node().call(node, rpc::QUERY_REPLICA, body, timeout).await.map_err(|e| e.to_string())?;
        match RpcResponse::decode(response).map_err(|e| e.to_string())? {
            RpcResponse::Done(body) => wire::decode_responses(queries, &body).map_err(|e| e.to_string()),
            unexpected => Err(format!("{unexpected:?}")),
        }
    }
}

fn all_failed(queries: &[PartitionQuery], e: QueryError) -> QueryResponses {
    queries.iter().map(|_| Err(e)).collect()
}

/// Handles [`rpc::QUERY_REPLICA`].
pub async fn handle_replica_query(node: &RaftNode, shard: &LocalShard, body: Bytes) -> RpcResponse {
    const NOT_AVAILABLE: RpcResponse = RpcResponse::NotLeader { leader: None };
    let (mode, queries) = match wire::decode_queries(&body) {
        Ok(decoded) => decoded,
        Err(e) => return RpcResponse::Rejected(e.to_string()),
    };
    if !shard.can_serve_reads() {
        return NOT_AVAILABLE;
    }
    let responses = match mode {
        ReadMode::Linearizable => match local::query(node, shard, &queries, ReaderLocation::Remote).await {
            Ok(responses) => responses,
            Err(_) => return NOT_AVAILABLE,
        },
        ReadMode::Applied { floor, bytes_min, wait_ms } => {
            if shard.group.wait_applied(floor, FLOOR_WAIT_MAX).await.is_err() {
                return NOT_AVAILABLE;
            }
            let deadline = Instant::now() + Duration::from_millis(wait_ms).min(WAIT_MAX);
            local::wait_for_data(node, shard, &queries, bytes_min, deadline, ReaderLocation::Remote).await
        }
    };
    // Read after the responses, so that they are not newer.
    let applied = ReadableShard::applied(shard);
    RpcResponse::Done(wire::encode_responses(applied, &responses))
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use milepost_raft::{Caller, LogPosition, Service, StateMachine};
    use milepost_types::varint::VarintReader;
    use milepost_types::{BrokerId, LeaderEpoch, Offset, Partition, TopicId};

    use super::*;
    use crate::metadata::sample;
    use crate::metadata::{RegistrationRequest, RootEntry};
    use crate::replica::{QueryKind, QueryResponse};

    /// Responds to the first two queries of each request.
    struct FullResponses;

    impl Service for FullResponses {
        fn call(&self, _: Caller, kind: u8, body: Bytes) -> BoxFuture<'static, Bytes> {
            assert_eq!(kind, rpc::QUERY_REPLICA);
            let mut r = VarintReader::new(&body);
            r.u64().unwrap();
            let (_, queries) = wire::decode_queries(&body[body.len() - r.remaining()..]).unwrap();
            let index = |query: &PartitionQuery| Offset(query.partition.index.into());
            let respond = |query| Ok(QueryResponse::Offset { epoch: LeaderEpoch(1), offset: index(query) });
            let responses = queries.iter().take(2).map(respond).collect();
            let response = RpcResponse::Done(wire::encode_responses(1, &responses)).encode();
            Box::pin(async { response })
        }
    }

    #[tokio::test]
    async fn queries_without_a_response_are_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, shard) = sample::start_node(dir.path(), Arc::new(FullResponses)).await;
        // Another broker, on the same node.
        let registration = RegistrationRequest {
            broker: BrokerId(7),
            node: NodeId(1),
            internal_address: "h:1".into(),
            ..RegistrationRequest::default()
        };
        for entry in [RootEntry::AllocateNodeId { directory: "d".into() }, RootEntry::RegisterBroker(registration)] {
            cluster.root().state_machine().apply(LogPosition::default(), entry.encode()).unwrap();
        }
        let reader = ReplicaReader::new(cluster.clone(), Arc::default());
        let query = |index| PartitionQuery {
            partition: Partition { topic: TopicId::ZERO, index },
            client_epoch: LeaderEpoch(-1),
            read_committed: false,
            kind: QueryKind::LatestOffset,
        };
        let responses = reader.query(shard, &(0..5).map(query).collect::<Vec<_>>()).await;
        let expected = |index| Ok(QueryResponse::Offset { epoch: LeaderEpoch(1), offset: Offset(index) });
        assert_eq!(responses, (0..5).map(expected).collect::<Vec<_>>());
        cluster.node().shutdown().await;
    }
}
