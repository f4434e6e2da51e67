//! Kafka's rules for transactional ids, as functions of the applied state.

use milepost_shard::transaction::{TransactionChange, TransactionMetadata, TransactionState, input_shard};
use milepost_types::{Partition, Producer};
use milepost_wire::protocol::ErrorCode;

use crate::transaction::state_machine::manager::CoordinatorTime;
use crate::transaction::state_machine::messages::{
    AddPartitions, EndTransaction, InitProducer, TransactionRequest, TransactionResponse,
};

/// How to continue with a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    Respond(TransactionResponse),
    /// Wait until the markers of this transaction are written (Kafka: CONCURRENT_TRANSACTIONS).
    Wait,
    /// Propose the change, and send the response when it is committed.
    Propose(TransactionChange, TransactionResponse),
    /// Propose the change, which ends the ongoing transaction. Then decide again.
    ProposeFirst(TransactionChange),
}

use Decision::{Propose, ProposeFirst, Respond, Wait};

fn fail(error: ErrorCode) -> Decision {
    Respond(TransactionResponse::Failed(error))
}

/// The last epoch is never given to clients, because a producer with this epoch could not be fenced.
fn is_exhausted(epoch: i16) -> bool {
    epoch >= i16::MAX - 1
}

/// `transaction` is the applied state of the id, or `None` for a new id.
pub(super) fn decide(
    now: CoordinatorTime,
    transaction: Option<&TransactionMetadata>,
    request: &TransactionRequest,
) -> Decision {
    let Some(transaction) = transaction else {
        return match request {
            TransactionRequest::Init(init) => start_new_producer_id(-1, init),
            _ => fail(ErrorCode::InvalidProducerIdMapping),
        };
    };
    if transaction.state.is_prepared() && later_producer(request) == Some(next_producer(transaction)) {
        return Wait;
    }
    match request {
        TransactionRequest::Init(init) => init_known_id(now, transaction, init),
        TransactionRequest::Add(add) => add_partitions(now, transaction, add),
        TransactionRequest::Verify { producer, partitions } => verify(transaction, *producer, partitions),
        TransactionRequest::End(end) if end.bumps_epoch => end_version_2(now, transaction, end),
        TransactionRequest::End(end) => end_version_1(now, transaction, end),
    }
}

/// The producer after the end of this transaction. It may send its next request while the markers are still being
/// written. (Kafka fences it in two cases: an abort of an empty transaction soon after a commit, and an exhausted
/// epoch.)
fn next_producer(transaction: &TransactionMetadata) -> Producer {
    transaction.next_producer_id.map_or(transaction.producer(), |id| Producer { id, epoch: 0 })
}

/// The producer of the request, if its epoch can show that the request was sent after the end of the last transaction.
/// For EndTxn of version 1 it cannot, because the epoch does not change.
fn later_producer(request: &TransactionRequest) -> Option<Producer> {
    request.producer().filter(|_| !matches!(request, TransactionRequest::End(end) if !end.bumps_epoch))
}

/// `last_epoch` is the epoch of the same producer before this request; -1 if there is none.
fn start_new_producer_id(last_epoch: i16, init: &InitProducer) -> Decision {
    match init.new_producer_id {
        Some(id) => initialize(Producer { id, epoch: 0 }, last_epoch, init),
        None => Respond(TransactionResponse::NeedsProducerId),
    }
}

fn initialize(producer: Producer, last_epoch: i16, init: &InitProducer) -> Decision {
    let change = TransactionChange::Init { producer, last_epoch, timeout_ms: init.timeout_ms };
    Propose(change, TransactionResponse::Producer(producer))
}

/// Kafka: `TransactionCoordinator.prepareInitProducerIdTransit`.
fn init_known_id(now: CoordinatorTime, transaction: &TransactionMetadata, init: &InitProducer) -> Decision {
    let is_known = |current: Producer| {
        let is_previous = current.id == transaction.previous_producer_id && is_exhausted(current.epoch);
        current.id == transaction.producer_id || is_previous
    };
    if init.current_producer.is_some_and(|current| !is_known(current)) {
        return fail(ErrorCode::ProducerFenced);
    }
    match transaction.state {
        TransactionState::PrepareCommit | TransactionState::PrepareAbort => return Wait,
        TransactionState::Ongoing => return ProposeFirst(fence(now, transaction)),
        TransactionState::Empty | TransactionState::CompleteCommit | TransactionState::CompleteAbort => {}
    }
    let epoch = transaction.epoch;
    let next_epoch = || Producer { id: transaction.producer_id, epoch: epoch + 1 };
    match init.current_producer.map(|current| current.epoch) {
        None if is_exhausted(epoch) => start_new_producer_id(-1, init),
        None => initialize(next_epoch(), -1, init),
        Some(current) if current == epoch && is_exhausted(epoch) => start_new_producer_id(current, init),
        Some(current) if current == epoch => initialize(next_epoch(), current, init),
        // The producer had the last epoch for clients when it was fenced.
        Some(current) if current == transaction.last_epoch && epoch == i16::MAX => start_new_producer_id(current, init),
        // A repeated request, or the coordinator has aborted the producer's transaction. After the Init of another
        // producer there would be no last epoch.
        Some(current) if current == transaction.last_epoch => initialize(transaction.producer(), current, init),
        Some(_) => fail(ErrorCode::ProducerFenced),
    }
}

/// Aborts an ongoing transaction without its producer. This raises the epoch once (KAFKA-19367): an EndTxn of version 2
/// with the old epoch then counts as a repeated abort, and the producer can continue. A commit is rejected.
pub(super) fn fence(now: CoordinatorTime, transaction: &TransactionMetadata) -> TransactionChange {
    TransactionChange::Prepare {
        commit: false,
        epoch: transaction.epoch.saturating_add(1),
        last_epoch: transaction.epoch,
        next_producer_id: None,
        prepared_at: now.wall_ms,
    }
}

/// Kafka: `handleAddPartitionsToTransaction`.
fn add_partitions(now: CoordinatorTime, transaction: &TransactionMetadata, add: &AddPartitions) -> Decision {
    if let Err(error) = check_producer(transaction, add.producer) {
        return fail(error);
    }
    if transaction.state.is_prepared() {
        return Wait;
    }
    let response = TransactionResponse::Added { txn_no: transaction.txn_no_for_new_partition() };
    let missing = add.partitions.iter().filter(|(partition, _)| !transaction.partitions.contains_key(partition));
    let missing: Vec<_> = missing.copied().collect();
    if transaction.state == TransactionState::Ongoing && missing.is_empty() {
        return Respond(response);
    }
    Propose(TransactionChange::AddPartitions { partitions: missing, started_at: now.wall_ms }, response)
}

/// Kafka: `handleVerifyPartitionsInTransaction`.
fn verify(transaction: &TransactionMetadata, producer: Producer, partitions: &[Partition]) -> Decision {
    if let Err(error) = check_producer(transaction, producer) {
        return fail(error);
    }
    if transaction.state.is_prepared() {
        return Wait;
    }
    let results = partitions.iter().map(|partition| {
        let is_added = transaction.partitions.contains_key(partition) || input_shard(partition).is_some();
        if is_added { Ok(transaction.txn_no) } else { Err(ErrorCode::TransactionAbortable) }
    });
    let results: Vec<_> = results.collect();
    let inputs = partitions.iter().filter_map(|partition| Some((*partition, input_shard(partition)?)));
    let missing = inputs.filter(|(_, shard)| !transaction.partitions.values().any(|known| known == shard));
    let missing: Vec<_> = missing.collect();
    if missing.is_empty() || transaction.state != TransactionState::Ongoing || results.iter().any(Result::is_err) {
        return Respond(TransactionResponse::Verified(results));
    }
    let change = TransactionChange::AddPartitions { partitions: missing, started_at: transaction.started_at };
    Propose(change, TransactionResponse::Verified(results))
}

fn check_producer(transaction: &TransactionMetadata, producer: Producer) -> Result<(), ErrorCode> {
    if producer.id != transaction.producer_id {
        return Err(ErrorCode::InvalidProducerIdMapping);
    }
    if producer.epoch == transaction.epoch { Ok(()) } else { Err(ErrorCode::ProducerFenced) }
}

/// Kafka: `endTransactionWithTV1`. The producer keeps its epoch.
fn end_version_1(now: CoordinatorTime, transaction: &TransactionMetadata, end: &EndTransaction) -> Decision {
    if let Err(error) = check_producer(transaction, end.producer) {
        return fail(error);
    }
    let response = TransactionResponse::Producer(transaction.producer());
    match (transaction.state, end.commit) {
        (TransactionState::Ongoing, commit) => {
            let change = TransactionChange::Prepare {
                commit,
                epoch: transaction.epoch,
                last_epoch: transaction.last_epoch,
                next_producer_id: None,
                prepared_at: now.wall_ms,
            };
            Propose(change, response)
        }
        // A repeated request.
        (TransactionState::PrepareCommit, true) | (TransactionState::PrepareAbort, false) => Wait,
        (TransactionState::CompleteCommit, true) | (TransactionState::CompleteAbort, false) => Respond(response),
        _ => fail(ErrorCode::InvalidTxnState),
    }
}

/// Kafka: `endTransaction` for version 2. A repeated request has the epoch before the end.
fn end_version_2(now: CoordinatorTime, transaction: &TransactionMetadata, end: &EndTransaction) -> Decision {
    let Producer { id, epoch } = end.producer;
    if end.commit && transaction.restored_commit() == Some(end.producer) {
        // The first response. The producer stays fenced, because it does not get the new id.
        return Respond(TransactionResponse::Producer(Producer { id, epoch: epoch.saturating_add(1) }));
    }
    let has_previous_id = transaction.previous_producer_id == id && epoch == i16::MAX - 1 && transaction.epoch == 0;
    if transaction.producer_id != id && !has_previous_id {
        return fail(ErrorCode::InvalidProducerIdMapping);
    }
    // A producer that was fenced with its last epoch needs a new id, so its request is not a repeated one.
    let has_next_epoch = transaction.epoch < i16::MAX || transaction.next_producer_id.is_some();
    let is_repeated = has_previous_id || (has_next_epoch && transaction.epoch.checked_sub(1) == Some(epoch));
    let is_current = epoch == transaction.epoch;
    let is_valid = match transaction.state {
        TransactionState::Ongoing | TransactionState::Empty => is_current,
        TransactionState::PrepareCommit | TransactionState::PrepareAbort => is_repeated,
        TransactionState::CompleteCommit | TransactionState::CompleteAbort => is_repeated || is_current,
    };
    if !is_valid {
        return fail(ErrorCode::ProducerFenced);
    }
    match (transaction.state, end.commit, is_repeated) {
        (TransactionState::Ongoing, ..) => prepare_with_next_epoch(now, transaction, end),
        (TransactionState::PrepareCommit, true, _) | (TransactionState::PrepareAbort, false, _) => Wait,
        (TransactionState::CompleteCommit, true, true) | (TransactionState::CompleteAbort, false, true) => {
            Respond(TransactionResponse::Producer(transaction.producer()))
        }
        // The coordinator has aborted first. INVALID_TXN_STATE would end a Streams application (KAFKA-20785).
        (TransactionState::PrepareAbort | TransactionState::CompleteAbort, true, true) => {
            fail(ErrorCode::ProducerFenced)
        }
        // A producer may abort before a partition was added: its batches may not have reached any broker.
        (TransactionState::Empty, false, _)
        | (TransactionState::CompleteCommit | TransactionState::CompleteAbort, false, false) => {
            prepare_with_next_epoch(now, transaction, end)
        }
        _ => fail(ErrorCode::InvalidTxnState),
    }
}

/// Kafka: `TransactionMetadata.prepareAbortOrCommit`, `prepareComplete`. The producer continues with its next epoch, or
/// with epoch 0 of a new id. The markers have the next epoch of the old id in both cases.
fn prepare_with_next_epoch(now: CoordinatorTime, transaction: &TransactionMetadata, end: &EndTransaction) -> Decision {
    let needs_new_id = is_exhausted(transaction.epoch);
    if needs_new_id && end.new_producer_id.is_none() {
        return Respond(TransactionResponse::NeedsProducerId);
    }
    let next_producer_id = end.new_producer_id.filter(|_| needs_new_id);
    let epoch = transaction.epoch.saturating_add(1);
    let change = TransactionChange::Prepare {
        commit: end.commit,
        epoch,
        last_epoch: transaction.epoch,
        next_producer_id,
        prepared_at: now.wall_ms,
    };
    let next_producer = match next_producer_id {
        Some(id) => Producer { id, epoch: 0 },
        None => Producer { id: transaction.producer_id, epoch },
    };
    Propose(change, TransactionResponse::Producer(next_producer))
}
