use serde::{Deserialize, Serialize};

use milepost_types::{ByteRange, LeaderEpoch, ObjectId, Offset, Producer, Timestamp};

/// Where the record batches of a range of offsets are stored. Raft replicates these pointers, never the records.
///
/// ```text
/// offsets   [base_offset, last_offset]      one or more record batches, back to back
/// bytes     object[start .. start + len)
/// ```
/// Log cleaning may leave gaps in the range of offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchPointer {
    pub base_offset: Offset,
    pub last_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    #[serde(with = "packed_object")]
    pub object: ObjectId,
    pub start: u64,
    pub len: u64,
    /// Largest record timestamp in the range.
    pub max_timestamp: Timestamp,
    /// The timestamp of all records, if the topic uses `message.timestamp.type=LogAppendTime`.
    pub append_time: Option<Timestamp>,
    /// Set for a transaction marker. Its control batch is not stored but built when it is read; `object` and `start`
    /// are zero.
    pub control: Option<TxnEndMarker>,
    /// 0 for write-ahead objects. Object compaction writes level 1 from them, and each next level from the one before.
    /// The batches of compacted objects have their final headers.
    pub level: u8,
}

/// A transaction marker in a partition (Kafka: a control batch with an `EndTransactionMarker`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnEndMarker {
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub commit: bool,
    pub coordinator_epoch: LeaderEpoch,
}

/// Size of the control batch that is built from a [`TxnEndMarker`].
pub const CONTROL_BATCH_BYTES: u32 = 78;

impl TxnEndMarker {
    pub fn producer(&self) -> Producer {
        Producer { id: self.producer_id, epoch: self.producer_epoch }
    }
}

impl BatchPointer {
    /// Bytes in the object store: none for a transaction marker.
    pub fn stored_bytes(&self) -> u64 {
        if self.control.is_some() { 0 } else { self.len }
    }

    /// Whether the stored batches have their offsets, leader epochs and append times. Otherwise the pointer has them.
    pub fn has_final_headers(&self) -> bool {
        self.level > 0 || self.object.has_copies()
    }

    pub fn byte_range(&self) -> ByteRange {
        ByteRange::new(self.start, self.len)
    }
}

/// Encodes an object id as four numbers.
pub(crate) mod packed_object {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use milepost_types::ObjectId;

    pub fn serialize<S: Serializer>(id: &ObjectId, s: S) -> Result<S::Ok, S::Error> {
        id.to_packed().serialize(s)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<ObjectId, D::Error> {
        Deserialize::deserialize(d).map(ObjectId::from_packed)
    }
}
