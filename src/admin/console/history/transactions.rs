//! The open transactions that this broker coordinates.

use std::sync::Arc;

use milepost_base::runtime::now_ms;
use milepost_cluster::replica::LocalShards;
use milepost_shard::transaction::{TransactionMetadata, TransactionState, input_shard};
use milepost_types::Partition;
use serde::{Deserialize, Serialize};

/// Limits of a response to another broker.
const TRANSACTIONS_MAX: usize = 100;
const PARTITIONS_MAX: usize = 1000;
const ID_CHARS_MAX: usize = 256;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OpenTransaction {
    pub id: String,
    pub open_seconds: f64,
    pub timeout_seconds: f64,
    pub partitions: Vec<Partition>,
}

/// With their ids, oldest first. A prepared transaction stops readers until its markers are written. Blocks.
pub fn open_transactions(shards: &LocalShards) -> Vec<(String, Arc<TransactionMetadata>)> {
    let mut open = Vec::new();
    for shard in shards.all().iter().filter(|shard| shard.group.leadership().borrow().is_ready) {
        let ids = shard.replica().read(|state| state.transactions().clone());
        let is_open = |state: TransactionState| state == TransactionState::Ongoing || state.is_prepared();
        let found = ids.all().filter(|(_, _, transaction)| is_open(transaction.state));
        open.extend(found.map(|(_, id, transaction)| (id.chars().take(ID_CHARS_MAX).collect(), transaction.clone())));
    }
    open.sort_by_key(|(_, transaction)| transaction.started_at);
    open
}

pub fn open_seconds(transaction: &TransactionMetadata) -> f64 {
    now_ms().saturating_sub(transaction.started_at).max(0) as f64 / 1e3
}

/// Blocks.
pub(super) fn oldest(shards: &LocalShards) -> Vec<OpenTransaction> {
    let oldest = open_transactions(shards).into_iter().take(TRANSACTIONS_MAX);
    let oldest = oldest.map(|(id, transaction)| OpenTransaction {
        id,
        open_seconds: open_seconds(&transaction),
        timeout_seconds: f64::from(transaction.timeout_ms) / 1e3,
        partitions: transaction
            .partitions
            .keys()
            .filter(|of| input_shard(of).is_none())
            .copied()
            .take(PARTITIONS_MAX)
            .collect(),
    });
    oldest.collect()
}
