use milepost_cluster::metadata::sample;
use milepost_shard::{
    BatchMetadata, BrokerFence, CreatePartitions, EntryOutcome, Extent, ObjectAppend, PartitionBatches,
    ReplacePointers, ShardEntry,
};
use milepost_types::{ByteRange, ObjectId, ObjectKind};

use super::*;
use crate::lifecycle::merge_planner::RetentionClass;
use crate::lifecycle::workers::Workers;

const TERM: u64 = 1;
const OBJECT_BYTES: u64 = 1_000;

struct Shard {
    state: ShardState,
    policies: HashMap<TopicId, RetentionPolicy>,
    sequences: BTreeMap<i32, u64>,
    compacted: u64,
    unreadable: HashSet<Slot>,
    in_cleaning: Option<Slot>,
}

impl Shard {
    fn new(partitions: i32) -> Shard {
        let mut shard = Shard {
            state: ShardState::default(),
            policies: HashMap::new(),
            sequences: BTreeMap::new(),
            compacted: 0,
            unreadable: HashSet::new(),
            in_cleaning: None,
        };
        let create = CreatePartitions { partitions: (0..partitions).collect(), ..CreatePartitions::default() };
        shard.apply(ShardEntry::CreatePartitions(create));
        shard
    }

    fn apply(&mut self, entry: ShardEntry) -> Option<EntryOutcome> {
        self.state.apply(TERM, &entry.encode()).unwrap().outcome
    }

    /// Appends an object of `broker` with a batch of `len` bytes for each partition.
    fn append(&mut self, broker: i32, slots: &[u32], len: u32, timestamp: i64) {
        let sequence = self.sequences.entry(broker).or_default();
        *sequence += 1;
        let sequence = *sequence;
        let batch = BatchMetadata { len, offset_count: 1, max_timestamp: timestamp, sequence: None };
        let part = |(position, slot): (u64, &u32)| PartitionBatches {
            slot: Slot(*slot),
            start: position * u64::from(len),
            batches: vec![batch],
        };
        let append = ObjectAppend {
            object: ObjectId { broker: BrokerId(broker), epoch: BrokerEpoch(1), sequence, ..ObjectId::default() },
            previous_sequence: sequence - 1,
            parts: (0..).zip(slots).map(part).collect(),
        };
        self.apply(ShardEntry::Append { append_time: 0, append });
    }

    fn settle(&mut self, broker: i32, sequence: u64) {
        let fence = BrokerFence { broker: BrokerId(broker), epoch: BrokerEpoch(1), sequence: sequence + 1 };
        self.apply(ShardEntry::FenceBrokers(vec![fence]));
    }

    fn input(&self, waited: u64) -> PlannerInput<'_> {
        PlannerInput {
            policies: &self.policies,
            object_bytes: OBJECT_BYTES,
            waited: Duration::from_secs(waited),
            delay_max: Duration::from_secs(600),
            unreadable: &self.unreadable,
            includes_extents: true,
            in_cleaning: self.in_cleaning,
        }
    }

    fn plan(&self, waited: u64) -> Vec<CompactionJob> {
        next_jobs(&self.state, &self.input(waited))
    }

    /// The next window of this many objects.
    fn window(&self, objects: u64, unpublished: &[CompactionJob]) -> Vec<CompactionJob> {
        let mut running = RunningOffsets::default();
        unpublished.iter().for_each(|job| running.add(job));
        let size = WindowSize { bytes_min: objects * OBJECT_BYTES, bytes_max: objects * OBJECT_BYTES };
        next_window(&self.state, &self.input(0), size, &running)
    }

    /// Plans and publishes jobs until nothing is due.
    fn compact(&mut self) {
        loop {
            let jobs = self.plan(600);
            if jobs.is_empty() {
                return;
            }
            jobs.iter().for_each(|job| self.publish(job));
        }
    }

    /// Publishes a job. All extents must replace their pointers.
    fn publish(&mut self, job: &CompactionJob) {
        self.compacted += 1;
        let object = ObjectId { sequence: self.compacted, kind: ObjectKind::Compacted, ..ObjectId::default() };
        let extent =
            |input: &CompactionInput| Extent::replacing(input.slot, &input.pointers, ByteRange::new(0, input.bytes()));
        let extents: Vec<Extent> = job.inputs.iter().map(extent).collect();
        let replaced = EntryOutcome::PointersReplaced(vec![true; extents.len()]);
        let entry = ReplacePointers { term: TERM, object, level: job.level, extents };
        assert_eq!(self.apply(ShardEntry::ReplacePointers(entry)), Some(replaced));
    }
}

/// (slot, first and last offset) of each input.
fn ranges(jobs: Vec<CompactionJob>) -> Vec<(u32, i64, i64)> {
    let inputs = jobs.into_iter().flat_map(|job| job.inputs);
    inputs.map(|input| (input.slot.0, input.base_offset().0, input.last_offset().0)).collect()
}

#[test]
fn waits_for_enough_bytes_or_for_the_delay() {
    let mut shard = Shard::new(2);
    shard.append(0, &[0, 1], 100, 0);
    shard.append(0, &[0], 100, 0);
    assert_eq!(shard.plan(600), [], "not settled");
    shard.settle(0, 1);
    assert_eq!(shard.plan(599), []);
    assert_eq!(ranges(shard.plan(600)), [(0, 0, 0), (1, 0, 0)]);
    shard.settle(0, 2);
    assert_eq!(ranges(shard.plan(600)), [(0, 0, 1), (1, 0, 0)]);
    (0..7).for_each(|_| shard.append(0, &[1], 100, 0));
    shard.settle(0, 9);
    assert_eq!(ranges(shard.plan(0)), [(0, 0, 1), (1, 0, 7)], "1,000 bytes fill an object");
}

#[test]
fn reads_the_oldest_objects_of_all_brokers_completely() {
    let mut shard = Shard::new(3);
    for _ in 0..3 {
        shard.append(0, &[0, 1, 2], 100, 0);
        shard.append(1, &[0, 1, 2], 100, 0);
    }
    shard.settle(0, 3);
    shard.settle(1, 3);
    // Four objects of 300 B fill the new one.
    let jobs = shard.window(1, &[]);
    assert_eq!(ranges(jobs.clone()), [(0, 0, 3), (1, 0, 3), (2, 0, 3)]);
    shard.publish(&jobs[0]);
    assert_eq!(ranges(shard.plan(600)), [(0, 4, 5), (1, 4, 5), (2, 4, 5)]);
}

/// Otherwise a slow PUT limits a shard to one object at a time.
#[test]
fn a_shard_that_has_fallen_behind_fills_several_objects_at_the_same_time() {
    let mut shard = Shard::new(40);
    let slots: Vec<u32> = (0..40).collect();
    let levels = |jobs: &[CompactionJob]| jobs.iter().map(|job| job.level).collect::<Vec<_>>();
    for round in 0..16 {
        (0..5).for_each(|_| shard.append(0, &slots, 1, 0));
        shard.settle(0, 5 * (round + 1));
        let jobs = shard.plan(600);
        assert_eq!(levels(&jobs), [1]);
        shard.publish(&jobs[0]);
    }
    (0..50).for_each(|_| shard.append(0, &slots, 5, 0));
    shard.settle(0, 130);
    // 10,000 bytes are new, and 3,200 can be merged.
    let jobs = shard.plan(0);
    assert_eq!(levels(&jobs), [1, 1, 1, 2, 2, 2]);
    for job in &jobs {
        let bytes: u64 = job.inputs.iter().map(CompactionInput::bytes).sum();
        assert!((900..=1250).contains(&bytes), "{bytes}");
        shard.publish(job);
    }
}

#[test]
fn a_partition_keeps_a_bounded_number_of_extents() {
    let mut shard = Shard::new(1);
    let mut extents_max = 0;
    for round in 1..=3_000 {
        shard.append(0, &[0], 1, 0);
        shard.settle(0, round);
        shard.compact();
        extents_max = extents_max.max(shard.state.pointer_count());
    }
    // Fewer than twice 16 for each of three levels.
    assert!(extents_max <= 96, "{extents_max}");
    assert_eq!(shard.plan(600), []);
}

#[test]
fn extents_that_read_well_are_not_merged() {
    for (len, jobs) in [(6, 1), (7, 0)] {
        let mut shard = Shard::new(1);
        for round in 1..=32 {
            shard.append(0, &[0], len, 0);
            shard.settle(0, round);
            shard.publish(&shard.plan(600)[0].clone());
        }
        assert_eq!(shard.plan(600).len(), jobs);
    }
}

/// Otherwise the job has no input, and the same job is planned again and again.
#[test]
fn the_oldest_object_of_each_broker_is_included() {
    let mut shard = Shard::new(1);
    shard.append(2, &[0], 10, 0);
    // The objects of the first broker alone fill the new one.
    shard.append(1, &[0], 1_000, 0);
    shard.settle(1, 1);
    shard.settle(2, 1);
    assert_eq!(ranges(shard.plan(600)), [(0, 0, 1)]);
}

#[test]
fn an_unreadable_partition_does_not_stop_the_others() {
    let mut shard = Shard::new(2);
    // Its batches are the oldest, and fill an object.
    shard.append(0, &[0], 1_000, 0);
    shard.append(0, &[1], 10, 0);
    shard.settle(0, 2);
    assert_eq!(ranges(shard.window(1, &[])), [(0, 0, 0)]);
    shard.unreadable.insert(Slot(0));
    assert_eq!(ranges(shard.plan(0)), []);
    assert_eq!(ranges(shard.plan(600)), [(1, 0, 0)]);
}

#[test]
fn a_window_has_a_bounded_number_of_objects() {
    let mut shard = Shard::new(1);
    let count = WINDOW_OBJECTS_MAX as u64 + 10;
    (0..count).for_each(|_| shard.append(0, &[0], 0, 0));
    shard.settle(0, count);
    assert_eq!(shard.plan(0), []);
    assert_eq!(shard.plan(600)[0].inputs[0].pointers.len(), WINDOW_OBJECTS_MAX);
}

#[test]
fn a_wrong_timestamp_does_not_prevent_later_merges() {
    let mut shard = Shard::new(1);
    shard.policies.insert(TopicId::default(), RetentionPolicy { time_ms: Some(3_600_000), bytes: None });
    for round in 1..=40 {
        shard.append(0, &[0], 1, if round == 3 { i64::MAX } else { 0 });
        shard.settle(0, round);
        shard.publish(&shard.plan(600)[0].clone());
    }
    assert_eq!(ranges(shard.plan(600)), [(0, 3, 18)]);
}

#[test]
fn merged_extents_cover_an_eighth_of_the_retention_time() {
    for (retention_ms, merges) in [(8 * 3_600_000, true), (8 * 1_700_000, false)] {
        let mut shard = Shard::new(1);
        shard.policies.insert(TopicId::default(), RetentionPolicy { time_ms: Some(retention_ms), bytes: None });
        for round in 1..=32 {
            // 32 records within 62 minutes, so 16 of them span 30.
            shard.append(0, &[0], 1, round as i64 * 120_000);
            shard.settle(0, round);
            let jobs = shard.plan(600);
            assert_eq!(jobs[0].level, 1);
            shard.publish(&jobs[0]);
        }
        assert_eq!(shard.plan(600).first().map(|job| job.level), merges.then_some(2));
    }
}

#[test]
fn topics_with_different_retention_never_share_a_merged_object() {
    let class = |time_ms| RetentionClass::of(Some(&RetentionPolicy { time_ms, bytes: None }));
    let hours = |hours: i64| class(Some(hours * 3_600_000));
    assert_eq!(hours(24), hours(30));
    assert_ne!(hours(24), hours(24 * 7));
    assert_ne!(class(None), RetentionClass::of(None));
}

#[test]
fn extents_are_not_merged_while_their_partition_is_cleaned() {
    let mut shard = Shard::new(1);
    shard.in_cleaning = Some(Slot(0));
    for round in 1..=40 {
        shard.append(0, &[0], 1, 0);
        shard.settle(0, round);
        let jobs = shard.plan(600);
        assert_eq!(jobs[0].level, 1, "new records are still compacted");
        shard.publish(&jobs[0]);
    }
    assert_eq!(shard.plan(600), []);
    shard.in_cleaning = None;
    assert_eq!(ranges(shard.plan(600)), [(0, 0, 15)]);
}

/// An object is deleted only when no partition references it.
#[test]
fn partitions_with_few_records_keep_few_objects() {
    const SLOW: u64 = 40;
    for retention_ms in [None, Some(7 * 24 * 3_600_000)] {
        let mut shard = Shard::new(1 + SLOW as i32);
        shard.policies.insert(TopicId::default(), RetentionPolicy { time_ms: retention_ms, bytes: None });
        let mut objects_max = 0;
        for round in 1..=600 {
            // The records of partition 0 expire soon. Each of the others has a record in one of 40 objects.
            shard.append(0, &[0, 1 + (round % SLOW) as u32], 10, round as i64 * 600_000);
            shard.settle(0, round);
            shard.compact();
            let log_start_offsets = vec![(Slot(0), Offset(round as i64))];
            shard.apply(ShardEntry::AdvanceLogStart { log_start_offsets });
            let mut objects = HashSet::new();
            shard.state.referenced_objects(|object| {
                objects.insert(object);
            });
            objects_max = objects_max.max(objects.len());
        }
        // At most 6 kB are stored, which need 6 objects.
        assert!(objects_max <= 120, "{objects_max} objects with a retention time of {retention_ms:?}");
    }
}

#[test]
fn no_partition_is_left_out_of_inputs_for_nearly_three_objects() {
    let mut shard = Shard::new(29);
    shard.append(0, &Vec::from_iter(0..29), 100, 0);
    shard.settle(0, 1);
    assert_eq!(ranges(shard.plan(0)).len(), 29);
}

#[test]
fn the_lag_of_a_topic_shortens_the_delay_only_while_its_records_wait() {
    let mut shard = Shard::new(1);
    let lags = HashMap::from([(TopicId::default(), Duration::from_secs(5))]);
    let delay = |shard: &Shard, seconds| shortest_delay(&shard.state, &lags, Duration::from_secs(seconds)).as_secs();
    shard.append(0, &[0], 100, 0);
    shard.settle(0, 1);
    assert_eq!([delay(&shard, 600), delay(&shard, 1)], [5, 1]);
    shard.compact();
    assert_eq!(delay(&shard, 600), 600);
}

#[test]
fn many_small_pointers_are_due_and_are_replaced_in_several_steps() {
    let mut shard = Shard::new(1);
    shard.append(0, &[0], 1, 0);
    let input = PlannerInput {
        policies: &shard.policies,
        object_bytes: u64::MAX,
        waited: Duration::ZERO,
        delay_max: Duration::MAX,
        unreadable: &shard.unreadable,
        includes_extents: false,
        in_cleaning: None,
    };
    assert_eq!([POINTERS_MAX - 1, POINTERS_MAX].map(|pointers| is_due(pointers, false, &input)), [false, true]);
    let pointer = shard.state.partition_in_slot(Slot(0)).unwrap().pointers.first().unwrap();
    let waiting = CompactionInput { slot: Slot(0), pointers: vec![pointer; POINTERS_MAX] };
    assert_eq!(split(&waiting, u64::MAX).next().unwrap().pointers.len(), REPLACED_POINTERS_MAX);
}

#[test]
fn windows_follow_the_running_jobs_of_a_partition_unless_one_has_failed() {
    let mut shard = Shard::new(1);
    (0..8).for_each(|_| shard.append(0, &[0], 500, 0));
    shard.settle(0, 8);
    let jobs = shard.window(2, &[]);
    assert_eq!((jobs.len(), ranges(jobs.clone())), (2, vec![(0, 0, 1), (0, 2, 3)]));
    assert_eq!(ranges(shard.window(1, &jobs)), [(0, 4, 5)]);
    assert_eq!(shard.window(1, &jobs[1..]), []);
    shard.publish(&jobs[0]);
    assert_eq!(ranges(shard.window(1, &jobs[1..])), [(0, 4, 5)]);
}

#[test]
fn records_that_are_about_to_expire_are_not_rewritten() {
    const HOUR: i64 = 3_600_000;
    let mut shard = Shard::new(1);
    shard.append(0, &[0], 1, 5);
    for (time, now, expected) in [(300_000, 5, true), (300_000, 4, false), (300_001, 5, false), (9 * HOUR, 5, false)] {
        shard.policies.insert(TopicId::default(), RetentionPolicy { time_ms: Some(time), bytes: None });
        assert_eq!(is_short_lived(shard.state.partition_in_slot(Slot(0)).unwrap(), &shard.input(0), now), expected);
    }
    for round in 1..=32 {
        shard.append(0, &[0], 1, 5);
        shard.settle(0, round);
        shard.publish(&shard.plan(600)[0].clone());
    }
    assert_eq!([5, 6].map(|ms| extent_jobs(&shard.state, &shard.input(0), Some(8 * HOUR + ms)).len()), [2, 0]);
}

#[test]
fn a_window_goes_to_the_zone_that_wrote_it_unless_that_is_busy_or_has_failed() {
    let mut shard = Shard::new(2);
    shard.append(3, &[0, 1], 1_000, 0);
    shard.settle(3, 1);
    let (jobs, view) = (shard.window(2, &[]), sample::upgraded_brokers(&["a", "a", "b", "b"]));
    let mut workers = Workers::new(BrokerId(0), 2);
    let running: Vec<_> = (0..3).flat_map(|_| workers.assign_window(&view, &jobs)).collect();
    assert!(running.into_iter().map(|job| job.broker.0).eq([2, 3, 2, 3, 0, 1]));
    workers.pause(BrokerId(2), tokio::time::Instant::now() + Duration::from_secs(600));
    assert!(workers.assign_window(&view, &jobs).iter().all(|job| job.broker == BrokerId(3)));
    assert_eq!(workers.available(&sample::brokers(&["a", "b"])), [BrokerId(0)], "at format level 1");
}

#[test]
fn the_objects_of_an_unreadable_partition_do_not_keep_others_from_their_release() {
    let mut shard = Shard::new(2);
    for round in 0..80 {
        shard.append(0, &[round % 2], 10 + round % 2, 0);
        shard.settle(0, u64::from(round) + 1);
        shard.publish(&shard.plan(600)[0].clone());
    }
    shard.unreadable.insert(Slot(0));
    assert_eq!(ranges(shard.plan(600)), [(1, 0, 15)]);
}

#[tokio::test(start_paused = true)]
async fn windows_continue_after_a_skipped_input_until_its_retry_is_due_or_the_damage_is_gone() {
    let delay_max = Duration::from_secs(600);
    let next = |shard: &Shard, skipped: &SkippedOffsets| {
        let size = WindowSize { bytes_min: OBJECT_BYTES, bytes_max: OBJECT_BYTES };
        next_window(&shard.state, &shard.input(600), size, &RunningOffsets::after(skipped.clone()))
    };
    let (mut shard, mut skipped) = (Shard::new(1), SkippedOffsets::default());
    (0..2).for_each(|_| shard.append(0, &[0], 10, 0));
    shard.settle(0, 2);
    let damaged = next(&shard, &skipped).remove(0);
    skipped.skip(&damaged.inputs[0]);
    assert_eq!(next(&shard, &skipped), []);
    for offset in 2..5 {
        shard.append(0, &[0], 10, 0);
        shard.settle(0, offset as u64 + 1);
        let jobs = next(&shard, &skipped);
        assert_eq!(ranges(jobs.clone()), [(0, offset, offset)]);
        shard.publish(&jobs[0]);
    }
    assert_eq!(shard.state.partitions().next().unwrap().pointers.write_ahead_totals().0, 2);

    let mut repaired = skipped.clone();
    repaired.expire(|| false, delay_max);
    assert_eq!(ranges(next(&shard, &repaired)), [(0, 0, 1)]);
    for (time, jobs) in [(3 * delay_max - Duration::from_secs(1), vec![]), (Duration::from_secs(1), vec![damaged])] {
        tokio::time::advance(time).await;
        skipped.expire(|| true, delay_max);
        assert_eq!(next(&shard, &skipped), jobs);
    }
}
