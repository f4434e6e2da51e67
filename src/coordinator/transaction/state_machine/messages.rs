use milepost_types::{Partition, Producer, ShardId};
use milepost_wire::protocol::ErrorCode;

/// The id of a request that waits for its response. Issued by the coordinator that runs the state machine.
pub type TransactionRequestId = u64;

/// A request about one transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactionRequest {
    Init(InitProducer),
    Add(AddPartitions),
    /// Checks that the partitions belong to the open transaction. If so, adds the input partitions among them.
    Verify {
        producer: Producer,
        partitions: Vec<Partition>,
    },
    End(EndTransaction),
}

impl TransactionRequest {
    pub fn producer(&self) -> Option<Producer> {
        match self {
            TransactionRequest::Init(init) => init.current_producer,
            TransactionRequest::Add(add) => Some(add.producer),
            TransactionRequest::Verify { producer, .. } => Some(*producer),
            TransactionRequest::End(end) => Some(end.producer),
        }
    }

    pub(crate) fn is_commit(&self) -> bool {
        matches!(self, TransactionRequest::End(end) if end.commit)
    }
}

/// Starts a new epoch for the producer of a transactional id (Kafka: InitProducerId).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitProducer {
    pub timeout_ms: u32,
    /// Set by a producer that recovers from an error (KIP-360).
    pub current_producer: Option<Producer>,
    /// A newly issued id. Only set after a response of [`TransactionResponse::NeedsProducerId`].
    pub new_producer_id: Option<i64>,
}

/// Adds partitions to the transaction, and begins it if it is not open (Kafka: AddPartitionsToTxn).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddPartitions {
    pub producer: Producer,
    pub partitions: Vec<(Partition, ShardId)>,
}

/// Commits or aborts the transaction (Kafka: EndTxn).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndTransaction {
    pub producer: Producer,
    pub commit: bool,
    /// Transaction version 2: every end raises the producer epoch.
    pub bumps_epoch: bool,
    /// See [`InitProducer::new_producer_id`].
    pub new_producer_id: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactionResponse {
    Failed(ErrorCode),
    /// The response to `Init` and `End`: the id and epoch for the producer's next transaction.
    Producer(Producer),
    /// All partitions belong to the transaction with this number.
    Added {
        txn_no: u64,
    },
    /// For each partition of the request the number of the transaction, or an error.
    Verified(Vec<Result<u64, ErrorCode>>),
    /// Nothing was changed. Repeat the request with a new producer id.
    NeedsProducerId,
}
