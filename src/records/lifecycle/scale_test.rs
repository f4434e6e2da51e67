//! One topic of 240 partitions on six brokers of 64 GiB, in simulated time and without record bytes. The state, the planners, the
//! choice of workers, the budget, retention and the decisions of garbage collection are the real ones.
//!
//! A week has ten billion pointers, which is too many to apply. So the history is written as the merged extents that it
//! leaves, and only the last minutes run in full. They must leave extents that are no shorter.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, UNIX_EPOCH};

use milepost_cluster::metadata::{RootState, sample};
use milepost_raft::RaftConfig;
use milepost_shard::{
    BatchMetadata, BrokerFence, CreatePartitions, EntryOutcome, Extent, ObjectAppend, PartitionBatches,
    ReplacePointers, ShardEntry, ShardState,
};
use milepost_storage::{ListedObject, ObjectPaths};
use milepost_types::varint::VarintReader;
use milepost_types::{BrokerEpoch, BrokerId, ByteRange, ObjectId, ObjectKind, Slot, Timestamp, TopicId};

use super::compaction_planner::{RunningOffsets, first_write_ahead, next_window};
use super::cost_budget::POINTERS_REGARDLESS_OF_COST;
use super::garbage_collector::{Cycle, encode_references};
use super::merge_planner::extent_jobs;
use super::referenced_objects::{ObjectBitmap, ReferencedObjects};
use super::shard_compactor::{has_room, window_size, write_ahead_pointers};
use super::workers::{Assignment, Workers};
use super::{CompactionInput, CompactionJob, CostBudget, PlannerInput, RetentionPolicy, concurrent_jobs, erasure_plan};

const PARTITIONS: u32 = 240;
const BROKERS: u64 = 6;
const WRITE_AHEAD_BYTES: u64 = 7 << 20;
const OBJECT_BYTES: u64 = 32 << 20;
/// Of the history.
const EXTENT_BYTES: u64 = 28 << 20;
/// The shares of 64 GiB (`config/memory.rs`).
const CACHE_BYTES: u64 = 32 << 30;
const REQUEST_BYTES: usize = 7864 << 20;

const STEP_MS: Timestamp = 50;
/// For a GET of 25 ms and 4 MiB, a PUT of 40 ms and a whole object, both at 90 MB/s, and 200 ms of CPU time.
const JOB_MS: Timestamp = 700;

struct Job {
    job: CompactionJob,
    object: ObjectId,
    ends: Timestamp,
    worker: Option<Assignment>,
}

struct Simulation {
    bytes_per_ms: u64,
    now: Timestamp,
    state: ShardState,
    policies: HashMap<TopicId, RetentionPolicy>,
    view: RootState,
    workers: Workers,
    budget: CostBudget,
    /// When each broker can begin further jobs.
    free_at: BTreeMap<BrokerId, VecDeque<Timestamp>>,
    windows: VecDeque<Job>,
    merges: Vec<Job>,
    planned_merges: VecDeque<CompactionJob>,
    /// Write-ahead objects.
    appended: u64,
    compacted: u64,
    stored: ObjectBitmap,
    /// The number and the bytes of new extents, by level.
    written: BTreeMap<u8, (u64, u64)>,
    longest: BTreeMap<&'static str, Duration>,
}

fn jobs_max() -> usize {
    concurrent_jobs(REQUEST_BYTES, OBJECT_BYTES as usize)
}

fn timed<T>(longest: &mut BTreeMap<&'static str, Duration>, name: &'static str, work: impl FnOnce() -> T) -> T {
    let (started, result, longest) = (Instant::now(), work(), longest.entry(name).or_default());
    *longest = started.elapsed().max(*longest);
    result
}

impl Simulation {
    fn new(gib_per_second: u64, retention_seconds: i64) -> Simulation {
        let policy = RetentionPolicy { time_ms: Some(retention_seconds * 1000), bytes: None };
        let started = tokio::time::Instant::now();
        let mut simulation = Simulation {
            bytes_per_ms: (gib_per_second << 30) / 1000,
            now: 0,
            state: ShardState::default(),
            policies: [(TopicId::default(), policy)].into(),
            view: sample::upgraded_brokers(&["a", "b", "c", "a", "b", "c"]),
            workers: Workers::new(BrokerId(0), jobs_max()),
            budget: CostBudget { uploads: Arc::default(), percent: 100.0, metrics: Arc::default(), started },
            free_at: BTreeMap::new(),
            windows: VecDeque::new(),
            merges: Vec::new(),
            planned_merges: VecDeque::new(),
            appended: 0,
            compacted: 0,
            stored: ObjectBitmap::default(),
            written: BTreeMap::new(),
            longest: BTreeMap::new(),
        };
        let partitions = (0..PARTITIONS as i32).collect();
        simulation.apply(ShardEntry::CreatePartitions(CreatePartitions { partitions, ..CreatePartitions::default() }));
        simulation
    }

    fn apply(&mut self, entry: ShardEntry) -> Option<EntryOutcome> {
        self.state.apply(1, &entry.encode()).unwrap().outcome
    }

    /// The next broker writes `len` bytes for each partition that it serves. Returns these partitions.
    fn append(&mut self, len: u64) -> Vec<Slot> {
        let (broker, sequence) = (self.appended % BROKERS, 1 + self.appended / BROKERS);
        self.appended += 1;
        let object =
            ObjectId { broker: BrokerId(broker as i32), epoch: BrokerEpoch(1), sequence, ..ObjectId::default() };
        self.stored.insert(object);
        let batch =
            BatchMetadata { len: len as u32, offset_count: len as u32 / 1000, max_timestamp: self.now, sequence: None };
        let slots: Vec<Slot> = (broker as u32 % 2..PARTITIONS).step_by(2).map(Slot).collect();
        let parts =
            (0..).zip(&slots).map(|(n, slot)| PartitionBatches { slot: *slot, start: n * len, batches: vec![batch] });
        let append = ObjectAppend { object, previous_sequence: sequence - 1, parts: parts.collect() };
        self.apply(ShardEntry::Append { append_time: 0, append });
        slots
    }

    fn settle(&mut self) {
        let sequence = |broker| 1 + (self.appended + BROKERS - 1 - broker) / BROKERS;
        let fence = |id| BrokerFence { broker: BrokerId(id as i32), epoch: BrokerEpoch(1), sequence: sequence(id) };
        self.apply(ShardEntry::FenceBrokers((0..BROKERS).map(fence).collect()));
    }

    fn new_object(&mut self) -> ObjectId {
        self.compacted += 1;
        let object = ObjectId { sequence: self.compacted, kind: ObjectKind::Compacted, ..ObjectId::default() };
        self.stored.insert(object);
        object
    }

    fn publish(&mut self, job: &CompactionJob, object: ObjectId) {
        let (mut start, mut extents) = (0, Vec::new());
        for input in &job.inputs {
            extents.push(Extent::replacing(input.slot, &input.pointers, ByteRange::new(start, input.bytes())));
            start += input.bytes();
        }
        let written = self.written.entry(job.level).or_default();
        *written = (written.0 + extents.len() as u64, written.1 + start);
        let outcome =
            self.apply(ShardEntry::ReplacePointers(ReplacePointers { term: 1, object, level: job.level, extents }));
        assert_eq!(outcome, Some(EntryOutcome::PointersReplaced(vec![true; job.inputs.len()])));
    }

    fn write_history(&mut self, seconds: i64) {
        while self.now < seconds * 1000 {
            let slots = self.append(EXTENT_BYTES);
            self.now += (slots.len() as u64 * EXTENT_BYTES / self.bytes_per_ms) as Timestamp;
            self.settle();
            for slot in slots {
                let pointers = vec![*self.state.partition_in_slot(slot).unwrap().pointers.last().unwrap()];
                // The objects of windows have left gaps in the sequences.
                self.compacted += if self.compacted % 8 == 4 { 4 } else { 0 };
                let object = self.new_object();
                self.publish(&CompactionJob { level: 2, inputs: vec![CompactionInput { slot, pointers }] }, object);
            }
        }
        self.written.clear();
    }

    fn start(&mut self, job: CompactionJob, worker: Assignment) -> Job {
        let free_at = self.free_at.entry(worker.broker).or_insert_with(|| vec![0; jobs_max()].into());
        let ends = free_at.pop_front().unwrap().max(self.now) + JOB_MS;
        free_at.push_back(ends);
        Job { job, object: self.new_object(), ends, worker: Some(worker) }
    }

    /// Returns the most write-ahead pointers.
    fn run(&mut self, seconds: i64) -> Result<usize, String> {
        let (first, mut most) = (self.appended, 0);
        for ms in (0..seconds * 1000).step_by(STEP_MS as usize) {
            self.now += STEP_MS;
            while (self.appended - first) * WRITE_AHEAD_BYTES < ms as u64 * self.bytes_per_ms {
                self.append(2 * WRITE_AHEAD_BYTES / u64::from(PARTITIONS));
                self.budget.metrics.committed_objects.fetch_add(1, Relaxed);
            }
            if ms % 2000 == 0 {
                self.settle();
                most = most.max(write_ahead_pointers(&self.state));
            }
            self.end_jobs();
            self.start_jobs(ms);
            if !self.budget.allows_jobs(0) || !self.budget.allows_merges() {
                return Err(format!("the budget is spent after {ms} ms"));
            } else if most >= POINTERS_REGARDLESS_OF_COST {
                let busy = self.free_at.values().flatten().filter(|free_at| **free_at > self.now).count();
                return Err(format!("compaction is behind: {most} pointers after {ms} ms, while {busy} jobs run"));
            }
        }
        Ok(most)
    }

    fn end_jobs(&mut self) {
        let now = self.now;
        self.windows.iter_mut().filter(|job| job.ends <= now).for_each(|job| job.worker = None);
        while let Some(Job { job, object, .. }) = self.windows.pop_front_if(|job| job.ends <= now) {
            let first = |slot| first_write_ahead(self.state.partition_in_slot(slot)?);
            assert!(job.inputs.iter().all(|input| first(input.slot) == Some(input.base_offset())));
            self.publish(&job, object);
        }
        for Job { job, object, .. } in self.merges.extract_if(.., |job| job.ends <= now).collect::<Vec<_>>() {
            self.publish(&job, object);
        }
    }

    fn start_jobs(&mut self, ms: Timestamp) {
        let (policies, capacity) = (self.policies.clone(), self.workers.capacity(&self.view));
        let input = PlannerInput {
            policies: &policies,
            object_bytes: OBJECT_BYTES,
            waited: Duration::ZERO,
            delay_max: Duration::from_secs(600),
            unreadable: &HashSet::new(),
            includes_extents: true,
            in_cleaning: None,
        };
        while ms % 1000 == 0 && has_room(self.windows.iter().map(|of| &of.job), capacity) {
            let (mut running, size) =
                (RunningOffsets::default(), window_size(CACHE_BYTES, 0, OBJECT_BYTES, jobs_max()));
            self.windows.iter().for_each(|of| running.add(&of.job));
            let jobs = timed(&mut self.longest, "window", || next_window(&self.state, &input, size, &running));
            if jobs.is_empty() {
                break;
            }
            self.budget.spend_on_jobs(&jobs);
            for (worker, job) in self.workers.assign_window(&self.view, &jobs).into_iter().zip(jobs) {
                let job = self.start(job, worker);
                self.windows.push_back(job);
            }
        }
        if ms % 60_000 == 0 && self.planned_merges.is_empty() {
            let merging = self.merges.iter().flat_map(|of| &of.job.inputs).map(|input| input.slot).collect();
            let input = PlannerInput { unreadable: &merging, ..input };
            self.planned_merges =
                timed(&mut self.longest, "merges", || extent_jobs(&self.state, &input, Some(self.now))).into();
        }
        while self.merges.len() < capacity / 2
            && let Some(job) = self.planned_merges.pop_front()
        {
            self.budget.spend_on_jobs(std::slice::from_ref(&job));
            let worker = self.workers.assign(&self.view);
            let job = self.start(job, worker);
            self.merges.push(job);
        }
    }

    /// Retention, then a cycle whose predecessor had the same references. Returns the objects that stay and that go.
    fn delete(&mut self) -> (usize, usize) {
        let policy = self.policies[&TopicId::default()];
        let expired = self
            .state
            .partitions()
            .map(|p| (p.slot, policy.new_log_start(&self.state, p, self.now, p.high_watermark).unwrap()));
        self.apply(ShardEntry::AdvanceLogStart { log_start_offsets: expired.collect() });
        let unpublished: Vec<ObjectId> = self.windows.iter().chain(&self.merges).map(|job| job.object).collect();
        let response = timed(&mut self.longest, "references", || encode_references(&self.state, &unpublished));
        println!("references: {} B", response.len());
        assert!(response.len() < RaftConfig::new(([127, 0, 0, 1], 0).into(), "").body_bytes_max);
        let mut r = VarintReader::new(&response);
        let cycle = Cycle {
            started: UNIX_EPOCH + Duration::from_secs(1),
            settled: self.state.fences().map(|fence| (fence.broker, (fence.epoch, fence.sequence))).collect(),
            referenced_bytes: r.u64().unwrap(),
            referenced: ReferencedObjects::read(&mut r).unwrap(),
            listed: std::mem::take(&mut self.stored).into_ranges(),
            archived: Default::default(),
        };
        let key = ObjectPaths::new("cluster", 1).unwrap().key(ObjectId::default());
        let (listed, none) = (ListedObject { key, len: 1, last_modified: UNIX_EPOCH }, ReferencedObjects::default());
        let garbage: HashSet<_> =
            cycle.listed.without(&none).filter(|id| cycle.is_garbage(&cycle, id, &listed)).collect();
        self.state.referenced_objects(|object| assert!(!garbage.contains(&object)));
        let kept = cycle.listed.without(&none).count() - garbage.len();
        assert_eq!(kept, cycle.referenced.without(&none).count());
        (kept, garbage.len())
    }
}

#[test]
fn six_brokers_keep_up_with_a_gib_per_second() {
    let mut simulation = Simulation::new(1, 20);
    simulation.write_history(20);
    let pointers = simulation.run(8).unwrap();
    assert!(pointers < 70_000, "{pointers}: more than those of 4 s");
    assert_eq!(simulation.free_at.len(), BROKERS as usize);
    assert!(simulation.delete().1 > 1000);
}

#[test]
#[ignore = "minutes with --release; the step simulated_week runs it"]
fn a_week_of_a_gib_per_second_meets_no_limit() {
    const WEEK: i64 = 7 * 24 * 3600;
    let tenfold = Simulation::new(10, WEEK).run(60).unwrap_err();
    println!("10 GiB/s: {tenfold}");
    let mut simulation = Simulation::new(1, WEEK);
    simulation.write_history(WEEK);
    let pointers = [(); 2].map(|()| simulation.run(300).unwrap());
    let (kept, deleted) = simulation.delete();
    let Simulation { state, written, budget, mut longest, .. } = simulation;
    let snapshot = timed(&mut longest, "snapshot", || state.to_snapshot().len());
    let objects = erasure_plan::compacted_objects(&state);
    timed(&mut longest, "step of erasure", || erasure_plan::extents_in(&state, &objects[..256]));
    let spent = budget.metrics.spent.load(Relaxed) as f64 / budget.metrics.budget.load(Relaxed) as f64;
    println!(
        "most write-ahead pointers: {pointers:?}; all pointers: {}; snapshot: {snapshot} B",
        state.pointer_count()
    );
    println!(
        "objects: {kept} kept, {deleted} deleted; budget spent: {spent:.2}; extents and bytes by level: {written:?}"
    );
    println!("longest times: {longest:?}");
    assert!(pointers[1] < pointers[0] * 5 / 4);
    assert!(written[&2].1 > written[&1].1 * 4 / 5 && written[&2].1 / written[&2].0 >= EXTENT_BYTES);
}
