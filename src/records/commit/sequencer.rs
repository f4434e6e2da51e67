use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use milepost_base::rpc::RpcResponse;
use milepost_base::runtime::now_ms;
use milepost_base::simulated::{self, has_mutant};
use milepost_cluster::metadata::{Admission, RootStateMachine, Stamp, StateBudget, StateKind};
use milepost_cluster::replica::LocalShard;
use milepost_raft::{NodeId, ProposeError};
use milepost_shard::entry::encode_append_entry;
use milepost_shard::{EntryOutcome, MirrorEntry, ObjectAppend, PRODUCER_BYTES, ShardEntry, ShardState};
use milepost_types::{BrokerEpoch, BrokerId, FormatLevel, ShardId, Stream};
use tokio::sync::{mpsc, oneshot};

use crate::commit::gap_detector::GapDetector;
use crate::commit::reused_sequences::{has_transactional_batch, reject_reused_sequences};
use crate::commit::wire::{encode_commit_response, encode_outcome};

/// Requests in the queue of one shard. Further ones get `NotLeader` and are retried.
const QUEUE_MAX: usize = 4096;
const PROPOSALS_IN_FLIGHT_MAX: usize = 512;
/// For the budget of compaction, a segment counts as the PUTs that it replaces by default.
const OBJECTS_PER_SEGMENT: u64 = 10;

/// The task that proposes all entries of a shard while this broker leads it.
///
/// The result of an entry is decided when it is applied. The sequencer only rejects objects that are out of order, so
/// that they need no log entry. If a proposal fails, later ones may still be in the log. So the task then waits until
/// all proposals in flight have finished, and continues from the applied state.
pub struct Sequencer {
    root: Arc<RootStateMachine>,
    budget: Arc<StateBudget>,
    shard: Arc<LocalShard>,
    term: u64,
    /// For each stream the epoch and position of the latest proposed object, which may not be applied yet.
    proposed: HashMap<(BrokerId, Stream), (BrokerEpoch, u64)>,
    /// The stamp fence of the latest such proposal, which may not be applied yet either.
    proposed_fence: u64,
    /// The same for [`ShardEntry::RejectNewProducers`].
    proposed_rejection: Option<bool>,
    /// Proposals that are not applied yet. They return whether they were applied.
    in_flight: FuturesUnordered<BoxFuture<'static, bool>>,
    failed: bool,
    committed_objects: Arc<AtomicU64>,
    throttle_ms: Arc<AtomicU64>,
}

type ResponseSender = oneshot::Sender<RpcResponse>;

enum SequencerRequest {
    Append { encoded_append: Bytes, append: ObjectAppend, stamp: Option<Stamp>, respond_to: ResponseSender },
    Entry { payload: Bytes, respond_to: ResponseSender },
}

impl SequencerRequest {
    /// Rejects the request, because this broker does not lead the shard.
    fn reject(self, leader: Option<NodeId>) {
        let (SequencerRequest::Append { respond_to, .. } | SequencerRequest::Entry { respond_to, .. }) = self;
        let _ = respond_to.send(RpcResponse::NotLeader { leader });
    }
}

struct SequencerHandle {
    queue: mpsc::Sender<SequencerRequest>,
    throttle_ms: Arc<AtomicU64>,
}

/// The sequencers of all shards that are open on this broker.
#[derive(Default)]
pub struct Sequencers {
    /// Has the format level.
    root: Arc<RootStateMachine>,
    budget: Arc<StateBudget>,
    handles: RwLock<HashMap<ShardId, SequencerHandle>>,
    pub(super) gap_detector: Arc<GapDetector>,
    committed_objects: Arc<AtomicU64>,
}

impl Sequencers {
    pub fn new(root: Arc<RootStateMachine>, budget: Arc<StateBudget>) -> Sequencers {
        Sequencers { root, budget, ..Sequencers::default() }
    }

    /// Starts the sequencer of a shard.
    pub fn open(&self, shard: Arc<LocalShard>) {
        let (queue, requests) = mpsc::channel(simulated::limit("sequencer_queue", QUEUE_MAX, 8..=32));
        let throttle_ms = Arc::new(AtomicU64::new(0));
        let handle = SequencerHandle { queue, throttle_ms: throttle_ms.clone() };
        self.handles.write().expect("no writer panics").insert(shard.id, handle);
        let sequencer = Sequencer {
            root: self.root.clone(),
            budget: self.budget.clone(),
            shard,
            term: 0,
            proposed: HashMap::new(),
            proposed_fence: 0,
            proposed_rejection: None,
            in_flight: FuturesUnordered::new(),
            failed: false,
            committed_objects: self.committed_objects.clone(),
            throttle_ms,
        };
        tokio::spawn(sequencer.run(requests));
    }

    /// From now on, producers get the results of appends to the shard this much later. They then send fewer and larger
    /// batches, because they limit their requests in flight.
    pub fn throttle(&self, shard: ShardId, time: Duration) {
        if let Some(handle) = self.handles.read().expect("no writer panics").get(&shard) {
            handle.throttle_ms.store(time.as_millis() as u64, Ordering::Relaxed);
        }
    }

    /// The appends that this broker has proposed as a leader.
    pub(crate) fn committed_objects(&self) -> u64 {
        self.committed_objects.load(Ordering::Relaxed)
    }

    /// Stops the sequencer of a shard that this broker no longer replicates.
    pub fn close(&self, shard: ShardId) {
        self.handles.write().expect("no writer panics").remove(&shard);
    }

    /// Proposes the batches of one object. Requests are proposed in the order of the calls.
    pub fn commit(
        &self,
        shard: ShardId,
        encoded_append: Bytes,
        stamp: Option<Stamp>,
    ) -> oneshot::Receiver<RpcResponse> {
        let (respond_to, response) = oneshot::channel();
        match ObjectAppend::decode(&encoded_append) {
            Ok(append) => self.enqueue(shard, SequencerRequest::Append { encoded_append, append, stamp, respond_to }),
            Err(e) => drop(respond_to.send(RpcResponse::Rejected(e.to_string()))),
        }
        response
    }

    /// Proposes any other entry.
    pub fn propose(&self, shard: ShardId, payload: Bytes) -> oneshot::Receiver<RpcResponse> {
        let (respond_to, response) = oneshot::channel();
        match ShardEntry::decode(&payload) {
            Ok(ShardEntry::Append { .. }) => {
                drop(respond_to.send(RpcResponse::Rejected("appends need a commit request".into())))
            }
            Err(e) => drop(respond_to.send(RpcResponse::Rejected(e.to_string()))),
            Ok(_) => self.enqueue(shard, SequencerRequest::Entry { payload, respond_to }),
        }
        response
    }

    /// Like [`Sequencers::propose`], but waits for space in the queue. For entries that no client waits for.
    pub async fn propose_when_possible(&self, shard: ShardId, payload: Bytes) -> RpcResponse {
        let (respond_to, response) = oneshot::channel();
        let queue = self.handles.read().expect("no writer panics").get(&shard).map(|handle| handle.queue.clone());
        let Some(queue) = queue else { return RpcResponse::NotLeader { leader: None } };
        if queue.send(SequencerRequest::Entry { payload, respond_to }).await.is_err() {
            return RpcResponse::NotLeader { leader: None };
        }
        // The sequencer ends when no sender is left.
        drop(queue);
        response.await.unwrap_or(RpcResponse::OutcomeUnknown)
    }

    fn enqueue(&self, shard: ShardId, request: SequencerRequest) {
        let handles = self.handles.read().expect("no writer panics");
        let rejected = match handles.get(&shard) {
            Some(handle) => handle.queue.try_send(request).err().map(mpsc::error::TrySendError::into_inner),
            None => Some(request),
        };
        if let Some(request) = rejected {
            request.reject(None);
        }
    }
}

impl Sequencer {
    async fn run(mut self, mut requests: mpsc::Receiver<SequencerRequest>) {
        let in_flight_max = simulated::limit("proposals_in_flight", PROPOSALS_IN_FLIGHT_MAX, 2..=8);
        loop {
            let may_propose = !self.failed && self.in_flight.len() < in_flight_max;
            tokio::select! {
                Some(is_applied) = self.in_flight.next() => self.failed |= !is_applied,
                request = requests.recv(), if may_propose => match request {
                    Some(request) => self.handle_request(request).await,
                    None => return,
                },
            }
            if self.failed && self.in_flight.is_empty() {
                self.failed = false;
                self.forget_proposals();
            }
        }
    }

    /// Continues from the applied state.
    fn forget_proposals(&mut self) {
        self.proposed.clear();
        self.proposed_fence = 0;
        self.proposed_rejection = None;
    }

    async fn handle_request(&mut self, request: SequencerRequest) {
        let leadership = *self.shard.group.leadership().borrow();
        if leadership.term != self.term {
            self.term = leadership.term;
            self.forget_proposals();
        }
        if !leadership.is_ready {
            request.reject(leadership.leader);
            return;
        }
        match request {
            SequencerRequest::Append { encoded_append, append, stamp, respond_to } => {
                let object = append.object;
                if let Some(stamp) = stamp
                    && !self.check_stamp(stamp).await
                {
                    // The sender repeats the request here when it has caught up.
                    let _ = respond_to.send(RpcResponse::NotLeader { leader: leadership.leader });
                    return;
                }
                if let Err(outcome) = self.check_order(&append) {
                    let _ = respond_to.send(RpcResponse::Done(encode_outcome(&outcome)));
                    return;
                }
                self.admit_producers(&append).await;
                let throttle_time = Duration::from_millis(self.throttle_ms.load(Ordering::Relaxed));
                let is_first = append.previous_sequence < object.stored().position();
                let payload = encode_append_entry(now_ms(), &encoded_append);
                let transactional = has_transactional_batch(&append).then_some(append);
                if self.propose(payload, transactional, throttle_time, respond_to).await {
                    let objects = if object.is_segment() { u64::from(is_first) * OBJECTS_PER_SEGMENT } else { 1 };
                    self.committed_objects.fetch_add(objects, Ordering::Relaxed);
                    let proposed = self.proposed.entry((object.broker, object.stream())).or_default();
                    *proposed = (*proposed).max((object.epoch, object.position()));
                }
            }
            SequencerRequest::Entry { payload, respond_to } => {
                let has_object = MirrorEntry::is_append(&payload);
                let throttle_ms = if has_object { self.throttle_ms.load(Ordering::Relaxed) } else { 0 };
                let is_proposed = self.propose(payload, None, Duration::from_millis(throttle_ms), respond_to).await;
                self.committed_objects.fetch_add((has_object && is_proposed).into(), Ordering::Relaxed);
            }
        }
    }

    /// Returns whether an append with this stamp may follow. The log then has the latest change of serving brokers in front of it.
    async fn check_stamp(&mut self, stamp: Stamp) -> bool {
        let fence = self.shard.replica().read(|state| state.stamp_fence()).max(self.proposed_fence);
        let below = stamp.change.max(self.root.stamp().change).max(fence);
        if stamp.applied < below && !has_mutant("service_epoch") {
            return false;
        }
        if below == fence || self.root.view().format_level() < FormatLevel::FIFTH {
            return true;
        }
        self.proposed_fence = below;
        self.propose(ShardEntry::FenceStamps { below }.encode(), None, Duration::ZERO, oneshot::channel().0).await
    }

    /// Makes the shard reject the new producers of the following append if they have no memory, or else accept them.
    async fn admit_producers(&mut self, append: &ObjectAppend) {
        let is_nearly_full = self.budget.usage().is_nearly_full();
        let (rejects, count) = self.shard.replica().read(|state| {
            let rejects = self.proposed_rejection.unwrap_or(state.rejects_new_producers());
            (rejects, count_new_producers(state, append, rejects || is_nearly_full))
        });
        if count == 0 {
            return;
        }
        let is_full = self.budget.admit(StateKind::Producers, count * PRODUCER_BYTES, Admission::New).is_err();
        if is_full != rejects {
            self.proposed_rejection = Some(is_full);
            let entry = ShardEntry::RejectNewProducers(is_full).encode();
            self.propose(entry, None, Duration::ZERO, oneshot::channel().0).await;
        }
    }

    /// Two kinds of objects are accepted although they are not the next one: when they are applied, an object that was
    /// applied before gets its first results, and an object of an older broker epoch is fenced.
    ///
    /// # Errors
    /// [`EntryOutcome::ObjectOutOfOrder`] if an earlier object of the broker is missing.
    fn check_order(&self, append: &ObjectAppend) -> Result<(), EntryOutcome> {
        let object = append.object;
        let applied =
            self.shard.replica().read(|state| state.last_position(object.broker, object.epoch, object.stream()));
        let Some(applied) = applied else { return Ok(()) };
        let last_sequence = match self.proposed.get(&(object.broker, object.stream())) {
            Some((epoch, proposed)) if *epoch == object.epoch => applied.max(*proposed),
            _ => applied,
        };
        if append.previous_sequence != last_sequence && object.position() > last_sequence {
            return Err(EntryOutcome::ObjectOutOfOrder { last_sequence });
        }
        Ok(())
    }

    /// Returns whether the entry was proposed. The response is sent when it is applied.
    /// `transactional` is the entry's append, if that has transactional batches.
    async fn propose(
        &mut self,
        payload: Bytes,
        transactional: Option<ObjectAppend>,
        throttle_time: Duration,
        respond_to: ResponseSender,
    ) -> bool {
        let level = ShardEntry::min_level(&payload);
        if !level.is_some_and(|level| level.is_first() || level <= self.root.view().format_level()) {
            // Not final: the sender may have applied a new level before this broker.
            let _ = respond_to.send(RpcResponse::NotLeader { leader: None });
            return false;
        }
        match self.shard.group.propose(payload, self.term).await {
            Ok(proposal) => {
                let shard = self.shard.clone();
                self.in_flight.push(Box::pin(async move {
                    let mut result = proposal.await;
                    if let (Some(append), Ok((_, Some(EntryOutcome::Applied(results))))) = (&transactional, &mut result)
                    {
                        reject_reused_sequences(&shard, append, results);
                    }
                    let is_applied = result.is_ok();
                    // Fails if the sender of the request no longer waits. A retry gets the same results.
                    let _ = respond_to.send(match result {
                        Ok((_, Some(outcome))) => RpcResponse::Done(encode_commit_response(throttle_time, &outcome)),
                        Ok((_, None)) => RpcResponse::Done(Bytes::new()),
                        Err(e) => error_response(e),
                    });
                    is_applied
                }));
                true
            }
            Err(e) => {
                self.failed = true;
                let _ = respond_to.send(error_response(e));
                false
            }
        }
    }
}

/// The batches whose producer is unknown to their partition. Unless `checks_all`, only those with sequence 0, which saves a
/// lookup for all others. These have an unknown producer only after it has expired.
fn count_new_producers(state: &ShardState, append: &ObjectAppend, checks_all: bool) -> usize {
    let sequences =
        append.parts.iter().flat_map(|part| part.batches.iter().filter_map(|of| Some((part.slot, of.sequence?))));
    let checked = sequences.filter(|(_, sequence)| checks_all || sequence.base_sequence == 0);
    checked
        .filter(|(slot, sequence)| {
            state.partition_in_slot(*slot).is_some_and(|of| of.producer(sequence.producer.id).is_none())
        })
        .count()
}

fn error_response(e: ProposeError) -> RpcResponse {
    match e {
        ProposeError::NotLeader { leader } => RpcResponse::NotLeader { leader },
        ProposeError::OutcomeUnknown { .. } | ProposeError::Stopped => RpcResponse::OutcomeUnknown,
        ProposeError::TooLarge { .. } => RpcResponse::Rejected(e.to_string()),
    }
}

#[cfg(test)]
#[path = "sequencer_test.rs"]
mod tests;
