//! Stores compacted objects, and replaces pointers by extents in them.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use milepost_base::rpc::RpcResponse;
use milepost_base::runtime::spawn_blocking;
use milepost_base::simulated;
use milepost_cluster::cost::ObjectAccess;
use milepost_cluster::metadata::Cluster;
use milepost_shard::{EntryOutcome, Extent, ReplacePointers, ShardEntry, Slot};
use milepost_storage::layout::LayoutError;
use milepost_storage::{ChunkedBytes, Durable, ObjectPaths, ObjectStore, StorageError, UploadKind};
use milepost_types::{ObjectId, ObjectKind, ShardId, TopicId};
use tokio::time::{Instant, sleep, timeout_at};

use crate::commit::{Sequencers, decode_outcome};
use crate::lifecycle::compacted_object::{BuiltExtent, LoadedInput, assemble};
use crate::lifecycle::compaction_planner::REPLACED_POINTERS_MAX;
use crate::lifecycle::running_jobs::RunningJobs;

/// Under a lasting overload, objects are still compacted, because their pointers take memory.
const YIELD_MAX: Duration = Duration::from_secs(120);
const BACKLOG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The most extents of one log entry.
const EXTENTS_PER_ENTRY: usize = 1024;

/// Compacted objects that may still get a reference. Garbage collection must not delete them.
#[derive(Debug, Default)]
pub struct UnpublishedObjects {
    by_shard: Mutex<HashMap<ShardId, (u64, BTreeSet<ObjectId>)>>,
    jobs: RunningJobs,
}

impl UnpublishedObjects {
    /// The objects of a shard's jobs in Raft term `term`. Those of earlier terms can no longer be published.
    pub fn of_shard(&self, shard: ShardId, term: u64) -> Vec<ObjectId> {
        let by_shard = self.by_shard.lock().expect("no holder panics");
        let of_term = by_shard.get(&shard).filter(|(objects_term, _)| *objects_term == term);
        of_term.into_iter().flat_map(|(_, objects)| objects.iter().copied()).collect()
    }

    fn add(&self, shard: ShardId, term: u64, object: ObjectId) {
        let mut by_shard = self.by_shard.lock().expect("no holder panics");
        let (objects_term, objects) = by_shard.entry(shard).or_default();
        // A job of an earlier term cannot publish, and must not end the protection of the current objects.
        if term < *objects_term {
            return;
        }
        if *objects_term != term {
            (*objects_term, *objects) = (term, BTreeSet::new());
        }
        objects.insert(object);
    }

    fn remove(&self, shard: ShardId, object: ObjectId) {
        if let Some((_, objects)) = self.by_shard.lock().expect("no holder panics").get_mut(&shard) {
            objects.remove(&object);
        }
    }
}

/// The name of a new object, which any broker may write. Garbage collection keeps the object until this is dropped, and
/// nothing else can publish it. So a PUT that ends later leaves only garbage.
pub(super) struct ReservedObject {
    pub id: ObjectId,
    shard: ShardId,
    term: u64,
    unpublished: Arc<UnpublishedObjects>,
    /// Then the object stays protected for the rest of the term.
    may_still_commit: bool,
}

impl Drop for ReservedObject {
    fn drop(&mut self) {
        if !self.may_still_commit {
            self.unpublished.remove(self.shard, self.id);
        }
    }
}

pub(super) struct BuiltObject {
    bytes: ChunkedBytes,
    topics: Vec<(TopicId, u64)>,
    /// Without the partitions with corrupt batches.
    pub extents: Vec<BuiltExtent>,
}

/// Extents whose PUT has succeeded, on this broker or on another one.
pub(super) struct StoredExtents {
    pub object: ReservedObject,
    pub extents: Vec<BuiltExtent>,
}

#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    #[error("the compacted object was not stored")]
    Store(#[from] StorageError),
    #[error("the compacted object exceeds the limits of its format")]
    Layout(#[from] LayoutError),
    #[error("the compacted object could not be built")]
    Assembly,
    /// The response, if there was one. The entry may still be committed.
    #[error("the log entry was not committed: {0:?}")]
    NotCommitted(Option<RpcResponse>),
}

impl PublishError {
    /// Whether the entry may be in the log: it can be applied later in this term, or by the next leader.
    fn may_still_commit(&self) -> bool {
        matches!(self, PublishError::NotCommitted(None | Some(RpcResponse::OutcomeUnknown)))
    }
}

pub struct ObjectPublisher {
    pub cluster: Cluster,
    pub sequencers: Arc<Sequencers>,
    pub store: Arc<dyn ObjectStore>,
    pub paths: ObjectPaths,
    pub object_access: Arc<ObjectAccess>,
    pub put_timeout: Duration,
    pub unpublished: Arc<UnpublishedObjects>,
    pub in_cleaning: Mutex<Option<(ShardId, Slot)>>,
    /// Sequence of the latest compacted object of this broker epoch.
    pub last_sequence: AtomicU64,
}

impl ObjectPublisher {
    pub fn store(&self) -> &dyn ObjectStore {
        &*self.store
    }

    pub(super) fn jobs(&self) -> &RunningJobs {
        &self.unpublished.jobs
    }

    /// The partitions of this shard that are being cleaned.
    pub(super) fn partitions_in_cleaning(&self, shard: ShardId) -> HashSet<Slot> {
        let of_caller = self.in_cleaning.lock().expect("no holder panics").filter(|(id, _)| *id == shard);
        self.jobs().cleaned_partitions(shard).into_iter().chain(of_caller.map(|(_, slot)| slot)).collect()
    }

    /// [`Self::store_extents`], then [`Self::replace_pointers`].
    pub(super) async fn publish(
        &self,
        shard: ShardId,
        term: u64,
        level: u8,
        loaded: Vec<LoadedInput>,
    ) -> Result<Vec<Slot>, PublishError> {
        self.replace_pointers(self.store_extents(shard, term, loaded).await?, level).await
    }

    /// Writes the extents as one object. Partitions with corrupt batches are left out.
    pub(super) async fn store_extents(
        &self,
        shard: ShardId,
        term: u64,
        loaded: Vec<LoadedInput>,
    ) -> Result<StoredExtents, PublishError> {
        let built = self.build(shard, loaded).await?;
        let object = self.reserve(shard, term);
        if built.extents.is_empty() {
            // Garbage collection would report it as missing.
            self.unpublished.remove(shard, object.id);
        } else {
            self.put(object.id, &built).await?;
        }
        Ok(StoredExtents { object, extents: built.extents })
    }

    pub(super) async fn build(&self, shard: ShardId, loaded: Vec<LoadedInput>) -> Result<BuiltObject, PublishError> {
        let topics = loaded.iter().map(|input| {
            (input.partition.topic, input.blocks.iter().map(|block| block.bytes.len() as u64).sum::<u64>())
        });
        let topics: Vec<_> = topics.collect();
        let format = self.cluster.format_level();
        let assembled = spawn_blocking(move || assemble(shard, loaded, format)).await;
        let (bytes, extents) = assembled.map_err(|_| PublishError::Assembly)??;
        Ok(BuiltObject { bytes, topics, extents })
    }

    pub(super) fn reserve(&self, shard: ShardId, term: u64) -> ReservedObject {
        let id = ObjectId {
            broker: self.cluster.broker_id(),
            epoch: self.cluster.epoch(),
            sequence: 1 + self.last_sequence.fetch_add(1, Ordering::Relaxed),
            attempt: 1,
            kind: ObjectKind::Compacted,
            ..ObjectId::default()
        };
        self.unpublished.add(shard, term, id);
        ReservedObject { id, shard, term, unpublished: self.unpublished.clone(), may_still_commit: false }
    }

    /// Whether producers wait for the link to the store.
    pub(super) fn has_backlog(&self) -> bool {
        self.store.put_windows().is_some_and(|windows| windows.saturation.has_backlog())
    }

    pub(super) async fn until_backlog(&self) {
        while !self.has_backlog() {
            sleep(BACKLOG_CHECK_INTERVAL).await;
        }
    }

    /// Lets a backlog of producers pass first, also one that begins during the PUT. The repeated PUT has the same bytes, so it
    /// succeeds also if the cancelled one has taken effect.
    pub(super) async fn put(&self, id: ObjectId, built: &BuiltObject) -> Result<Durable<ObjectId>, PublishError> {
        let started = Instant::now();
        let stored = loop {
            while self.has_backlog() && started.elapsed() < YIELD_MAX {
                sleep(BACKLOG_CHECK_INTERVAL).await;
            }
            tokio::select! {
                biased;
                stored = self.put_in_turn(id, built.bytes.clone()) => break stored,
                Ok(()) = timeout_at(started + YIELD_MAX, self.until_backlog()), if started.elapsed() < YIELD_MAX => {}
            }
        };
        self.object_access.add_written(id, built.topics.iter().copied());
        Ok(stored?)
    }

    async fn put_in_turn(&self, id: ObjectId, bytes: ChunkedBytes) -> Result<Durable<ObjectId>, StorageError> {
        let turn = UploadKind::Compacted.window(&*self.store).enter(bytes.len());
        turn.wait().await;
        let deadline = Instant::now() + self.put_timeout;
        Durable::put_in_turn(&*self.store, &self.paths, id, bytes, deadline, Some(&turn)).await
    }

    /// Replaces the pointers, if the term has not ended. Returns the partitions whose pointers had not changed.
    pub(super) async fn replace_pointers(&self, stored: StoredExtents, level: u8) -> Result<Vec<Slot>, PublishError> {
        let StoredExtents { mut object, extents } = stored;
        let mut replaced = Vec::new();
        for extents in by_entry(extents) {
            let slots: Vec<Slot> = extents.iter().map(|extent| extent.slot).collect();
            let entry = ReplacePointers { term: object.term, object: object.id, level, extents };
            object.may_still_commit = true;
            let outcome = self.propose(object.shard, ShardEntry::ReplacePointers(entry)).await;
            object.may_still_commit = outcome.as_ref().is_err_and(PublishError::may_still_commit);
            if let Some(EntryOutcome::PointersReplaced(results)) = outcome? {
                replaced.extend(slots.into_iter().zip(results).filter_map(|(slot, is_done)| is_done.then_some(slot)));
            }
        }
        Ok(replaced)
    }

    /// Proposes an entry on this broker, which must lead the shard.
    pub(super) async fn propose(
        &self,
        shard: ShardId,
        entry: ShardEntry,
    ) -> Result<Option<EntryOutcome>, PublishError> {
        match self.sequencers.propose(shard, entry.encode()).await {
            Ok(RpcResponse::Done(body)) if body.is_empty() => Ok(None),
            Ok(RpcResponse::Done(body)) => match decode_outcome(&body) {
                // Another broker leads now.
                Ok(EntryOutcome::Fenced) | Err(_) => Err(PublishError::NotCommitted(None)),
                Ok(outcome) => Ok(Some(outcome)),
            },
            Ok(response) => Err(PublishError::NotCommitted(Some(response))),
            Err(_) => Err(PublishError::NotCommitted(None)),
        }
    }
}

/// Distributes the extents over log entries, each of which is applied within a few milliseconds.
pub fn by_entry(extents: Vec<BuiltExtent>) -> Vec<Vec<Extent>> {
    let mut entries: Vec<Vec<Extent>> = Vec::new();
    let mut pointers = 0;
    let extents_max = simulated::limit("extents_per_entry", EXTENTS_PER_ENTRY, 1..=3);
    for (extent, replaced) in extents {
        match entries.last_mut() {
            Some(last) if last.len() < extents_max && pointers + replaced <= REPLACED_POINTERS_MAX => {
                last.push(extent);
                pointers += replaced;
            }
            _ => {
                entries.push(vec![extent]);
                pointers = replaced;
            }
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use milepost_types::Offset;

    use super::*;

    #[test]
    fn a_job_of_an_earlier_term_leaves_the_objects_of_the_current_one_protected() {
        let unpublished = UnpublishedObjects::default();
        let [current, late] = [1, 2].map(|sequence| ObjectId { sequence, ..ObjectId::default() });
        unpublished.add(ShardId(1), 2, current);
        unpublished.add(ShardId(1), 1, late);
        assert_eq!(unpublished.of_shard(ShardId(1), 2), [current]);
    }

    #[test]
    fn extents_above_the_limits_of_an_entry_go_into_the_next() {
        let extent = Extent {
            slot: Slot(0),
            base_offset: Offset(0),
            last_offset: Offset(0),
            replaced_crc32c: 0,
            start: 0,
            len: 1,
        };
        let lengths =
            |extents, pointers| by_entry(vec![(extent, pointers); extents]).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(lengths(EXTENTS_PER_ENTRY + 1, 1), [EXTENTS_PER_ENTRY, 1]);
        assert_eq!(lengths(3, REPLACED_POINTERS_MAX / 2), [2, 1]);
    }

    /// Found by the simulation: a leader refused an entry but kept its term, and the object was never deleted.
    #[test]
    fn only_an_unknown_outcome_protects_the_object_of_a_failed_job() {
        let responses = [None, Some(RpcResponse::OutcomeUnknown), Some(RpcResponse::NotLeader { leader: None })];
        let is_protected = responses.map(|response| PublishError::NotCommitted(response).may_still_commit());
        assert_eq!(is_protected, [true, true, false]);
    }
}
