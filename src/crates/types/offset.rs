use std::ops::{Add, AddAssign, Sub};

use milepost_raft::id_type;

id_type! {
    /// The position of a record in its partition.
    Offset(i64)
}

id_type! {
    /// Kafka's leader epoch: `epoch_base` of the partition plus the Raft term of its shard. Metadata responses add the
    /// changes of serving brokers (`metadata/state/leader_changes.rs`).
    LeaderEpoch(i32)
}

impl LeaderEpoch {
    /// The leader epoch in a Raft term, if `self` is the partition's `epoch_base`.
    pub fn in_term(self, term: u64) -> LeaderEpoch {
        self.plus(i32::try_from(term).unwrap_or(i32::MAX))
    }

    /// Saturates, because clients send any number.
    pub fn plus(self, epochs: i32) -> LeaderEpoch {
        LeaderEpoch(self.0.saturating_add(epochs))
    }
}

impl Offset {
    pub const MIN: Offset = Offset(i64::MIN);
    pub const MAX: Offset = Offset(i64::MAX);
}

impl Add<i64> for Offset {
    type Output = Offset;

    fn add(self, records: i64) -> Offset {
        Offset(self.0 + records)
    }
}

impl AddAssign<i64> for Offset {
    fn add_assign(&mut self, records: i64) {
        self.0 += records;
    }
}

impl Sub<i64> for Offset {
    type Output = Offset;

    fn sub(self, records: i64) -> Offset {
        Offset(self.0 - records)
    }
}

/// The number of records between two offsets.
impl Sub for Offset {
    type Output = i64;

    fn sub(self, start: Offset) -> i64 {
        self.0 - start.0
    }
}

impl From<LeaderEpoch> for i64 {
    fn from(epoch: LeaderEpoch) -> i64 {
        epoch.0.into()
    }
}
