use std::ops::Range;

use crate::{BrokerEpoch, BrokerId};

/// Where an object is stored, and how it is replicated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum StorageClass {
    /// One regional bucket, which the object store replicates across zones.
    #[default]
    Regional,
    /// A bucket in each zone. The broker writes a copy to each of them.
    Zonal,
}

impl StorageClass {
    pub const ALL: [StorageClass; 2] = [StorageClass::Regional, StorageClass::Zonal];

    /// The name in topic configs and settings.
    pub fn name(self) -> &'static str {
        match self {
            StorageClass::Regional => "regional",
            StorageClass::Zonal => "zonal",
        }
    }

    pub fn from_name(name: &str) -> Option<StorageClass> {
        StorageClass::ALL.into_iter().find(|class| class.name() == name)
    }
}

/// What an object is written for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ObjectKind {
    /// Batches of many partitions, in the order of their arrival.
    #[default]
    WriteAhead,
    /// Written by object compaction or log cleaning from other objects.
    Compacted,
}

/// The largest attempt number of an object.
pub const ATTEMPT_MAX: u16 = 0x3fff;

/// The highest bits of a packed attempt: the storage class and the kind of the object.
const ZONAL: u16 = 0x8000;
const COMPACTED: u16 = 0x4000;

/// The id of an object with record batches. It is never reused: the epoch is new at each start of a broker, the
/// sequence counts the objects of one kind in the epoch, and each repeated PUT is a new attempt. The default value
/// stands for no object.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ObjectId {
    pub broker: BrokerId,
    pub epoch: BrokerEpoch,
    pub sequence: u64,
    /// At most [`ATTEMPT_MAX`].
    pub attempt: u16,
    pub class: StorageClass,
    pub kind: ObjectKind,
}

impl ObjectId {
    /// The persistent encoding in pointers: broker, epoch, sequence, and the attempt with storage class and kind in its
    /// highest bits. So they take no extra bytes for regional write-ahead objects.
    pub fn to_packed(&self) -> (BrokerId, BrokerEpoch, u64, u16) {
        debug_assert!(self.attempt <= ATTEMPT_MAX, "{self:?}");
        let class = if self.class == StorageClass::Zonal { ZONAL } else { 0 };
        let kind = if self.kind == ObjectKind::Compacted { COMPACTED } else { 0 };
        (self.broker, self.epoch, self.sequence, self.attempt | class | kind)
    }

    pub fn from_packed((broker, epoch, sequence, attempt): (BrokerId, BrokerEpoch, u64, u16)) -> ObjectId {
        let class = if attempt & ZONAL == 0 { StorageClass::Regional } else { StorageClass::Zonal };
        let kind = if attempt & COMPACTED == 0 { ObjectKind::WriteAhead } else { ObjectKind::Compacted };
        ObjectId { broker, epoch, sequence, attempt: attempt & ATTEMPT_MAX, class, kind }
    }
}

/// Bytes `[start, start + len)` of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ByteRange {
    pub start: u64,
    pub len: u64,
}

impl ByteRange {
    pub fn new(start: u64, len: u64) -> Self {
        ByteRange { start, len }
    }

    /// The first byte after the range. Saturates, as the range may come from untrusted input.
    pub fn end(&self) -> u64 {
        self.start.saturating_add(self.len)
    }

    pub fn contains(&self, other: &ByteRange) -> bool {
        self.start <= other.start && other.end() <= self.end()
    }
}

impl From<Range<u64>> for ByteRange {
    fn from(range: Range<u64>) -> Self {
        ByteRange::new(range.start, range.end.saturating_sub(range.start))
    }
}
