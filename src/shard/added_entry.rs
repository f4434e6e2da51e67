//! The log entries from format level 3 on. [`ShardEntry`](crate::ShardEntry) is released, and cannot gain variants.

use bytes::{Bytes, BytesMut};
use milepost_types::varint::{self, VarintReader};
use milepost_types::{Slot, Timestamp};
use serde::Serialize;

use crate::{ShardState, entry_kind};

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
#[non_exhaustive]
pub enum AddedEntry {
    /// The append time of a partition never decreases, so one wrong clock would keep it in the future. This sets all later
    /// ones back to `time`. Records keep theirs.
    LimitAppendTimes { time: Timestamp },
}

impl AddedEntry {
    pub fn name(&self) -> &'static str {
        match self {
            AddedEntry::LimitAppendTimes { .. } => "limit_append_times",
        }
    }

    pub fn encode(&self) -> Bytes {
        let AddedEntry::LimitAppendTimes { time } = self;
        let mut out = BytesMut::new();
        entry_kind::put(&mut out, entry_kind::LIMIT_APPEND_TIMES);
        varint::put_signed(&mut out, *time);
        out.freeze()
    }

    /// `None` for other kinds. Also for malformed bytes, which `ShardEntry::decode` then refuses.
    pub fn decode(bytes: &[u8]) -> Option<AddedEntry> {
        let [entry_kind::LIMIT_APPEND_TIMES, 1, fields @ ..] = bytes else { return None };
        let mut r = VarintReader::new(fields);
        let entry = AddedEntry::LimitAppendTimes { time: r.signed().ok()? };
        r.finish().ok().map(|()| entry)
    }

    pub(crate) fn apply(self, state: &mut ShardState) {
        let AddedEntry::LimitAppendTimes { time } = self;
        let ahead = state.partitions().filter(|partition| partition.last_append_time > time);
        for slot in ahead.map(|partition| partition.slot).collect::<Vec<Slot>>() {
            state.partition_mut(slot).expect("the slot of a partition").last_append_time = time;
        }
    }
}

impl ShardState {
    #[doc(hidden)]
    pub fn has_append_time_after(&self, time: Timestamp) -> bool {
        self.partitions().any(|partition| partition.last_append_time > time)
    }
}

#[cfg(test)]
mod tests {
    use milepost_test_support::golden;
    use milepost_types::{BrokerEpoch, FormatLevel, ObjectId};

    use super::*;
    use crate::{BatchMetadata, CreatePartitions, ObjectAppend, PartitionBatches, ShardEntry};

    const LIMIT: AddedEntry = AddedEntry::LimitAppendTimes { time: 20 };

    #[test]
    fn the_entry_keeps_its_bytes_and_a_malformed_one_stops_the_replica() {
        let bytes = LIMIT.encode();
        golden::check("shard/limit_append_times", &bytes);
        assert_eq!(AddedEntry::decode(&bytes), Some(LIMIT));
        for malformed in [&bytes[..2], &[&bytes[..], &[0]].concat()] {
            assert!(ShardState::default().apply(1, malformed).is_err());
        }
    }

    #[test]
    fn append_times_return_from_the_future() {
        let append = |sequence, append_time| {
            let object = ObjectId { epoch: BrokerEpoch(1), sequence, ..ObjectId::default() };
            let batches = vec![BatchMetadata { len: 100, offset_count: 1, max_timestamp: 0, sequence: None }];
            let parts = vec![PartitionBatches { slot: Slot(0), start: 0, batches }];
            let append = ObjectAppend { object, previous_sequence: sequence - 1, parts };
            ShardEntry::Append { append_time, append }.encode()
        };
        let create = CreatePartitions { partitions: vec![0], log_append_time: true, ..CreatePartitions::default() };
        let create = ShardEntry::CreatePartitions(create).encode();
        let mut state = ShardState::default();
        for entry in [create, append(1, 900), append(2, 10), LIMIT.encode(), append(3, 15), append(4, 30)] {
            state.apply(1, &entry).unwrap();
        }
        let state = ShardState::from_snapshot(&state.to_snapshot()).unwrap();
        let times = state.partition_in_slot(Slot(0)).unwrap().pointers.iter().map(|pointer| pointer.max_timestamp);
        assert_eq!(Vec::from_iter(times), [900, 900, 20, 30]);
        assert_eq!(state.format_level(), FormatLevel::THIRD);
    }
}
