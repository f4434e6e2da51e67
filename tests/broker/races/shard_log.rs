//! The log of a shard without brokers, with two replicas whose states must be equal after every entry.

use std::collections::VecDeque;

use milepost_shard::*;
use milepost_types::{BrokerEpoch, BrokerId, ObjectId, Offset, Producer};

pub struct TestShardLog {
    pub term: u64,
    state: ShardState,
    /// A replica that is restored from a snapshot before every entry.
    restored: ShardState,
}

impl TestShardLog {
    /// A shard with one partition in slot 0.
    pub fn new() -> TestShardLog {
        let mut log = TestShardLog { term: 1, state: ShardState::default(), restored: ShardState::default() };
        log.commit(&ShardEntry::CreatePartitions(CreatePartitions {
            partitions: vec![0],
            ..CreatePartitions::default()
        }));
        log
    }

    /// Applies a committed entry and checks all invariants of the state.
    pub fn commit(&mut self, entry: &ShardEntry) -> ApplyEffect {
        let before = self.state.partition_in_slot(Slot(0)).cloned();
        let effect = self.state.apply(self.term, &entry.encode()).unwrap();
        self.restored = ShardState::from_snapshot(&self.restored.to_snapshot()).unwrap();
        assert_eq!(self.restored.apply(self.term, &entry.encode()).unwrap(), effect);
        assert_eq!(self.restored.digest(), self.state.digest());
        assert!(invariants::hold(&self.state));
        if let Some(before) = before {
            assert!(invariants::watermarks_only_grow(&before, self.partition()));
        }
        effect
    }

    pub fn append(&mut self, append: &ObjectAppend) -> EntryOutcome {
        let entry = ShardEntry::Append { append_time: 1000, append: append.clone() };
        self.commit(&entry).outcome.expect("an append has an outcome")
    }

    /// Releases the held batches of a producer, as the leader does after a while.
    pub fn release(&mut self, producer_id: i64, no_predecessor_in_flight: bool) -> ApplyEffect {
        let release = ReleaseHeldBatches { slot: Slot(0), producer_id, no_predecessor_in_flight };
        self.commit(&ShardEntry::ReleaseHeldBatches(release))
    }

    pub fn partition(&self) -> &PartitionState {
        self.state.partition_in_slot(Slot(0)).expect("created first")
    }
}

pub fn object(broker: i32, epoch: u64, sequence: u64) -> ObjectId {
    let broker = BrokerId(broker);
    let epoch = BrokerEpoch(epoch);
    ObjectId { broker, epoch, sequence, attempt: 1, ..ObjectId::default() }
}

/// A batch with one record of an idempotent producer. If there are no other producers, its offset equals its sequence.
pub fn sequenced_batch(producer_id: i64, base_sequence: i32) -> BatchMetadata {
    let producer = Producer { id: producer_id, epoch: 0 };
    let sequence = ProducerSequence { producer, base_sequence, transaction: None };
    BatchMetadata { len: 100, offset_count: 1, max_timestamp: 5, sequence: Some(sequence) }
}

pub fn plain_batch() -> BatchMetadata {
    BatchMetadata { sequence: None, ..sequenced_batch(0, 0) }
}

pub fn append(object: ObjectId, previous_sequence: u64, batches: Vec<BatchMetadata>) -> ObjectAppend {
    ObjectAppend { object, previous_sequence, parts: vec![PartitionBatches { slot: Slot(0), start: 0, batches }] }
}

pub fn appended(base_offset: i64) -> CommitResult {
    CommitResult::Appended { base_offset: Offset(base_offset), append_time: None }
}

pub fn applied(results: &[CommitResult]) -> EntryOutcome {
    EntryOutcome::Applied(results.to_vec())
}

/// Commits the objects of one broker, with one batch each, like a `CommitLane`: all requests are in flight, the
/// responses are processed in order, and after a failure it continues with the first object without a result.
pub struct TestLane {
    broker: i32,
    last_sequence: u64,
    sequence: u64,
    queue: VecDeque<(ObjectId, BatchMetadata)>,
    pub results: Vec<CommitResult>,
}

impl TestLane {
    pub fn new(broker: i32) -> TestLane {
        TestLane { broker, last_sequence: 0, sequence: 0, queue: VecDeque::new(), results: Vec::new() }
    }

    pub fn submit(&mut self, batch: BatchMetadata) {
        self.sequence += 1;
        self.queue.push_back((object(self.broker, 1, self.sequence), batch));
    }

    /// The requests for all objects without a result.
    pub fn requests(&self) -> Vec<ObjectAppend> {
        let mut previous = self.last_sequence;
        let requests = self
            .queue
            .iter()
            .map(|(object, batch)| append(*object, std::mem::replace(&mut previous, object.sequence), vec![*batch]));
        requests.collect()
    }

    /// Processes the outcomes of [`TestLane::requests`]; `None` is a lost response.
    pub fn handle_outcomes(&mut self, outcomes: Vec<Option<EntryOutcome>>) {
        for outcome in outcomes {
            match outcome {
                Some(EntryOutcome::Applied(results)) => {
                    let (object, _) = self.queue.pop_front().expect("a request was sent");
                    self.last_sequence = object.sequence;
                    self.results.extend(results);
                }
                Some(EntryOutcome::ObjectOutOfOrder { last_sequence }) => {
                    self.last_sequence = last_sequence;
                    return;
                }
                Some(other) => panic!("unexpected outcome: {other:?}"),
                None => return,
            }
        }
    }

    /// Sends requests until all objects have their results. No response is lost.
    pub fn finish(&mut self, log: &mut TestShardLog) {
        for _ in 0..100 {
            if self.queue.is_empty() {
                return;
            }
            let outcomes = self.requests().iter().map(|request| Some(log.append(request))).collect();
            self.handle_outcomes(outcomes);
        }
        panic!("the lane is stuck");
    }
}
