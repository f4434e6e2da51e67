//! Refuses a time at which the log archive was behind, because its restore point lacks earlier changes.
//!
//! For each shard, the first segment with later entries tells whether they are late. An idle shard has no such segment, or one
//! that was on time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milepost_cluster::archive::{ArchiveBucket, Manifest, Segment};
use milepost_cluster::metadata::SegmentId;
use milepost_shard::ShardEntry;
use milepost_storage::StorageError;
use milepost_types::{ROOT_SHARD, ShardId, Timestamp};

use crate::restore::objects::Listing;
use crate::restore::tail::TailReader;
use crate::restore::{Restore, RestoreError, format_time, refuse};

/// The last restore point up to a time.
pub(super) struct PointInTime<'a> {
    /// Of the incarnation that has the point.
    pub source: Restore<'a>,
    pub segments: BTreeSet<SegmentId>,
    pub id: SegmentId,
    pub time: Timestamp,
}

/// Shows the changes that no segment has.
#[derive(Clone, Copy)]
pub(super) enum Unarchived<'a> {
    /// The archive of a running cluster has just failed to get all entries of these shards.
    Shards(&'a BTreeSet<ShardId>),
    /// The write-ahead objects.
    Tail(&'a Listing),
}

/// The segments after a point. Each is read at most once.
struct LaterSegments<'a> {
    bucket: &'a ArchiveBucket,
    point: &'a Manifest,
    ids: Vec<SegmentId>,
    /// By position. `None` if it is damaged.
    read: BTreeMap<usize, Option<Summary>>,
}

struct Summary {
    manifest: Manifest,
    /// For each shard, the time of the first records that the point lacks.
    first_appends: BTreeMap<ShardId, Timestamp>,
}

/// Changes from before the time that the point lacks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lag {
    /// This restore point has them.
    Until(SegmentId),
    Lasting,
}

impl Restore<'_> {
    /// An archive that lacks an older change has missed a whole round.
    pub(super) fn usual_lag(&self) -> Duration {
        self.config.archive_interval.saturating_mul(2)
    }
}

impl PointInTime<'_> {
    /// Checks the root shard and these shards, or all. The exact time of a point selects that point with whatever it has, so
    /// then the result is a warning.
    ///
    /// # Errors
    /// The archive was behind. The message has the points before and after the time.
    pub async fn expect_complete(
        &self,
        shards: Option<&BTreeSet<ShardId>>,
        unarchived: Unarchived<'_>,
    ) -> Result<Option<String>, RestoreError> {
        let Some(lag) = self.find_lag(shards, unarchived).await? else { return Ok(None) };
        // The restore that has ended an incarnation has appended its tail.
        let after = match lag {
            Lag::Until(id) => Some(id),
            Lag::Lasting => self.source.bucket.next().first_segment().await?,
        };
        let later = match (after, unarchived) {
            (Some(id), _) => {
                format!("The restore point {} has them, and may have later ones too", format_time(id.time))
            }
            (None, Unarchived::Shards(_)) => "No restore point has them yet: see `milepost health`".to_owned(),
            (None, Unarchived::Tail(_)) => "A restore without --to appends the records that the bucket has".to_owned(),
        };
        let (time, before) = (format_time(self.time), format_time(self.id.time));
        let text = format!(
            "the log archive was behind at {time}, so the restore point {before} may lack changes from before that time. {later}"
        );
        if self.time == self.id.time {
            return Ok(Some(text));
        }
        refuse(format!("{text}. To use a restore point, pass its exact time to --to"))
    }

    async fn find_lag(
        &self,
        shards: Option<&BTreeSet<ShardId>>,
        unarchived: Unarchived<'_>,
    ) -> Result<Option<Lag>, StorageError> {
        let bucket = &self.source.bucket;
        let point = bucket.segment(self.id).await?.manifest;
        let ids = Vec::from_iter(self.segments.range(self.id..).skip(1).copied());
        let mut later = LaterSegments { bucket, point: &point, ids, read: BTreeMap::new() };
        let usual_lag = i64::try_from(self.source.usual_lag().as_millis()).unwrap_or(i64::MAX);
        let complete_until = self.time.saturating_sub(usual_lag);
        let mut lag = later.damage_until(self.time).await?;
        // Those without later entries.
        let mut unchanged = Vec::new();
        for (&shard, log) in &point.shards {
            if shard != ROOT_SHARD && shards.is_some_and(|shards| !shards.contains(&shard)) {
                continue;
            }
            let has_changed = |of: &Manifest| of.shards.get(&shard).is_none_or(|of| of.index > log.index);
            let position = later.first_from(0, has_changed).await?;
            if position == later.ids.len() {
                unchanged.push(shard);
            } else if later.is_late(position, shard, self.time, complete_until).await? {
                lag = lag.max(Some(Lag::Until(later.end_of_lag(position, shard).await?)));
            }
        }
        let is_lasting = match unarchived {
            Unarchived::Shards(absent) => {
                self.id.time < complete_until && unchanged.iter().any(|shard| absent.contains(shard))
            }
            Unarchived::Tail(listing) => self.has_late_tail(&unchanged, listing).await?,
        };
        Ok(if is_lasting { Some(Lag::Lasting) } else { lag })
    }

    async fn has_late_tail(&self, shards: &[ShardId], listing: &Listing) -> Result<bool, StorageError> {
        let shards = Vec::from_iter(shards.iter().copied().filter(|shard| *shard != ROOT_SHARD));
        if shards.is_empty() {
            return Ok(false);
        }
        let mut point = self.source.load_point(self.id, &self.segments).await?;
        let mut tails = TailReader::new(&self.source, listing, Some(self.time));
        for shard in shards {
            let state = self.source.load_shard(&mut point, shard).await?;
            if !tails.read(shard, &state).await?.batches.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl LaterSegments<'_> {
    async fn get(&mut self, position: usize) -> Result<Option<&Summary>, StorageError> {
        if !self.read.contains_key(&position) {
            let segment = self.bucket.intact_segment(self.ids[position]).await?;
            self.read.insert(position, segment.map(|segment| Summary::new(segment, self.point)));
        }
        Ok(self.read[&position].as_ref())
    }

    /// Bisects, so the condition must also hold for all later segments. Returns their number if it holds for none.
    async fn first_from(&mut self, mut low: usize, holds: impl Fn(&Manifest) -> bool) -> Result<usize, StorageError> {
        let mut high = self.ids.len();
        while low < high {
            let middle = low.midpoint(high);
            if self.get(middle).await?.is_none_or(|segment| holds(&segment.manifest)) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(low)
    }

    /// The point is not the right one if a later segment up to this time is damaged or missing, or ends the archive.
    async fn damage_until(&mut self, time: Timestamp) -> Result<Option<Lag>, StorageError> {
        let Some(&next) = self.ids.first() else { return Ok(None) };
        if next.time <= time {
            return Ok(Some(Lag::Lasting));
        }
        let point = self.point.id;
        let previous = self.get(0).await?.map(|segment| segment.manifest.previous);
        Ok(previous.filter(|previous| *previous > point && previous.time <= time).map(|_| Lag::Until(next)))
    }

    /// Whether this segment has entries of the shard that the archive should have had at `time`.
    async fn is_late(
        &mut self,
        position: usize,
        shard: ShardId,
        time: Timestamp,
        complete_until: Timestamp,
    ) -> Result<bool, StorageError> {
        let term = self.point.id.term;
        let Some(Summary { manifest, first_appends }) = self.get(position).await? else { return Ok(false) };
        // After a restart of all brokers, the controller does not know the earlier lag. Records show it, but by other clocks.
        let knows_lag = manifest.behind_since.is_some() && manifest.id.term == term;
        Ok(behind_since(manifest, shard).is_some_and(|since| since < time)
            || !knows_lag && first_appends.get(&shard).is_some_and(|first| *first < complete_until))
    }

    /// A segment has a limited size, so the archive may need several to catch up.
    async fn end_of_lag(&mut self, position: usize, shard: ShardId) -> Result<SegmentId, StorageError> {
        let first = self.ids[position];
        let continues = |of: &Manifest| behind_since(of, shard).is_some_and(|since| since < first.time);
        let end = self.first_from(position + 1, |of| !continues(of)).await?;
        Ok(self.ids[end - 1])
    }
}

impl Summary {
    fn new(Segment { manifest, entries }: Segment, point: &Manifest) -> Summary {
        let of_shards = entries.iter().filter(|(shard, _)| **shard != ROOT_SHARD);
        let first_appends = of_shards.filter_map(|(shard, entries)| {
            let archived = point.shards.get(shard)?.index;
            let mut later = entries.iter().filter(|entry| entry.index > archived);
            later.find_map(|entry| match ShardEntry::decode(&entry.payload) {
                Ok(ShardEntry::Append { append_time, .. }) => Some((*shard, append_time)),
                _ => None,
            })
        });
        Summary { manifest, first_appends: first_appends.collect() }
    }
}

fn behind_since(manifest: &Manifest, shard: ShardId) -> Option<Timestamp> {
    manifest.behind_since.as_ref()?.get(&shard).copied()
}
