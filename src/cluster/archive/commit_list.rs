//! The transactions that a restore commits. It aborts all other open ones.
//!
//! A round first gets the transactions that are prepared to commit, and then the entries of all shards. So it archives all
//! that these transactions have written or read. A coordinator writes commit markers and responds to the producer only
//! after such a round. Therefore each segment has a transaction whole or not at all, although shards are read at different
//! moments.

use std::collections::BTreeSet;

use milepost_types::ShardId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Commit {
    pub producer_id: i64,
    pub txn_no: u64,
    /// Of its partitions, of the offsets that it commits, and of its coordinator.
    pub shards: BTreeSet<ShardId>,
}

/// A transaction enters or leaves the list only in a round that has reached all its shards. If it was no longer prepared
/// at the start of that round, its markers are archived.
pub(super) fn update(list: &mut BTreeSet<Commit>, prepared: Vec<Commit>, absent: &BTreeSet<ShardId>) {
    list.retain(|commit| !commit.shards.is_disjoint(absent));
    list.extend(prepared.into_iter().filter(|commit| commit.shards.is_disjoint(absent)));
}

#[cfg(test)]
#[path = "commit_list_test.rs"]
mod tests;
