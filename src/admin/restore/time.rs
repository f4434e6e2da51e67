//! The transactions that a restore point commits. A restore of the cluster and the undo of a topic or group both get them
//! here, so that they agree.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use milepost_cluster::archive::Manifest;
use milepost_cluster::dynamic_config::topic_class::may_use_journal;
use milepost_cluster::journal::unstored_segments;
use milepost_cluster::metadata::RootState;
use milepost_shard::ShardState;
use milepost_storage::StorageError;
use milepost_storage::store_requests::retried;
use milepost_types::{ObjectId, ShardId};

use crate::restore::Restore;
use crate::restore::objects::Listing;

/// The transactions that count as committed at a point: those of its commit list, unless a journal segment with their records was
/// never stored. Nobody has seen such a commit.
pub(super) struct Commits {
    /// The producer id and the number of each.
    pub transactions: BTreeSet<(i64, u64)>,
    /// The caller must pass the state of each to [`Commits::check`], because all shards must agree on a transaction.
    pub unchecked: Vec<ShardId>,
}

impl Commits {
    pub fn new(manifest: &Manifest, root: &RootState) -> Commits {
        let has_journal = root.may_have_left_journal() || root.topics().any(|topic| may_use_journal(root, topic));
        let shards = manifest.commits.iter().filter(|_| has_journal).flat_map(|commit| &commit.shards);
        Commits {
            transactions: manifest.commits.iter().map(|commit| (commit.producer_id, commit.txn_no)).collect(),
            unchecked: Vec::from_iter(BTreeSet::from_iter(
                shards.copied().filter(|id| manifest.shards.contains_key(id)),
            )),
        }
    }

    /// A segment counts as stored if `listing` has it. Without a listing, the store is asked for each.
    pub async fn check(
        &mut self,
        restore: &Restore<'_>,
        state: &ShardState,
        listing: Option<&Listing>,
    ) -> Result<(), StorageError> {
        for transaction @ (producer_id, number) in self.transactions.clone() {
            let partitions = state.partitions().filter(|of| {
                of.producer(producer_id).and_then(|of| of.open_transaction).is_some_and(|open| open.number == number)
            });
            let segments = BTreeSet::from_iter(partitions.flat_map(|of| unstored_segments(state, of, producer_id)));
            let checks = Vec::from_iter(segments.into_iter().map(|segment| restore.is_stored(segment, listing)));
            if try_join_all(checks).await?.contains(&false) {
                self.transactions.remove(&transaction);
            }
        }
        Ok(())
    }
}

impl Restore<'_> {
    async fn is_stored(&self, object: ObjectId, listing: Option<&Listing>) -> Result<bool, StorageError> {
        if let Some(listing) = listing {
            return Ok(listing.contains_key(&object));
        }
        let key = self.paths.key(object);
        match retried("head", || self.bucket.store.head(&key)).await {
            Err(StorageError::NotFound { .. }) => Ok(false),
            found => found.map(|_| true),
        }
    }
}
