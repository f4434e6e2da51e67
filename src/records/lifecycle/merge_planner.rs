//! Selects the extents of a shard that are rewritten. Pure.
//!
//! | job | input | starts when |
//! |---|---|---|
//! | level n to n + 1 | up to [`MERGE_EXTENTS`] adjacent short extents of one level, for partitions of one retention class | a partition has twice that many, or they fill an object |
//! | release of objects | the extents in the emptiest objects of one level and retention class | on average less than half of these objects is still referenced |
//!
//! The last job is needed because an object is only deleted as a whole: a partition with few records would keep the
//! expired or merged records of all others. Neither job takes extents that are about to expire.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::mem::take;

use foldhash::fast::FixedState;
use milepost_base::simulated::limit;
use milepost_shard::{BatchPointer, PartitionState, ShardState};
use milepost_types::{ObjectId, Timestamp};

use crate::lifecycle::compaction_planner::{
    CompactionInput, CompactionJob, POINTERS_MAX, PlannerInput, fill_objects, split,
};
use crate::lifecycle::retention::RetentionPolicy;

/// Extents of one level that become one extent of the next.
const MERGE_EXTENTS: usize = 16;

/// Extents of this part of an object are worth a GET each: 256 KiB by default.
const READABLE_FRACTION: u64 = 128;

/// Longer extents are merged only as far as this limit for a shard requires, because replicas keep them in memory.
pub(super) const EXTENTS_MAX: usize = 2_000_000;

/// An extent is about to expire within this many times `compaction_delay_max`, but not in the first half of its life.
const EXPIRY_DELAYS: u32 = 6;

/// Objects of one level and retention class that may be nearly empty.
const EMPTY_OBJECTS_MAX: u64 = 2 * MERGE_EXTENTS as u64;

/// A merged extent covers at most this part of the retention time, because it expires as a whole.
const RETENTION_TIME_FRACTION: Timestamp = 8;
/// But it may always cover this time.
const EXTENT_TIME_MIN: Timestamp = 600_000;

fn merge_extents() -> usize {
    limit("merge_extents", MERGE_EXTENTS, 2..=4)
}

/// Extents of topics in different classes never share an object above level 1, so that an object does not stay for the
/// sake of a few records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RetentionClass {
    is_deleted: bool,
    /// The retention time as a power of four; `None` without a limit.
    time_log4: Option<u32>,
}

impl RetentionClass {
    pub fn of(policy: Option<&RetentionPolicy>) -> RetentionClass {
        let time = policy.and_then(|policy| policy.time_ms);
        let time_log4 = time.map(|time| time.max(1).ilog2() / 2);
        RetentionClass { is_deleted: policy.is_some(), time_log4 }
    }
}

/// The jobs that are due. No two of them have an extent in common. Without `now`, no extent is about to expire by time.
pub(super) fn extent_jobs(state: &ShardState, input: &PlannerInput<'_>, now: Option<Timestamp>) -> Vec<CompactionJob> {
    let merges = merge_jobs(state, input, now);
    if merges.is_empty() { release_jobs(state, input, now) } else { merges }
}

/// The extents of a partition, without the first ones that are about to expire.
fn lasting_extents<'p>(
    partition: &'p PartitionState,
    input: &PlannerInput<'_>,
    now: Option<Timestamp>,
) -> impl Iterator<Item = BatchPointer> + 'p {
    let policy = input.policies.get(&partition.id.topic);
    let soon = Timestamp::try_from(input.delay_max.saturating_mul(EXPIRY_DELAYS).as_millis()).unwrap_or(Timestamp::MAX);
    let lasting_since = policy.and_then(|policy| Some(now? - policy.time_ms.map(|time| time - soon.min(time / 2))?));
    // A partition that has stopped growing keeps its oldest bytes, so only those beyond the limit count.
    let mut excess_bytes = policy.map_or(0, |policy| policy.excess_bytes(partition));
    let is_expiring = move |extent: &BatchPointer| {
        let is_excess = excess_bytes >= extent.len;
        excess_bytes = excess_bytes.saturating_sub(extent.len);
        is_excess || (0..lasting_since.unwrap_or(0)).contains(&extent.max_timestamp)
    };
    partition.stable_pointers(partition.log_start_offset).take_while(|p| p.level != 0).skip_while(is_expiring)
}

fn merge_jobs(state: &ShardState, input: &PlannerInput<'_>, now: Option<Timestamp>) -> Vec<CompactionJob> {
    let stored_bytes = state.partitions().fold(0u64, |sum, p| sum.saturating_add(p.pointers.stored_bytes()));
    let enough_bytes = stored_bytes / limit("extents", EXTENTS_MAX, 2..=32) as u64;
    let enough_bytes = enough_bytes.max(input.object_bytes / READABLE_FRACTION);
    let partitions: Vec<_> = input.partitions(state).filter(|p| Some(p.slot) != input.in_cleaning).collect();
    let mut groups_left = limit("planned_merges", POINTERS_MAX / MERGE_EXTENTS, 16..=64);
    let groups_max = (groups_left / partitions.len().max(1)).max(MERGE_EXTENTS);
    // Each input has its number among those of its partition.
    let mut candidates: BTreeMap<(RetentionClass, u8), Vec<(usize, CompactionInput)>> = BTreeMap::new();
    for partition in partitions {
        let (slot, policy) = (partition.slot, input.policies.get(&partition.id.topic));
        let groups = mergeable_groups(lasting_extents(partition, input, now), policy, enough_bytes, input.object_bytes);
        for pointers in groups.take(groups_max.min(groups_left)) {
            groups_left -= 1;
            let inputs = candidates.entry((RetentionClass::of(policy), pointers[0].level)).or_default();
            let number = inputs.last().filter(|(_, last)| last.slot == slot).map_or(0, |(number, _)| number + 1);
            inputs.push((number, CompactionInput { slot, pointers }));
        }
    }
    let mut jobs = Vec::new();
    for ((_, level), mut inputs) in candidates {
        let bytes: u64 = inputs.iter().map(|(_, input)| input.bytes()).sum();
        if groups_left == 0 || bytes >= input.object_bytes || inputs.iter().any(|(number, _)| *number > 0) {
            // Neighbours in the old objects stay together, so that one GET reads them.
            inputs.sort_unstable_by_key(|(number, input)| (*number, input.pointers[0].object, input.pointers[0].start));
            jobs.extend(fill_objects(
                level + 1,
                inputs.into_iter().map(|(_, input)| input).collect(),
                input.object_bytes,
            ));
        }
    }
    jobs
}

/// Adjacent extents of one level that may become one, and have less than `enough_bytes` on average.
fn mergeable_groups(
    extents: impl Iterator<Item = BatchPointer>,
    policy: Option<&RetentionPolicy>,
    enough_bytes: u64,
    object_bytes: u64,
) -> impl Iterator<Item = Vec<BatchPointer>> {
    let mut group: Vec<BatchPointer> = Vec::new();
    extents.filter(move |extent| is_small(extent, object_bytes)).filter_map(move |extent| {
        if group.last().is_some_and(|last| last.level != extent.level || last.last_offset + 1 != extent.base_offset) {
            group.clear();
        }
        group.push(extent);
        let bytes: u64 = group.iter().map(|extent| extent.len).sum();
        if group.len() < merge_extents() && bytes < object_bytes - object_bytes / 8 {
            return None;
        }
        if bytes / (group.len() as u64) < enough_bytes && covers_short_time(&group, policy) {
            return Some(take(&mut group));
        }
        // A single wrong timestamp must not prevent all later merges.
        group.remove(0);
        None
    })
}

/// The compacted part of a partition, which can be merged and cleaned. Write-ahead objects also contain other partitions.
pub(super) fn extents(partition: &PartitionState) -> Vec<BatchPointer> {
    partition.stable_pointers(partition.log_start_offset).take_while(|pointer| pointer.level != 0).collect()
}

/// Larger extents are not merged again.
fn is_small(extent: &BatchPointer, object_bytes: u64) -> bool {
    extent.len < object_bytes / 2 && extent.level < u8::MAX
}

/// Whether one extent may cover the time of all of these.
fn covers_short_time(extents: &[BatchPointer], policy: Option<&RetentionPolicy>) -> bool {
    let times = extents.iter().map(|extent| extent.max_timestamp);
    let (oldest, newest) = (times.clone().min().unwrap_or_default(), times.max().unwrap_or_default());
    newest.saturating_sub(oldest) <= extent_time_max(policy)
}

/// The time that one extent may cover, in ms.
pub(super) fn extent_time_max(policy: Option<&RetentionPolicy>) -> Timestamp {
    policy
        .and_then(|policy| policy.time_ms)
        .map_or(Timestamp::MAX, |time| (time / RETENTION_TIME_FRACTION).max(EXTENT_TIME_MIN))
}

/// Moves the extents in nearly empty objects to the next level, so that the objects can be deleted.
///
/// The shard does not know the length of an object, but a full one has `object_bytes`. If there are more than twice the
/// objects that the referenced bytes need, at least [`EMPTY_OBJECTS_MAX`] of them are less than half full.
fn release_jobs(state: &ShardState, input: &PlannerInput<'_>, now: Option<Timestamp>) -> Vec<CompactionJob> {
    let class_of = |partition: &PartitionState| RetentionClass::of(input.policies.get(&partition.id.topic));
    let is_eligible = |of: &PartitionState| Some(of.slot) != input.in_cleaning && !input.unreadable.contains(&of.slot);
    let mut groups: BTreeMap<(RetentionClass, u8), HashMap<ObjectId, u64, FixedState>> = BTreeMap::new();
    // Only objects with a movable extent get an entry. There may be millions with only large ones, which are half full.
    for of_movable in [true, false] {
        for partition in state.partitions() {
            let (class, is_eligible) = (class_of(partition), is_eligible(partition));
            let extents = lasting_extents(partition, input, now);
            for extent in extents.filter(|extent| (is_eligible && is_small(extent, input.object_bytes)) == of_movable) {
                let objects = groups.entry((class, extent.level)).or_default();
                if of_movable || objects.contains_key(&extent.object) {
                    *objects.entry(extent.object).or_default() += extent.len;
                }
            }
        }
    }
    let is_due = |objects: &HashMap<ObjectId, u64, FixedState>| {
        let empty_max = limit("empty_objects", EMPTY_OBJECTS_MAX as usize, 4..=8) as u64;
        objects.len() as u64 > empty_max + 2 * objects.values().sum::<u64>() / input.object_bytes
    };
    let due = groups.into_iter().find(|((_, level), objects)| *level < u8::MAX && is_due(objects));
    let Some(((class, level), objects)) = due else { return Vec::new() };
    let mut emptiest: Vec<(u64, ObjectId)> = objects.into_iter().map(|(object, bytes)| (bytes, object)).collect();
    emptiest.sort_unstable();
    let emptiest: HashSet<ObjectId> = emptiest.into_iter().take(merge_extents()).map(|(_, object)| object).collect();
    let of_class = state.partitions().filter(|partition| is_eligible(partition) && class_of(partition) == class);
    let inputs = of_class.filter_map(|partition| {
        let policy = input.policies.get(&partition.id.topic);
        let extents: Vec<BatchPointer> = lasting_extents(partition, input, now).collect();
        let pointers = released_extents(&extents, level, &emptiest, policy, input.object_bytes)?;
        split(&CompactionInput { slot: partition.slot, pointers }, input.object_bytes).next()
    });
    fill_objects(level + 1, inputs.collect(), input.object_bytes)
}

/// The first adjacent extents of this level, up to the last one in the released objects. So the extents of a partition
/// are moved in order.
fn released_extents(
    extents: &[BatchPointer],
    level: u8,
    released: &HashSet<ObjectId>,
    policy: Option<&RetentionPolicy>,
    object_bytes: u64,
) -> Option<Vec<BatchPointer>> {
    let is_movable = |extent: &BatchPointer| extent.level == level && is_small(extent, object_bytes);
    let mut runs = extents.chunk_by(|a, b| is_movable(a) && is_movable(b)).filter(|run| is_movable(&run[0]));
    runs.find_map(|run| {
        let end = run.iter().rposition(|extent| released.contains(&extent.object))? + 1;
        let fitting = (1..=end.min(MERGE_EXTENTS.pow(2))).rev().find(|end| covers_short_time(&run[..*end], policy))?;
        Some(run[..fitting].to_vec())
    })
}
