use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use milepost_base::runtime::now_ms;
use milepost_base::simulated::has_mutant;
use milepost_cluster::metadata::{Admission, Cluster, Incarnation, StateKind};
use milepost_cluster::replica::LocalShard;
use milepost_records::commit::TxnMarkerClient;
use milepost_shard::transaction::{
    TransactionChange, TransactionEntry, TransactionMetadata, TransactionState, transactional_id_bytes,
};
use milepost_shard::{PRODUCER_BYTES, ShardEntry, Slot};
use milepost_types::LeaderEpoch;
use milepost_wire::protocol::ErrorCode;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::transaction::coordinators::{TransactionCoordinatorRequest, TransactionCoordinatorService};
use crate::transaction::markers::write_markers;
use crate::transaction::state_machine::{
    AppliedTransactions, CoordinatorTime, IncomingTransactionRequest, PreparedTransaction, TransactionCommand,
    TransactionRequest, TransactionResponse, TransactionStateManager,
};
use crate::{Coordinator, PendingResponses, ProposalResult, Proposals, ShardClock, take_batch};

/// Proposals in flight of one coordinator. Less than the queue length of a sequencer.
const PROPOSALS_MAX: usize = 1024;
/// Pause between searches for expired transactions (Kafka: 10 s). Checking 100,000 ids takes milliseconds.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Transactional ids that are checked for expiration at once.
const SWEEP_IDS_MAX: usize = 1024;
/// Total length of the ids that one entry removes.
const REMOVED_ID_BYTES_MAX: usize = 128 << 10;
/// Pause between log entries with the shard's clock.
const CLOCK_INTERVAL: Duration = Duration::from_secs(600);
/// A marker write usually takes one round trip and one sync of the shard's log. After this time, it no longer counts
/// for `TransactionStateConfig::marker_writes_max`.
const MARKER_DELAY_MAX: Duration = Duration::from_secs(1);
/// A commit that is not archived in this time gets CONCURRENT_TRANSACTIONS, and the producer repeats its request.
const ARCHIVE_WAIT_MAX: Duration = Duration::from_secs(5);

/// The coordinator of a shard's transactional ids, in one term. The next coordinator writes unfinished markers again.
pub struct TransactionCoordinator {
    cluster: Cluster,
    shard: Arc<LocalShard>,
    marker_client: Arc<TxnMarkerClient>,
    term: u64,
    manager: TransactionStateManager,
    clock: ShardClock,
    clock_saved_at: Instant,
    /// The last id that the current sweep has checked.
    sweep_position: Option<(Slot, String)>,
    responses: PendingResponses<TransactionResponse, PendingRequest>,
    /// The responses to prepared commits, until their marker writes start.
    unarchived: HashMap<String, (oneshot::Sender<TransactionResponse>, TransactionResponse)>,
    marker_writes: FuturesUnordered<BoxFuture<'static, MarkerWrite>>,
}

struct PendingRequest {
    /// The transactional id, if the request is a commit.
    commit: Option<(Slot, String)>,
    /// See [`TransactionCoordinator::is_fenced_by_restore`].
    is_fenced: bool,
}

enum MarkerWrite {
    Finished {
        id: String,
    },
    /// Takes longer than [`MARKER_DELAY_MAX`].
    Delayed {
        id: String,
        rest: BoxFuture<'static, ()>,
    },
}

impl AppliedTransactions for Arc<LocalShard> {
    fn get(&self, slot: Slot, id: &str) -> Option<Arc<TransactionMetadata>> {
        self.replica().read(|state| state.transactions().get(slot, id).cloned())
    }
}

impl TransactionCoordinator {
    pub fn start(
        service: &TransactionCoordinatorService,
        shard: &Arc<LocalShard>,
        term: u64,
    ) -> TransactionCoordinator {
        TransactionCoordinator {
            shard: shard.clone(),
            marker_client: service.marker_client.clone(),
            term,
            manager: TransactionStateManager::new(service.config.state.clone()),
            clock: ShardClock::start(shard),
            clock_saved_at: Instant::now(),
            sweep_position: None,
            responses: PendingResponses::default(),
            unarchived: HashMap::new(),
            cluster: service.cluster.clone(),
            marker_writes: FuturesUnordered::new(),
        }
    }

    /// Whether the request gets PRODUCER_FENCED instead of INVALID_PRODUCER_ID_MAPPING, because its producer is from before
    /// a restore. Flink repeats the commits of a checkpoint: it continues after the first error, and fails after the second.
    /// So the commit of a transaction that the restore has aborted or lost keeps the second.
    fn is_fenced_by_restore(&self, slot: Slot, id: &str, request: &TransactionRequest) -> bool {
        let earlier_ids = 0..Incarnation::of_node(self.cluster.node_id()).first_producer_number();
        let Some(producer) = request.producer().filter(|producer| earlier_ids.contains(&producer.id)) else {
            return false;
        };
        !request.is_commit() || self.shard.get(slot, id).is_some_and(|known| !known.is_lost_in_restore(producer))
    }

    fn respond(&mut self, request_id: u64, mut response: TransactionResponse) {
        let Some((respond_to, PendingRequest { commit, is_fenced })) = self.responses.take(request_id) else { return };
        if is_fenced && response == TransactionResponse::Failed(ErrorCode::InvalidProducerIdMapping) {
            response = TransactionResponse::Failed(ErrorCode::ProducerFenced);
        }
        if let (TransactionResponse::Producer(_), Some((slot, id))) = (&response, commit)
            && self.shard.get(slot, &id).is_some_and(|transaction| transaction.state == TransactionState::PrepareCommit)
            && self.cluster.waits_for_archive()
        {
            self.unarchived.insert(id, (respond_to, response));
        } else if is_refusal(&response) {
            // Produce may have begun a transaction at the next coordinator, while the producer still uses this one.
            let shard = self.shard.clone();
            let term = self.term;
            tokio::spawn(async move {
                let still_leads =
                    shard.group.read_index().await.is_ok() && shard.group.leadership().borrow().term == term;
                let moved = TransactionResponse::Failed(ErrorCode::NotCoordinator);
                let _ = respond_to.send(if still_leads { response } else { moved });
            });
        } else {
            let _ = respond_to.send(response);
        }
    }

    /// A restore aborts a transaction that is not in the commit list of the archive. So neither the producer nor a consumer
    /// may see a commit before.
    fn archive_commit(&mut self, id: &str, transaction: &PreparedTransaction) -> impl Future<Output = ()> + use<> {
        let client = self.marker_client.clone();
        let response = self.unarchived.remove(id);
        let (producer_id, partitions, shard) = (transaction.producer.id, transaction.partitions.clone(), self.shard.id);
        let must_wait = transaction.commit && !has_mutant("commit_wait");
        async move {
            let mut archiving = pin!(client.wait_until_restorable(producer_id, &partitions, shard));
            let is_archived = !must_wait || timeout(ARCHIVE_WAIT_MAX, &mut archiving).await.is_ok();
            if let Some((respond_to, response)) = response {
                let retry = TransactionResponse::Failed(ErrorCode::ConcurrentTransactions);
                let _ = respond_to.send(if is_archived { response } else { retry });
            }
            if !is_archived {
                archiving.await;
            }
        }
    }

    fn start_marker_write(&mut self, slot: Slot, id: String, transaction: PreparedTransaction) {
        let client = self.marker_client.clone();
        let coordinator_epoch = self.coordinator_epoch(slot);
        let archiving = self.archive_commit(&id, &transaction);
        let mut write = async move {
            archiving.await;
            write_markers(&client, transaction, coordinator_epoch).await
        }
        .boxed();
        let write = async move {
            let is_finished = timeout(MARKER_DELAY_MAX, &mut write).await.is_ok();
            if is_finished { MarkerWrite::Finished { id } } else { MarkerWrite::Delayed { id, rest: write } }
        };
        self.marker_writes.push(write.boxed());
    }

    /// Markers cannot be refused, and create the state of a producer even where its batches were refused. So the limit for
    /// producers applies here too.
    fn has_memory_for(&self, slot: Slot, id: &str, request: &TransactionRequest) -> bool {
        let budget = self.cluster.state_budget();
        match request {
            // A new id needs a producer id, so the request is sent twice.
            TransactionRequest::Init(init) if init.new_producer_id.is_some() && self.shard.get(slot, id).is_none() => {
                let bytes = transactional_id_bytes(id);
                let has_room = budget.usage().has_room(StateKind::Producers, bytes, Admission::New);
                let kind = if has_room { StateKind::TransactionalIds } else { StateKind::Producers };
                budget.admit(kind, bytes, Admission::New).is_ok()
            }
            // Only the shards know whether the producer is new there. So other kinds must not stop running transactions.
            TransactionRequest::Add(_) if budget.usage().is_exhausted_by(StateKind::Producers) => {
                budget.admit(StateKind::Producers, PRODUCER_BYTES, Admission::Existing).is_ok()
            }
            _ => true,
        }
    }

    /// The leader epoch of a partition of `__transaction_state`.
    fn coordinator_epoch(&self, slot: Slot) -> LeaderEpoch {
        let epoch = self.shard.replica().read(|state| Some(state.partition_in_slot(slot)?.leader_epoch(self.term)));
        epoch.unwrap_or_default()
    }

    fn now(&self) -> CoordinatorTime {
        let at = Instant::now();
        CoordinatorTime { at, clock_ms: self.clock.ms_at(at), wall_ms: now_ms() }
    }
}

/// Whether the response ends a producer or its transaction, because of the state that this coordinator has applied.
fn is_refusal(response: &TransactionResponse) -> bool {
    use ErrorCode::{InvalidProducerIdMapping, InvalidTxnState, ProducerFenced};
    match response {
        TransactionResponse::Failed(error) => {
            [InvalidTxnState, ProducerFenced, InvalidProducerIdMapping].contains(error)
        }
        TransactionResponse::Verified(results) => results.iter().any(Result::is_err),
        _ => false,
    }
}

impl Coordinator for TransactionCoordinator {
    type Request = TransactionCoordinatorRequest;
    /// The transactional ids that the entry changes.
    type Context = Vec<String>;
    const NOT_LEADER: ErrorCode = ErrorCode::NotCoordinator;
    const SWEEP_INTERVAL: Option<Duration> = Some(SWEEP_INTERVAL);
    /// The first sweep continues the prepared transactions of the previous coordinator.
    const SWEEPS_AT_START: bool = true;

    fn handle_request(&mut self, request: TransactionCoordinatorRequest) {
        let TransactionCoordinatorRequest { partition, id, request, respond_to } = request;
        let slot = self.shard.replica().read(|state| Some(state.partition(&partition)?.slot));
        let Some(slot) = slot else {
            let _ = respond_to.send(TransactionResponse::Failed(ErrorCode::NotCoordinator));
            return;
        };
        if !self.has_memory_for(slot, &id, &request) {
            let _ = respond_to.send(TransactionResponse::Failed(ErrorCode::CoordinatorNotAvailable));
            return;
        }
        let commit = request.is_commit().then(|| (slot, id.clone()));
        let is_fenced = self.is_fenced_by_restore(slot, &id, &request);
        let request_id = self.responses.add(respond_to, PendingRequest { commit, is_fenced });
        let request = IncomingTransactionRequest { slot, id, request_id, request };
        self.manager.handle_request(self.now(), request, &self.shard);
    }

    fn complete_proposal(&mut self, ids: Vec<String>, result: ProposalResult) {
        // Entries about transactions have no outcome.
        let result = result.map(|_| ());
        ids.iter().for_each(|id| self.manager.complete_proposal(self.now(), id, result, &self.shard));
    }

    fn flush(&mut self, proposals: &mut Proposals<Vec<String>>) {
        let mut removals: Vec<TransactionEntry> = Vec::new();
        for command in self.manager.take_commands() {
            match command {
                TransactionCommand::Respond(request_id, response) => self.respond(request_id, response),
                TransactionCommand::Propose { slot, id, revision, change } => {
                    let entry = TransactionEntry {
                        slot,
                        term: self.term,
                        clock_ms: self.clock.now_ms(),
                        transactional_id: id.clone(),
                        revision,
                        change,
                    };
                    if entry.change == TransactionChange::Remove {
                        removals.push(entry);
                    } else {
                        proposals.propose(&ShardEntry::Transaction(entry), vec![id]);
                    }
                }
                TransactionCommand::WriteMarkers { slot, id, transaction } => {
                    self.start_marker_write(slot, id, transaction);
                }
            }
        }
        while !removals.is_empty() {
            let id_bytes = |entry: &TransactionEntry| entry.transactional_id.len();
            let batch = take_batch(&mut removals, SWEEP_IDS_MAX, REMOVED_ID_BYTES_MAX, id_bytes);
            let ids = batch.iter().map(|entry| entry.transactional_id.clone()).collect();
            proposals.propose_when_possible(&ShardEntry::Transactions(batch), ids);
        }
    }

    fn accepts_requests(&self, proposals: &Proposals<Vec<String>>) -> bool {
        proposals.in_flight() < PROPOSALS_MAX
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.manager.deadline()
    }

    fn handle_timeouts(&mut self, _proposals: &mut Proposals<Vec<String>>) {
        self.manager.tick(self.now());
    }

    /// Continues prepared transactions, aborts expired ones, and removes unused ids.
    fn sweep(&mut self, proposals: &mut Proposals<Vec<String>>) -> bool {
        let now = self.now();
        let after = self.sweep_position.take();
        let after = after.as_ref().map(|(slot, id)| (*slot, id.as_str()));
        let is_due = |transaction: &TransactionMetadata| self.manager.is_due(now, transaction);
        let search = self.shard.replica().read(|state| state.transactions().search(after, SWEEP_IDS_MAX, is_due));
        self.manager.check_all(now, search.found.iter().map(|(slot, id, metadata)| (*slot, id, metadata)), &self.shard);
        self.flush(proposals);
        if search.last.is_none() && after.is_some() && now.at - self.clock_saved_at >= CLOCK_INTERVAL {
            self.clock_saved_at = now.at;
            proposals.save_clock(self.term, now.clock_ms);
        }
        self.sweep_position = search.last;
        self.sweep_position.is_some()
    }

    /// Waits for a marker write.
    async fn handle_event(&mut self) {
        match self.marker_writes.next().await {
            Some(MarkerWrite::Finished { id }) => self.manager.finish_markers(self.now(), &id, &self.shard),
            Some(MarkerWrite::Delayed { id, rest }) => {
                self.manager.delay_markers(&id, &self.shard);
                self.marker_writes.push(rest.map(|()| MarkerWrite::Finished { id }).boxed());
            }
            None => std::future::pending().await,
        }
    }
}
