//! The progress of log cleaning in a partition (`cleanup.policy=compact`).

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use crate::{ShardState, entry_kind};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{Offset, Slot, Timestamp};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CleaningProgress {
    /// All records below this offset were cleaned (Kafka: the cleaner's checkpoint).
    pub first_dirty: Offset,
    /// A pass after this time can remove tombstones or transaction markers.
    pub next_delete_horizon: Option<Timestamp>,
}

/// Written at the end of a pass, after all of its extents were published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompleteCleaning {
    /// The term of the leader that ran the pass. In any other term the entry has no effect.
    pub term: u64,
    pub slot: Slot,
    pub progress: CleaningProgress,
}

impl CompleteCleaning {
    pub(super) fn put(&self, out: &mut BytesMut) {
        entry_kind::put(out, entry_kind::COMPLETE_CLEANING);
        varint::put(out, self.term);
        varint::put(out, self.slot.into());
        varint::put_signed(out, self.progress.first_dirty.0);
        out.put_u8(self.progress.next_delete_horizon.is_some().into());
        varint::put_signed(out, self.progress.next_delete_horizon.unwrap_or_default());
    }

    pub(super) fn read(r: &mut VarintReader) -> Result<CompleteCleaning, MalformedBytes> {
        let (term, slot, first_dirty) = (r.u64()?, Slot(r.int()?), Offset(r.signed()?));
        let (has_horizon, horizon) = (r.byte()? != 0, r.signed()?);
        let progress = CleaningProgress { first_dirty, next_delete_horizon: has_horizon.then_some(horizon) };
        Ok(CompleteCleaning { term, slot, progress })
    }
}

impl ShardState {
    pub(super) fn complete_cleaning(&mut self, entry: CompleteCleaning) {
        let Some(partition) = self.partition_mut(entry.slot) else { return };
        let CleaningProgress { first_dirty, .. } = entry.progress;
        if first_dirty >= partition.cleaning.first_dirty && first_dirty <= partition.last_stable_offset() {
            partition.cleaning = entry.progress;
        }
    }
}
