//! The log entries of three brokers that write to all partitions of a shard.

use milepost_shard::entry::encode_append_entry;
use milepost_shard::{BatchMetadata, CreatePartitions, ObjectAppend, PartitionBatches, ShardEntry, ShardState};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId, Slot, TopicId};

pub const BROKERS: u64 = 3;
pub const PARTITIONS_PER_OBJECT: u32 = 100;
pub const NOW: i64 = 1_790_000_000_000;
pub const TERM: u64 = 7;

/// Partitions of one topic.
pub const TOPIC_PARTITIONS: u32 = 100;

pub fn topic(number: u32) -> TopicId {
    TopicId::from_bytes(u128::from(number).to_be_bytes())
}

pub fn new_state(partitions: u32) -> ShardState {
    let mut state = ShardState::default();
    for number in 0..partitions / TOPIC_PARTITIONS {
        let create = CreatePartitions {
            topic: topic(number),
            partitions: (0..TOPIC_PARTITIONS as i32).collect(),
            ..CreatePartitions::default()
        };
        state.apply(TERM, &ShardEntry::CreatePartitions(create).encode()).expect("valid entry");
    }
    state
}

/// Applies the entry of object `number`, with a batch for each of 100 partitions. Consecutive objects are from different
/// brokers and go to different partitions. Returns the object and its length.
pub fn append(state: &mut ShardState, partitions: u32, number: u64, timestamp: i64) -> (ObjectId, u64) {
    let broker = BrokerId((number % BROKERS) as i32);
    let sequence = 1 + number / BROKERS;
    let object = ObjectId { broker, epoch: BrokerEpoch(40 + number % BROKERS), sequence, ..ObjectId::default() };
    let first_slot = (number * u64::from(PARTITIONS_PER_OBJECT)) % u64::from(partitions);
    let batch_len = 3_000 + (number % 97) as u32;
    let part = |index: u32| PartitionBatches {
        slot: Slot(first_slot as u32 + index),
        start: u64::from(index * batch_len),
        batches: vec![BatchMetadata { len: batch_len, offset_count: 3, max_timestamp: timestamp, sequence: None }],
    };
    let append =
        ObjectAppend { object, previous_sequence: sequence - 1, parts: (0..PARTITIONS_PER_OBJECT).map(part).collect() };
    state.apply(TERM, &encode_append_entry(timestamp, &append.encode())).expect("valid entry");
    (object, u64::from(batch_len * PARTITIONS_PER_OBJECT))
}
