use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesOrdered, StreamExt};
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::simulated;
use milepost_cluster::metadata::{Cluster, Stamp};
use milepost_cluster::replica::{LeaderCandidates, LocalShards};
use milepost_raft::{COMMIT_TIME_MAX, CallError, NodeId};
use milepost_shard::{CommitResult, EntryOutcome, OBJECTS_REMEMBERED_MAX, ObjectAppend, PartitionBatches, Rejection};
use milepost_storage::Durable;
use milepost_types::{ObjectId, ShardId, Slot, Stream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, warn};

use crate::commit::in_flight::CommitResultSender;
use crate::commit::merge::{MergedBatch, merge_batches};
use crate::commit::settled_watermark::ObjectInFlight;
use crate::commit::wire::{decode_commit_response, decode_outcome, with_shard};

/// Requests of one lane that are in flight: as many as the shard remembers. With fewer, slow commits would leave a queue in
/// the lane, in which every object reaches its deadline.
pub const IN_FLIGHT_MAX: usize = OBJECTS_REMEMBERED_MAX as usize - 1;
/// The same from a failure until the next result, because each further failure repeats all of them.
const RETRIES_IN_FLIGHT_MAX: usize = 32;
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A failover takes up to four seconds. If the leader is unreachable for longer, the shard gets no new batches.
const UNREACHABLE_MAX: Duration = Duration::from_secs(5);
/// Batches that no producer would repeat get this much longer. It is limited, because an unsettled object holds up compaction
/// in all shards.
const ONLY_COPY_GRACE: Duration = Duration::from_secs(600);
/// No partition has this slot, so a shard rejects its batches.
const NO_SLOT: Slot = Slot(u32::MAX);

/// Why a batch has no [`CommitResult`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// The batch may be in the log. The producer has to retry it with the same sequence.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
    /// The batch is not in the log, and this object will never be appended.
    #[error("this broker was fenced")]
    Fenced,
    /// The object was not stored, so no pointer to it was ever sent.
    #[error("the object was not stored")]
    NotStored,
    /// Like [`CommitError::NotStored`], because the store has no space left.
    #[error("the object store is full")]
    StoreFull,
}

/// The batches of one object for one shard. [`Durable`] proves that the store has acknowledged the object.
pub struct Submission {
    pub object: Durable<ObjectId>,
    pub parts: Vec<PartitionBatches>,
    /// One for each batch, in the order of `parts`.
    pub result_senders: Vec<CommitResultSender>,
    pub deadline: Instant,
    /// Of the object's seal.
    pub stamp: Option<u64>,
    /// Held until all batches of the object have their results.
    pub in_flight: Arc<ObjectInFlight>,
}

/// A submission in the queue of a lane, after merging batches.
struct QueuedObject {
    object: Durable<ObjectId>,
    parts: Vec<PartitionBatches>,
    /// One for each batch of `parts`.
    batches: Vec<MergedBatch>,
    deadline: Instant,
    stamp: Option<u64>,
    _in_flight: Arc<ObjectInFlight>,
}

impl From<Submission> for QueuedObject {
    fn from(submission: Submission) -> QueuedObject {
        let Submission { object, parts, result_senders, deadline, stamp, in_flight } = submission;
        let (parts, batches) = merge_batches(parts, result_senders);
        QueuedObject { object, parts, batches, deadline, stamp, _in_flight: in_flight }
    }
}

/// The lanes of this broker: one for each shard and stream, created when it is first used.
pub struct CommitLanes {
    cluster: Cluster,
    shards: Arc<LocalShards>,
    lanes: Mutex<HashMap<ShardId, Arc<[LaneHandle]>>>,
    fenced: Arc<watch::Sender<bool>>,
}

struct LaneHandle {
    queue: mpsc::UnboundedSender<QueuedObject>,
    stalled: Arc<AtomicBool>,
}

impl CommitLanes {
    pub fn new(cluster: Cluster, shards: Arc<LocalShards>) -> Self {
        CommitLanes { cluster, shards, lanes: Mutex::default(), fenced: Arc::default() }
    }

    /// Enqueues the next object for a shard. Object sequences must be ascending. The `in_flight` permits limit the
    /// queue.
    pub fn submit(&self, shard: ShardId, submission: Submission) {
        let lane = &self.lanes_of(shard)[submission.object.id().stream() as usize];
        if let Err(mpsc::error::SendError(object)) = lane.queue.send(submission.into()) {
            send_to_all(object.batches, Err(CommitError::OutcomeUnknown));
        }
    }

    /// Whether the shard has had no reachable leader for some time. Batches for it would only occupy memory that other
    /// shards need.
    pub fn is_stalled(&self, shard: ShardId) -> bool {
        self.lanes_of(shard).iter().any(|lane| lane.stalled.load(Ordering::Relaxed))
    }

    /// Returns when a shard has fenced this broker because of a newer broker epoch. None of its objects is accepted any
    /// more.
    pub async fn fenced(&self) {
        let _ = self.fenced.subscribe().wait_for(|fenced| *fenced).await;
    }

    fn lanes_of(&self, shard: ShardId) -> Arc<[LaneHandle]> {
        let mut lanes = self.lanes.lock().expect("no holder panics");
        if !lanes.contains_key(&shard) {
            let view = self.cluster.view();
            lanes.retain(|id, _| !view.was_dropped(*id));
        }
        let start = |_| {
            let (queue, objects) = mpsc::unbounded_channel();
            let stalled = Arc::new(AtomicBool::new(false));
            let route = ShardRoute { shard, cluster: self.cluster.clone(), shards: self.shards.clone() };
            tokio::spawn(CommitLane::new(route, stalled.clone(), self.fenced.clone()).run(objects));
            LaneHandle { queue, stalled }
        };
        lanes.entry(shard).or_insert_with(|| Stream::ALL.map(start).into()).clone()
    }
}

/// How to reach the leader of a shard.
#[derive(Clone)]
struct ShardRoute {
    shard: ShardId,
    cluster: Cluster,
    shards: Arc<LocalShards>,
}

/// Commits the objects of this broker to one shard, in order.
///
/// Several requests are in flight, and their responses are processed in order. After a failure the lane waits until no
/// request is in flight, and continues with the first object without a result.
struct CommitLane {
    route: ShardRoute,
    queue: VecDeque<QueuedObject>,
    /// The requests for the first `calls.len()` objects of the queue.
    calls: FuturesOrdered<BoxFuture<'static, Result<RpcResponse, CallError>>>,
    /// Sequence of the last object that was applied, the predecessor of the first object in the queue.
    last_sequence: u64,
    candidates: LeaderCandidates,
    leader_hint: Option<NodeId>,
    /// A request has failed: the responses to the later ones are ignored.
    failed: bool,
    resume_at: Instant,
    /// When the leader became unreachable; `None` while it responds.
    unreachable_since: Option<Instant>,
    /// When the oldest call in flight was sent, or the latest result arrived if that is later.
    waiting_since: Instant,
    stalled: Arc<AtomicBool>,
    fenced: Arc<watch::Sender<bool>>,
}

impl CommitLane {
    fn new(route: ShardRoute, stalled: Arc<AtomicBool>, fenced: Arc<watch::Sender<bool>>) -> Self {
        CommitLane {
            candidates: route.leader_candidates(),
            route,
            queue: VecDeque::new(),
            calls: FuturesOrdered::new(),
            last_sequence: 0,
            leader_hint: None,
            failed: false,
            resume_at: Instant::now(),
            unreachable_since: None,
            waiting_since: Instant::now(),
            stalled,
            fenced,
        }
    }

    async fn run(mut self, mut objects: mpsc::UnboundedReceiver<QueuedObject>) {
        loop {
            self.send_requests();
            let is_paused = self.calls.is_empty() && (!self.queue.is_empty() || self.unreachable_since.is_some());
            tokio::select! {
                object = objects.recv() => match object {
                    Some(object) => self.queue.push_back(object),
                    None => return,
                },
                Some(response) = self.calls.next() => self.handle_response(response),
                () = sleep_until(self.resume_at), if is_paused => {}
            }
            if self.calls.is_empty() {
                self.failed = false;
                self.remove_expired();
            }
        }
    }

    fn send_requests(&mut self) {
        if self.failed || Instant::now() < self.resume_at {
            return;
        }
        let Some(leader) = self.leader_hint.or_else(|| self.candidates.current()) else {
            if self.route.cluster.view().was_dropped(self.route.shard) {
                self.reject_all();
            } else {
                self.pause();
            }
            return;
        };
        if self.queue.is_empty() {
            if self.route.may_have_leader() {
                // The next object will show whether the leader responds.
                self.mark_reachable();
            } else if self.unreachable_since.is_some() {
                self.pause();
            }
        }
        if self.calls.is_empty() {
            self.waiting_since = Instant::now();
        }
        let limit = if self.unreachable_since.is_some() { RETRIES_IN_FLIGHT_MAX } else { IN_FLIGHT_MAX };
        while self.calls.len()
            < simulated::limit("lane_requests", IN_FLIGHT_MAX, 1..=4).min(limit).min(self.queue.len())
        {
            let next = self.calls.len();
            let previous_sequence = match next.checked_sub(1) {
                Some(previous) => self.queue[previous].object.id().position(),
                None => self.last_sequence,
            };
            let (stamp, object) = (self.route.cluster.stamp(), &mut self.queue[next]);
            object.withdraw_outdated();
            // Other batches are committed also while this broker is behind in the root shard.
            let stamp = stamp.filter(|_| object.batches.iter().any(|batch| batch.ends_with_request));
            if stamp.zip(object.stamp).is_some_and(|(current, sealed)| sealed < current.change) {
                object.batches.iter().for_each(MergedBatch::mark_needs_archive);
            }
            let body = object.encode_request(self.route.shard, previous_sequence);
            let (kind, body) = Stamp::add(stamp, rpc::COMMIT, body);
            let node = self.route.cluster.node().clone();
            let shard = self.route.shard;
            self.calls.push_back(Box::pin(async move {
                let response = rpc::call_while_leading(&node, shard, leader, kind, body, COMMIT_TIME_MAX).await?;
                RpcResponse::decode(response).map_err(|e| CallError::OutcomeUnknown(e.to_string()))
            }));
        }
    }

    fn handle_response(&mut self, response: Result<RpcResponse, CallError>) {
        if self.failed {
            // An earlier request has failed. This one is sent again after it.
            return;
        }
        match response {
            Ok(RpcResponse::Done(body)) => match decode_commit_response(&body) {
                Ok((throttle_time, EntryOutcome::Applied(results))) => self.complete_first(results, throttle_time),
                Ok((_, EntryOutcome::ObjectOutOfOrder { last_sequence })) => {
                    debug!(
                        shard = self.route.shard.0,
                        expected = self.last_sequence,
                        last_sequence,
                        "object out of order"
                    );
                    self.last_sequence = last_sequence;
                    self.restart();
                }
                Ok((_, EntryOutcome::Fenced)) => {
                    self.fenced.send_replace(true);
                    self.fail_first(CommitError::Fenced);
                }
                Ok((
                    _,
                    EntryOutcome::PartitionResults(_) | EntryOutcome::Rejected(_) | EntryOutcome::PointersReplaced(_),
                ))
                | Err(_) => self.restart(),
            },
            Ok(RpcResponse::NotLeader { leader }) => {
                self.leader_hint = leader;
                self.candidates.advance();
                self.restart();
            }
            Ok(RpcResponse::Rejected(reason)) => {
                warn!(shard = self.route.shard.0, reason, "commit request rejected");
                self.fail_first(CommitError::OutcomeUnknown);
            }
            Ok(RpcResponse::OutcomeUnknown) | Err(_) => {
                // A call to a leader whose disk hangs fails late.
                self.unreachable_since.get_or_insert(self.waiting_since);
                self.leader_hint = None;
                self.candidates.advance();
                self.restart();
            }
        }
    }

    fn complete_first(&mut self, results: Vec<CommitResult>, throttle_time: Duration) {
        self.mark_reachable();
        self.waiting_since = Instant::now();
        self.candidates.reset();
        let Some(first) = self.queue.pop_front() else { return };
        let previous_sequence = std::mem::replace(&mut self.last_sequence, first.object.id().position());
        if results.contains(&CommitResult::Held) {
            let body = first.encode_request(self.route.shard, previous_sequence);
            tokio::spawn(wait_for_held_batches(self.route.clone(), first, results, body));
        } else if results.len() == first.batches.len() {
            let results = first.batches.into_iter().zip(results);
            let send = move || results.for_each(|(batch, result)| batch.send_result(Ok(result)));
            if throttle_time.is_zero() {
                return send();
            }
            // The object is complete, so it does not delay those of other shards.
            tokio::spawn(async move {
                sleep(throttle_time).await;
                send();
            });
        } else {
            send_to_all(first.batches, Err(CommitError::OutcomeUnknown));
        }
    }

    /// Removes the first object and sends the error to its producers. The requests in flight after it contain its
    /// sequence as that of their predecessor. So the shard returns `ObjectOutOfOrder` for them, and they are sent
    /// again.
    fn fail_first(&mut self, error: CommitError) {
        if let Some(first) = self.queue.pop_front() {
            send_to_all(first.batches, Err(error));
        }
    }

    /// The shard was dropped with its last topic.
    fn reject_all(&mut self) {
        self.mark_reachable();
        for object in self.queue.drain(..) {
            send_to_all(object.batches, Ok(CommitResult::Rejected(Rejection::UnknownPartition)));
        }
    }

    fn restart(&mut self) {
        self.failed = true;
        self.pause();
    }

    fn pause(&mut self) {
        let now = Instant::now();
        self.resume_at = now + RETRY_PAUSE;
        if now - *self.unreachable_since.get_or_insert(now) > UNREACHABLE_MAX {
            self.stalled.store(true, Ordering::Relaxed);
        }
    }

    fn mark_reachable(&mut self) {
        if self.unreachable_since.take().is_some() {
            self.stalled.store(false, Ordering::Relaxed);
        }
    }

    fn remove_expired(&mut self) {
        self.queue.retain_mut(|object| object.deadline > Instant::now() || object.expire(self.route.shard));
    }
}

impl QueuedObject {
    /// Gives up the partitions whose producers would repeat all batches, and returns whether others are left. If the shard has applied the
    /// whole object, it ignores the shorter request, but may return the results of other batches. So no producer gets them.
    fn expire(&mut self, shard: ShardId) -> bool {
        let (mut batches, count) = (std::mem::take(&mut self.batches).into_iter(), self.parts.len());
        self.parts.retain(|part| {
            let mut of_part: Vec<_> = batches.by_ref().take(part.batches.len()).collect();
            let has_only_copy = of_part.iter_mut().fold(false, |any, batch| any | batch.time_out());
            let stays = has_only_copy && self.deadline.elapsed() < ONLY_COPY_GRACE;
            if stays {
                self.batches.append(&mut of_part);
            }
            send_to_all(of_part, Err(CommitError::OutcomeUnknown));
            stays
        });
        if self.parts.len() < count {
            warn!(shard = shard.0, sequence = self.object.id().sequence, "commit timed out");
        }
        !self.parts.is_empty()
    }

    /// Takes the batches that a retry may have overtaken out of their partitions.
    ///
    /// The shard may have applied an earlier request, and then looks its results up by their positions. So all batches keep
    /// their positions. That lookup returns wrong offsets in a part that was split, so an idempotent producer gets a timeout,
    /// and its offset with the retry. A waiting producer without idempotence gets a success without an offset, because its later
    /// batches would overtake a retry.
    fn withdraw_outdated(&mut self) {
        if !self.batches.iter().any(MergedBatch::is_outdated) {
            return;
        }
        let mut remaining = self.batches.as_mut_slice();
        for part in std::mem::take(&mut self.parts) {
            let batches = remaining.split_off_mut(..part.batches.len()).expect("one for each batch");
            if !batches.iter().any(MergedBatch::is_outdated) {
                self.parts.push(part);
                continue;
            }
            let mut start = part.start;
            for (metadata, batch) in part.batches.into_iter().zip(batches) {
                let is_outdated = batch.is_outdated();
                if is_outdated || metadata.sequence.is_some() {
                    batch.time_out();
                }
                batch.ends_with_request &= !is_outdated;
                batch.has_offset = false;
                let slot = if is_outdated { NO_SLOT } else { part.slot };
                self.parts.push(PartitionBatches { slot, start, batches: vec![metadata] });
                start += u64::from(metadata.len);
            }
        }
    }

    fn encode_request(&self, shard: ShardId, previous_sequence: u64) -> Bytes {
        let object = *self.object.id();
        // The encoding needs previous ≤ current. If the previous sequence is wrong, the response contains the right
        // one.
        let previous_sequence = previous_sequence.min(object.position());
        with_shard(shard, &ObjectAppend { object, previous_sequence, parts: self.parts.clone() }.encode())
    }
}

impl ShardRoute {
    /// False if the local replica of the shard has no leader. Always true without a local replica.
    fn may_have_leader(&self) -> bool {
        self.shards.get(self.shard).is_none_or(|open| open.leader().is_some())
    }

    fn leader_candidates(&self) -> LeaderCandidates {
        LeaderCandidates::new(self.cluster.clone(), self.shards.clone(), self.shard)
    }
}

/// Sends the final results to their producers, and waits for the results of the held batches.
async fn wait_for_held_batches(route: ShardRoute, object: QueuedObject, results: Vec<CommitResult>, body: Bytes) {
    let mut pending: Vec<Option<MergedBatch>> = object.batches.into_iter().map(Some).collect();
    send_final_results(&mut pending, &results);
    let timeout = object.deadline.saturating_duration_since(Instant::now());
    let response = route.leader_candidates().call(rpc::AWAIT_HELD_BATCHES, body, timeout).await;
    if let Ok(Ok(EntryOutcome::Applied(results))) = response.map(|body| decode_outcome(&body)) {
        send_final_results(&mut pending, &results);
    }
    send_to_all(pending.into_iter().flatten(), Err(CommitError::OutcomeUnknown));
}

fn send_final_results(pending: &mut [Option<MergedBatch>], results: &[CommitResult]) {
    for (batch, result) in pending.iter_mut().zip(results).filter(|(_, result)| **result != CommitResult::Held) {
        if let Some(batch) = batch.take() {
            batch.send_result(Ok(*result));
        }
    }
}

fn send_to_all(batches: impl IntoIterator<Item = MergedBatch>, result: Result<CommitResult, CommitError>) {
    batches.into_iter().for_each(|batch| batch.send_result(result));
}

#[cfg(test)]
#[path = "lane_test.rs"]
mod tests;
