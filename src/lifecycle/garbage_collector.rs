//! Deletes objects that no shard references. This is the only code that deletes objects; only the start-up probe deletes
//! its own. Runs on the controller.
//!
//! A cycle collects the settled watermarks, writes them to all shards, and then requests all references from the leader
//! of each shard. From then on, no shard accepts a new reference to a settled object. Compacted objects have no
//! watermark. They are listed before the references are collected, and the leader that wrote one reports it until its
//! job has ended. So in both cases an object without references stays without references, and a late DELETE is harmless.
//! This does not depend on clocks.
//!
//! Readers may still use old pointers, so an object is deleted only if it had no reference in the previous cycle either.

use std::collections::{BTreeMap, HashSet};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use futures::{Stream, TryStreamExt};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::commit::with_shard;
use crate::lifecycle::metrics::GarbageCollectorMetrics;
use crate::lifecycle::publisher::UnpublishedObjects;
use crate::lifecycle::referenced_objects::ReferencedObjects;
use crate::lifecycle::settled_watermarks::SettledWatermarks;
use crate::metadata::Cluster;
use crate::replica::{LeaderCandidates, LocalShard, LocalShards};
use crate::rpc::{self, LeaderError, RpcResponse};
use crate::runtime::spawn_blocking;
use crate::shard::ShardState;
use crate::storage::{
    BucketRef, ListStart, ListedObject, ObjectKey, ObjectName, ObjectPaths, ObjectStore, PAGE_KEYS_MAX, StorageError,
    buckets, list_pages, retry,
};
use crate::types::varint::{self, MalformedBytes, VarintReader};
use crate::types::{BrokerEpoch, BrokerId, ObjectId, ObjectKind, ROOT_SHARD, ShardId, with_causes};

/// How often a broker checks whether it leads the root shard and a cycle is due.
const TICK: Duration = Duration::from_secs(1);
const REFERENCES_TIMEOUT: Duration = Duration::from_secs(60);
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(5);
/// For one page of a listing, and for one deletion.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);

/// Compacted objects that one cycle deletes. The next one continues.
const COMPACTED_DELETED_MAX: usize = 100_000;

/// Snapshots that leaders have uploaded for other replicas are deleted at this age. A transfer takes minutes.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(3 * 3600);

/// Why a cycle has ended early. Nothing is lost: objects stay until a later cycle.
#[derive(Debug, thiserror::Error)]
enum CycleError {
    #[error("object store")]
    Store(#[from] StorageError),
    /// It may reference any object, so nothing can be deleted.
    #[error("shard {shard} did not respond")]
    Shard { shard: ShardId, source: LeaderError },
    #[error("the references of shard {shard} cannot be decoded")]
    Malformed { shard: ShardId, source: MalformedBytes },
    #[error("this broker no longer leads the root shard")]
    NotLeader,
}

/// The result of the reference collection of one cycle.
struct Cycle {
    /// The store's time before the references were collected.
    started: SystemTime,
    settled: BTreeMap<BrokerId, (BrokerEpoch, u64)>,
    referenced: ReferencedObjects,
    referenced_bytes: u64,
}

impl Cycle {
    /// Whether the object existed when this cycle collected the references, and had none.
    fn is_unreferenced(&self, object: &ObjectId, listed: &ListedObject) -> bool {
        let is_settled = || self.settled.get(&object.broker).is_some_and(|s| (object.epoch, object.sequence) < *s);
        listed.last_modified < self.started
            && (object.kind == ObjectKind::Compacted || is_settled())
            && !self.referenced.contains(object)
    }

    /// Whether an uploaded snapshot can be deleted. Those of the root shard are from earlier versions, and contain
    /// credentials.
    fn is_old_snapshot(&self, shard: ShardId, listed: &ListedObject) -> bool {
        shard == ROOT_SHARD || listed.last_modified + SNAPSHOT_AGE_MAX < self.started
    }

    /// Whether the object can be deleted, because it had no reference in this cycle and in the previous one.
    fn is_garbage(&self, previous: &Cycle, object: &ObjectId, listed: &ListedObject) -> bool {
        previous.is_unreferenced(object, listed) && self.is_unreferenced(object, listed)
    }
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
    /// Runs on every broker; works only while this broker leads the root shard. A new leader has no previous cycle, and
    /// deletes nothing in its first one.
    pub async fn run(self) {
        let mut previous: Option<Cycle> = None;
        let mut next = Instant::now();
        loop {
            sleep(TICK).await;
            if !self.cluster.root().leadership().borrow().is_ready {
                (previous, next) = (None, Instant::now());
                continue;
            }
            if Instant::now() < next {
                continue;
            }
            let result = self.run_cycle(previous.as_ref()).await;
            // Usually a shard had no leader for a moment.
            next = Instant::now() + self.interval / 10;
            match result {
                Ok(cycle) => {
                    // After the cycle, because readers use this time to finish, however long the cycle took.
                    next = Instant::now() + self.interval;
                    self.metrics.cycles.fetch_add(1, Ordering::Relaxed);
                    self.metrics.complete_cycle();
                    previous = Some(cycle);
                }
                Err(e) => {
                    self.metrics.failed_cycles.fetch_add(1, Ordering::Relaxed);
                    warn!(error = with_causes(&e), "garbage collection failed, retrying later");
                }
            }
        }
    }

    async fn run_cycle(&self, previous: Option<&Cycle>) -> Result<Cycle, CycleError> {
        let Some(previous) = previous else { return self.collect_references().await };
        let buckets = buckets(&*self.store);
        let mut totals = vec![Totals::default(); buckets.len()];
        let mut compacted = Vec::new();
        for (bucket, totals) in buckets.iter().zip(&mut totals) {
            let found = self.find_compacted(bucket.store, previous, totals).await;
            compacted.push(found.map_err(|e| bucket.annotate_error(e))?);
        }
        let cycle = self.collect_references().await?;
        let is_garbage = |listed: &ListedObject| match self.paths.object_name(&listed.key) {
            Some(ObjectName::Batches(object)) => cycle.is_garbage(previous, &object, listed),
            Some(ObjectName::Snapshot { shard, .. }) => cycle.is_old_snapshot(shard, listed),
            None => false,
        };
        // Each bucket is listed by itself, because some stores list in no order that could be merged.
        for ((bucket, compacted), totals) in buckets.iter().zip(compacted).zip(&mut totals) {
            for listed in compacted.chunks(PAGE_KEYS_MAX) {
                self.delete_garbage(&buckets, listed.to_vec(), is_garbage, totals).await?;
            }
            for prefix in self.paths.uncompacted_prefixes() {
                let mut pages = std::pin::pin!(list_pages(bucket.store, &prefix, ListStart::Beginning));
                while let Some(page) = next_page(pages.as_mut()).await.map_err(|e| bucket.annotate_error(e))? {
                    self.metrics.requests.fetch_add(1, Ordering::Relaxed);
                    self.delete_garbage(&buckets, page, is_garbage, totals).await?;
                }
            }
        }
        self.report(&cycle, &buckets, &totals);
        Ok(cycle)
    }

    fn report(&self, cycle: &Cycle, buckets: &[BucketRef<'_>], totals: &[Totals]) {
        let sum = |of: fn(&Totals) -> u64| totals.iter().map(of).sum::<u64>();
        let objects_deleted = sum(|bucket| bucket.objects_deleted);
        let bytes_deleted = sum(|bucket| bucket.bytes_deleted);
        let objects_kept = sum(|bucket| bucket.objects_kept);
        let bytes_kept = sum(|bucket| bucket.bytes_kept);
        let zones = buckets.iter().filter(|bucket| bucket.zone.is_some()).count() as u64;
        let copies = buckets.iter().map(|bucket| if bucket.zone.is_some() { zones } else { 1 });
        let one_copy: u64 = totals.iter().zip(copies).map(|(bucket, copies)| bucket.bytes_kept / copies).sum();
        self.metrics.objects_kept.store(objects_kept, Ordering::Relaxed);
        self.metrics.bytes_kept.store(bytes_kept, Ordering::Relaxed);
        self.metrics.bytes_unreferenced.store(one_copy.saturating_sub(cycle.referenced_bytes), Ordering::Relaxed);
        info!(objects_deleted, bytes_deleted, objects_kept, bytes_kept, "garbage collection complete");
    }

    /// Fails if a single shard does not respond, because it may reference any object.
    async fn collect_references(&self) -> Result<Cycle, CycleError> {
        let started = with_timeout("now", self.store.now()).await?;
        let mut watermarks = SettledWatermarks::new(self.cluster.clone(), self.shards.clone());
        if !watermarks.collect().await {
            return Err(CycleError::NotLeader);
        }
        if let Some((shard, e)) = watermarks.send_to_shards().await.into_iter().next() {
            return Err(CycleError::Shard { shard, source: e });
        }
        let mut referenced = ReferencedObjects::default();
        let mut referenced_bytes = 0u64;
        let view = self.cluster.view();
        let shards = view.shards().map(|shard| shard.id).filter(|id| *id != ROOT_SHARD);
        #[cfg(feature = "simulation")]
        let shards = shards.skip(super::simulation::ignores_a_shard().into());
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
        Ok(Cycle { started, settled: watermarks.collected().clone(), referenced, referenced_bytes })
    }

    /// The compacted objects of a bucket that had no reference in the previous cycle.
    async fn find_compacted(
        &self,
        store: &dyn ObjectStore,
        previous: &Cycle,
        totals: &mut Totals,
    ) -> Result<Vec<ListedObject>, StorageError> {
        let is_candidate = |listed: &ListedObject| match self.paths.object_name(&listed.key) {
            Some(ObjectName::Batches(object)) => previous.is_unreferenced(&object, listed),
            _ => false,
        };
        let prefix = self.paths.compacted_prefix();
        let mut pages = std::pin::pin!(list_pages(store, &prefix, ListStart::Beginning));
        let mut found = Vec::new();
        while let Some(page) = next_page(pages.as_mut()).await? {
            self.metrics.requests.fetch_add(1, Ordering::Relaxed);
            for listed in page {
                if found.len() < COMPACTED_DELETED_MAX && is_candidate(&listed) {
                    found.push(listed);
                } else {
                    totals.keep(&listed);
                }
            }
        }
        Ok(found)
    }

    /// Deletes the garbage among at most [`PAGE_KEYS_MAX`] objects.
    async fn delete_garbage(
        &self,
        buckets: &[BucketRef<'_>],
        listed: Vec<ListedObject>,
        is_garbage: impl Fn(&ListedObject) -> bool,
        totals: &mut Totals,
    ) -> Result<(), CycleError> {
        let (garbage, kept): (Vec<ListedObject>, Vec<ListedObject>) = listed.into_iter().partition(is_garbage);
        kept.iter().for_each(|listed| totals.keep(listed));
        if garbage.is_empty() {
            return Ok(());
        }
        // After a long pause another broker may lead. Its own cycles delete the rest.
        if !self.cluster.root().leadership().borrow().is_ready {
            return Err(CycleError::NotLeader);
        }
        let keys: Vec<ObjectKey> = garbage.iter().map(|listed| listed.key.clone()).collect();
        delete_everywhere(buckets, &keys).await?;
        let (objects, bytes) = (keys.len() as u64, garbage.iter().map(|listed| listed.len).sum::<u64>());
        totals.objects_deleted += objects;
        totals.bytes_deleted += bytes;
        self.metrics.requests.fetch_add(1, Ordering::Relaxed);
        self.metrics.objects_deleted.fetch_add(objects, Ordering::Relaxed);
        self.metrics.bytes_deleted.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }
}

/// Deletes the objects in all buckets at the same time. Otherwise the repair of missing copies would restore them from
/// the buckets that are processed later.
async fn delete_everywhere(buckets: &[BucketRef<'_>], keys: &[ObjectKey]) -> Result<(), StorageError> {
    let delete = async |bucket: &BucketRef<'_>| {
        with_timeout("delete", bucket.store.delete(keys)).await.map_err(|e| bucket.annotate_error(e))
    };
    join_all(buckets.iter().map(delete)).await.into_iter().collect()
}

async fn next_page(
    mut pages: Pin<&mut impl Stream<Item = Result<Vec<ListedObject>, StorageError>>>,
) -> Result<Option<Vec<ListedObject>>, StorageError> {
    with_timeout("list", pages.try_next()).await
}

async fn with_timeout<T>(
    operation: &'static str,
    request: impl Future<Output = Result<T, StorageError>>,
) -> Result<T, StorageError> {
    retry::with_deadline(operation, Instant::now() + STORE_TIMEOUT, request).await
}

/// The result of a cycle in one bucket.
#[derive(Clone, Default)]
struct Totals {
    objects_deleted: u64,
    bytes_deleted: u64,
    objects_kept: u64,
    bytes_kept: u64,
}

impl Totals {
    fn keep(&mut self, listed: &ListedObject) {
        self.objects_kept += 1;
        self.bytes_kept += listed.len;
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
    let encode = move || {
        let mut objects: HashSet<ObjectId> = unpublished.into_iter().collect();
        state.referenced_objects(|object| {
            objects.insert(object);
        });
        let mut out = BytesMut::new();
        varint::put(&mut out, state.partitions().map(|partition| partition.pointers.stored_bytes()).sum());
        objects.into_iter().collect::<ReferencedObjects>().put(&mut out);
        Bytes::from(out)
    };
    spawn_blocking(encode).await.map_or(RpcResponse::OutcomeUnknown, RpcResponse::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::InMemoryStore;

    const HOUR: Duration = Duration::from_secs(3600);

    fn object(sequence: u64, attempt: u16) -> ObjectId {
        ObjectId { broker: BrokerId(1), epoch: BrokerEpoch(5), sequence, attempt, ..ObjectId::default() }
    }

    /// A cycle that began after `hours` and found these references. The objects below `settled` were settled.
    fn cycle(hours: u32, settled: u64, referenced: &[ObjectId]) -> Cycle {
        Cycle {
            referenced_bytes: 0,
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

    #[tokio::test]
    async fn no_bucket_keeps_a_copy_that_repair_could_restore() {
        let paths = ObjectPaths::new("cluster", 1).unwrap();
        let stores = [InMemoryStore::new(), InMemoryStore::new(), InMemoryStore::new()];
        let keys = [paths.key(object(1, 1)), paths.key(object(2, 1))];
        for (store, key) in stores.iter().flat_map(|store| keys.iter().map(move |key| (store, key))) {
            store.put_if_absent(key, Bytes::new().into()).await.unwrap();
        }
        let buckets: Vec<BucketRef<'_>> = stores.iter().map(|store| BucketRef { zone: None, store }).collect();
        // A listing may return an object twice, and a DELETE may be repeated.
        for _ in 0..2 {
            delete_everywhere(&buckets, &[keys[0].clone(), keys[0].clone()]).await.unwrap();
        }
        for store in &stores {
            assert!(store.head(&keys[0]).await.is_err());
            assert!(store.head(&keys[1]).await.is_ok());
        }
    }
}
