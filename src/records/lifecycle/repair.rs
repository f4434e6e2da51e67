//! Replaces a damaged pointer on the leader of its shard, when an operator requests it.
//!
//! Records count as lost only if two reads of every bucket have found them damaged or missing, and these buckets have
//! returned the cluster marker in between. A missing mount or a misrouted proxy also responds with "not found".

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milepost_base::runtime::spawn_blocking;
use milepost_cluster::cache::{Cache, CacheError, DamagedObjects, StoredCopies};
use milepost_cluster::journal::GIVEN_UP;
use milepost_cluster::replica::LocalShards;
use milepost_shard::{BatchPointer, PartitionState, ShardState};
use milepost_storage::{ObjectKey, ObjectStore, StorageError, buckets_of_key, marker};
use milepost_types::{ByteRange, FormatLevel, ObjectId, Offset};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::fetch::{Block, LoadError, PartitionLocation, load_batches, load_index, read_index};
use crate::lifecycle::compacted_object::LoadedInput;
use crate::lifecycle::compaction_planner::CompactionInput;
use crate::lifecycle::extent_builder::LoadedBlock;
use crate::lifecycle::publisher::{ObjectPublisher, PublishError};
use crate::lifecycle::rebuild::{KnownAborts, Rebuilt, is_intact, rebuild};

const MARKER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two searches for the references to damaged bytes.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("the object cannot be read, which is no evidence of damage")]
    Read(#[from] CacheError),
    #[error("a bucket does not return the cluster marker, so the object may still exist")]
    Marker(#[from] StorageError),
    #[error("the adjacent records cannot be read: {0:?}")]
    Adjacent(LoadError),
    #[error("the records before these are damaged too, and must be repaired first: repeat the command")]
    EarlierDamage,
    #[error("giving up records needs format level 2: run `milepost finalize-upgrade` first")]
    NotFinalized,
    #[error("this broker no longer leads the partition: repeat the command")]
    NotLeader,
    #[error("the records have moved, are only seconds old, or follow an open transaction: repeat the command")]
    NotReplaced,
    #[error(
        "a transaction may wait for this lost journal segment, and other topics may have records in it: `milepost repair` \
         lists them. The segment is given up only if --topic names them all"
    )]
    SharedSegment,
    #[error(transparent)]
    Publish(#[from] PublishError),
}

/// The damage of one pointer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Damage {
    /// The first and the last offset of each range. Empty if all records can be recovered.
    pub lost: Vec<(Offset, Offset)>,
    pub key: String,
    pub is_missing: bool,
}

impl Damage {
    /// After a rollback, the log cleaner of release 0.1.0 would drop the batch that marks a lost range. Later passes could
    /// then remove committed records whose marker was lost. Any topic can become a compacted one.
    pub fn check_format(&self, format: FormatLevel) -> Result<(), RepairError> {
        if self.lost.is_empty() || format >= FormatLevel::SECOND { Ok(()) } else { Err(RepairError::NotFinalized) }
    }
}

/// What a repair may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairMode {
    Check,
    GiveUpPointer,
    /// Also takes the key of a lost journal segment, so that it cannot be uploaded later.
    GiveUpObject,
}

pub struct Repairer {
    pub shards: Arc<LocalShards>,
    pub publisher: Arc<ObjectPublisher>,
    pub catch_up_cache: Cache,
    /// One pointer at a time, because all its copies are in memory.
    pub turn: Mutex<()>,
}

impl Repairer {
    /// Checks the pointer with this offset, and replaces it if the mode allows that. `None` if it is intact or deleted.
    pub async fn repair(
        &self,
        location: PartitionLocation,
        offset: Offset,
        mode: RepairMode,
    ) -> Result<Option<Damage>, RepairError> {
        let _turn = self.turn.lock().await;
        let shard = self.shards.get(location.shard).ok_or(RepairError::NotLeader)?;
        let leadership = *shard.group.leadership().borrow();
        if !leadership.is_ready {
            return Err(RepairError::NotLeader);
        }
        let _job = self.publisher.jobs().begin(shard.id);
        let state = shard.replica().read(ShardState::clone);
        let Some(partition) = state.partition(&location.partition) else { return Ok(None) };
        let Some(pointer) = pointer_at(partition, offset).filter(|p| p.control.is_none()) else { return Ok(None) };
        let (cache, key) = (&self.catch_up_cache, self.publisher.paths.key(pointer.object));
        let Some(plan) = plan_repair(cache, self.publisher.store(), &key, partition, pointer).await? else {
            return Ok(None);
        };
        cache.damaged().report_pointer(&pointer, "found by `milepost repair`");
        if mode != RepairMode::Check {
            plan.damage.check_format(self.publisher.cluster.format_level())?;
            let replacement = vec![plan.replacement.ok_or(RepairError::EarlierDamage)?];
            if self.publisher.publish(shard.id, leadership.term, pointer.level.max(1), replacement).await?.is_empty() {
                // A prepared commit waits for the segment, and the replacement for the end of that transaction.
                if plan.damage.is_missing
                    && pointer.object.is_segment()
                    && self.publisher.cluster.format_level() >= FormatLevel::THIRD
                    && partition.producers().any(|(_, producer)| producer.open_transaction.is_some())
                {
                    if mode != RepairMode::GiveUpObject {
                        return Err(RepairError::SharedSegment);
                    }
                    let stored = self.publisher.store().put_if_absent(&key, Bytes::from_static(GIVEN_UP).into()).await;
                    warn!(%key, ?stored, "giving up a lost segment, so that commits no longer wait for it");
                }
                return Err(RepairError::NotReplaced);
            }
            warn!(partition = ?partition.id, %key, lost = ?plan.damage.lost, "damaged batches replaced");
        }
        Ok(Some(plan.damage))
    }
}

pub struct RepairPlan {
    pub damage: Damage,
    /// `None` if it needs the index of the previous extent, which is damaged too.
    pub replacement: Option<LoadedInput>,
}

/// Reads the pointer's bytes from the buckets. `None` if they are intact.
pub async fn plan_repair(
    cache: &Cache,
    store: &dyn ObjectStore,
    key: &ObjectKey,
    partition: &PartitionState,
    pointer: BatchPointer,
) -> Result<Option<RepairPlan>, RepairError> {
    let read =
        || cache.read_copies(pointer.object, pointer.byte_range(), move |bytes: &Bytes| is_intact(&pointer, bytes));
    let StoredCopies::Damaged(mut copies) = read().await? else { return Ok(None) };
    let aborted = partition.transactions.aborted_between(pointer.base_offset, pointer.last_offset + 1);
    let mut known = KnownAborts { aborted, has_later_ones: true };
    let mut has_earlier_ones = true;
    if pointer.level > 0 && copies.iter().all(|copy| read_index(&pointer, copy).is_err()) {
        has_earlier_ones = add_aborted(cache, pointer_at(partition, pointer.base_offset - 1), &mut known).await?;
        known.has_later_ones = add_aborted(cache, pointer_at(partition, pointer.last_offset + 1), &mut known).await?;
    }
    for bucket in buckets_of_key(store, key) {
        let found = marker::read(bucket.store, Instant::now() + MARKER_TIMEOUT).await?;
        if found.paths()?.key(pointer.object) != *key {
            return Err(StorageError::refused("marker", format!("it is that of cluster {}", found.cluster_id)).into());
        }
    }
    let StoredCopies::Damaged(second) = read().await? else { return Ok(None) };
    let is_missing = second.is_empty();
    copies.extend(second);
    // A cache may still have what the store has lost.
    for cache in [cache, &cache.by_pages()] {
        let cached = cache.get_range(pointer.object, pointer.byte_range()).await.ok().map(|bytes| bytes.to_bytes());
        copies.extend(cached.filter(|cached| !copies.contains(cached)));
    }
    let rebuilt = spawn_blocking(move || rebuild(&pointer, &copies, known)).await;
    let Rebuilt { mut blocks, mut aborted, lost } = rebuilt.map_err(|_| PublishError::Assembly)?;

    // Markers alone start no compaction job. Between two extents they would hold up all later pointers.
    let mut pointers = vec![pointer];
    while let Some(marker) = pointer_at(partition, pointers[0].base_offset - 1).filter(|p| p.control.is_some()) {
        let block = Block::of_batches(marker);
        blocks
            .insert(0, LoadedBlock { block, bytes: load_batches(cache, &block).await.map_err(RepairError::Adjacent)? });
        pointers.insert(0, marker);
    }
    aborted.extend(partition.transactions.aborted_between(pointers[0].base_offset, pointer.base_offset));
    aborted.sort_by_key(|txn| txn.last_offset);
    aborted.dedup_by_key(|txn| txn.last_offset);
    let input = CompactionInput { slot: partition.slot, pointers };
    let replacement = has_earlier_ones.then_some(LoadedInput { partition: partition.id, input, blocks, aborted });
    Ok(Some(RepairPlan { damage: Damage { lost, key: key.to_string(), is_missing }, replacement }))
}

/// The pointer with this offset, unless all its records are deleted.
fn pointer_at(partition: &PartitionState, offset: Offset) -> Option<BatchPointer> {
    let pointer = partition.pointers.from_offset(offset).next()?;
    (pointer.base_offset <= offset && pointer.last_offset >= partition.log_start_offset).then_some(pointer)
}

/// Adds the aborted transactions in the index of an adjacent extent. Returns false if that is damaged.
async fn add_aborted(
    cache: &Cache,
    adjacent: Option<BatchPointer>,
    known: &mut KnownAborts,
) -> Result<bool, RepairError> {
    let Some(adjacent) = adjacent else { return Ok(true) };
    match load_index(cache, &adjacent).await {
        Ok(index) => known.aborted.extend(index.aborted),
        Err(LoadError::NotFound | LoadError::Corrupt) => return Ok(false),
        Err(error) => return Err(RepairError::Adjacent(error)),
    }
    Ok(true)
}

/// Ends the reports of damage that repair, retention or the deletion of a topic has removed. Runs until it is aborted.
pub async fn expire_damage_reports(damaged: Arc<DamagedObjects>, shards: Arc<LocalShards>) {
    loop {
        sleep(EXPIRY_INTERVAL).await;
        let (objects, shards) = (damaged.objects(), shards.clone());
        if !objects.is_empty()
            && let Ok(ranges) = spawn_blocking(move || referenced_ranges(&shards, &objects)).await
        {
            let of = |object| ranges.get(&object).into_iter().flatten();
            damaged.expire(|object, start| of(object).any(|range| (range.start..range.end()).contains(&start)));
        }
    }
}

fn referenced_ranges(shards: &LocalShards, objects: &BTreeSet<ObjectId>) -> BTreeMap<ObjectId, Vec<ByteRange>> {
    let mut ranges: BTreeMap<ObjectId, Vec<ByteRange>> = BTreeMap::new();
    for shard in shards.all() {
        let state = shard.replica().read(ShardState::clone);
        let pointers =
            state.partitions().flat_map(|partition| partition.pointers.from_offset(partition.log_start_offset));
        for pointer in pointers.filter(|pointer| objects.contains(&pointer.object)) {
            ranges.entry(pointer.object).or_default().push(pointer.byte_range());
        }
    }
    ranges
}
