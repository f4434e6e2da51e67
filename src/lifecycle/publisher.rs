//! Stores compacted objects, and replaces pointers by extents in them.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::commit::{Sequencers, decode_outcome};
use crate::cost::ObjectAccess;
use crate::lifecycle::compacted_object::{BuiltExtent, LoadedInput, assemble};
use crate::lifecycle::compaction_planner::REPLACED_POINTERS_MAX;
use crate::metadata::Cluster;
use crate::rpc::RpcResponse;
use crate::runtime::spawn_blocking;
use crate::shard::{EntryOutcome, Extent, ReplacePointers, ShardEntry, Slot};
use crate::simulated;
use crate::storage::layout::LayoutError;
use crate::storage::{Durable, ObjectPaths, ObjectStore, StorageError};
use crate::types::{ObjectId, ObjectKind, ShardId};

/// The most extents of one log entry.
const EXTENTS_PER_ENTRY: usize = 1024;

/// Compacted objects that may still get a reference. Garbage collection must not delete them.
#[derive(Debug, Default)]
pub struct UnpublishedObjects {
    by_shard: Mutex<HashMap<ShardId, (u64, BTreeSet<ObjectId>)>>,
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

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Published {
    /// Length of the object; 0 if all batches were corrupt.
    pub bytes: u64,
    /// Pointers that the extents should replace.
    pub pointers: u64,
    /// Extents that have replaced their pointers. The pointers of the others have changed in the meantime.
    pub replaced: u64,
    /// The partitions whose batches are intact.
    pub slots: Vec<Slot>,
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

    /// The partition of this shard that is being cleaned.
    pub(super) fn partition_in_cleaning(&self, shard: ShardId) -> Option<Slot> {
        let in_cleaning = *self.in_cleaning.lock().expect("no holder panics");
        in_cleaning.filter(|(id, _)| *id == shard).map(|(_, slot)| slot)
    }

    pub(super) fn set_in_cleaning(&self, partition: Option<(ShardId, Slot)>) {
        *self.in_cleaning.lock().expect("no holder panics") = partition;
    }

    /// Writes the extents as one object of this level. Then replaces the pointers, if `term` has not ended. Partitions with
    /// corrupt batches are left out.
    pub(super) async fn publish(
        &self,
        shard: ShardId,
        term: u64,
        level: u8,
        loaded: Vec<LoadedInput>,
    ) -> Result<Published, PublishError> {
        let topics = loaded.iter().map(|input| {
            (input.partition.topic, input.blocks.iter().map(|block| block.bytes.len() as u64).sum::<u64>())
        });
        let topics: Vec<_> = topics.collect();
        let format = self.cluster.format_level();
        let assembled = spawn_blocking(move || assemble(shard, loaded, format)).await;
        let (bytes, extents) = assembled.map_err(|_| PublishError::Assembly)??;
        if extents.is_empty() {
            return Ok(Published::default());
        }
        let object = ObjectId {
            broker: self.cluster.broker_id(),
            epoch: self.cluster.epoch(),
            sequence: 1 + self.last_sequence.fetch_add(1, Ordering::Relaxed),
            attempt: 1,
            kind: ObjectKind::Compacted,
            ..ObjectId::default()
        };
        let mut published = Published {
            bytes: bytes.len() as u64,
            pointers: extents.iter().map(|(_, pointers)| *pointers as u64).sum(),
            slots: extents.iter().map(|(extent, _)| extent.slot).collect(),
            replaced: 0,
        };
        self.unpublished.add(shard, term, object);
        let stored = Durable::put(&*self.store, &self.paths, object, bytes, Instant::now() + self.put_timeout).await;
        self.object_access.add_written(object, topics);
        let replaced = match stored {
            Ok(object) => self.replace_pointers(shard, term, level, &object, extents).await,
            Err(e) => Err(e.into()),
        };
        if !replaced.as_ref().is_err_and(PublishError::may_still_commit) {
            self.unpublished.remove(shard, object);
        }
        published.replaced = replaced?;
        Ok(published)
    }

    /// Returns the number of extents that have replaced their pointers.
    async fn replace_pointers(
        &self,
        shard: ShardId,
        term: u64,
        level: u8,
        object: &Durable<ObjectId>,
        extents: Vec<BuiltExtent>,
    ) -> Result<u64, PublishError> {
        let mut replaced = 0;
        for extents in by_entry(extents) {
            let entry = ReplacePointers { term, object: *object.id(), level, extents };
            if let Some(EntryOutcome::PointersReplaced(results)) =
                self.propose(shard, ShardEntry::ReplacePointers(entry)).await?
            {
                replaced += results.into_iter().filter(|is_replaced| *is_replaced).count() as u64;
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
    use super::*;
    use crate::types::Offset;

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
