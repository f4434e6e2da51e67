//! The progress of erasure in a shard. It is replicated, so that a new leader continues a pass and does not repeat it.

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use crate::entry_kind;
use crate::pointer::packed_object;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId, Slot, Timestamp};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureProgress {
    /// The start of the latest pass that has ended without a failure. Before the first one, the start of the first interval.
    pub erased_before: Timestamp,
    /// The start of the latest pass.
    pub started: Timestamp,
    /// Whether that pass has skipped a partition or an object.
    pub has_failed: bool,
    pub position: ErasurePosition,
}

/// The next work of a pass. The variants are in its order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErasurePosition {
    WriteAhead,
    Partition(Slot),
    Object(#[serde(with = "packed_object")] ObjectId),
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AdvanceErasure {
    /// The term of the leader that did the work. In any other term the entry has no effect.
    pub term: u64,
    pub progress: ErasureProgress,
}

impl AdvanceErasure {
    pub(super) fn put(&self, out: &mut BytesMut) {
        entry_kind::put(out, entry_kind::ADVANCE_ERASURE);
        varint::put(out, self.term);
        varint::put_signed(out, self.progress.erased_before);
        varint::put_signed(out, self.progress.started);
        out.put_u8(self.progress.has_failed.into());
        match self.progress.position {
            ErasurePosition::WriteAhead => out.put_u8(0),
            ErasurePosition::Partition(slot) => {
                out.put_u8(1);
                varint::put(out, slot.into());
            }
            ErasurePosition::Object(object) => {
                let (broker, epoch, sequence, attempt) = object.to_packed();
                out.put_u8(2);
                varint::put_signed(out, broker.into());
                [epoch.0, sequence, attempt.into()].into_iter().for_each(|number| varint::put(out, number));
            }
            ErasurePosition::End => out.put_u8(3),
        }
    }

    pub(super) fn read(r: &mut VarintReader) -> Result<AdvanceErasure, MalformedBytes> {
        let (term, erased_before, started, has_failed) = (r.u64()?, r.signed()?, r.signed()?, r.byte()? != 0);
        let position = match r.byte()? {
            0 => ErasurePosition::WriteAhead,
            1 => ErasurePosition::Partition(Slot(r.int()?)),
            2 => {
                let packed = (BrokerId(r.signed_int()?), BrokerEpoch(r.u64()?), r.u64()?, r.int()?);
                ErasurePosition::Object(ObjectId::from_packed(packed))
            }
            3 => ErasurePosition::End,
            _ => return Err(MalformedBytes),
        };
        Ok(AdvanceErasure { term, progress: ErasureProgress { erased_before, started, has_failed, position } })
    }
}
