//! Reads a restore point of the running cluster, to undo a mistake in one topic or group. It writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use milepost_base::runtime::spawn_blocking;
use milepost_cluster::archive::{Archive, ArchiveBucket};
use milepost_cluster::metadata::{ArchivePhase, Incarnation, PointId, RootState};
use milepost_shard::{ShardRestore, ShardState};
use milepost_storage::ResponsiveBuckets;
use milepost_types::{ShardId, Timestamp};

use super::lag::{PointInTime, Unarchived};
use super::point::RestorePoint;
use super::rebuild::partitions_by_shard;
use super::time::Commits;
use super::{Restore, RestoreError, RestoreOptions, format_time, refuse};

static OPTIONS: LazyLock<RestoreOptions> = LazyLock::new(RestoreOptions::default);

#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    /// The last point up to this time.
    Time(Timestamp),
    Point(PointId),
}

pub(crate) struct PastCluster<'a> {
    pub id: PointId,
    pub root: RootState,
    commits: BTreeSet<(i64, u64)>,
    wanted: PointInTime<'a>,
    /// A restore of the cluster has ended the incarnation of the point.
    has_ended: bool,
    point: RestorePoint,
}

impl<'a> PastCluster<'a> {
    pub async fn load(archive: &'a Archive, wanted: Wanted) -> Result<PastCluster<'a>, RestoreError> {
        let store = ResponsiveBuckets::new(archive.bucket.store.clone(), archive.config.zone.as_deref()).store;
        let newest = Restore::open(store.clone(), &archive.config, &OPTIONS, &drop).await?;
        let incarnation = newest.bucket.incarnation;
        let wanted = match wanted {
            Wanted::Time(time) => newest.point_at(time).await?,
            Wanted::Point(id) => {
                let bucket = ArchiveBucket::new(store, &newest.paths, Incarnation(id.incarnation));
                let segments = bucket.segments().await?;
                PointInTime { source: Restore { bucket, ..newest }, segments, id: id.segment, time: id.segment.time }
            }
        };
        let (source, segment) = (&wanted.source, wanted.id);
        let mut point = source.load_point(segment, &wanted.segments).await?;
        if point.manifest.phase != ArchivePhase::Restorable {
            return refuse(format!("the log archive was incomplete at {}", format_time(segment.time)));
        }
        let root = source.load_root(&mut point).await?.state;
        let mut commits = Commits::new(&point.manifest, &root);
        for shard in std::mem::take(&mut commits.unchecked) {
            let mut state = source.load_shard(&mut point.clone(), shard).await?;
            state.set_partitions(&partitions_by_shard(&root).remove(&shard).unwrap_or_default());
            commits.check(source, &state, None).await?;
        }
        let id = PointId { incarnation: source.bucket.incarnation.0, segment };
        let has_ended = source.bucket.incarnation < incarnation;
        Ok(PastCluster { id, root, commits: commits.transactions, wanted, has_ended, point })
    }

    /// Refuses a time at which the archive was behind for the root shard or these shards. `absent` are those for which it is
    /// behind now. Returns a warning instead if the time is that of the point.
    pub async fn expect_complete(
        &self,
        shards: &BTreeSet<ShardId>,
        absent: &BTreeSet<ShardId>,
    ) -> Result<Option<String>, RestoreError> {
        let listing = if self.has_ended { Some(self.wanted.source.list_objects().await?) } else { None };
        let unarchived = listing.as_ref().map_or(Unarchived::Shards(absent), Unarchived::Tail);
        self.wanted.expect_complete(Some(shards), unarchived).await
    }

    /// Its open transactions are ended as by a restore of the cluster, with the same result on every broker. Each shard can be
    /// taken once.
    pub async fn take_shard(&mut self, shard: ShardId) -> Result<ShardState, RestoreError> {
        let mut state = self.wanted.source.load_shard(&mut self.point, shard).await?;
        let commits = self.commits.clone();
        let time = self.id.segment.time;
        let broker_epoch = self.wanted.source.next.incarnation.first_epoch();
        let mut root = self.root.clone();
        let ending = spawn_blocking(move || {
            let last_epochs = state.partitions().filter_map(|of| Some(of.leader_epochs.last()?.0));
            let changes = ShardRestore {
                time,
                epoch_base: last_epochs.max().unwrap_or_default(),
                broker_epoch,
                commits: &commits,
                is_exact: true,
                uncertain: BTreeSet::new(),
                lost: BTreeMap::new(),
                gaps: BTreeMap::new(),
                tails: BTreeMap::new(),
            };
            state.restore(&changes, || root.issue_producer_id());
            state
        });
        ending.await.or_else(|_| refuse(format!("the archived state of shard {shard} is invalid")))
    }
}
