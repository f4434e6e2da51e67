//! Early acknowledgement: with `milepost.acks.early`, a request with `acks=1` gets its response before its batches are stored.
//!
//! The client may then continue at another broker while they are on their way. To keep their order, only its serving broker
//! accepts such batches. After the serving brokers have changed, it first waits for the earlier batches of all others. That is
//! done for each shard, so that an unavailable one holds up no other.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, join_all};
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::metadata::{Cluster, RootState};
use milepost_raft::{LogLimit, NodeId};
use milepost_shard::{CommitResult, Rejection};
use milepost_types::{Partition, ShardId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::error;

use crate::commit::{CommitResultReceiver, split_shard, with_shard};

/// While a batch is on its way for longer, responses wait for the commit. This limits what a crash can lose.
const AGE_MAX: Duration = Duration::from_secs(1);
/// Requests fail at once while the other brokers take longer.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// A broker responds after this time that it still has batches.
const DRAIN_WAIT: Duration = Duration::from_millis(500);
/// The batches of an impaired broker may never end. Later ones overtake them after this time.
const IMPAIRED_WAIT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub struct EarlyAcks {
    cluster: Cluster,
    tickets: watch::Sender<Tickets>,
    /// The latest one of each shard.
    drains: Mutex<BTreeMap<ShardId, Drain>>,
    pub records: AtomicU64,
    pub(crate) records_lost: AtomicU64,
    loss_log: LogLimit,
}

/// Ends when the other brokers have no batches that they accepted before this index of the root shard.
#[derive(Clone)]
struct Drain {
    index: u64,
    deadline: Instant,
    ended: Shared<BoxFuture<'static, bool>>,
}

#[derive(Default)]
struct Tickets {
    issued: u64,
    open: BTreeMap<(ShardId, u64), Issued>,
}

impl Tickets {
    fn oldest(&self, shard: ShardId) -> Option<&Issued> {
        self.open.range((shard, 0)..=(shard, u64::MAX)).next().map(|(_, issued)| issued)
    }
}

struct Issued {
    time: Instant,
    /// The root shard had applied at least this.
    index: u64,
}

/// The batches of a request for one shard have this until their commit results.
pub struct Ticket {
    early: Arc<EarlyAcks>,
    key: (ShardId, u64),
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.early.tickets.send_modify(|tickets| _ = tickets.open.remove(&self.key));
    }
}

impl EarlyAcks {
    pub fn new(cluster: Cluster) -> EarlyAcks {
        let (tickets, drains, records, records_lost, loss_log) = Default::default();
        EarlyAcks { cluster, tickets, drains, records, records_lost, loss_log }
    }

    /// Returns the metadata that decides which partitions this broker may accept. `None` after a timeout.
    pub async fn admit(self: &Arc<Self>, shard: ShardId) -> Option<(Arc<Ticket>, Arc<RootState>)> {
        loop {
            // In this order, another broker's drain either waits for the ticket, or its change is in the view.
            let ticket = self.issue(shard);
            let (index, view) = self.cluster.root().state_machine().serving();
            let drain = self.drain(shard, index);
            if drain.ended.peek() == Some(&true) {
                return Some((Arc::new(ticket), view));
            }
            drop(ticket);
            timeout_at(drain.deadline, drain.ended).await.ok()?.then_some(())?;
        }
    }

    fn drain(self: &Arc<Self>, shard: ShardId, index: u64) -> Drain {
        let mut drains = self.drains.lock().expect("no holder panics");
        if drains.get(&shard).is_none_or(|latest| latest.index < index) {
            let this = self.clone();
            let task = tokio::spawn(async move {
                let nodes: Vec<_> = this.cluster.view().brokers().map(|broker| broker.node).collect();
                let others = nodes.into_iter().filter(|node| *node != this.cluster.node_id());
                join_all(Vec::from_iter(others.map(|node| this.drain_peer(node, shard, index)))).await;
            });
            let ended = task.map(|result| result.is_ok()).boxed().shared();
            drains.insert(shard, Drain { index, deadline: Instant::now() + ADMIT_TIMEOUT, ended });
        }
        drains[&shard].clone()
    }

    fn issue(self: &Arc<Self>, shard: ShardId) -> Ticket {
        let (mut number, index) = (0, self.cluster.root().applied().borrow().index);
        self.tickets.send_modify(|tickets| {
            tickets.issued += 1;
            number = tickets.issued;
            tickets.open.insert((shard, number), Issued { time: Instant::now(), index });
        });
        Ticket { early: self.clone(), key: (shard, number) }
    }

    /// A broker that is stopping does not count as alive, but still responds.
    async fn drain_peer(&self, node: NodeId, shard: ShardId, index: u64) {
        let started = Instant::now();
        loop {
            let view = self.cluster.view();
            let peer = view.broker_by_node(node);
            if started.elapsed() > IMPAIRED_WAIT && peer.is_some_and(|peer| view.impairment(peer.id).is_some()) {
                return;
            }
            let is_alive = peer.is_some_and(|peer| peer.alive);
            let body = with_shard(shard, &index.to_le_bytes());
            match self.cluster.node().call(node, rpc::DRAIN_EARLY, body, 2 * DRAIN_WAIT).await.map(RpcResponse::decode)
            {
                Ok(Ok(RpcResponse::Done(_))) => return,
                Ok(Ok(RpcResponse::OutcomeUnknown)) => {}
                _ if is_alive => sleep(RETRY_PAUSE).await,
                _ => return,
            }
        }
    }

    /// Handles [`rpc::DRAIN_EARLY`].
    pub async fn handle_drain(self: Arc<Self>, body: Bytes) -> RpcResponse {
        let Ok((shard, Ok(index))) =
            split_shard(body).map(|(shard, index)| (shard, index[..].try_into().map(u64::from_le_bytes)))
        else {
            return RpcResponse::Rejected("malformed".into());
        };
        let has_applied = self.cluster.root().wait_applied(index, DRAIN_WAIT / 2).await.is_ok();
        let is_drained = |tickets: &Tickets| tickets.oldest(shard).is_none_or(|oldest| oldest.index >= index);
        match timeout(DRAIN_WAIT, self.tickets.subscribe().wait_for(is_drained)).await.is_ok() {
            true if !has_applied => RpcResponse::NotLeader { leader: None },
            true => RpcResponse::Done(Bytes::new()),
            false => RpcResponse::OutcomeUnknown,
        }
    }

    /// Of the batches that have no commit result yet.
    pub fn oldest_age(&self) -> Option<Duration> {
        self.tickets.borrow().open.values().map(|issued| issued.time).min().map(|time| time.elapsed())
    }

    pub(crate) fn is_keeping_up(&self, shard: ShardId) -> bool {
        self.tickets.borrow().oldest(shard).is_none_or(|oldest| oldest.time.elapsed() < AGE_MAX)
    }

    /// Counts the records of acknowledged batches, and those that turn out to be lost.
    pub fn follow(self: &Arc<Self>, batches: Vec<(Partition, u64, CommitResultReceiver)>) {
        let this = self.clone();
        self.records.fetch_add(batches.iter().map(|(_, records, _)| records).sum(), Relaxed);
        tokio::spawn(async move {
            for (partition, records, result) in batches {
                let result = result.await;
                if !matches!(
                    result,
                    Ok(Ok(CommitResult::Appended { .. } | CommitResult::Rejected(Rejection::UnknownPartition)))
                ) {
                    this.records_lost.fetch_add(records, Relaxed);
                    if let Some(omitted) = this.loss_log.admit() {
                        error!(
                            ?partition,
                            records,
                            ?result,
                            omitted,
                            "records that were acknowledged early may be lost"
                        );
                    }
                }
            }
        });
    }

    /// Waits for all batches, before the broker stops.
    pub async fn finish(&self, within: Duration) -> Result<(), String> {
        let has_ended =
            timeout(within, self.tickets.subscribe().wait_for(|tickets| tickets.open.is_empty())).await.is_ok();
        has_ended
            .then_some(())
            .ok_or("records that were acknowledged early were not committed in time, and may be lost".into())
    }
}
