use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use milepost_shard::Slot;
use milepost_shard::transaction::{TransactionChange, TransactionMetadata, TransactionState};
use milepost_types::{Partition, Producer, ShardId, Timestamp};
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::transaction::state_machine::messages::{TransactionRequest, TransactionRequestId, TransactionResponse};
use crate::transaction::state_machine::rules::{self, Decision};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionStateConfig {
    /// The longest time that a request waits for a change or markers in progress. After that, its response is
    /// CONCURRENT_TRANSACTIONS.
    pub request_wait_max: Duration,
    /// Waiting requests per id. The response to further ones is CONCURRENT_TRANSACTIONS, without waiting.
    pub waiting_requests_max: usize,
    /// Transactions whose markers are written concurrently. Does not count
    /// [delayed](TransactionStateManager::delay_markers) ones.
    pub marker_writes_max: usize,
    /// Unused ids are deleted after this time (Kafka: `transactional.id.expiration.ms`).
    pub id_expiration: Duration,
}

/// The time of an event, on three clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CoordinatorTime {
    /// For timers.
    pub at: Instant,
    /// The shard's clock: for ages in the log.
    pub clock_ms: u64,
    /// The wall clock: for display only.
    pub wall_ms: Timestamp,
}

/// Read access to the applied state of the shard.
pub trait AppliedTransactions {
    fn get(&self, slot: Slot, id: &str) -> Option<Arc<TransactionMetadata>>;
}

/// A request about a transactional id, as it arrives at the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncomingTransactionRequest {
    /// The slot of the id's partition of `__transaction_state`.
    pub slot: Slot,
    pub id: String,
    pub request_id: TransactionRequestId,
    pub request: TransactionRequest,
}

/// An instruction to the coordinator that runs the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactionCommand {
    /// Send the response to this request.
    Respond(TransactionRequestId, TransactionResponse),
    /// Propose the change to the shard's log, and pass the result to [`TransactionStateManager::complete_proposal`].
    Propose { slot: Slot, id: String, revision: u64, change: TransactionChange },
    /// Write the markers of the transaction, then call [`TransactionStateManager::finish_markers`].
    WriteMarkers { slot: Slot, id: String, transaction: PreparedTransaction },
}

/// A committed or aborted transaction that still needs markers in some partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedTransaction {
    /// The producer with the epoch that the markers have.
    pub producer: Producer,
    pub txn_no: u64,
    pub commit: bool,
    pub partitions: Vec<(Partition, ShardId)>,
}

/// The transactional ids of one shard, in one term of its leader. Has only ids with work in progress. The applied state
/// of the shard has all ids.
#[derive(Debug)]
pub struct TransactionStateManager {
    config: TransactionStateConfig,
    active: HashMap<String, ActiveId>,
    /// When waiting requests time out, in order.
    timeouts: VecDeque<(Instant, String)>,
    /// Prepared transactions that wait for a marker permit.
    awaiting_permit: VecDeque<(Slot, String)>,
    permits_in_use: usize,
    commands: Vec<TransactionCommand>,
}

/// A transactional id with work in progress.
#[derive(Debug)]
struct ActiveId {
    slot: Slot,
    /// Responses to send when the proposed change is committed. `None` without a proposed change.
    proposed: Option<Vec<(TransactionRequestId, TransactionResponse)>>,
    /// The markers of its transaction are being written, or wait for a permit.
    writes_markers: bool,
    /// Counts for [`TransactionStateConfig::marker_writes_max`].
    has_permit: bool,
    waiting: VecDeque<WaitingTransactionRequest>,
}

#[derive(Debug)]
struct WaitingTransactionRequest {
    request: TransactionRequest,
    request_id: TransactionRequestId,
    deadline: Instant,
}

impl ActiveId {
    fn new(slot: Slot) -> ActiveId {
        ActiveId { slot, proposed: None, writes_markers: false, has_permit: false, waiting: VecDeque::new() }
    }

    fn is_idle(&self) -> bool {
        self.proposed.is_none() && !self.writes_markers && self.waiting.is_empty()
    }
}

impl TransactionStateManager {
    pub fn new(config: TransactionStateConfig) -> TransactionStateManager {
        TransactionStateManager {
            config,
            active: HashMap::new(),
            timeouts: VecDeque::new(),
            awaiting_permit: VecDeque::new(),
            permits_in_use: 0,
            commands: Vec::new(),
        }
    }

    pub fn handle_request(
        &mut self,
        now: CoordinatorTime,
        request: IncomingTransactionRequest,
        applied: &impl AppliedTransactions,
    ) {
        let IncomingTransactionRequest { slot, id, request_id, request } = request;
        let active = self.active.entry(id.clone()).or_insert_with(|| ActiveId::new(slot));
        if active.waiting.len() >= self.config.waiting_requests_max {
            return self.fail(request_id, ErrorCode::ConcurrentTransactions);
        }
        let deadline = now.at + self.config.request_wait_max;
        active.waiting.push_back(WaitingTransactionRequest { request, request_id, deadline });
        self.process(now, &id, applied);
        let is_waiting = |active: &ActiveId| active.waiting.iter().any(|waiting| waiting.request_id == request_id);
        if self.active.get(&id).is_some_and(is_waiting) {
            self.timeouts.push_back((deadline, id));
        }
    }

    /// Handles the result of the id's proposed change. An error is the response to all its waiting requests. Work that
    /// remains is found by the next [`TransactionStateManager::check_all`].
    pub fn complete_proposal(
        &mut self,
        now: CoordinatorTime,
        id: &str,
        result: Result<(), ErrorCode>,
        applied: &impl AppliedTransactions,
    ) {
        let Some(active) = self.active.get_mut(id) else { return };
        let responses = active.proposed.take().unwrap_or_default();
        if let Err(error) = result {
            let waiting: Vec<_> = active.waiting.drain(..).map(|waiting| waiting.request_id).collect();
            for request_id in responses.into_iter().map(|(request_id, _)| request_id).chain(waiting) {
                self.fail(request_id, error);
            }
            return self.remove_if_idle(id);
        }
        for (request_id, response) in responses {
            self.commands.push(TransactionCommand::Respond(request_id, response));
        }
        self.process(now, id, applied);
    }

    /// Completes the id's prepared transaction. Called when all its partitions have their marker.
    pub fn finish_markers(&mut self, now: CoordinatorTime, id: &str, applied: &impl AppliedTransactions) {
        self.release_permit(id);
        if let Some(active) = self.active.get_mut(id) {
            active.writes_markers = false;
            let slot = active.slot;
            if let Some(transaction) = applied.get(slot, id).filter(|transaction| transaction.state.is_prepared()) {
                self.propose(slot, id, transaction.revision, TransactionChange::Complete, Vec::new());
            }
            self.process(now, id, applied);
        }
        self.start_marker_writes(applied);
    }

    /// Gives the marker permit of the id to another transaction. Called when writing the markers takes long, for
    /// example because a shard has lost its quorum. The coordinator continues to retry them.
    pub fn delay_markers(&mut self, id: &str, applied: &impl AppliedTransactions) {
        self.release_permit(id);
        self.start_marker_writes(applied);
    }

    /// Whether [`TransactionStateManager::check_all`] has to do something for the id.
    pub fn is_due(&self, now: CoordinatorTime, transaction: &TransactionMetadata) -> bool {
        let has_passed = |since_ms: u64, ms: u64| since_ms.saturating_add(ms) <= now.clock_ms;
        match transaction.state {
            TransactionState::PrepareCommit | TransactionState::PrepareAbort => true,
            TransactionState::Ongoing => has_passed(transaction.started_ms, transaction.timeout_ms.into()),
            TransactionState::Empty | TransactionState::CompleteCommit | TransactionState::CompleteAbort => {
                let expiration_ms = u64::try_from(self.config.id_expiration.as_millis()).unwrap_or(u64::MAX);
                has_passed(transaction.changed_ms, expiration_ms)
            }
        }
    }

    /// Checks these ids: continues prepared transactions of an earlier coordinator, aborts transactions that have timed
    /// out, and removes unused ids.
    pub fn check_all<'a>(
        &mut self,
        now: CoordinatorTime,
        all: impl Iterator<Item = (Slot, &'a String, &'a Arc<TransactionMetadata>)>,
        applied: &impl AppliedTransactions,
    ) {
        for (slot, id, transaction) in all {
            if !self.is_due(now, transaction) {
                continue;
            }
            let change = match transaction.state {
                TransactionState::PrepareCommit | TransactionState::PrepareAbort => {
                    self.active.entry(id.clone()).or_insert_with(|| ActiveId::new(slot));
                    self.process(now, id, applied);
                    continue;
                }
                TransactionState::Ongoing => rules::fence(now, transaction),
                TransactionState::Empty | TransactionState::CompleteCommit | TransactionState::CompleteAbort => {
                    TransactionChange::Remove
                }
            };
            if self.active.get(id).is_none_or(|active| active.proposed.is_none()) {
                if transaction.state == TransactionState::Ongoing {
                    let TransactionMetadata { producer_id, timeout_ms, .. } = **transaction;
                    tracing::info!(transactional_id = id, producer_id, timeout_ms, "transaction timed out, aborting");
                }
                self.active.entry(id.clone()).or_insert_with(|| ActiveId::new(slot));
                self.propose(slot, id, transaction.revision, change, Vec::new());
            }
        }
    }

    /// Responds with CONCURRENT_TRANSACTIONS to requests that have waited too long.
    pub fn tick(&mut self, now: CoordinatorTime) {
        while self.deadline().is_some_and(|at| at <= now.at) {
            let Some((_, id)) = self.timeouts.pop_front() else { return };
            let Some(active) = self.active.get_mut(&id) else { continue };
            let commands = &mut self.commands;
            active.waiting.retain(|waiting| {
                let has_expired = waiting.deadline <= now.at;
                if has_expired {
                    let response = TransactionResponse::Failed(ErrorCode::ConcurrentTransactions);
                    commands.push(TransactionCommand::Respond(waiting.request_id, response));
                }
                !has_expired
            });
            self.remove_if_idle(&id);
        }
    }

    /// When to call [`TransactionStateManager::tick`] next.
    pub fn deadline(&self) -> Option<Instant> {
        self.timeouts.front().map(|(at, _)| *at)
    }

    pub fn take_commands(&mut self) -> Vec<TransactionCommand> {
        std::mem::take(&mut self.commands)
    }

    /// Responds to the waiting requests of an id as far as possible, and starts its next change or marker write.
    fn process(&mut self, now: CoordinatorTime, id: &str, applied: &impl AppliedTransactions) {
        let Some(active) = self.active.get_mut(id) else { return };
        let slot = active.slot;
        let transaction = applied.get(slot, id);
        let has_proposal = active.proposed.is_some();
        let mut next: Option<(TransactionChange, Vec<(TransactionRequestId, TransactionResponse)>)> = None;
        let mut still_waiting = VecDeque::new();
        let mut has_pending_add = false;
        for waiting in std::mem::take(&mut active.waiting) {
            // Verify reads only committed state, so it does not wait for the proposed change, unless it adds inputs.
            if has_proposal && !matches!(waiting.request, TransactionRequest::Verify { .. }) {
                still_waiting.push_back(waiting);
                continue;
            }
            let decision = match &waiting.request {
                // librdkafka sends an abort without waiting for the response to the first AddPartitionsToTxn. If the abort
                // overtook it, it would apply to the previous transaction, and its error would be fatal for the producer.
                TransactionRequest::End(end) if has_pending_add && !end.commit => Decision::Wait,
                _ => rules::decide(now, transaction.as_deref(), &waiting.request),
            };
            has_pending_add |=
                matches!(waiting.request, TransactionRequest::Add(_)) && !matches!(decision, Decision::Respond(_));
            match (decision, &mut next) {
                (Decision::Respond(response), _) => {
                    self.commands.push(TransactionCommand::Respond(waiting.request_id, response));
                }
                (Decision::Propose(change, response), None) if !has_proposal => {
                    next = Some((change, vec![(waiting.request_id, response)]))
                }
                // A producer sends its first batches to many partitions concurrently: one entry adds them all.
                (
                    Decision::Propose(TransactionChange::AddPartitions { partitions, .. }, response),
                    Some((TransactionChange::AddPartitions { partitions: all, .. }, responses)),
                ) => {
                    all.extend(partitions);
                    responses.push((waiting.request_id, response));
                }
                (Decision::ProposeFirst(change), None) => {
                    next = Some((change, Vec::new()));
                    still_waiting.push_back(waiting);
                }
                (Decision::Wait | Decision::Propose(..) | Decision::ProposeFirst(_), _) => {
                    still_waiting.push_back(waiting);
                }
            }
        }
        active.waiting = still_waiting;
        let is_prepared = transaction.as_ref().is_some_and(|transaction| transaction.state.is_prepared());
        if is_prepared && !active.writes_markers && active.proposed.is_none() {
            active.writes_markers = true;
            self.awaiting_permit.push_back((slot, id.to_owned()));
            self.start_marker_writes(applied);
        }
        if let Some((change, responses)) = next {
            let revision = transaction.map_or(0, |transaction| transaction.revision);
            self.propose(slot, id, revision, sort_partitions(change), responses);
        }
        self.remove_if_idle(id);
    }

    fn release_permit(&mut self, id: &str) {
        if let Some(active) = self.active.get_mut(id).filter(|active| active.has_permit) {
            active.has_permit = false;
            self.permits_in_use -= 1;
        }
    }

    /// Starts marker writes while there are permits.
    fn start_marker_writes(&mut self, applied: &impl AppliedTransactions) {
        while self.permits_in_use < self.config.marker_writes_max
            && let Some((slot, id)) = self.awaiting_permit.pop_front()
        {
            self.write_markers(slot, id, applied);
        }
    }

    fn write_markers(&mut self, slot: Slot, id: String, applied: &impl AppliedTransactions) {
        let Some(metadata) = applied.get(slot, &id).filter(|metadata| metadata.state.is_prepared()) else {
            // Not reached: only this coordinator completes its prepared transactions.
            self.active.entry(id).and_modify(|active| active.writes_markers = false);
            return;
        };
        let transaction = PreparedTransaction {
            producer: metadata.producer(),
            txn_no: metadata.txn_no,
            commit: metadata.state == TransactionState::PrepareCommit,
            partitions: metadata.partitions.iter().map(|(partition, shard)| (*partition, *shard)).collect(),
        };
        if let Some(active) = self.active.get_mut(&id) {
            active.has_permit = true;
            self.permits_in_use += 1;
        }
        self.commands.push(TransactionCommand::WriteMarkers { slot, id, transaction });
    }

    fn propose(
        &mut self,
        slot: Slot,
        id: &str,
        revision: u64,
        change: TransactionChange,
        responses: Vec<(TransactionRequestId, TransactionResponse)>,
    ) {
        if let Some(active) = self.active.get_mut(id) {
            active.proposed = Some(responses);
        }
        self.commands.push(TransactionCommand::Propose { slot, id: id.to_owned(), revision, change });
    }

    fn fail(&mut self, request_id: TransactionRequestId, error: ErrorCode) {
        self.commands.push(TransactionCommand::Respond(request_id, TransactionResponse::Failed(error)));
    }

    fn remove_if_idle(&mut self, id: &str) {
        if self.active.get(id).is_some_and(ActiveId::is_idle) {
            self.active.remove(id);
        }
    }
}

/// The encoding of the entry requires that each partition is listed once, and that those of a topic are adjacent.
fn sort_partitions(mut change: TransactionChange) -> TransactionChange {
    if let TransactionChange::AddPartitions { partitions, .. } = &mut change {
        partitions.sort_unstable();
        partitions.dedup();
    }
    change
}
