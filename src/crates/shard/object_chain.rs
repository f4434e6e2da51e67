use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::commit_result::CommitResult;
use milepost_types::{BrokerEpoch, ObjectId, Stream};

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
    exceptions: Exceptions,
    /// The chains of the streams other than [`Stream::Main`] in this epoch. They count positions in place of sequences.
    /// Not in snapshots of the first level.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    others: BTreeMap<Stream, OtherChain>,
}

type Exceptions = BTreeMap<(u64, u32), CommitResult>;
type OtherChain = (u64, Exceptions);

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

/// The results of this many positions are kept.
fn remembered(object: ObjectId) -> u64 {
    OBJECTS_REMEMBERED_MAX * object.stream().positions_per_sequence()
}

impl ObjectChain {
    pub(super) fn last_position(&self, stream: Stream) -> u64 {
        if stream == Stream::Main { self.last_sequence } else { self.others.get(&stream).map_or(0, |(last, _)| *last) }
    }

    fn stream_mut(&mut self, stream: Stream) -> (&mut u64, &mut Exceptions) {
        if stream == Stream::Main {
            return (&mut self.last_sequence, &mut self.exceptions);
        }
        let (last, exceptions) = self.others.entry(stream).or_default();
        (last, exceptions)
    }

    pub(super) fn position_of(&self, object: ObjectId, previous_sequence: u64) -> ChainPosition {
        if object.epoch < self.epoch {
            return ChainPosition::Fenced;
        }
        let last_sequence = if object.epoch > self.epoch { 0 } else { self.last_position(object.stream()) };
        if object.position() <= last_sequence {
            ChainPosition::AlreadyApplied
        } else if previous_sequence == last_sequence {
            ChainPosition::Next
        } else {
            ChainPosition::Gap { last_sequence }
        }
    }

    pub(super) fn record_object(&mut self, object: ObjectId, results: &[CommitResult]) {
        if object.epoch > self.epoch {
            *self = ObjectChain { epoch: object.epoch, ..ObjectChain::default() };
        }
        let (last, exceptions) = self.stream_mut(object.stream());
        *last = object.position();
        *exceptions = exceptions.split_off(&(last.saturating_sub(remembered(object)), 0));
        for (batch_index, result) in (0..).zip(results) {
            if matches!(result, CommitResult::Duplicate { .. } | CommitResult::Rejected(_)) {
                exceptions.insert((*last, batch_index), *result);
            }
        }
    }

    /// Records the result of a batch that was held when its object was applied.
    pub(super) fn record_late_result(&mut self, object: ObjectId, batch_index: u32, result: CommitResult) {
        let is_remembered = object.position().saturating_add(remembered(object)) >= self.last_position(object.stream());
        if object.epoch == self.epoch && is_remembered && !matches!(result, CommitResult::Appended { .. }) {
            self.stream_mut(object.stream()).1.insert((object.position(), batch_index), result);
        }
    }

    /// `None` for an object of another epoch, where the same sequence is a different object.
    pub(super) fn exception(&self, object: ObjectId, batch_index: u32) -> Option<CommitResult> {
        if object.epoch != self.epoch {
            return None;
        }
        let exceptions =
            if object.stream() == Stream::Main { &self.exceptions } else { &self.others.get(&object.stream())?.1 };
        exceptions.get(&(object.position(), batch_index)).copied()
    }
}
