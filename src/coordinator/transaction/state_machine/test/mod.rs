//! Tests of the state machine on a shard's state, with a simulated clock and log.

mod ending;
mod producers;
mod waiting;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use milepost_shard::transaction::{TransactionChange, TransactionEntry, TransactionMetadata, TransactionState};
use milepost_shard::{CreatePartitions, ShardEntry, ShardState, Slot};
use milepost_types::{Partition, Producer, ShardId, TopicId};
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::transaction::state_machine::{
    AddPartitions, AppliedTransactions, CoordinatorTime, EndTransaction, IncomingTransactionRequest, InitProducer,
    PreparedTransaction, TransactionCommand, TransactionRequest, TransactionRequestId, TransactionResponse,
    TransactionStateConfig, TransactionStateManager,
};

const TERM: u64 = 3;
const TIMEOUT_MS: u32 = 60_000;
const EXPIRATION: Duration = Duration::from_secs(3600);
const WAIT: Duration = Duration::from_secs(1);
const ID: &str = "t";
const FIRST_ID: i64 = 100;

struct TestTransactions(ShardState);

impl AppliedTransactions for TestTransactions {
    fn get(&self, slot: Slot, id: &str) -> Option<Arc<TransactionMetadata>> {
        self.0.transactions().get(slot, id).cloned()
    }
}

struct ManagerTest {
    shard: TestTransactions,
    manager: TransactionStateManager,
    now: CoordinatorTime,
    last_request_id: TransactionRequestId,
    responses: HashMap<TransactionRequestId, TransactionResponse>,
    /// The id, revision and change of each proposal that is not committed yet.
    proposals: VecDeque<(String, u64, TransactionChange)>,
    /// Transactions with markers to write.
    marker_writes: VecDeque<(String, PreparedTransaction)>,
    next_producer_id: i64,
}

fn config() -> TransactionStateConfig {
    TransactionStateConfig {
        request_wait_max: WAIT,
        waiting_requests_max: 8,
        marker_writes_max: 2,
        id_expiration: EXPIRATION,
    }
}

fn partition(index: i32) -> (Partition, ShardId) {
    (Partition { topic: TopicId::from_bytes([1; 16]), index }, ShardId(4))
}

fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id, epoch }
}

fn init(current_producer: Option<Producer>) -> TransactionRequest {
    TransactionRequest::Init(InitProducer { timeout_ms: TIMEOUT_MS, current_producer, new_producer_id: None })
}

fn add(producer: Producer, indexes: impl IntoIterator<Item = i32>) -> TransactionRequest {
    TransactionRequest::Add(AddPartitions { producer, partitions: indexes.into_iter().map(partition).collect() })
}

fn verify(producer: Producer, indexes: impl IntoIterator<Item = i32>) -> TransactionRequest {
    TransactionRequest::Verify { producer, partitions: indexes.into_iter().map(|index| partition(index).0).collect() }
}

/// EndTxn of transaction version 1.
fn end(producer: Producer, commit: bool) -> TransactionRequest {
    TransactionRequest::End(EndTransaction { producer, commit, bumps_epoch: false, new_producer_id: None })
}

/// EndTxn of transaction version 2.
fn end_version_2(producer: Producer, commit: bool) -> TransactionRequest {
    TransactionRequest::End(EndTransaction { producer, commit, bumps_epoch: true, new_producer_id: None })
}

fn failed(error: ErrorCode) -> Option<TransactionResponse> {
    Some(TransactionResponse::Failed(error))
}

fn next_producer(id: i64, epoch: i16) -> Option<TransactionResponse> {
    Some(TransactionResponse::Producer(producer(id, epoch)))
}

impl ManagerTest {
    fn new() -> ManagerTest {
        let mut state = ShardState::default();
        let create = CreatePartitions { partitions: vec![7], ..CreatePartitions::default() };
        state.apply(TERM, &ShardEntry::CreatePartitions(create).encode()).unwrap();
        ManagerTest {
            shard: TestTransactions(state),
            manager: TransactionStateManager::new(config()),
            now: CoordinatorTime { at: Instant::now(), clock_ms: 0, wall_ms: 1_700_000_000_000 },
            last_request_id: 0,
            responses: HashMap::new(),
            proposals: VecDeque::new(),
            marker_writes: VecDeque::new(),
            next_producer_id: FIRST_ID,
        }
    }

    /// The id has a producer with this epoch and no transaction.
    fn at_epoch(epoch: i16) -> ManagerTest {
        let mut test = ManagerTest::new();
        test.next_producer_id += 1;
        test.commit_producer(ID, producer(FIRST_ID, epoch));
        test
    }

    /// Commits a producer for an unused id.
    fn commit_producer(&mut self, id: &str, producer: Producer) {
        let change = TransactionChange::Init { producer, last_epoch: -1, timeout_ms: TIMEOUT_MS };
        self.commit(id, 0, change).unwrap();
    }

    /// For each id, commits a transaction with one partition, up to the start of its markers.
    fn end_transactions(&mut self, ids: &[&str]) {
        for (producer_id, id) in (0..).zip(ids) {
            let producer = producer(producer_id, 0);
            self.commit_producer(id, producer);
            self.send_to(id, add(producer, [0]));
            self.commit_proposals();
            self.send_to(id, end(producer, true));
            self.commit_proposals();
        }
    }

    fn send_to(&mut self, id: &str, request: TransactionRequest) -> TransactionRequestId {
        self.last_request_id += 1;
        let request_id = self.last_request_id;
        let request = IncomingTransactionRequest { slot: Slot(0), id: id.to_owned(), request_id, request };
        self.manager.handle_request(self.now, request, &self.shard);
        self.execute_commands();
        request_id
    }

    fn send(&mut self, request: TransactionRequest) -> TransactionRequestId {
        self.send_to(ID, request)
    }

    /// Sends a request like the API handlers, and commits all proposals but writes no markers. `None` if the request
    /// waits.
    fn request(&mut self, mut request: TransactionRequest) -> Option<TransactionResponse> {
        let request_id = self.send(request.clone());
        self.commit_proposals();
        let response = self.responses.remove(&request_id);
        if response != Some(TransactionResponse::NeedsProducerId) {
            return response;
        }
        match &mut request {
            TransactionRequest::Init(InitProducer { new_producer_id, .. })
            | TransactionRequest::End(EndTransaction { new_producer_id, .. }) => {
                *new_producer_id = Some(self.next_producer_id)
            }
            other => panic!("{other:?} needs no producer id"),
        }
        self.next_producer_id += 1;
        self.request(request)
    }

    /// Like [`ManagerTest::request`], and writes the markers.
    fn request_and_write_markers(&mut self, request: TransactionRequest) -> Option<TransactionResponse> {
        let response = self.request(request);
        self.finish_markers();
        response
    }

    fn execute_commands(&mut self) {
        for command in self.manager.take_commands() {
            match command {
                TransactionCommand::Respond(request_id, response) => {
                    assert!(self.responses.insert(request_id, response).is_none(), "two responses");
                }
                TransactionCommand::Propose { slot: Slot(0), id, revision, change } => {
                    self.proposals.push_back((id, revision, change))
                }
                TransactionCommand::WriteMarkers { slot: Slot(0), id, transaction } => {
                    self.marker_writes.push_back((id, transaction))
                }
                other => panic!("{other:?} has an unknown slot"),
            }
        }
    }

    fn commit(&mut self, id: &str, revision: u64, change: TransactionChange) -> Result<(), ErrorCode> {
        let entry = TransactionEntry {
            slot: Slot(0),
            term: TERM,
            clock_ms: self.now.clock_ms,
            transactional_id: id.into(),
            revision,
            change,
        };
        match self.shard.0.apply(TERM, &ShardEntry::Transaction(entry).encode()).unwrap().outcome {
            None => Ok(()),
            Some(_) => Err(ErrorCode::NotCoordinator),
        }
    }

    fn commit_proposals(&mut self) {
        while let Some((id, revision, change)) = self.proposals.pop_front() {
            let result = self.commit(&id, revision, change);
            self.manager.complete_proposal(self.now, &id, result, &self.shard);
            self.execute_commands();
        }
    }

    fn finish_markers(&mut self) {
        while let Some((id, _)) = self.marker_writes.pop_front() {
            self.manager.finish_markers(self.now, &id, &self.shard);
            self.execute_commands();
            self.commit_proposals();
        }
    }

    fn advance(&mut self, time: Duration) {
        self.now.at += time;
        self.now.clock_ms += time.as_millis() as u64;
        self.now.wall_ms += time.as_millis() as i64;
        self.manager.tick(self.now);
        self.execute_commands();
    }

    fn check_all(&mut self) {
        let transactions = self.shard.0.transactions().clone();
        self.manager.check_all(self.now, transactions.all(), &self.shard);
        self.execute_commands();
        self.commit_proposals();
    }

    /// A new coordinator starts from the applied state.
    fn change_coordinator(&mut self) {
        self.manager = TransactionStateManager::new(config());
        self.proposals.clear();
        self.marker_writes.clear();
    }

    fn state(&self) -> Option<TransactionState> {
        self.shard.get(Slot(0), ID).map(|transaction| transaction.state)
    }
}
