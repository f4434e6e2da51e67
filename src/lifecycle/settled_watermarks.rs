//! Collects the settled watermarks of all brokers, and writes them to all shards. Runs on the controller.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use tokio::time::{Instant, interval, timeout};
use tracing::{debug, warn};

use crate::commit::{SettledTracker, with_shard};
use crate::metadata::Cluster;
use crate::replica::{LeaderCandidates, LocalShards};
use crate::rpc::{self, LeaderError, RpcResponse};
use crate::shard::{BrokerFence, ShardEntry};
use crate::types::varint::{self, MalformedBytes, VarintReader};
use crate::types::{BrokerEpoch, BrokerId, ROOT_SHARD, ShardId};

/// Short, because the watermarks of the other brokers wait for it.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(5);
const ENTRY_TIMEOUT: Duration = Duration::from_secs(10);

/// A broker that was unreachable for this long is fenced, so that its objects do not stay unsettled for ever. It exits,
/// and registers with a new epoch when it is restarted.
const UNREACHABLE_MAX: Duration = Duration::from_secs(600);

/// Collects and writes the watermarks at this interval. Runs on every broker; works only while this broker leads the root
/// shard.
pub async fn advance_settled_watermarks(cluster: Cluster, shards: Arc<LocalShards>, every: Duration) {
    let mut ticks = interval(every);
    let mut watermarks = SettledWatermarks::new(cluster, shards);
    loop {
        ticks.tick().await;
        if !watermarks.cluster.root().leadership().borrow().is_ready {
            watermarks.forget();
            continue;
        }
        if !watermarks.collect().await {
            continue;
        }
        for (shard, e) in watermarks.send_to_shards().await {
            debug!(shard = shard.0, error = %e, "settled watermarks not written, retrying later");
        }
    }
}

/// Handles [`rpc::SETTLED_WATERMARK`].
pub fn handle_settled_watermark(cluster: &Cluster, settled: &SettledTracker) -> RpcResponse {
    RpcResponse::Done(encode_watermark(cluster.epoch(), settled.watermark()))
}

pub(super) fn encode_watermark(epoch: BrokerEpoch, sequence: u64) -> Bytes {
    let mut body = BytesMut::new();
    varint::put(&mut body, epoch.0);
    varint::put(&mut body, sequence);
    body.freeze()
}

pub(super) fn decode_watermark(body: &[u8]) -> Result<(BrokerEpoch, u64), MalformedBytes> {
    let mut r = VarintReader::new(body);
    let watermark = (BrokerEpoch(r.u64()?), r.u64()?);
    r.finish()?;
    Ok(watermark)
}

pub(super) struct SettledWatermarks {
    cluster: Cluster,
    shards: Arc<LocalShards>,
    collected: BTreeMap<BrokerId, (BrokerEpoch, u64)>,
    /// What each shard has applied, so that an idle cluster writes nothing.
    written: HashMap<ShardId, BTreeMap<BrokerId, (BrokerEpoch, u64)>>,
    last_response: HashMap<BrokerId, Instant>,
}

impl SettledWatermarks {
    pub fn new(cluster: Cluster, shards: Arc<LocalShards>) -> SettledWatermarks {
        let (collected, written, last_response) = Default::default();
        SettledWatermarks { cluster, shards, collected, written, last_response }
    }

    /// Another broker may have led in the meantime, and have written higher watermarks.
    pub fn forget(&mut self) {
        *self = SettledWatermarks::new(self.cluster.clone(), self.shards.clone());
    }

    /// Requests the watermark of each registered broker. Without a response, the last one stays valid.
    ///
    /// Returns false, and changes nothing, if this broker no longer leads the root shard. A former controller could fence
    /// brokers that only it cannot reach, and would not know new shards.
    pub async fn collect(&mut self) -> bool {
        let view = self.cluster.view();
        let node = self.cluster.node();
        let calls = view.brokers().map(async |broker| {
            let response = node.call(broker.node, rpc::SETTLED_WATERMARK, Bytes::new(), CALL_TIMEOUT).await;
            let watermark = match response.map(RpcResponse::decode) {
                Ok(Ok(RpcResponse::Done(body))) => decode_watermark(&body).ok(),
                _ => None,
            };
            (broker.id, broker.epoch, watermark)
        });
        let responses = join_all(calls).await;
        let root = self.cluster.root();
        let Ok(Ok(index)) = timeout(READ_INDEX_TIMEOUT, root.read_index()).await else { return false };
        if root.wait_applied(index, READ_INDEX_TIMEOUT).await.is_err() {
            return false;
        }
        // An earlier controller may have had watermarks of brokers that no longer respond or are no longer registered.
        for fence in self.shards.all().iter().flat_map(|shard| shard.replica().read(|s| s.fences().collect::<Vec<_>>()))
        {
            let collected = self.collected.entry(fence.broker).or_default();
            *collected = (*collected).max((fence.epoch, fence.sequence));
        }
        let now = Instant::now();
        for (broker, epoch, watermark) in responses {
            let last_response = self.last_response.entry(broker).or_insert(now);
            let watermark = match watermark {
                Some(watermark) => {
                    *last_response = now;
                    watermark
                }
                None if now - *last_response > UNREACHABLE_MAX => {
                    warn!(peer = broker.0, "broker was unreachable for ten minutes; its epoch is fenced");
                    (BrokerEpoch(epoch.0 + 1), 0)
                }
                None => continue,
            };
            let collected = self.collected.entry(broker).or_default();
            *collected = (*collected).max(watermark);
        }
        true
    }

    /// Writes the watermarks to every shard that does not have them yet. Returns the shards that failed.
    ///
    /// The list of shards is read after the watermarks were collected, and after a read index. So it contains each shard
    /// that a broker may have sent a settled object to.
    pub async fn send_to_shards(&mut self) -> Vec<(ShardId, LeaderError)> {
        let view = self.cluster.view();
        let ids: Vec<ShardId> = view.shards().map(|shard| shard.id).filter(|id| *id != ROOT_SHARD).collect();
        self.written.retain(|id, _| ids.contains(id));
        let outdated = ids.into_iter().filter(|id| self.written.get(id) != Some(&self.collected));
        let fence = |(broker, (epoch, sequence)): (&BrokerId, &(BrokerEpoch, u64))| BrokerFence {
            broker: *broker,
            epoch: *epoch,
            sequence: *sequence,
        };
        let entry = ShardEntry::FenceBrokers(self.collected.iter().map(fence).collect()).encode();
        let send = |id: ShardId| {
            let leader = LeaderCandidates::new(self.cluster.clone(), self.shards.clone(), id);
            let body = with_shard(id, &entry);
            async move { (id, leader.call(rpc::PROPOSE_SHARD_ENTRY, body, ENTRY_TIMEOUT).await) }
        };
        let mut failed = Vec::new();
        for (id, result) in join_all(outdated.map(send)).await {
            match result {
                Ok(_) => drop(self.written.insert(id, self.collected.clone())),
                Err(e) => failed.push((id, e)),
            }
        }
        failed
    }

    /// All objects of a broker below its (epoch, sequence) are settled.
    pub fn collected(&self) -> &BTreeMap<BrokerId, (BrokerEpoch, u64)> {
        &self.collected
    }
}
