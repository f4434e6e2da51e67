//! Deletes objects that no shard references. This is the only code that deletes objects with records or snapshots. Runs on
//! the controller.
//!
//! A cycle collects the settled watermarks, writes them to all shards, and then requests all references from the leader
//! of each shard. From then on, no shard accepts a new reference to a settled object. Compacted objects have no
//! watermark. They must be in the listing of the previous cycle, and the leader that named one reports it until its
//! job has ended. So in both cases an object without references stays without references, and a late DELETE is harmless.
//! This does not depend on clocks.
//!
//! Readers may still use old pointers, so an object is deleted only if it had no reference in the previous cycle either.
//! The references may be those of an old or copied cluster, so each cycle claims the bucket first (`archive/ownership.rs`).
//! An object also stays while a restore point needs it (`restore_window.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_base::runtime::spawn_blocking;
use milepost_cluster::archive::{self, ArchiveBucket, BucketOwnership, Owner, OwnershipError};
use milepost_cluster::cache::DamagedObjects;
use milepost_cluster::metadata::{Cluster, SegmentId};
use milepost_cluster::replica::{LeaderCandidates, LocalShard, LocalShards};
use milepost_shard::ShardState;
use milepost_storage::store_requests::retried;
use milepost_storage::{ListedObject, ObjectName, ObjectPaths, ObjectStore, StorageError};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId, ObjectKind, ROOT_SHARD, ShardId, with_causes};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::commit::with_shard;
use crate::lifecycle::last_cycle::LastCycle;
use crate::lifecycle::metrics::GarbageCollectorMetrics;
use crate::lifecycle::publisher::UnpublishedObjects;
use crate::lifecycle::referenced_objects::{ObjectBitmap, ReferencedObjects};
use crate::lifecycle::restore_window::RestoreWindow;
use crate::lifecycle::settled_watermarks::SettledWatermarks;
use crate::lifecycle::sweep::Sweep;

/// How often a broker checks whether it leads the root shard and a cycle is due.
const TICK: Duration = Duration::from_secs(1);
const REFERENCES_TIMEOUT: Duration = Duration::from_secs(60);
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the wait of a compacted object for a backlog of producers, plus the timeout of its upload.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(300);
/// A listing may round the time of an object down by this much, also if the current time of the store is exact.
const TIME_RESOLUTION: Duration = Duration::from_secs(1);
/// Missing objects that one cycle confirms and reports.
const MISSING_MAX: usize = 1000;

/// Snapshots that leaders have uploaded for other replicas are deleted at this age. A transfer takes minutes.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(3 * 3600);

/// Why a cycle has ended early. Nothing is lost: objects stay until a later cycle.
#[derive(Debug, thiserror::Error)]
pub(super) enum CycleError {
    #[error(
        "the log archive is behind, and a restore may need the objects. If the store is full, add space or set milepost.archive.enable=false"
    )]
    Archive,
    #[error("object store")]
    Store(#[from] StorageError),
    #[error(transparent)]
    Ownership(#[from] OwnershipError),
    /// It may reference any object, so nothing can be deleted.
    #[error("shard {shard} did not respond")]
    Shard { shard: ShardId, source: LeaderError },
    #[error("the references of shard {shard} cannot be decoded")]
    Malformed { shard: ShardId, source: MalformedBytes },
    #[error("this broker no longer leads the root shard")]
    NotLeader,
}

/// The result of the reference collection of one cycle.
#[derive(Clone)]
pub(super) struct Cycle {
    /// The store's time before the references were collected.
    pub started: SystemTime,
    pub settled: BTreeMap<BrokerId, (BrokerEpoch, u64)>,
    pub referenced: ReferencedObjects,
    pub referenced_bytes: u64,
    /// The objects that the cycle has listed after that.
    pub listed: ReferencedObjects,
    /// From this segment on, no restore point needs the objects without references.
    pub archived: SegmentId,
}

impl Cycle {
    fn is_settled(&self, object: &ObjectId) -> bool {
        self.settled.get(&object.broker).is_some_and(|s| (object.epoch, object.sequence) < *s)
    }

    /// Whether the object existed when this cycle collected the references, and had none.
    fn is_unreferenced(&self, object: &ObjectId, listed: &ListedObject) -> bool {
        listed.last_modified + TIME_RESOLUTION <= self.started
            && (object.kind == ObjectKind::Compacted || self.is_settled(object))
            && !self.referenced.contains(object)
    }

    /// Referenced objects that should have been in the listing. Compacted objects and segments are referenced before their upload.
    fn unlisted(&self, previous: &Cycle) -> impl Iterator<Item = ObjectId> {
        let have_uploads_ended = previous.started + UPLOAD_TIME_MAX < self.started;
        let unlisted = self.referenced.without(&self.listed).filter(move |object| {
            object.kind == ObjectKind::WriteAhead && (!object.is_segment() || previous.is_settled(object))
                || previous.listed.contains(object)
                || have_uploads_ended && previous.referenced.contains(object)
        });
        unlisted.take(MISSING_MAX)
    }

    /// Whether an uploaded snapshot can be deleted. Those of the root shard are from earlier versions, and contain
    /// credentials.
    fn is_old_snapshot(&self, shard: ShardId, listed: &ListedObject) -> bool {
        shard == ROOT_SHARD || listed.last_modified + SNAPSHOT_AGE_MAX < self.started
    }

    /// Whether the object can be deleted, because it had no reference in this cycle and in the previous one.
    pub fn is_garbage(&self, previous: &Cycle, object: &ObjectId, listed: &ListedObject) -> bool {
        (object.kind != ObjectKind::Compacted || previous.listed.contains(object))
            && previous.is_unreferenced(object, listed)
            && self.is_unreferenced(object, listed)
    }
}

struct PreviousCycle {
    cycle: Cycle,
    /// When the next cycle may delete what this one has found.
    usable_at: Instant,
}

pub struct GarbageCollector {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub store: Arc<dyn ObjectStore>,
    pub paths: ObjectPaths,
    /// Time between two cycles.
    pub interval: Duration,
    pub metrics: Arc<GarbageCollectorMetrics>,
}

impl GarbageCollector {
    /// Runs on every broker; works only while this broker leads the root shard. A new leader continues from the stored
    /// cycle of the previous one.
    ///
    /// Referenced objects that the store lacks are reported to `damaged`.
    pub async fn run(self, damaged: Arc<DamagedObjects>, restore_window: Duration) {
        let mut previous: Option<PreviousCycle> = None;
        let mut next = Instant::now();
        loop {
            sleep(TICK).await;
            if !self.is_controller() {
                (previous, next) = (None, Instant::now());
                continue;
            }
            if Instant::now() < next {
                continue;
            }
            if previous.is_none() {
                previous = self.resume().await;
            }
            let result = self.run_cycle(&mut previous, &damaged, restore_window).await;
            // After a failure, usually a shard had no leader for a moment.
            next = Instant::now() + self.interval / 10;
            next = previous.as_ref().map_or(next, |previous| previous.usable_at.max(next));
            match result {
                Ok(()) => _ = self.metrics.cycles.fetch_add(1, Ordering::Relaxed),
                Err(e) => {
                    self.metrics.failed_cycles.fetch_add(1, Ordering::Relaxed);
                    warn!(error = with_causes(&e), "garbage collection failed, retrying later");
                }
            }
        }
    }

    fn is_controller(&self) -> bool {
        self.cluster.root().leadership().borrow().is_ready
    }

    fn archive(&self) -> ArchiveBucket {
        ArchiveBucket::new(self.store.clone(), &self.paths, self.cluster.incarnation())
    }

    async fn resume(&self) -> Option<PreviousCycle> {
        let stored = LastCycle::read(&self.archive()).await;
        let (last, age) = stored.inspect_err(|error| warn!(%error, "garbage collection begins again")).ok()??;
        self.metrics.set_cycle_age(age.saturating_add(last.overdue));
        // A later segment is one of another copy of the cluster.
        let head = self.cluster.view().archive_head().map(|head| head.segment).unwrap_or_default();
        let usable_at = Instant::now() + self.interval.saturating_sub(age);
        (last.cycle.archived <= head).then_some(PreviousCycle { cycle: last.cycle, usable_at })
    }

    /// Replaces `last`. While that is too recent, the cycle only measures the bucket.
    async fn run_cycle(
        &self,
        last: &mut Option<PreviousCycle>,
        damaged: &DamagedObjects,
        restore_window: Duration,
    ) -> Result<(), CycleError> {
        let previous = last.as_ref().filter(|last| last.usable_at <= Instant::now()).map(|last| &last.cycle);
        let mut cycle = self.collect_references(previous).await?;
        let mut ownership = BucketOwnership::new(self.cluster.clone(), self.store.clone(), self.paths.clone());
        let owner = ownership.claim_to_delete().await?;
        let window = RestoreWindow {
            cluster: self.cluster.clone(),
            bucket: self.archive().writer(&owner)?,
            length: Some(restore_window.max(self.cluster.view().restore_window())).filter(|time| *time > self.interval),
        };
        let horizon = window.advance(&mut cycle, previous).await?;
        let mut result = self.sweep(&owner, &mut cycle, previous, horizon.as_ref()).await;
        if let (Ok(()), Some(last)) = (&result, last.as_ref()) {
            self.report_missing(&cycle, &last.cycle, damaged).await;
        }
        if previous.is_some() {
            result = result.and(archive::prune(&self.cluster, &window.bucket, &owner).await.map_err(Into::into));
        } else if last.is_some() {
            return result;
        }
        if result.is_ok() && (previous.is_some() || self.metrics.cycle_age().is_none()) {
            self.metrics.set_cycle_age(Duration::ZERO);
        }
        // After the cycle, because readers use this time to finish, however long the cycle took.
        *last = Some(PreviousCycle { cycle: cycle.clone(), usable_at: Instant::now() + self.interval });
        if let Err(error) = LastCycle::write(&window.bucket, cycle, self.metrics.cycle_age().unwrap_or_default()).await
        {
            warn!(%error, "cycle of garbage collection not stored for the next controller");
        }
        result
    }

    /// Deletes as much garbage as it can, and then returns the first error.
    async fn sweep(
        &self,
        owner: &Owner,
        cycle: &mut Cycle,
        previous: Option<&Cycle>,
        horizon: Option<&Cycle>,
    ) -> Result<(), CycleError> {
        // After a long pause another broker may lead. Its own cycles delete the rest.
        let is_garbage = |name, listed: &ListedObject| match (name, previous.filter(|_| self.is_controller())) {
            (_, None) => false,
            (ObjectName::Batches(object), Some(previous)) => {
                cycle.is_garbage(previous, &object, listed)
                    && horizon.is_some_and(|horizon| horizon.is_unreferenced(&object, listed))
            }
            (ObjectName::Snapshot { shard, .. }, Some(_)) => cycle.is_old_snapshot(shard, listed),
        };
        let store = owner.store();
        let mut sweep = Sweep::run(&*store, &self.paths, &self.metrics, &is_garbage).await;
        cycle.listed = std::mem::take(&mut sweep.listed);
        if let Some(e) = sweep.first_error {
            return Err(e.into());
        }
        if !self.is_controller() {
            return Err(CycleError::NotLeader);
        }
        sweep.report(cycle.referenced_bytes);
        Ok(())
    }

    async fn report_missing(&self, cycle: &Cycle, previous: &Cycle, damaged: &DamagedObjects) {
        let unlisted: Vec<ObjectId> = cycle.unlisted(previous).collect();
        for object in unlisted {
            let key = self.paths.key(object);
            match retried("head", || self.store.head(&key)).await {
                Ok(_) => {}
                // Another controller may have deleted it since.
                Err(StorageError::NotFound { .. }) if self.is_controller() => {
                    damaged.report_missing(object, 2 * (self.interval + TICK))
                }
                Err(_) => return,
            }
        }
    }

    /// Fails if a single shard with a topic that is not purged does not respond, because it may reference any object.
    async fn collect_references(&self, previous: Option<&Cycle>) -> Result<Cycle, CycleError> {
        // One date in the future would make younger objects look unreferenced, and shorten the restore window.
        let now = || retried("now", || self.store.now());
        let started = now().await?.min(now().await?);
        let mut watermarks = SettledWatermarks::new(self.cluster.clone(), self.shards.clone());
        if let Some(previous) = previous {
            watermarks.add_brokers(previous.listed.brokers());
        }
        if !watermarks.collect().await {
            return Err(CycleError::NotLeader);
        }
        // Partitions that are created from now on have no batches in the objects that this cycle may delete.
        let view = self.cluster.view();
        let shards = Vec::from_iter(view.shards_of(|topic| !view.is_purged(topic.id)));
        if let Some((shard, e)) = watermarks.send_to_shards(&shards).await.into_iter().next() {
            return Err(CycleError::Shard { shard, source: e });
        }
        let mut referenced = ReferencedObjects::default();
        let mut referenced_bytes = 0u64;
        #[cfg(feature = "simulation")]
        let shards = shards.into_iter().skip(super::simulation::ignores_a_shard().into());
        for shard in shards {
            let leader = LeaderCandidates::new(self.cluster.clone(), self.shards.clone(), shard);
            let response = leader.call(rpc::REFERENCED_OBJECTS, with_shard(shard, &[]), REFERENCES_TIMEOUT).await;
            let response = response.map_err(|source| CycleError::Shard { shard, source })?;
            let mut r = VarintReader::new(&response);
            let malformed = |source| CycleError::Malformed { shard, source };
            referenced_bytes = referenced_bytes.saturating_add(r.u64().map_err(malformed)?);
            referenced.merge(ReferencedObjects::read(&mut r).map_err(malformed)?);
            r.finish().map_err(malformed)?;
        }
        let settled = watermarks.collected().clone();
        Ok(Cycle {
            started,
            settled,
            referenced,
            referenced_bytes,
            listed: ReferencedObjects::default(),
            archived: SegmentId::default(),
        })
    }
}

/// Handles [`rpc::REFERENCED_OBJECTS`] on the leader of the shard: the number of bytes that its state references, their
/// objects, and the objects that running compaction jobs may still publish.
pub async fn handle_referenced_objects(shard: &LocalShard, unpublished: &UnpublishedObjects) -> RpcResponse {
    let leadership = *shard.group.leadership().borrow();
    let not_leader = RpcResponse::NotLeader { leader: leadership.leader };
    if !leadership.is_ready {
        return not_leader;
    }
    // From this broker itself: only the leader knows the running jobs.
    let Ok(Ok(index)) = timeout(READ_INDEX_TIMEOUT, shard.group.read_index()).await else { return not_leader };
    let is_applied = shard.group.wait_applied(index, READ_INDEX_TIMEOUT).await.is_ok();
    if !is_applied || *shard.group.leadership().borrow() != leadership {
        return not_leader;
    }
    // Before the state is read, so that an object that is published in the meantime is in one of them.
    let unpublished = unpublished.of_shard(shard.id, leadership.term);
    let state = shard.replica().read(ShardState::clone);
    let encoded = spawn_blocking(move || encode_references(&state, &unpublished)).await;
    encoded.map_or(RpcResponse::OutcomeUnknown, RpcResponse::Done)
}

pub(super) fn encode_references(state: &ShardState, unpublished: &[ObjectId]) -> Bytes {
    let mut objects = ObjectBitmap::default();
    unpublished.iter().for_each(|object| objects.insert(*object));
    state.referenced_objects(|object| objects.insert(object));
    let mut out = BytesMut::new();
    varint::put(&mut out, state.partitions().map(|partition| partition.pointers.stored_bytes()).sum());
    objects.into_ranges().put(&mut out);
    out.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn object(sequence: u64, attempt: u16) -> ObjectId {
        ObjectId { broker: BrokerId(1), epoch: BrokerEpoch(5), sequence, attempt, ..ObjectId::default() }
    }

    /// A cycle that began after `hours` and found these references. The objects below `settled` were settled.
    fn cycle(hours: u32, settled: u64, referenced: &[ObjectId]) -> Cycle {
        Cycle {
            archived: SegmentId::default(),
            referenced_bytes: 0,
            listed: ReferencedObjects::default(),
            started: SystemTime::UNIX_EPOCH + HOUR * hours,
            settled: BTreeMap::from([(BrokerId(1), (BrokerEpoch(5), settled))]),
            referenced: referenced.iter().copied().collect(),
        }
    }

    fn is_garbage(previous: &Cycle, cycle: &Cycle, object: ObjectId, written_after: f64) -> bool {
        let key = ObjectPaths::new("cluster", 1).unwrap().key(object);
        let listed = ListedObject { key, len: 1, last_modified: SystemTime::UNIX_EPOCH + HOUR.mul_f64(written_after) };
        cycle.is_garbage(previous, &object, &listed)
    }

    #[test]
    fn a_late_or_repeated_put_is_deleted_after_two_cycles() {
        let cycles = [cycle(1, 9, &[object(7, 1)]), cycle(2, 20, &[object(7, 1)]), cycle(3, 20, &[object(7, 1)])];
        assert!(is_garbage(&cycles[0], &cycles[1], object(7, 2), 0.5), "the attempt that lost");
        assert!(!is_garbage(&cycles[0], &cycles[1], object(7, 1), 0.5));
        // The first PUT of this name took effect before, and was deleted.
        assert!(!is_garbage(&cycles[0], &cycles[1], object(3, 1), 1.5));
        assert!(is_garbage(&cycles[1], &cycles[2], object(3, 1), 1.5));
    }

    #[test]
    fn an_object_that_is_listed_with_the_second_of_a_cycle_may_be_younger() {
        let mut cycle = cycle(1, 9, &[]);
        let key = ObjectPaths::new("cluster", 1).unwrap().key(object(3, 1));
        let listed = ListedObject { key, len: 1, last_modified: cycle.started };
        cycle.started += Duration::from_millis(999);
        assert!(!cycle.is_unreferenced(&object(3, 1), &listed));
        cycle.started += Duration::from_millis(1);
        assert!(cycle.is_unreferenced(&object(3, 1), &listed));
    }

    #[test]
    fn an_object_is_kept_until_it_is_settled() {
        let cycles = [cycle(1, 9, &[]), cycle(2, 20, &[]), cycle(3, 20, &[])];
        assert!(!is_garbage(&cycles[0], &cycles[1], object(9, 1), 0.5), "not settled in the first cycle");
        assert!(is_garbage(&cycles[1], &cycles[2], object(9, 1), 0.5));
        assert!(!is_garbage(&cycles[1], &cycles[2], ObjectId { epoch: BrokerEpoch(6), ..object(1, 1) }, 0.5));
        assert!(is_garbage(&cycles[1], &cycles[2], ObjectId { epoch: BrokerEpoch(4), ..object(99, 1) }, 0.5));
        assert!(!is_garbage(&cycles[1], &cycles[2], ObjectId { broker: BrokerId(2), ..object(1, 1) }, 0.5));
    }

    /// Readers may still use old pointers, and `retention.ms` may have been set by mistake.
    #[test]
    fn an_object_stays_for_a_cycle_after_its_last_reference() {
        let [referenced, first, second] = [cycle(1, 9, &[object(1, 1)]), cycle(2, 9, &[]), cycle(3, 9, &[])];
        assert!(!is_garbage(&referenced, &first, object(1, 1), 0.5));
        assert!(is_garbage(&first, &second, object(1, 1), 0.5));
    }

    #[test]
    fn snapshots_are_deleted_after_hours_and_those_with_credentials_at_once() {
        let cycle = cycle(4, 9, &[]);
        let is_old = |shard, written_after: f64| {
            let key = ObjectPaths::new("cluster", 1).unwrap().key(object(1, 1));
            let last_modified = SystemTime::UNIX_EPOCH + HOUR.mul_f64(written_after);
            cycle.is_old_snapshot(shard, &ListedObject { key, len: 1, last_modified })
        };
        assert!(is_old(ShardId(1), 0.5) && !is_old(ShardId(1), 1.5));
        assert!(is_old(ROOT_SHARD, 3.9));
    }

    #[test]
    fn a_compacted_object_is_not_missing_while_it_may_be_uploaded() {
        let objects = [object(1, 1), ObjectId { kind: ObjectKind::Compacted, ..object(1, 1) }];
        let missing = |previous: Cycle| cycle(2, 9, &objects).unlisted(&previous).count();
        assert_eq!([cycle(1, 9, &[]), cycle(2, 9, &objects), cycle(1, 9, &objects)].map(missing), [1, 1, 2]);
    }

    #[test]
    fn a_compacted_object_must_have_been_listed_whatever_its_date() {
        let compacted = ObjectId { kind: ObjectKind::Compacted, ..object(1, 1) };
        assert!(!is_garbage(&cycle(1, 9, &[]), &cycle(2, 9, &[]), compacted, 0.5));
        let previous = Cycle { listed: [compacted].into_iter().collect(), ..cycle(1, 9, &[]) };
        assert!(is_garbage(&previous, &cycle(2, 9, &[]), compacted, 0.5));
    }

    #[test]
    fn a_cycle_confirms_only_the_first_missing_objects_until_they_are_repaired() {
        let objects: Vec<_> = (0..=MISSING_MAX as u64).map(|sequence| object(sequence, 1)).collect();
        for referenced in [&objects[..], &objects[1..]] {
            let unlisted: Vec<_> = cycle(2, 9, referenced).unlisted(&cycle(1, 9, &[])).collect();
            assert_eq!(unlisted, referenced[..MISSING_MAX]);
        }
    }
}
