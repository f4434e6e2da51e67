//! Copies of shards that this broker has no replica of, for its readers.
//!
//! A subscription copies the state of a replica on another broker, if possible in this zone, and then applies the same
//! entries. So one request per change serves all readers of the shard on this broker. Nothing is written to disk, and the
//! broker is no member of the shard.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::runtime::spawn_blocking;
use milepost_raft::{LogPosition, NodeId, RaftNode, StateMachine};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{ShardId, with_causes};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::replica::local_shards::{ReadableShard, SILENCE_MAX};
use crate::replica::remote_replicas::RemoteReplicas;
use crate::replica::{IncompleteState, LocalShard, ShardReplica, read_replica_state};

/// A response without entries is sent after this time. Less than [`SILENCE_MAX`], so that readers do not consider the
/// subscription as interrupted.
const WAIT_MAX: Duration = Duration::from_millis(400);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// For one page of the state.
const STATE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// After this time, the best replica is selected again.
const FOLLOW_TIME_MAX: Duration = Duration::from_secs(30);
/// Entries in one response, unless a single one is larger.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// A subscription without readers ends after this time.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Readers of further shards send a request for each read.
const SUBSCRIPTIONS_MAX: usize = 256;

/// The position of a subscription, as of the latest response.
#[derive(Debug, Clone, Copy, Default)]
struct Progress {
    applied: u64,
    term: u64,
    leader: Option<NodeId>,
    /// `None` before the state was copied.
    updated_at: Option<Instant>,
}

pub(super) struct Subscription {
    shard: ShardId,
    replica: ShardReplica,
    progress: watch::Sender<Progress>,
    last_read: Mutex<Instant>,
}

impl ReadableShard for Subscription {
    fn id(&self) -> ShardId {
        self.shard
    }

    fn replica(&self) -> &ShardReplica {
        &self.replica
    }

    fn term(&self) -> u64 {
        self.progress.borrow().term
    }

    fn leader(&self) -> Option<NodeId> {
        self.progress.borrow().leader
    }

    fn applied(&self) -> u64 {
        self.progress.borrow().applied.max(self.replica.applied_index())
    }

    async fn wait_applied(&self, index: u64, max: Duration) -> bool {
        let mut progress = self.progress.subscribe();
        matches!(timeout(max, progress.wait_for(|progress| progress.applied >= index)).await, Ok(Ok(_)))
    }
}

/// Why a subscription continues with another broker.
#[derive(Debug, thiserror::Error)]
enum SubscriptionError {
    #[error(transparent)]
    Call(#[from] milepost_raft::CallError),
    #[error(transparent)]
    Malformed(#[from] MalformedBytes),
    #[error("the broker does not serve reads of the shard: {0:?}")]
    Unavailable(RpcResponse),
    /// Readers never see older state.
    #[error("the replica is behind the previous one")]
    Behind,
    #[error(transparent)]
    State(#[from] IncompleteState),
    #[error(transparent)]
    Apply(#[from] milepost_raft::StateMachineError),
}

impl Subscription {
    fn new(shard: ShardId) -> Subscription {
        let (progress, _) = watch::channel(Progress::default());
        Subscription { shard, replica: ShardReplica::default(), progress, last_read: Mutex::new(Instant::now()) }
    }

    /// Like [`LocalShard::can_serve_reads`].
    pub fn can_serve_reads(&self) -> bool {
        self.progress.borrow().updated_at.is_some_and(|at| at.elapsed() <= SILENCE_MAX)
    }

    fn is_idle(&self) -> bool {
        self.last_read.lock().expect("no holder panics").elapsed() > IDLE_MAX
    }

    /// Follows one replica after another until there are no more readers.
    async fn run(self: Arc<Self>, remote: Arc<RemoteReplicas>) {
        while !self.is_idle() {
            let Some(node) = remote.nodes(self.shard).first().copied() else { return };
            if let Err(e) = self.follow(node, &remote).await {
                debug!(shard = self.shard.0, node = node.0, error = with_causes(&e), "subscription interrupted");
                // It may only have too many copies of other replicas.
                if !matches!(e, SubscriptionError::Unavailable(RpcResponse::Rejected(_))) {
                    remote.mark_unresponsive(node);
                }
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Returns after [`FOLLOW_TIME_MAX`], because a replica in this zone may be available again.
    async fn follow(self: &Arc<Self>, node: NodeId, remote: &RemoteReplicas) -> Result<(), SubscriptionError> {
        let started = Instant::now();
        while !self.is_idle() && started.elapsed() < FOLLOW_TIME_MAX {
            let mut request = BytesMut::new();
            varint::put(&mut request, self.shard.into());
            varint::put(&mut request, self.applied());
            let raft = remote.cluster.node();
            let response = call(raft, node, rpc::FOLLOW_REPLICA, request.freeze(), WAIT_MAX + RESPONSE_TIMEOUT).await?;
            let response = AppliedEntries::decode(response)?;
            match response.entries {
                Some(entries) => self.apply(entries, response.progress)?,
                None => self.copy_state(node, remote).await?,
            }
        }
        Ok(())
    }

    fn apply(&self, entries: Vec<(LogPosition, Bytes)>, progress: Progress) -> Result<(), SubscriptionError> {
        if progress.applied < self.applied() {
            return Err(SubscriptionError::Behind);
        }
        for (position, payload) in entries {
            self.replica.apply(position, payload)?;
        }
        self.progress.send_replace(progress);
        Ok(())
    }

    async fn copy_state(self: &Arc<Self>, node: NodeId, remote: &RemoteReplicas) -> Result<(), SubscriptionError> {
        let raft = remote.cluster.node().clone();
        // An async closure would borrow the node, and its future could not be sent to another thread.
        let call = move |body| {
            let raft = raft.clone();
            async move { call(&raft, node, rpc::REPLICA_SNAPSHOT, body, STATE_TIMEOUT).await.map(Some) }
        };
        let copied = read_replica_state::<SubscriptionError>(self.shard, call).await?;
        let copied = copied.filter(|(index, _)| *index >= self.applied());
        let (index, mut state) = copied.ok_or(SubscriptionError::Behind)?;
        let position = LogPosition { index, ..LogPosition::default() };
        let this = self.clone();
        let restored = spawn_blocking(move || this.replica.restore(position, &mut state)).await;
        restored.map_err(|_| IncompleteState)??;
        // The next response contains the term. Until then, readers use other replicas.
        self.progress.send_modify(|progress| progress.applied = index);
        Ok(())
    }
}

async fn call(
    raft: &RaftNode,
    node: NodeId,
    kind: u8,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, SubscriptionError> {
    match RpcResponse::decode(raft.call(node, kind, body, timeout).await?)? {
        RpcResponse::Done(body) => Ok(body),
        response => Err(SubscriptionError::Unavailable(response)),
    }
}

/// The subscriptions of this broker.
pub(super) struct Subscriptions {
    remote: Arc<RemoteReplicas>,
    by_shard: Arc<Mutex<HashMap<ShardId, Arc<Subscription>>>>,
}

impl Subscriptions {
    pub fn new(remote: Arc<RemoteReplicas>) -> Subscriptions {
        Subscriptions { remote, by_shard: Arc::default() }
    }

    pub fn get(&self, shard: ShardId) -> Option<Arc<Subscription>> {
        self.by_shard.lock().expect("no holder panics").get(&shard).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Subscription>> {
        self.by_shard.lock().expect("no holder panics").values().cloned().collect()
    }

    /// Starts a subscription unless there is one, and keeps it from expiring.
    pub fn start_or_renew(&self, shard: ShardId) {
        let mut by_shard = self.by_shard.lock().expect("no holder panics");
        if let Some(subscription) = by_shard.get(&shard) {
            *subscription.last_read.lock().expect("no holder panics") = Instant::now();
            return;
        }
        if by_shard.len() >= SUBSCRIPTIONS_MAX {
            return;
        }
        let subscription = Arc::new(Subscription::new(shard));
        by_shard.insert(shard, subscription.clone());
        let (remote, all) = (self.remote.clone(), self.by_shard.clone());
        tokio::spawn(async move {
            subscription.run(remote).await;
            all.lock().expect("no holder panics").remove(&shard);
        });
    }
}

/// The response to [`rpc::FOLLOW_REPLICA`].
#[derive(Debug)]
struct AppliedEntries {
    progress: Progress,
    /// `None` if the replica no longer has all of them. The subscriber then copies the whole state.
    entries: Option<Vec<(LogPosition, Bytes)>>,
}

impl AppliedEntries {
    fn encode(&self) -> Bytes {
        let Progress { applied, term, leader, .. } = self.progress;
        let mut out = BytesMut::new();
        for number in [applied, term, leader.unwrap_or_default().0] {
            varint::put(&mut out, number);
        }
        out.put_u8(self.entries.is_some().into());
        for (position, payload) in self.entries.iter().flatten() {
            for number in [position.index, position.term, payload.len() as u64] {
                varint::put(&mut out, number);
            }
            out.put_slice(payload);
        }
        out.freeze()
    }

    fn decode(body: Bytes) -> Result<AppliedEntries, MalformedBytes> {
        let mut r = VarintReader::new(&body);
        let (applied, term, leader) = (r.u64()?, r.u64()?, Some(NodeId(r.u64()?)).filter(|node| node.0 != 0));
        let progress = Progress { applied, term, leader, updated_at: Some(Instant::now()) };
        if r.byte()? == 0 {
            r.finish()?;
            return Ok(AppliedEntries { progress, entries: None });
        }
        let mut entries = Vec::new();
        while r.remaining() > 0 {
            let position = LogPosition { index: r.u64()?, term: r.u64()? };
            let len = r.int()?;
            entries.push((position, Bytes::copy_from_slice(r.take(len)?)));
        }
        Ok(AppliedEntries { progress, entries: Some(entries) })
    }
}

/// Handles [`rpc::FOLLOW_REPLICA`]: returns the entries after an index as soon as there are some.
pub async fn handle_follow_request(shard: &LocalShard, body: Bytes) -> RpcResponse {
    let mut r = VarintReader::new(&body);
    let (Ok(after), Ok(())) = (r.u64(), r.finish()) else { return RpcResponse::Rejected(MalformedBytes.to_string()) };
    let _ = timeout(WAIT_MAX, shard.group.applied().wait_for(|applied| applied.index > after)).await;
    if !shard.can_serve_reads() {
        return RpcResponse::NotLeader { leader: shard.leader() };
    }
    // Read before the entries, so that none is missing.
    let applied = ReadableShard::applied(shard);
    let leadership = *shard.group.leadership().borrow();
    let entries = shard.replica().entries_after(after, RESPONSE_BYTES_MAX);
    let last = entries.as_ref().and_then(|(entries, _)| entries.last()).map(|(position, _)| position.index);
    let applied = match (&entries, last) {
        (Some((_, has_more)), Some(last)) if *has_more => last,
        _ => applied.max(last.unwrap_or_default()),
    };
    let progress = Progress { applied, term: leadership.term, leader: leadership.leader, updated_at: None };
    let entries = entries.map(|(entries, _)| entries);
    RpcResponse::Done(AppliedEntries { progress, entries }.encode())
}

#[cfg(test)]
mod tests {
    use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
    use milepost_test_support::golden;

    use super::*;

    #[test]
    fn responses_have_stable_bytes() {
        let progress = Progress { applied: 300, term: 7, leader: Some(NodeId(2)), updated_at: None };
        let entry = |index, payload: &'static [u8]| (LogPosition { index, term: 6 }, Bytes::from_static(payload));
        let entries = vec![entry(298, b"first"), entry(300, b"second")];
        let encoded = AppliedEntries { progress, entries: Some(entries.clone()) }.encode();
        golden::check("replica/applied_entries", &encoded);
        let decoded = AppliedEntries::decode(golden::read("replica/applied_entries").into()).unwrap();
        assert_eq!(decoded.entries, Some(entries));
        let Progress { applied, term, leader, .. } = decoded.progress;
        assert_eq!((applied, term, leader), (300, 7, Some(NodeId(2))));
        let missing = AppliedEntries { progress, entries: None }.encode();
        assert_eq!(AppliedEntries::decode(missing).unwrap().entries, None);
    }

    #[test]
    fn damaged_responses_never_panic() {
        let mut fuzz = Fuzzer::new(1);
        let limit = AllocationLimit { base: 4 << 10, factor: 64 };
        let seeds = [golden::read("replica/applied_entries")];
        fuzz.run("applied entries", &seeds, limit, |_| {}, |bytes| drop(AppliedEntries::decode(bytes)));
        fuzz.finish("responses to subscriptions");
    }
}
