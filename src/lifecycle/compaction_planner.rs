//! Selects the pointers of the next compaction jobs of a shard. Pure.
//!
//! | job | input | starts when |
//! |---|---|---|
//! | level 0 to 1 | the oldest write-ahead objects, with the pointers of all partitions into them | there are enough bytes or pointers for an object, or they wait for too long |
//! | level n to n + 1 | [`MERGE_EXTENTS`] adjacent extents of one level, for partitions of one retention class | a partition has twice that many, or they fill an object |
//! | release of objects | the extents in the emptiest objects of one level and retention class | on average less than half of these objects is still referenced |
//!
//! New records and extents are compacted at the same time, and each of them fills several objects if it has fallen behind:
//! otherwise a slow PUT limits a shard to one object at a time.
//!
//! The last job is needed because an object is only deleted as a whole: a partition with few records would keep the
//! expired or merged records of all others.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use crate::cache::DEFAULT_LAYOUT;
use crate::dynamic_config::{ConfigResolver, split_list};
use crate::lifecycle::retention::RetentionPolicy;
use crate::metadata::Topic;
use crate::shard::{BatchPointer, PartitionState, ShardState};
use crate::simulated::limit;
use crate::types::{BrokerEpoch, BrokerId, ObjectId, ObjectKind, Offset, Slot, Timestamp, TopicId};

/// Extents of one level that become one extent of the next. So a partition has at most about twice as many per level.
pub const MERGE_EXTENTS: usize = 16;

/// Objects that the jobs of one kind may fill at the same time.
const OBJECTS_MAX: u64 = 3;

/// This many pointers are compacted even if they are small, to limit the memory of the replicas.
const POINTERS_MAX: usize = 100_000;

/// Objects of one level and retention class that may be nearly empty.
const EMPTY_OBJECTS_MAX: u64 = 2 * MERGE_EXTENTS as u64;

/// The most pointers that one extent replaces, because a log entry must not delay the following ones.
pub const REPLACED_POINTERS_MAX: usize = 16 * 1024;

/// A merged extent covers at most this part of the retention time, because it expires as a whole.
const RETENTION_TIME_FRACTION: Timestamp = 8;
/// But it may always cover this time.
const EXTENT_TIME_MIN: Timestamp = 600_000;

fn merge_extents() -> usize {
    limit("merge_extents", MERGE_EXTENTS, 2..=4)
}

fn objects_max() -> u64 {
    limit("objects_per_round", OBJECTS_MAX as usize, 1..=2) as u64
}

/// Pointers of several partitions that one object replaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompactionJob {
    /// The level of the new extents.
    pub level: u8,
    pub inputs: Vec<CompactionInput>,
}

impl CompactionJob {
    /// The most GET requests that reading the inputs takes. The cache fetches objects in parts, which have batches of many
    /// partitions.
    pub fn gets(&self) -> u64 {
        let pointers = self.inputs.iter().flat_map(|input| &input.pointers).filter(|pointer| pointer.control.is_none());
        let parts =
            pointers.flat_map(|pointer| DEFAULT_LAYOUT.parts(pointer.byte_range()).map(|part| (pointer.object, part)));
        parts.collect::<HashSet<_, FixedState>>().len() as u64
    }
}

/// Adjacent pointers of one partition, which become one extent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompactionInput {
    pub slot: Slot,
    /// Not empty.
    pub pointers: Vec<BatchPointer>,
}

impl CompactionInput {
    pub fn base_offset(&self) -> Offset {
        self.pointers[0].base_offset
    }

    pub fn last_offset(&self) -> Offset {
        self.pointers[self.pointers.len() - 1].last_offset
    }

    pub fn bytes(&self) -> u64 {
        self.pointers.iter().map(|pointer| pointer.len).sum()
    }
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
    fn of(policy: Option<&RetentionPolicy>) -> RetentionClass {
        let time = policy.and_then(|policy| policy.time_ms);
        let time_log4 = time.map(|time| time.max(1).ilog2() / 2);
        RetentionClass { is_deleted: policy.is_some(), time_log4 }
    }
}

/// Input of the planner in addition to the state of the shard.
pub struct PlannerInput<'a> {
    /// Topics without a policy are never deleted by retention.
    pub policies: &'a HashMap<TopicId, RetentionPolicy>,
    /// Size of a compacted object.
    pub object_bytes: u64,
    /// How long pointers into write-ahead objects have been waiting for a job.
    pub waited: Duration,
    /// They are compacted after this time, even if the object is small.
    pub delay_max: Duration,
    /// Partitions that are left out, because some of their batches could not be read.
    pub unreadable: &'a HashSet<Slot>,
    /// Whether jobs for extents are planned too. The time that this takes grows with the number of extents.
    pub includes_extents: bool,
    /// The partition that is being cleaned. Its extents are not merged in the meantime, because the pass would fail.
    pub in_cleaning: Option<Slot>,
}

impl PlannerInput<'_> {
    fn partitions<'s>(&self, state: &'s ShardState) -> impl Iterator<Item = &'s Arc<PartitionState>> {
        state.partitions().filter(|partition| !self.unreadable.contains(&partition.slot))
    }
}

/// The jobs that are due. They can run at the same time, because no two of them have a pointer in common.
pub fn next_jobs(state: &ShardState, input: &PlannerInput<'_>) -> Vec<CompactionJob> {
    let mut jobs = first_level_jobs(state, input);
    if !input.includes_extents {
        return jobs;
    }
    let merges = merge_jobs(state, input);
    jobs.extend(if merges.is_empty() { release_jobs(state, input) } else { merges });
    jobs
}

/// `max.compaction.lag.ms` of a topic with `cleanup.policy=compact`.
pub(super) fn cleaning_lag_max(topic: &Topic, resolver: ConfigResolver<'_>) -> Option<Duration> {
    let is_cleaned =
        split_list(resolver.topic_value(&topic.configs, "cleanup.policy")).any(|policy| policy == "compact");
    is_cleaned.then(|| Duration::from_millis(resolver.topic_number(&topic.configs, "max.compaction.lag.ms") as u64))
}

/// The value for [`PlannerInput::delay_max`]. Only extents are cleaned, so records must not wait for longer than the
/// [`cleaning_lag_max`] of their topic.
pub(super) fn shortest_delay(state: &ShardState, lags: &HashMap<TopicId, Duration>, delay_max: Duration) -> Duration {
    let lag_if_waiting = |partition: &Arc<PartitionState>| {
        let lag = *lags.get(&partition.id.topic).filter(|lag| **lag < delay_max)?;
        waiting_pointers(state, partition).next().map(|_| lag)
    };
    state.partitions().filter_map(lag_if_waiting).min().unwrap_or(delay_max)
}

/// Whether there are settled pointers into write-ahead objects, which a job could compact.
pub fn has_waiting_pointers(state: &ShardState, input: &PlannerInput<'_>) -> bool {
    let is_stored = |pointer: BatchPointer| pointer.control.is_none();
    input.partitions(state).any(|partition| waiting_pointers(state, partition).any(is_stored))
}

/// The pointers of a partition that can become an extent of level 1.
fn waiting_pointers<'a>(
    state: &'a ShardState,
    partition: &'a PartitionState,
) -> impl Iterator<Item = BatchPointer> + 'a {
    let end = partition.first_unstable_offset();
    let is_waiting =
        move |pointer: &BatchPointer| pointer.level == 0 && pointer.last_offset < end && state.is_settled(pointer);
    let pointers = partition.pointers.from_write_ahead();
    pointers.skip_while(|pointer| pointer.last_offset < partition.log_start_offset).take_while(is_waiting)
}

/// Whether a job for this many waiting pointers is due.
fn is_due(pointers: usize, bytes: u64, input: &PlannerInput<'_>) -> bool {
    let pointers_max = limit("waiting_pointers", POINTERS_MAX, 4..=64);
    pointers > 0 && (bytes >= input.object_bytes || pointers >= pointers_max || input.waited >= input.delay_max)
}

fn first_level_jobs(state: &ShardState, input: &PlannerInput<'_>) -> Vec<CompactionJob> {
    // Fast, but it includes pointers that cannot be compacted yet.
    let totals = input.partitions(state).map(|partition| partition.pointers.write_ahead_totals());
    let (pointers, bytes) = totals.fold((0, 0u64), |sum, of| (sum.0 + of.0, sum.1.saturating_add(of.1)));
    if !is_due(pointers, bytes, input) {
        return Vec::new();
    }
    let mut bytes_by_object: HashMap<(BrokerId, BrokerEpoch, u64), u64, FixedState> = HashMap::default();
    let (mut bytes, mut pointers) = (0, 0);
    for partition in input.partitions(state) {
        for pointer in waiting_pointers(state, partition).filter(|pointer| pointer.control.is_none()) {
            let object = pointer.object;
            debug_assert_eq!(object.kind, ObjectKind::WriteAhead);
            *bytes_by_object.entry((object.broker, object.epoch, object.sequence)).or_default() += pointer.len;
            bytes += pointer.len;
            pointers += 1;
        }
    }
    if !is_due(pointers, bytes, input) {
        return Vec::new();
    }
    // The waiting bytes of each object, by the broker that wrote it.
    let mut objects: BTreeMap<BrokerId, BTreeMap<(BrokerEpoch, u64), u64>> = BTreeMap::new();
    for ((broker, epoch, sequence), bytes) in bytes_by_object {
        objects.entry(broker).or_default().insert((epoch, sequence), bytes);
    }
    let new_objects = (bytes / input.object_bytes).clamp(1, objects_max());
    let newest = newest_objects(&objects, new_objects * input.object_bytes);
    let is_old = |pointer: &BatchPointer| {
        let object = pointer.object;
        let is_old = || newest.get(&object.broker).is_some_and(|newest| (object.epoch, object.sequence) <= *newest);
        pointer.control.is_some() || is_old()
    };
    let select = |is_included: &dyn Fn(&BatchPointer) -> bool| {
        let inputs = input.partitions(state).filter_map(|partition| {
            let pointers: Vec<BatchPointer> = waiting_pointers(state, partition).take_while(is_included).collect();
            (!pointers.is_empty()).then(|| CompactionInput { slot: partition.slot, pointers })
        });
        fill_objects(1, inputs, input.object_bytes)
    };
    // Held batches are appended late. So each partition may begin with a newer object, while the oldest ones come later.
    Some(select(&is_old)).filter(|jobs| !jobs.is_empty()).unwrap_or_else(|| select(&|_| true))
}

/// For each broker the newest object among the oldest `max_bytes`. Objects are taken in turn from all brokers, oldest
/// first, so that the jobs read each of them completely. At least one of each broker, because the pointers of a partition
/// are only replaced in order, and the first one may be of any broker.
fn newest_objects(
    objects: &BTreeMap<BrokerId, BTreeMap<(BrokerEpoch, u64), u64>>,
    max_bytes: u64,
) -> BTreeMap<BrokerId, (BrokerEpoch, u64)> {
    let mut newest = BTreeMap::new();
    let mut bytes = 0;
    let mut remaining: Vec<_> = objects.iter().map(|(broker, objects)| (*broker, objects.iter())).collect();
    while !remaining.is_empty() {
        remaining.retain_mut(|(broker, objects)| {
            let has_room = bytes < max_bytes || !newest.contains_key(broker);
            let Some((object, len)) = objects.next().filter(|_| has_room) else { return false };
            newest.insert(*broker, *object);
            bytes += len;
            true
        });
    }
    newest
}

/// Distributes the inputs over at most [`OBJECTS_MAX`] objects of this level. They have about the same length, because the
/// next jobs wait for the slowest PUT. Inputs without a place are left out, but never the first one.
fn fill_objects(level: u8, inputs: impl Iterator<Item = CompactionInput>, object_bytes: u64) -> Vec<CompactionJob> {
    let inputs: Vec<CompactionInput> = inputs.map(|input| limit_pointers(input, object_bytes)).collect();
    let total: u64 = inputs.iter().map(CompactionInput::bytes).sum();
    // Inputs that were selected for three objects are often slightly smaller than three.
    let objects = ((total + object_bytes / 4) / object_bytes).clamp(1, objects_max()) as usize;
    let mut jobs: Vec<CompactionJob> = Vec::new();
    let mut bytes = 0;
    for input in inputs {
        let is_full = bytes + input.bytes() > object_bytes + object_bytes / 4;
        let has_share = jobs.len() < objects && bytes >= total / objects as u64;
        if jobs.is_empty() || is_full || has_share {
            if jobs.len() == objects {
                break;
            }
            jobs.push(CompactionJob { level, inputs: Vec::new() });
            bytes = 0;
        }
        bytes += input.bytes();
        jobs.last_mut().expect("not empty").inputs.push(input);
    }
    jobs
}

/// Keeps the first pointers, as many as fit into an object and into a log entry.
fn limit_pointers(mut input: CompactionInput, object_bytes: u64) -> CompactionInput {
    let mut bytes = 0;
    let fits = |pointer: &&BatchPointer| {
        let fits = bytes < object_bytes;
        bytes += pointer.len;
        fits
    };
    let pointers_max = limit("pointers_per_extent", REPLACED_POINTERS_MAX, 4..=32);
    let fitting = input.pointers.iter().take(pointers_max).take_while(fits).count();
    input.pointers.truncate(fitting);
    input
}

fn merge_jobs(state: &ShardState, input: &PlannerInput<'_>) -> Vec<CompactionJob> {
    // By class and level: the inputs, their bytes, and whether a partition has many extents.
    let mut candidates: BTreeMap<(RetentionClass, u8), (Vec<CompactionInput>, u64, bool)> = BTreeMap::new();
    let may_merge = |partition: &&Arc<PartitionState>| {
        Some(partition.slot) != input.in_cleaning && partition.pointers.len() >= merge_extents()
    };
    for partition in input.partitions(state).filter(may_merge) {
        let policy = input.policies.get(&partition.id.topic);
        let Some((extents, is_urgent)) = mergeable_extents(partition, policy, input.object_bytes) else { continue };
        let merged = CompactionInput { slot: partition.slot, pointers: extents };
        let class = (RetentionClass::of(policy), merged.pointers[0].level);
        let (inputs, bytes, has_urgent) = candidates.entry(class).or_default();
        *bytes += merged.bytes();
        *has_urgent |= is_urgent;
        inputs.push(merged);
    }
    let is_due =
        |(_, bytes, has_urgent): &(Vec<CompactionInput>, u64, bool)| *has_urgent || *bytes >= input.object_bytes;
    let due = candidates.into_iter().find(|(_, candidate)| is_due(candidate));
    due.map(|((_, level), (inputs, ..))| fill_objects(level + 1, inputs.into_iter(), input.object_bytes))
        .unwrap_or_default()
}

/// The oldest [`MERGE_EXTENTS`] adjacent extents that may become one, from the longest run of extents of one level. Also
/// returns whether that run has twice as many.
fn mergeable_extents(
    partition: &PartitionState,
    policy: Option<&RetentionPolicy>,
    object_bytes: u64,
) -> Option<(Vec<BatchPointer>, bool)> {
    let extents = extents(partition);
    let is_small = |extent: &BatchPointer| is_small(extent, object_bytes);
    let runs = extents.chunk_by(|a, b| a.level == b.level && is_small(a) && is_small(b));
    // A single wrong timestamp must not prevent all later merges.
    let is_short = |extents: &&[BatchPointer]| covers_short_time(extents, policy);
    let mergeable = runs.filter_map(|run| Some((run.windows(merge_extents()).find(is_short)?, run.len())));
    let (extents, run_len) = mergeable.max_by_key(|(_, run_len)| *run_len)?;
    Some((extents.to_vec(), run_len >= 2 * merge_extents()))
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
fn release_jobs(state: &ShardState, input: &PlannerInput<'_>) -> Vec<CompactionJob> {
    let class_of = |partition: &PartitionState| RetentionClass::of(input.policies.get(&partition.id.topic));
    let partitions = || input.partitions(state).filter(|partition| Some(partition.slot) != input.in_cleaning);
    let mut groups: BTreeMap<(RetentionClass, u8), HashMap<ObjectId, u64, FixedState>> = BTreeMap::new();
    for partition in partitions() {
        let class = class_of(partition);
        for extent in extents(partition) {
            *groups.entry((class, extent.level)).or_default().entry(extent.object).or_default() += extent.len;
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
    let of_class = partitions().filter(|partition| class_of(partition) == class);
    let inputs = of_class.filter_map(|partition| {
        let policy = input.policies.get(&partition.id.topic);
        let pointers = released_extents(&extents(partition), level, &emptiest, policy, input.object_bytes)?;
        Some(CompactionInput { slot: partition.slot, pointers })
    });
    fill_objects(level + 1, inputs, input.object_bytes)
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
        let fitting = (1..=end).rev().find(|end| covers_short_time(&run[..*end], policy))?;
        Some(run[..fitting].to_vec())
    })
}

#[cfg(test)]
#[path = "compaction_planner_test.rs"]
mod tests;
