use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use milepost_records::lifecycle::{CompactionJob, PlannerInput, RetentionPolicy, by_entry, next_jobs};
use milepost_shard::{BrokerFence, EntryOutcome, Extent, ReplacePointers, ShardEntry, ShardState, Slot};
use milepost_types::{BrokerEpoch, BrokerId, ByteRange, ObjectId, ObjectKind, TopicId};

use crate::load::{BROKERS, NOW, TERM, TOPIC_PARTITIONS, append, new_state, topic};
use crate::resident_bytes;

const PARTITIONS: u32 = 1_000;
/// Each broker writes ten objects per second with 100 partitions each.
const OBJECTS_PER_SECOND: u64 = 10 * BROKERS;
const OBJECT_BYTES: u64 = 32 << 20;
const COMPACTION_DELAY_MAX: Duration = Duration::from_secs(600);
const EXTENTS_SECONDS: u64 = 60;
const SETTLE_SECONDS: u64 = 10;
const RETENTION_CHECK_SECONDS: u64 = 300;
const GC_SECONDS: u64 = 3600;
const HOUR_MS: i64 = 3_600_000;
const KEYS_PER_LIST: u64 = 1_000;

// S3 Standard, in dollars.
const PUT_PRICE: f64 = 5e-6;
const GET_PRICE: f64 = 4e-7;

#[derive(Default)]
struct Requests {
    puts: u64,
    compaction_puts: u64,
    compaction_gets: u64,
    lists: u64,
    bytes: u64,
}

struct Week {
    state: ShardState,
    policies: HashMap<TopicId, RetentionPolicy>,
    /// Objects in the bucket.
    stored: BTreeSet<ObjectId>,
    /// Objects that were unreferenced in the previous garbage collection cycle.
    garbage: BTreeSet<ObjectId>,
    requests: Requests,
    objects: u64,
    compacted: u64,
    waiting_since: u64,
    extents_due: u64,
    longest_replace: Duration,
}

/// Prints one line for each day, or for each hour of a shorter run.
pub fn run(hours: u64) {
    let started = Instant::now();
    // Topics with a retention of 6 hours, one day and a week.
    let retention = [6, 24, 7 * 24].map(|hours| RetentionPolicy { time_ms: Some(hours * HOUR_MS), bytes: None });
    let policies = (0..PARTITIONS / TOPIC_PARTITIONS).map(|number| (topic(number), retention[number as usize % 3]));
    let mut week = Week {
        state: new_state(PARTITIONS),
        policies: policies.collect(),
        stored: BTreeSet::new(),
        garbage: BTreeSet::new(),
        requests: Requests::default(),
        objects: 0,
        compacted: 0,
        waiting_since: 0,
        extents_due: 0,
        longest_replace: Duration::ZERO,
    };
    println!(
        "| hours | pointers written | pointers | RSS | snapshot | objects | longest replacement | PUT $ | lifecycle $ | \
         run time |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|");
    let report_every = if hours > 48 { 24 } else { 1 };
    for second in 1..=hours * 3600 {
        week.advance(second);
        if second % (report_every * 3600) == 0 {
            week.report(second / 3600, started.elapsed());
        }
    }
}

impl Week {
    fn apply(&mut self, entry: &ShardEntry) -> Option<EntryOutcome> {
        self.state.apply(TERM, &entry.encode()).expect("valid entry").outcome
    }

    fn advance(&mut self, second: u64) {
        let now = NOW + second as i64 * 1_000;
        for _ in 0..OBJECTS_PER_SECOND {
            let (object, len) = append(&mut self.state, PARTITIONS, self.objects, now);
            self.objects += 1;
            self.stored.insert(object);
            self.requests.puts += 1;
            self.requests.bytes += len;
        }
        if second.is_multiple_of(SETTLE_SECONDS) {
            let fence = |broker: u64| BrokerFence {
                broker: BrokerId(broker as i32),
                epoch: BrokerEpoch(40 + broker),
                sequence: self.objects / BROKERS,
            };
            let entry = ShardEntry::FenceBrokers((0..BROKERS).map(fence).collect());
            self.apply(&entry);
            self.compact(second);
        }
        if second.is_multiple_of(RETENTION_CHECK_SECONDS) {
            self.expire(now);
        }
        if second.is_multiple_of(GC_SECONDS) {
            self.collect_garbage();
        }
    }

    fn compact(&mut self, second: u64) {
        loop {
            let includes_extents = second >= self.extents_due;
            let waited = Duration::from_secs(second - self.waiting_since);
            let input = PlannerInput {
                policies: &self.policies,
                object_bytes: OBJECT_BYTES,
                waited,
                delay_max: COMPACTION_DELAY_MAX,
                unreadable: &HashSet::new(),
                includes_extents,
                in_cleaning: None,
            };
            let jobs = next_jobs(&self.state, &input);
            if includes_extents && jobs.iter().all(|job| job.level == 1) {
                self.extents_due = second + EXTENTS_SECONDS;
            }
            if jobs.is_empty() {
                return;
            }
            if jobs.iter().any(|job| job.level == 1) {
                self.waiting_since = second;
            }
            jobs.iter().for_each(|job| self.publish(job));
        }
    }

    fn publish(&mut self, job: &CompactionJob) {
        self.compacted += 1;
        let object = ObjectId { sequence: self.compacted, kind: ObjectKind::Compacted, ..ObjectId::default() };
        let mut start = 0;
        let mut extents = Vec::with_capacity(job.inputs.len());
        for input in &job.inputs {
            let range = ByteRange::new(start, input.bytes());
            extents.push((Extent::replacing(input.slot, &input.pointers, range), input.pointers.len()));
            start += range.len;
        }
        self.requests.compaction_puts += 1;
        self.requests.compaction_gets += job.gets();
        self.stored.insert(object);
        for extents in by_entry(extents) {
            let entry = ShardEntry::ReplacePointers(ReplacePointers { term: TERM, object, level: job.level, extents });
            let started = Instant::now();
            let Some(EntryOutcome::PointersReplaced(replaced)) = self.apply(&entry) else { panic!("wrong outcome") };
            self.longest_replace = self.longest_replace.max(started.elapsed());
            assert!(replaced.into_iter().all(|is_replaced| is_replaced));
        }
    }

    fn expire(&mut self, now: i64) {
        let new_log_start = |partition: &std::sync::Arc<milepost_shard::PartitionState>| {
            let policy = self.policies.get(&partition.id.topic)?;
            Some((partition.slot, policy.new_log_start(&self.state, partition, now, partition.high_watermark)?))
        };
        let log_start_offsets: Vec<(Slot, _)> = self.state.partitions().filter_map(new_log_start).collect();
        self.apply(&ShardEntry::AdvanceLogStart { log_start_offsets });
    }

    /// Deletes objects that were unreferenced in the previous cycle too.
    fn collect_garbage(&mut self) {
        let mut referenced = HashSet::new();
        self.state.referenced_objects(|object| {
            referenced.insert(object);
        });
        self.requests.lists += self.stored.len() as u64 / KEYS_PER_LIST + 1;
        let settled = self.objects / BROKERS;
        let is_garbage = |object: &&ObjectId| {
            !referenced.contains(object) && (object.kind == ObjectKind::Compacted || object.sequence < settled)
        };
        let garbage: BTreeSet<ObjectId> = self.stored.iter().filter(is_garbage).copied().collect();
        self.stored.retain(|object| !(garbage.contains(object) && self.garbage.contains(object)));
        self.garbage = garbage;
    }

    fn report(&self, hours: u64, run_time: Duration) {
        let Requests { puts, compaction_puts, compaction_gets, lists, .. } = self.requests;
        let produce_price = puts as f64 * PUT_PRICE;
        let lifecycle_price = (compaction_puts + lists) as f64 * PUT_PRICE + compaction_gets as f64 * GET_PRICE;
        println!(
            "| {hours} | {:.0} M | {} | {} MB | {:.1} MB | {} | {:.1} ms | {produce_price:.2} | {lifecycle_price:.2} | {} s |",
            self.objects as f64 / 1e4,
            self.state.pointer_count(),
            resident_bytes() >> 20,
            self.state.to_snapshot().len() as f64 / 1e6,
            self.stored.len(),
            self.longest_replace.as_secs_f64() * 1e3,
            run_time.as_secs(),
        );
    }
}
