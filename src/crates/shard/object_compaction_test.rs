//! References to objects after appends, fences, deletions of records and object compaction in any order.

use std::collections::BTreeSet;

use proptest::prelude::*;

use crate::object_compaction::checksum;
use crate::{
    ApplyEffect, BatchMetadata, BatchTransaction, BrokerFence, CommitResult, CreatePartitions, EntryOutcome, Extent,
    ObjectAppend, PartitionBatches, ProducerSequence, ReleaseHeldBatches, ReplacePointers, ShardEntry, ShardState,
    invariants,
};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId, ObjectKind, Offset, Producer, Slot, TopicId};

const TERM: u64 = 3;

struct Shard {
    state: ShardState,
    compacted: u64,
}

impl Shard {
    fn new() -> Shard {
        let mut shard = Shard { state: ShardState::default(), compacted: 0 };
        for topic in [1, 2] {
            let topic = TopicId::from_bytes([topic; 16]);
            let create = CreatePartitions { topic, partitions: vec![0], ..CreatePartitions::default() };
            shard.apply(ShardEntry::CreatePartitions(create));
        }
        shard
    }

    fn apply(&mut self, entry: ShardEntry) -> ApplyEffect {
        let effect = self.state.apply(TERM, &entry.encode()).unwrap();
        assert!(invariants::hold(&self.state));
        effect
    }

    /// Appends one batch to both partitions.
    fn append(&mut self, sequence: u64, batch: BatchMetadata) -> Option<EntryOutcome> {
        self.apply(append(0, 1, sequence, sequence - 1, vec![vec![batch], vec![batch]])).outcome
    }

    fn settle(&mut self, sequence: u64) {
        let fence = BrokerFence { broker: BrokerId(0), epoch: BrokerEpoch(1), sequence };
        self.apply(ShardEntry::FenceBrokers(vec![fence]));
    }

    /// Publishes a job with these offsets of the partitions.
    fn compact(&mut self, ranges: &[(u32, i64, i64)]) -> Option<EntryOutcome> {
        self.apply(self.job(TERM, ranges)).outcome
    }

    fn job(&self, term: u64, ranges: &[(u32, i64, i64)]) -> ShardEntry {
        let object = ObjectId { kind: ObjectKind::Compacted, sequence: 1 + self.compacted, ..ObjectId::default() };
        let extent = |(slot, first, last): &(u32, i64, i64)| {
            let (slot, base_offset, last_offset) = (Slot(*slot), Offset(*first), Offset(*last));
            let pointers =
                self.state.partition_in_slot(slot).into_iter().flat_map(|partition| partition.pointers.iter());
            let replaced = pointers.filter(|p| base_offset <= p.base_offset && p.last_offset <= last_offset);
            let replaced_crc32c = checksum(&replaced.collect::<Vec<_>>());
            Extent { slot, base_offset, last_offset, replaced_crc32c, start: 0, len: 10 }
        };
        ShardEntry::ReplacePointers(ReplacePointers {
            term,
            object,
            level: 1,
            extents: ranges.iter().map(extent).collect(),
        })
    }

    fn references(&self) -> BTreeSet<ObjectId> {
        let mut references = BTreeSet::new();
        self.state.referenced_objects(|object| {
            references.insert(object);
        });
        references
    }

    fn is_fenced(&self, object: &ObjectId) -> bool {
        self.state
            .fences()
            .any(|f| f.broker == object.broker && (object.epoch, object.sequence) < (f.epoch, f.sequence))
    }
}

fn append(
    broker: i32,
    epoch: u64,
    sequence: u64,
    previous_sequence: u64,
    parts: Vec<Vec<BatchMetadata>>,
) -> ShardEntry {
    let object =
        ObjectId { broker: BrokerId(broker), epoch: BrokerEpoch(epoch), sequence, attempt: 1, ..ObjectId::default() };
    let mut start = 0;
    let parts = (0..).zip(parts).map(|(slot, batches)| {
        let part = PartitionBatches { slot: Slot(slot), start, batches };
        start += part.batches.iter().map(|batch| u64::from(batch.len)).sum::<u64>();
        part
    });
    let append = ObjectAppend { object, previous_sequence, parts: parts.collect() };
    ShardEntry::Append { append_time: 0, append }
}

const BATCH: BatchMetadata = BatchMetadata { len: 100, offset_count: 2, max_timestamp: 0, sequence: None };

fn idempotent(base_sequence: i32, transaction: Option<u64>) -> BatchMetadata {
    let transaction = transaction.map(|number| BatchTransaction { number, bumps_epoch: false });
    let sequence = ProducerSequence { producer: Producer { id: 7, epoch: 0 }, base_sequence, transaction };
    BatchMetadata { sequence: Some(sequence), ..BATCH }
}

fn replaced(results: &[bool]) -> Option<EntryOutcome> {
    Some(EntryOutcome::PointersReplaced(results.to_vec()))
}

#[test]
fn a_job_of_another_term_replaces_nothing() {
    let mut shard = Shard::new();
    shard.append(1, BATCH);
    shard.settle(2);
    let before = shard.state.clone();
    for term in [TERM - 1, TERM + 1] {
        let entry = shard.job(term, &[(0, 0, 1)]);
        assert_eq!(shard.apply(entry).outcome, Some(EntryOutcome::Fenced));
        assert_eq!(shard.state, before);
    }
    assert_eq!(shard.compact(&[(0, 0, 1)]), replaced(&[true]));
}

#[test]
fn a_partition_that_changed_during_a_job_does_not_affect_the_others() {
    let mut shard = Shard::new();
    (1..=3).for_each(|sequence| drop(shard.append(sequence, BATCH)));
    shard.settle(4);
    shard.apply(ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(0), Offset(2))] });
    assert_eq!(shard.compact(&[(0, 0, 3), (1, 0, 3)]), replaced(&[false, true]));
    shard.apply(ShardEntry::DeleteTopic { topic: TopicId::from_bytes([1; 16]) });
    assert_eq!(shard.compact(&[(0, 2, 5), (1, 0, 5)]), replaced(&[false, true]));
}

/// The job has read records that log cleaning has removed since.
#[test]
fn a_job_does_not_replace_pointers_that_another_job_has_replaced() {
    let mut shard = Shard::new();
    (1..=2).for_each(|sequence| drop(shard.append(sequence, BATCH)));
    shard.settle(3);
    let planned_first = shard.job(TERM, &[(0, 0, 3)]);
    shard.compacted += 1;
    assert_eq!(shard.compact(&[(0, 0, 1)]), replaced(&[true]));
    assert_eq!(shard.apply(planned_first).outcome, replaced(&[false]));
    let planned_second = shard.job(TERM, &[(0, 0, 3)]);
    shard.compacted += 1;
    assert_eq!(shard.compact(&[(0, 0, 3)]), replaced(&[true]));
    assert_eq!(shard.apply(planned_second).outcome, replaced(&[false]));
}

#[test]
fn an_open_transaction_stops_compaction_in_its_partition_only() {
    let mut shard = Shard::new();
    shard.append(1, BATCH);
    shard.apply(append(0, 1, 2, 1, vec![vec![idempotent(0, Some(1))], vec![BATCH]]));
    shard.settle(3);
    assert_eq!(shard.compact(&[(0, 0, 3), (1, 0, 3)]), replaced(&[false, true]));
    assert_eq!(shard.compact(&[(0, 0, 1)]), replaced(&[true]));
}

/// Its pointer is the only way to find the first result.
#[test]
fn the_pointer_of_an_object_that_is_not_settled_stays() {
    let mut shard = Shard::new();
    let first_result = shard.append(1, BATCH);
    assert_eq!(shard.compact(&[(0, 0, 1), (1, 0, 1)]), replaced(&[false, false]));
    assert_eq!(shard.append(1, BATCH), first_result);
    shard.settle(2);
    assert_eq!(shard.compact(&[(0, 0, 1), (1, 0, 1)]), replaced(&[true, true]));
}

#[test]
fn a_held_batch_references_its_object() {
    let mut shard = Shard::new();
    shard.append(1, idempotent(2, None));
    shard.settle(2);
    assert_eq!(shard.state.pointer_count(), 0);
    assert_eq!(shard.references().len(), 1);
    shard.append(2, idempotent(0, None));
    assert_eq!(shard.state.pointer_count(), 4);
    assert_eq!(shard.references().len(), 2);
}

#[derive(Debug, Clone)]
enum Step {
    Append {
        broker: i32,
        epoch: u64,
        skipped: u64,
        parts: Vec<Vec<BatchMetadata>>,
    },
    /// Sends an earlier request again.
    Repeat(prop::sample::Index),
    Fence {
        broker: i32,
        epoch: u64,
        sequence: u64,
    },
    DeleteRecords {
        slot: u32,
        part: f64,
    },
    Release {
        slot: u32,
        no_predecessor_in_flight: bool,
    },
    Compact {
        slot: u32,
        first: f64,
        part: f64,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let batch = prop_oneof![Just(BATCH), (0..8i32).prop_map(|sequence| idempotent(2 * sequence, None))];
    let parts = prop::collection::vec(prop::collection::vec(batch, 0..3), 2);
    let appends = (0..2i32, 1..3u64, 0..2u64, parts);
    prop_oneof![
        8 => appends.prop_map(|(broker, epoch, skipped, parts)| Step::Append { broker, epoch, skipped, parts }),
        4 => any::<prop::sample::Index>().prop_map(Step::Repeat),
        2 => (0..2i32, 1..3u64, 0..12u64).prop_map(|(broker, epoch, sequence)| Step::Fence { broker, epoch, sequence }),
        1 => (0..2u32, 0.0..1.0).prop_map(|(slot, part)| Step::DeleteRecords { slot, part }),
        1 => (0..2u32, any::<bool>())
            .prop_map(|(slot, no_predecessor_in_flight)| Step::Release { slot, no_predecessor_in_flight }),
        4 => (0..2u32, 0.0..1.0, 0.0..1.0).prop_map(|(slot, first, part)| Step::Compact { slot, first, part }),
    ]
}

/// The entry of a step, and for a repeated request the first outcome.
fn entry_of(
    shard: &mut Shard,
    requests: &[(ObjectId, ShardEntry, EntryOutcome)],
    step: Step,
) -> Option<(ShardEntry, Option<(ObjectId, EntryOutcome)>)> {
    let entry = match step {
        Step::Append { broker, epoch, skipped, parts } => {
            let last = shard
                .state
                .last_position(BrokerId(broker), BrokerEpoch(epoch), milepost_types::Stream::Main)
                .unwrap_or(0);
            append(broker, epoch, last + 1 + skipped, last, parts)
        }
        Step::Repeat(_) if requests.is_empty() => return None,
        Step::Repeat(index) => {
            let (object, entry, outcome) = index.get(requests);
            return Some((entry.clone(), Some((*object, outcome.clone()))));
        }
        Step::Fence { broker, epoch, sequence } => {
            let (broker, epoch) = (BrokerId(broker), BrokerEpoch(epoch));
            ShardEntry::FenceBrokers(vec![BrokerFence { broker, epoch, sequence }])
        }
        Step::DeleteRecords { slot, part } => {
            let high_watermark = shard.state.partition_in_slot(Slot(slot)).unwrap().high_watermark.0;
            let log_start = Offset((high_watermark as f64 * part) as i64);
            ShardEntry::AdvanceLogStart { log_start_offsets: vec![(Slot(slot), log_start)] }
        }
        Step::Release { slot, no_predecessor_in_flight } => {
            let slot = Slot(slot);
            ShardEntry::ReleaseHeldBatches(ReleaseHeldBatches { slot, producer_id: 7, no_predecessor_in_flight })
        }
        Step::Compact { slot, first, part } => {
            let pointers: Vec<_> = shard.state.partition_in_slot(Slot(slot)).unwrap().pointers.iter().collect();
            let first = (pointers.len() as f64 * first) as usize;
            let last = first + ((pointers.len() - first) as f64 * part) as usize;
            let (first, last) = (pointers.get(first)?, pointers.get(last)?);
            let job = shard.job(TERM, &[(slot, first.base_offset.0, last.last_offset.0)]);
            shard.compacted += 1;
            job
        }
    };
    Some((entry, None))
}

/// The results of batches that were not held.
fn final_results(outcome: &EntryOutcome) -> Vec<(usize, CommitResult)> {
    let EntryOutcome::Applied(results) = outcome else { return Vec::new() };
    results.iter().copied().enumerate().filter(|(_, result)| *result != CommitResult::Held).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]
    /// Garbage collection depends on the first rule: an object without references stays without references, however
    /// late a commit request or a DELETE arrives. Producers depend on the second one: a repeated request gets the first
    /// results.
    #[test]
    fn settled_objects_get_no_references_and_others_lose_none(steps in prop::collection::vec(step(), 1..60)) {
        let mut shard = Shard::new();
        let mut requests: Vec<(ObjectId, ShardEntry, EntryOutcome)> = Vec::new();
        for step in steps {
            let Some((entry, first_outcome)) = entry_of(&mut shard, &requests, step) else { continue };
            let references = shard.references();
            let settled = requests.iter().map(|(object, ..)| *object).filter(|object| shard.is_fenced(object));
            let settled: BTreeSet<ObjectId> = settled.collect();
            let object = match &entry {
                ShardEntry::Append { append, .. } => Some(append.object),
                _ => None,
            };
            let is_fenced = object.is_some_and(|object| shard.is_fenced(&object));
            let outcome = shard.apply(entry.clone()).outcome;
            for added in shard.references().difference(&references) {
                let is_new = added.kind == ObjectKind::Compacted || Some(*added) == object && !is_fenced;
                prop_assert!(is_new && !settled.contains(added), "{added:?} was added by {entry:?}");
            }
            match (object, outcome, first_outcome) {
                (Some(object), Some(outcome), Some((_, first)))
                    if !is_fenced && shard.state.last_position(object.broker, object.epoch, milepost_types::Stream::Main).is_some() =>
                {
                    let results = final_results(&outcome);
                    for result in final_results(&first) {
                        prop_assert!(results.contains(&result), "{object:?}: {first:?}, then {outcome:?}");
                    }
                }
                (Some(object), Some(outcome @ EntryOutcome::Applied(_)), None) => requests.push((object, entry, outcome)),
                _ => {}
            }
        }
    }
}
