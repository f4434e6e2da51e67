//! Selects the pointers of the next compaction jobs of a shard. Pure.
//!
//! A **window** is the oldest write-ahead objects that no job has, with the pointers of all partitions into them. Its jobs
//! divide the partitions among them, so a larger window gives larger extents. It is due when it has enough bytes or
//! pointers, or has waited for too long. `merge_planner.rs` has the jobs for extents.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;
use milepost_base::simulated::limit;
use milepost_cluster::cache::DEFAULT_LAYOUT;
use milepost_cluster::dynamic_config::{CleanupPolicy, ConfigResolver};
use milepost_cluster::metadata::Topic;
use milepost_shard::{BatchPointer, PartitionState, ShardState};
use milepost_types::{BrokerEpoch, BrokerId, Offset, Slot, Timestamp, TopicId};

use crate::lifecycle::merge_planner::extent_jobs;
use crate::lifecycle::retention::RetentionPolicy;
use crate::lifecycle::skipped_offsets::SkippedOffsets;

/// This many pointers are a window even if they are small, to limit the memory of the replicas.
pub(super) const POINTERS_MAX: usize = 100_000;

/// So are this many objects, to limit the time of a job.
const WINDOW_OBJECTS_MAX: usize = 4096;

/// The most pointers that one extent replaces, because a log entry must not delay the following ones.
pub const REPLACED_POINTERS_MAX: usize = 16 * 1024;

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
    pub(super) fn partitions<'s>(&self, state: &'s ShardState) -> impl Iterator<Item = &'s Arc<PartitionState>> {
        state.partitions().filter(|partition| !self.unreadable.contains(&partition.slot))
    }
}

/// Jobs that are due if none is running. They can run at the same time, and end in any order.
pub fn next_jobs(state: &ShardState, input: &PlannerInput<'_>) -> Vec<CompactionJob> {
    let size = WindowSize { bytes_min: input.object_bytes, bytes_max: 3 * input.object_bytes };
    let mut jobs = next_window(state, input, size, &RunningOffsets::default());
    if input.includes_extents {
        jobs.extend(extent_jobs(state, input, None));
    }
    let mut seen = HashSet::new();
    jobs.retain_mut(|job| {
        job.inputs.retain(|input| seen.insert((job.level, input.slot)));
        !job.inputs.is_empty()
    });
    jobs
}

#[derive(Debug, Clone, Copy)]
pub(super) struct WindowSize {
    /// Less is enough if each partition fills an object.
    pub bytes_min: u64,
    pub bytes_max: u64,
}

/// The offsets of each partition that unpublished jobs of level 1 have.
#[derive(Debug, Default)]
pub(super) struct RunningOffsets {
    running: HashMap<Slot, Range<Offset>, FixedState>,
    skipped: SkippedOffsets,
}

impl RunningOffsets {
    pub fn after(skipped: SkippedOffsets) -> RunningOffsets {
        RunningOffsets { skipped, ..RunningOffsets::default() }
    }

    /// Jobs must be added in their order.
    pub fn add(&mut self, job: &CompactionJob) {
        for input in &job.inputs {
            let offsets = self.running.entry(input.slot).or_insert(input.base_offset()..input.base_offset());
            offsets.end = input.last_offset() + 1;
        }
    }

    /// Where the next window begins. `None` after a failed job, until the later ones have ended too.
    fn next_offset(&self, partition: &PartitionState) -> Option<Offset> {
        let first = self.skipped.next_extent(partition)?;
        self.running
            .get(&partition.slot)
            .map_or(Some(first), |running| (running.start <= first).then(|| running.end.max(first)))
    }
}

/// The first pointer into a write-ahead object that has records which are not deleted.
pub(super) fn first_write_ahead(partition: &PartitionState) -> Option<Offset> {
    let mut pointers = partition.pointers.from_write_ahead();
    let first = pointers.find(|pointer| pointer.level == 0 && pointer.last_offset >= partition.log_start_offset);
    first.map(|pointer| pointer.base_offset)
}

/// `max.compaction.lag.ms` of a topic with `cleanup.policy=compact`.
pub(super) fn cleaning_lag_max(topic: &Topic, resolver: ConfigResolver<'_>) -> Option<Duration> {
    let is_cleaned = CleanupPolicy::of(&topic.configs, resolver).compacts;
    is_cleaned.then(|| Duration::from_millis(resolver.topic_number(&topic.configs, "max.compaction.lag.ms") as u64))
}

/// The value for [`PlannerInput::delay_max`]. Only extents are cleaned, so records must not wait for longer than the
/// [`cleaning_lag_max`] of their topic.
pub(super) fn shortest_delay(state: &ShardState, lags: &HashMap<TopicId, Duration>, delay_max: Duration) -> Duration {
    let lag_if_waiting = |partition: &Arc<PartitionState>| {
        let lag = *lags.get(&partition.id.topic).filter(|lag| **lag < delay_max)?;
        waiting_pointers(state, partition, first_write_ahead(partition)?).next().map(|_| lag)
    };
    state.partitions().filter_map(lag_if_waiting).min().unwrap_or(delay_max)
}

/// Whether retention removes the records of a partition long before `delay_max`, so that compacting them is wasted.
pub(super) fn is_short_lived(partition: &PartitionState, input: &PlannerInput<'_>, now: Timestamp) -> bool {
    let soon = Timestamp::try_from(input.delay_max.as_millis() / 2).unwrap_or(Timestamp::MAX);
    let retention = input.policies.get(&partition.id.topic).and_then(|policy| policy.time_ms);
    // A first record with a wrong timestamp keeps all others.
    let expires = |first: BatchPointer| first.level == 0 && (0..=now).contains(&first.max_timestamp);
    retention.is_some_and(|time| time <= soon) && partition.pointers.first().is_some_and(expires)
}

/// Whether there are settled pointers into write-ahead objects, which a job could compact.
pub(super) fn has_waiting_pointers(state: &ShardState, input: &PlannerInput<'_>, running: &RunningOffsets) -> bool {
    input.partitions(state).any(|partition| {
        let from = running.next_offset(partition);
        from.is_some_and(|from| waiting_pointers(state, partition, from).any(|pointer| pointer.control.is_none()))
    })
}

/// The pointers of a partition that can become an extent of level 1.
fn waiting_pointers<'a>(
    state: &'a ShardState,
    partition: &'a PartitionState,
    from: Offset,
) -> impl Iterator<Item = BatchPointer> + 'a {
    partition.stable_pointers(from).take_while(|pointer| pointer.level == 0 && state.is_settled(pointer))
}

fn pointers_max() -> usize {
    limit("waiting_pointers", POINTERS_MAX, 4..=64)
}

/// Whether a job for this many waiting pointers is due.
fn is_due(pointers: usize, has_bytes: bool, input: &PlannerInput<'_>) -> bool {
    pointers > 0 && (has_bytes || pointers >= pointers_max() || input.waited >= input.delay_max)
}

/// The jobs of the next window, if it is due. They must be published in this order, after the running ones.
pub(super) fn next_window(
    state: &ShardState,
    input: &PlannerInput<'_>,
    size: WindowSize,
    running: &RunningOffsets,
) -> Vec<CompactionJob> {
    // Fast, but it includes pointers that cannot be compacted now.
    let totals = input.partitions(state).map(|partition| partition.pointers.write_ahead_totals());
    let (pointers, bytes) = totals.fold((0, 0u64), |sum, of| (sum.0 + of.0, sum.1.saturating_add(of.1)));
    if !is_due(pointers, bytes >= size.bytes_min.min(input.object_bytes), input) {
        return Vec::new();
    }
    let mut waiting: Vec<_> = input.partitions(state).filter_map(|p| Some((p, running.next_offset(p)?))).collect();
    // The order of sections in a write-ahead object, so that a job needs one range of it.
    waiting.sort_unstable_by_key(|(partition, _)| partition.id);
    let logs = waiting.iter().map(|(partition, from)| waiting_pointers(state, partition, *from));
    let window = Window::of_oldest(logs, size.bytes_max);
    let inputs = waiting.iter().zip(window.by_partition).filter(|(_, pointers)| !pointers.is_empty());
    let inputs: Vec<_> = inputs.map(|((p, _), pointers)| CompactionInput { slot: p.slot, pointers }).collect();
    let bytes_min = size.bytes_min.min(input.object_bytes.saturating_mul(inputs.len() as u64));
    if !is_due(window.pointers, window.is_full || window.bytes >= bytes_min, input) {
        return Vec::new();
    }
    fill_objects(1, inputs.iter().flat_map(|whole| split(whole, input.object_bytes)).collect(), input.object_bytes)
}

#[derive(Default)]
struct Window {
    by_partition: Vec<Vec<BatchPointer>>,
    /// Without transaction markers.
    pointers: usize,
    bytes: u64,
    is_full: bool,
}

/// The objects of one broker, by epoch and sequence.
#[derive(Default)]
struct WriterQueue {
    newest_included: Option<(BrokerEpoch, u64)>,
    /// The partitions that continue with a later object.
    blocked: BinaryHeap<Reverse<((BrokerEpoch, u64), usize)>>,
}

impl Window {
    /// Adds the oldest object of each broker in turn, so that the jobs read most objects completely. Takes time only for
    /// the pointers in the result, however far compaction is behind.
    fn of_oldest(logs: impl Iterator<Item = impl Iterator<Item = BatchPointer>>, bytes_max: u64) -> Window {
        let mut logs: Vec<_> = logs.map(Iterator::peekable).collect();
        let mut window = Window { by_partition: vec![Vec::new(); logs.len()], ..Window::default() };
        let mut writers: BTreeMap<BrokerId, WriterQueue> = BTreeMap::new();
        let (mut unblocked, mut objects) = (Vec::from_iter(0..logs.len()), 0);
        while !unblocked.is_empty() && !window.is_full {
            for position in unblocked.drain(..) {
                while let Some(pointer) = logs[position].peek() {
                    if pointer.control.is_none() {
                        let writer = writers.entry(pointer.object.broker).or_default();
                        let object = (pointer.object.epoch, pointer.object.sequence);
                        if Some(object) > writer.newest_included {
                            writer.blocked.push(Reverse((object, position)));
                            break;
                        }
                        window.pointers += 1;
                        window.bytes += pointer.len;
                    }
                    window.by_partition[position].extend(logs[position].next());
                }
            }
            window.is_full = window.bytes >= bytes_max
                || window.pointers >= pointers_max()
                || objects >= limit("window_objects", WINDOW_OBJECTS_MAX, 8..=32);
            for writer in writers.values_mut() {
                let Some(&Reverse((oldest, _))) = writer.blocked.peek() else { continue };
                writer.newest_included = Some(oldest);
                objects += 1;
                while writer.blocked.peek().is_some_and(|Reverse((object, _))| *object == oldest) {
                    unblocked.extend(writer.blocked.pop().map(|Reverse((_, position))| position));
                }
            }
        }
        window
    }
}

/// The length of equal parts of `total` that fit into objects. These may be a quarter larger than `object_bytes`.
fn equal_share(total: u64, object_bytes: u64) -> u64 {
    total.div_ceil(total.saturating_sub(object_bytes / 4).div_ceil(object_bytes).max(1)).max(1)
}

/// Divides the pointers into inputs that fit into an object and into a log entry.
pub(super) fn split(input: &CompactionInput, object_bytes: u64) -> impl Iterator<Item = CompactionInput> {
    let share = equal_share(input.bytes(), object_bytes);
    let pointers_max = limit("pointers_per_extent", REPLACED_POINTERS_MAX, 4..=32);
    let (mut bytes, mut count) = (0, 0);
    let parts = input.pointers.split_inclusive(move |pointer| {
        (bytes, count) = (bytes + pointer.len, count + 1);
        let is_last = bytes >= share || count == pointers_max;
        if is_last {
            (bytes, count) = (0, 0);
        }
        is_last
    });
    parts.map(|pointers| CompactionInput { slot: input.slot, pointers: pointers.to_vec() })
}

/// Distributes the inputs, in their order, over objects of this level. An object has at most one extent of a partition.
pub(super) fn fill_objects(level: u8, inputs: Vec<CompactionInput>, object_bytes: u64) -> Vec<CompactionJob> {
    let share = equal_share(inputs.iter().map(CompactionInput::bytes).sum(), object_bytes);
    let mut jobs: Vec<CompactionJob> = Vec::new();
    let (mut bytes, mut slots) = (0, HashSet::new());
    for input in inputs {
        let is_full = bytes >= share || bytes + input.bytes() > object_bytes.saturating_add(object_bytes / 4);
        if jobs.is_empty() || is_full || !slots.insert(input.slot) {
            jobs.push(CompactionJob { level, inputs: Vec::new() });
            (bytes, slots) = (0, HashSet::from([input.slot]));
        }
        bytes += input.bytes();
        jobs.last_mut().expect("not empty").inputs.push(input);
    }
    jobs
}

#[cfg(test)]
#[path = "compaction_planner_test.rs"]
mod tests;
