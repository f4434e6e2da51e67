//! Transactions: the producer of each transactional id, the state of its transaction, and the markers that end it.
//!
//! - **In**: requests about one transactional id ([`TransactionRequest`](state_machine::TransactionRequest)), from the
//!   API handlers of this broker; requests of brokers that receive transactional batches ([`TransactionVerifier`]).
//! - **Out**: a [`TransactionResponse`](state_machine::TransactionResponse) for each request; log entries; markers for
//!   the partitions of ended transactions.
//! - **Promises**: the coordinator of an id is the leader of the shard with the id's partition of
//!   `__transaction_state`. A change gets its response only after it is committed in that shard, and only in the
//!   coordinator's own term. After the response to EndTxn, the transaction ends in every partition, even if the
//!   coordinator changes.
//! - **Never**: reads records; decides which records consumers receive. Partitions do that, by their markers.
//! - **Limits**: see [`TransactionStateConfig`](state_machine::TransactionStateConfig).
//!
//! ```text
//! client ─▶ API handler ─▶ TransactionCoordinators ─▶ one task per led shard ─▶ state machine (pure)
//! broker with a batch ─▶ verify ─┘                     │ changes    │ markers      │ responses
//!                                                      ▼            ▼              ▼
//!                                        sequencer ─▶ Raft    leaders of the     client
//!                                                             partitions' shards
//! ```

mod coordinator;
mod coordinators;
#[cfg(test)]
mod golden_test;
mod markers;
pub mod state_machine;
mod verify;

use std::time::Duration;

pub use coordinators::TransactionCoordinators;
pub use verify::{TransactionVerifier, handle_verify};
pub use verify::{VerifyRequest, decode_verify_response};

use milepost_base::config::Config;
use milepost_base::simulated;

use crate::transaction::state_machine::TransactionStateConfig;

/// Longer than it usually takes to write markers, and shorter than client timeouts.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(1);
/// Enough for a producer of transaction version 2. It causes one coordinator request for each of its produce requests
/// in flight, at each broker.
const WAITING_REQUESTS_MAX: usize = 256;
/// Transactions of one shard that write markers concurrently.
const MARKER_WRITES_MAX: usize = 1024;

#[derive(Debug, Clone)]
pub struct TransactionConfig {
    /// Longest transaction timeout of a producer (Kafka: `transaction.max.timeout.ms`).
    pub timeout_max: Duration,
    pub state: TransactionStateConfig,
}

impl From<&Config> for TransactionConfig {
    fn from(config: &Config) -> TransactionConfig {
        TransactionConfig {
            timeout_max: config.transaction_max_timeout,
            state: TransactionStateConfig {
                request_wait_max: REQUEST_WAIT_MAX,
                waiting_requests_max: simulated::limit("transaction_requests", WAITING_REQUESTS_MAX, 2..=8),
                marker_writes_max: simulated::limit("marker_writes", MARKER_WRITES_MAX, 1..=2),
                id_expiration: config.transactional_id_expiration,
            },
        }
    }
}
