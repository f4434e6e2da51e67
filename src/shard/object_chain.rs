use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::commit_result::CommitResult;
use milepost_types::{BrokerEpoch, ObjectId};

/// The results of a broker's latest objects are kept, up to this number. Brokers have fewer objects in flight.
pub const OBJECTS_REMEMBERED_MAX: u64 = 512;

/// The order of one broker's objects in this shard. Each append contains the sequence of the previous object, so
/// objects are applied in order and without gaps. A repeated request gets the results of the first one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectChain {
    pub epoch: BrokerEpoch,
    /// Sequence of the latest object that was applied in this epoch; 0 before the first.
    pub last_sequence: u64,
    /// Duplicates and rejections by (object sequence, batch index). Appended batches are found through their pointers.
    exceptions: BTreeMap<(u64, u32), CommitResult>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChainPosition {
    Next,
    AlreadyApplied,
    /// Objects after `last_sequence` are missing.
    Gap {
        last_sequence: u64,
    },
    /// A newer epoch of the broker has appended.
    Fenced,
}

impl ObjectChain {
    pub(super) fn position_of(&self, object: ObjectId, previous_sequence: u64) -> ChainPosition {
        if object.epoch < self.epoch {
            return ChainPosition::Fenced;
        }
        let last_sequence = if object.epoch > self.epoch { 0 } else { self.last_sequence };
        if object.sequence <= last_sequence {
            ChainPosition::AlreadyApplied
        } else if previous_sequence == last_sequence {
            ChainPosition::Next
        } else {
            ChainPosition::Gap { last_sequence }
        }
    }

    pub(super) fn record_object(&mut self, object: ObjectId, results: &[CommitResult]) {
        if object.epoch > self.epoch {
            self.epoch = object.epoch;
            self.exceptions.clear();
        }
        self.last_sequence = object.sequence;
        let oldest = self.last_sequence.saturating_sub(OBJECTS_REMEMBERED_MAX);
        self.exceptions = self.exceptions.split_off(&(oldest, 0));
        for (batch_index, result) in (0..).zip(results) {
            if matches!(result, CommitResult::Duplicate { .. } | CommitResult::Rejected(_)) {
                self.exceptions.insert((object.sequence, batch_index), *result);
            }
        }
    }

    /// Records the result of a batch that was held when its object was applied.
    pub(super) fn record_late_result(&mut self, object: ObjectId, batch_index: u32, result: CommitResult) {
        let is_remembered = object.sequence.saturating_add(OBJECTS_REMEMBERED_MAX) >= self.last_sequence;
        if object.epoch == self.epoch && is_remembered && !matches!(result, CommitResult::Appended { .. }) {
            self.exceptions.insert((object.sequence, batch_index), result);
        }
    }

    /// `None` for an object of another epoch, where the same sequence is a different object.
    pub(super) fn exception(&self, object: ObjectId, batch_index: u32) -> Option<CommitResult> {
        if object.epoch != self.epoch {
            return None;
        }
        self.exceptions.get(&(object.sequence, batch_index)).copied()
    }
}
