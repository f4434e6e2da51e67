//! The leader's handling of held batches, which wait for an earlier sequence of their producer.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::simulated;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::LocalShard;
use milepost_shard::{CommitResult, EntryOutcome, ObjectAppend, ReleaseHeldBatches, ShardEntry, Slot};
use tokio::time::{Instant, timeout_at};

use crate::commit::gap_detector::PREDECESSOR_WAIT_MAX;
use crate::commit::reused_sequences::reject_reused_sequences;
use crate::commit::sequencer::Sequencers;
use crate::commit::wire::encode_outcome;

/// How long a held batch waits for an earlier sequence. If the gap is not final after that, its producer has to retry.
const HOLD_MAX: Duration = Duration::from_millis(1000);
/// Release entries that are proposed concurrently for one object.
pub(super) const RELEASES_MAX: usize = 64;

impl Sequencers {
    /// Waits until no batch of the object is held any more, and returns the results. After [`HOLD_MAX`], it ends the
    /// wait of the batches with a log entry ([`ReleaseHeldBatches`]).
    pub async fn wait_for_held(&self, shard: &LocalShard, cluster: &Cluster, encoded_append: Bytes) -> RpcResponse {
        let Ok(append) = ObjectAppend::decode(&encoded_append) else {
            return RpcResponse::Rejected("malformed append".into());
        };
        let deadline = Instant::now() + HOLD_MAX;
        let mut applied = shard.group.applied();
        loop {
            let leadership = *shard.group.leadership().borrow();
            if !leadership.is_ready {
                return RpcResponse::NotLeader { leader: leadership.leader };
            }
            applied.borrow_and_update();
            let results = shard.replica().read(|state| state.commit_results(&append));
            if !results.contains(&CommitResult::Held) {
                return results_response(shard, &append, results);
            }
            match timeout_at(deadline, applied.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return RpcResponse::NotLeader { leader: None },
                Err(_) => break,
            }
        }
        self.release_held(shard, cluster, &append).await
    }

    async fn release_held(&self, shard: &LocalShard, cluster: &Cluster, append: &ObjectAppend) -> RpcResponse {
        let releases = held_producers(shard, append).into_iter().map(|(slot, producer_id)| {
            let expected =
                shard.replica().read(|state| state.partition_in_slot(slot)?.producer(producer_id)?.next_sequence());
            let producer = (shard.id, slot, producer_id);
            let no_predecessor_in_flight = self.gap_detector.is_gap_final(producer, expected, Instant::now());
            self.drain_brokers(cluster);
            let release = ReleaseHeldBatches { slot, producer_id, no_predecessor_in_flight };
            self.propose(shard.id, ShardEntry::ReleaseHeldBatches(release).encode())
        });
        // Concurrent, because one after another the entries of many producers would take so long that the gap detector
        // starts their waits again.
        let mut releases = stream::iter(releases).buffer_unordered(simulated::limit("releases", RELEASES_MAX, 1..=2));
        while let Some(response) = releases.next().await {
            match response {
                Ok(RpcResponse::Done(_)) => {}
                Ok(other) => return other,
                Err(_) => return RpcResponse::OutcomeUnknown,
            }
        }
        let results = shard.replica().read(|state| state.commit_results(append));
        results_response(shard, append, results)
    }

    /// Starts a drain round if the gap detector needs one: all brokers finish the produce requests that they have in
    /// flight. The round is only complete if all registered brokers respond, because one that does not may still have
    /// batches in flight.
    fn drain_brokers(&self, cluster: &Cluster) {
        if !self.gap_detector.start_drain_round() {
            return;
        }
        let gap_detector = self.gap_detector.clone();
        let node = cluster.node().clone();
        let brokers: Vec<_> = cluster.view().brokers().map(|broker| broker.node).collect();
        tokio::spawn(async move {
            let drain = |broker| node.call(broker, rpc::DRAIN_IN_FLIGHT, Bytes::new(), PREDECESSOR_WAIT_MAX);
            let responses = join_all(brokers.into_iter().map(drain)).await;
            let is_drained = |response: Result<Bytes, _>| {
                response.is_ok_and(|body| matches!(RpcResponse::decode(body), Ok(RpcResponse::Done(_))))
            };
            gap_detector.finish_drain_round(responses.into_iter().all(is_drained));
        });
    }
}

fn results_response(shard: &LocalShard, append: &ObjectAppend, mut results: Vec<CommitResult>) -> RpcResponse {
    reject_reused_sequences(shard, append, &mut results);
    RpcResponse::Done(encode_outcome(&EntryOutcome::Applied(results)))
}

/// The (slot, producer id) of all batches of the object that are still held.
fn held_producers(shard: &LocalShard, append: &ObjectAppend) -> BTreeSet<(Slot, i64)> {
    let mut held = BTreeSet::new();
    shard.replica().read(|state| {
        let mut batch_index = 0;
        for part in &append.parts {
            let partition = state.partition_in_slot(part.slot);
            for batch in &part.batches {
                let is_held = |id| partition.is_some_and(|p| p.is_held(id, append.object, batch_index));
                let producer_id = batch.sequence.map(|sequence| sequence.producer.id).filter(|id| is_held(*id));
                held.extend(producer_id.map(|id| (part.slot, id)));
                batch_index += 1;
            }
        }
    });
    held
}
