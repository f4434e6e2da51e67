//! What a restore point stands for: its commits and its warnings. A restore of the cluster and the undo of a topic or group
//! both get them here, so that they agree.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join_all;

use crate::archive::{Manifest, Segment};
use crate::dynamic_config::topic_class::may_use_journal;
use crate::journal::unstored_segments;
use crate::metadata::{RootState, SegmentId};
use crate::restore::objects::Listing;
use crate::restore::{Restore, RestoreError, format_time};
use crate::shard::{ShardEntry, ShardState};
use crate::storage::StorageError;
use crate::storage::store_requests::retried;
use crate::types::{ObjectId, ROOT_SHARD, ShardId, Timestamp};

/// From the time of an object to its commit, unless something fails.
const COMMIT_TIME: Duration = Duration::from_secs(5);
/// A shard may be absent from the first segments after a point. Failed rounds leave segments too.
const LATER_SEGMENTS_MAX: usize = 16;

/// The restore point for a time.
pub(super) struct PointInTime<'a> {
    /// Of the incarnation that has the point.
    pub source: Restore<'a>,
    pub segments: BTreeSet<SegmentId>,
    pub id: SegmentId,
    /// Set if the point lacks changes from before the time.
    pub warning: Option<String>,
}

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

impl<'a> Restore<'a> {
    /// An archive without a fault has all records that are older.
    pub(super) fn usual_lag(&self) -> Duration {
        self.config.archive_interval + COMMIT_TIME
    }

    pub(super) async fn resolve_time(&self, time: Timestamp) -> Result<PointInTime<'a>, RestoreError> {
        let (source, segments, id) = self.point_at(time).await?;
        let complete_until = time.saturating_sub(self.usual_lag().as_millis() as i64);
        let later = Vec::from_iter(segments.range(id..).skip(1).take(LATER_SEGMENTS_MAX).copied());
        let has_ended_early = later.is_empty() && source.bucket.incarnation < self.bucket.incarnation;
        let mut is_behind = has_ended_early && id.time < complete_until;
        for id in later {
            let segment = source.bucket.intact_segment(id).await?;
            is_behind |= segment.is_some_and(|segment| has_append_before(&segment, complete_until));
        }
        Ok(PointInTime { warning: is_behind.then(|| lag_warning(id, time)), source, segments, id })
    }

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

pub(super) fn lag_warning(point: SegmentId, time: Timestamp) -> String {
    format!(
        "the log archive was behind at {}, so changes before that time may be missing. The restore point is from {}; a later \
         time has them, if the archive has caught up",
        format_time(time),
        format_time(point.time)
    )
}

fn has_append_before(segment: &Segment, time: Timestamp) -> bool {
    let mut shards = segment.entries.iter().filter(|(shard, _)| **shard != ROOT_SHARD);
    shards.any(|(_, entries)| {
        let mut times = entries.iter().filter_map(|entry| match ShardEntry::decode(&entry.payload) {
            Ok(ShardEntry::Append { append_time, .. }) => Some(append_time),
            _ => None,
        });
        times.next().is_some_and(|first| first < time)
    })
}
