//! Streams keep storage classes from waiting for each other. The attempt of an object id says which one it belongs to.

use serde::{Deserialize, Serialize};

use crate::{BrokerEpoch, BrokerId, ObjectId, ObjectKind, StorageClass};

/// Each stream has this many attempts. Those of a segment number its chunks.
const ATTEMPTS: u16 = 4096;

/// Write-ahead objects of one broker that are committed in order. All streams share the broker's sequences.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stream {
    /// The only one at format level 1.
    Main,
    /// Zonal objects of a broker that also has a regional bucket.
    Zonal,
    Journal,
}

impl Stream {
    pub const ALL: [Stream; 3] = [Stream::Main, Stream::Zonal, Stream::Journal];
    pub const CHUNKS_MAX: u16 = ATTEMPTS;

    pub fn lowest_attempt(self) -> u16 {
        self as u16 * ATTEMPTS
    }

    pub fn positions_per_sequence(self) -> u64 {
        if self == Stream::Journal { ATTEMPTS.into() } else { 1 }
    }
}

impl ObjectId {
    pub fn segment(broker: BrokerId, epoch: BrokerEpoch, sequence: u64) -> ObjectId {
        ObjectId { broker, epoch, sequence, attempt: Stream::Journal.lowest_attempt(), ..ObjectId::default() }
    }

    pub fn stream(&self) -> Stream {
        match (self.kind, self.class, self.attempt / ATTEMPTS) {
            (ObjectKind::WriteAhead, StorageClass::Zonal, 1) => Stream::Zonal,
            (ObjectKind::WriteAhead, StorageClass::Regional, 2) => Stream::Journal,
            _ => Stream::Main,
        }
    }

    /// The first attempt of a write-ahead object of a mirror. It is in no stream.
    pub const COPIES_ATTEMPT: u16 = 3 * ATTEMPTS;

    /// Whether a mirror has written the object. Its batches have their final headers.
    pub fn has_copies(&self) -> bool {
        self.kind == ObjectKind::WriteAhead && self.attempt >= ObjectId::COPIES_ATTEMPT
    }

    pub fn is_segment(&self) -> bool {
        self.stream() == Stream::Journal
    }

    /// The id under which a chunk of this segment is committed.
    pub fn chunk(&self, number: u16) -> ObjectId {
        debug_assert!(self.is_segment() && number < Stream::CHUNKS_MAX);
        ObjectId { attempt: Stream::Journal.lowest_attempt() + number, ..*self }
    }

    /// The object that has the bytes, and that pointers name: for a chunk, its segment.
    pub fn stored(&self) -> ObjectId {
        if self.is_segment() { self.chunk(0) } else { *self }
    }

    /// Orders the commits of a stream. Outside the journal it is the sequence.
    pub fn position(&self) -> u64 {
        let positions = self.stream().positions_per_sequence();
        self.sequence.wrapping_mul(positions) + u64::from(self.attempt) % positions
    }
}
