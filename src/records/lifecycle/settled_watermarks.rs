//! Collects the settled watermarks of all brokers, and writes them to all shards. Runs on the controller.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_base::simulated::has_mutant;
use milepost_cluster::metadata::{BrokerRegistration, Cluster, RootState};
use milepost_cluster::replica::{LeaderCandidates, LocalShards};
use milepost_raft::COMMIT_TIME_MAX;
use milepost_shard::{BrokerFence, ShardEntry};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{BrokerEpoch, BrokerId, ShardId};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{debug, warn};

use crate::commit::{SettledTracker, with_shard};

/// Short, because the watermarks of the other brokers wait for it.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(5);
const ENTRY_TIMEOUT: Duration = COMMIT_TIME_MAX;

/// A broker that was unreachable for this long is fenced, so that its objects do not stay unsettled for ever. It exits,
/// and registers with a new epoch when it is restarted.
const UNREACHABLE_MAX: Duration = Duration::from_secs(600);

/// The interval under load, so that object compaction finds the objects in the caches.
const BUSY_INTERVAL: Duration = Duration::from_secs(2);
/// It applies while any broker writes this many objects per second.
const BUSY_OBJECTS_MIN: f64 = 5.0;

/// Collects and writes the watermarks at this interval, or more often. Runs on every broker; works only while this broker
/// leads the root shard.
pub async fn advance_settled_watermarks(cluster: Cluster, shards: Arc<LocalShards>, every: Duration) {
    let (mut next, mut last) = (Instant::now(), Instant::now());
    let mut watermarks = SettledWatermarks::new(cluster, shards);
    loop {
        sleep_until(next).await;
        let elapsed = std::mem::replace(&mut last, Instant::now()).elapsed();
        next = last + every;
        if !watermarks.cluster.root().leadership().borrow().is_ready {
            watermarks.follow();
            continue;
        }
        let before = watermarks.collected.clone();
        if !watermarks.collect().await {
            continue;
        }
        let mut objects = before.iter().map(|(broker, (_, from))| watermarks.collected[broker].1.saturating_sub(*from));
        if objects.any(|objects| objects as f64 >= BUSY_OBJECTS_MIN * elapsed.as_secs_f64()) {
            next = last + every.min(BUSY_INTERVAL);
        }
        let ids: Vec<ShardId> = watermarks.cluster.view().shards().map(|shard| shard.id).collect();
        for (shard, e) in watermarks.send_to_shards(&ids).await {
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

/// When each registered epoch of a broker was last known to run.
#[derive(Default)]
struct LastContact(HashMap<(BrokerId, BrokerEpoch), Instant>);

impl LastContact {
    /// A new epoch counts as a contact.
    fn update(&mut self, view: &RootState, has_contact: impl Fn(&BrokerRegistration) -> bool) {
        let updated = view.brokers().map(|broker| {
            let earlier = self.0.get(&(broker.id, broker.epoch)).filter(|_| !has_contact(broker));
            ((broker.id, broker.epoch), earlier.copied().unwrap_or_else(Instant::now))
        });
        self.0 = updated.collect();
    }

    fn is_too_old(&self, broker: &BrokerRegistration) -> bool {
        self.0.get(&(broker.id, broker.epoch)).is_some_and(|contact| contact.elapsed() > UNREACHABLE_MAX)
    }
}

pub(super) struct SettledWatermarks {
    cluster: Cluster,
    shards: Arc<LocalShards>,
    collected: BTreeMap<BrokerId, (BrokerEpoch, u64)>,
    /// What each shard has applied, so that an idle cluster writes nothing.
    written: HashMap<ShardId, BTreeMap<BrokerId, (BrokerEpoch, u64)>>,
    last_contact: LastContact,
}

impl SettledWatermarks {
    pub fn new(cluster: Cluster, shards: Arc<LocalShards>) -> SettledWatermarks {
        let (collected, written, last_contact) = Default::default();
        SettledWatermarks { cluster, shards, collected, written, last_contact }
    }

    /// Called while another broker leads, which writes higher watermarks. The time without a broker continues to count,
    /// so that frequent elections do not delay its fence.
    fn follow(&mut self) {
        self.collected.clear();
        self.written.clear();
        self.last_contact.update(&self.cluster.view(), |broker| broker.alive);
    }

    /// Adds brokers that have written objects, and may no longer be registered.
    pub fn add_brokers(&mut self, brokers: impl Iterator<Item = BrokerId>) {
        for broker in brokers {
            self.collected.entry(broker).or_default();
        }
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
            Some((broker.id, watermark?))
        });
        let responses: BTreeMap<_, _> = join_all(calls).await.into_iter().flatten().collect();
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
        // A broker may come and go between two calls.
        for shard in self.shards.all() {
            shard.replica().read(|state| self.add_brokers(state.writers()));
        }
        self.last_contact.update(&view, |broker| responses.contains_key(&broker.id));
        for broker in view.brokers() {
            let collected = self.collected.entry(broker.id).or_default();
            *collected = (*collected).max(responses.get(&broker.id).copied().unwrap_or_default());
            if collected.0 <= broker.epoch && self.last_contact.is_too_old(broker) {
                warn!(peer = broker.id.0, "broker was unreachable for ten minutes; its epoch is fenced");
                *collected = (BrokerEpoch(broker.epoch.0 + 1), 0);
            }
        }
        // All epochs of an unregistered broker have ended. If its id returns, it gets at least the next one.
        for (broker, collected) in &mut self.collected {
            if view.broker(*broker).is_none() && !has_mutant("unregistered") {
                *collected = (*collected).max((view.next_broker_epoch(), 0));
            }
        }
        true
    }

    /// Writes the watermarks to those of the shards that do not have them yet. Returns the shards that failed.
    ///
    /// A list of shards that is read after [`Self::collect`] contains each shard that a broker may have sent a settled
    /// object to.
    pub async fn send_to_shards(&mut self, ids: &[ShardId]) -> Vec<(ShardId, LeaderError)> {
        self.written.retain(|id, _| ids.contains(id));
        let outdated = ids.iter().copied().filter(|id| self.written.get(id) != Some(&self.collected));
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

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::{RegistrationRequest, RootEntry, sample};
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_time_without_a_contact_begins_again_with_each_epoch() {
        let mut view = sample::brokers(&["a", "b"]);
        let away = view.brokers().next().unwrap().clone();
        let mut last_contact = LastContact::default();
        let mut too_old = |view: &RootState| {
            last_contact.update(view, |broker| broker.id != away.id);
            view.brokers().map(|broker| last_contact.is_too_old(broker)).collect::<Vec<_>>()
        };
        for expected in [false, false, true] {
            assert_eq!(too_old(&view), [expected, false]);
            advance(UNREACHABLE_MAX).await;
        }
        view.apply(RootEntry::RegisterBroker(RegistrationRequest {
            broker: away.id,
            node: away.node,
            start_count: away.start_count + 1,
            format_levels: away.format_levels,
            ..RegistrationRequest::default()
        }));
        assert_eq!(too_old(&view), [false, false]);
    }
}
