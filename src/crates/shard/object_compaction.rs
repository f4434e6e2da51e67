//! Replacing batch pointers after object compaction or log cleaning.

use bytes::{BufMut, BytesMut};
use crc_fast::CrcAlgorithm;

use crate::commit_result::EntryOutcome;
use crate::partition::PartitionState;
use crate::pointer::BatchPointer;
use crate::{ApplyEffect, ShardState, entry_kind};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{BrokerEpoch, BrokerId, ByteRange, LeaderEpoch, ObjectId, Offset, Slot};

/// Replaces pointers of several partitions by one extent each. All extents are in the same compacted object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplacePointers {
    /// The term of the leader that planned the job. In any other term the entry has no effect, so a former leader cannot
    /// publish an object that the current leader does not know.
    pub term: u64,
    pub object: ObjectId,
    /// See [`BatchPointer::level`]. At least 1.
    pub level: u8,
    pub extents: Vec<Extent>,
}

/// The bytes of one partition in a compacted object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    pub slot: Slot,
    /// The replaced pointers must cover exactly the offsets from here to `last_offset`.
    pub base_offset: Offset,
    pub last_offset: Offset,
    /// See [`checksum`]. Without it, a merge that was planned before log cleaning could restore the removed records.
    pub replaced_crc32c: u32,
    pub start: u64,
    pub len: u64,
}

impl ReplacePointers {
    pub(super) fn put(&self, out: &mut BytesMut) {
        entry_kind::put(out, entry_kind::REPLACE_POINTERS);
        let (broker, epoch, sequence, attempt) = self.object.to_packed();
        varint::put(out, self.term);
        varint::put_signed(out, broker.into());
        varint::put(out, epoch.0);
        varint::put(out, sequence);
        varint::put(out, attempt.into());
        out.put_u8(self.level);
        varint::put(out, self.extents.len() as u64);
        for extent in &self.extents {
            varint::put(out, extent.slot.into());
            varint::put_signed(out, extent.base_offset.0);
            varint::put_signed(out, extent.last_offset.0.wrapping_sub(extent.base_offset.0));
            out.put_u32_le(extent.replaced_crc32c);
            varint::put(out, extent.start);
            varint::put(out, extent.len);
        }
    }

    pub(super) fn read(r: &mut VarintReader) -> Result<ReplacePointers, MalformedBytes> {
        let term = r.u64()?;
        let object = ObjectId::from_packed((BrokerId(r.signed_int()?), BrokerEpoch(r.u64()?), r.u64()?, r.int()?));
        let level = r.byte()?;
        let extents = (0..r.count(9)?).map(|_| {
            let slot = Slot(r.int()?);
            let base_offset = r.signed()?;
            let last_offset = Offset(base_offset.wrapping_add(r.signed()?));
            let replaced_crc32c = u32::from_le_bytes(r.array()?);
            let base_offset = Offset(base_offset);
            Ok(Extent { slot, base_offset, last_offset, replaced_crc32c, start: r.u64()?, len: r.u64()? })
        });
        Ok(ReplacePointers { term, object, level, extents: extents.collect::<Result<_, MalformedBytes>>()? })
    }
}

impl ShardState {
    pub(super) fn replace_pointers(&mut self, entry: &ReplacePointers, effect: &mut ApplyEffect) {
        let replace = |extent: &Extent| {
            let Some(partition) = self.partition_in_slot(extent.slot) else { return false };
            // Replaced in a copy, because most of the state stays shared if the pointers have changed.
            let mut pointers = partition.pointers.clone();
            let is_replaced = extent.last_offset < partition.first_unstable_offset()
                && pointers.replace(extent.pointer(entry), |replaced| {
                    checksum(replaced) == extent.replaced_crc32c
                        && replaced.iter().all(|pointer| self.is_settled(pointer))
                });
            if is_replaced {
                let partition = self.partition_mut(extent.slot).expect("found above");
                // Readers find the aborted transactions of an extent in its index.
                if partition.transactions.has_aborted() {
                    let first_write_ahead = pointers.from_write_ahead().next();
                    let extents_end = first_write_ahead.map_or(partition.high_watermark, |pointer| pointer.base_offset);
                    partition.transactions.drop_below(extents_end);
                }
                partition.pointers = pointers;
            }
            is_replaced
        };
        effect.outcome = Some(EntryOutcome::PointersReplaced(entry.extents.iter().map(replace).collect()));
    }
}

/// The checksum of the locations in the object store that pointers refer to.
pub(super) fn checksum(pointers: &[BatchPointer]) -> u32 {
    let mut locations = Vec::with_capacity(pointers.len() * 16);
    for pointer in pointers {
        let (broker, epoch, sequence, attempt) = pointer.object.to_packed();
        for number in [broker.0 as u64, epoch.0, sequence, attempt.into(), pointer.start] {
            varint::put(&mut locations, number);
        }
    }
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, &locations) as u32
}

impl Extent {
    /// An extent that replaces adjacent pointers of a partition.
    ///
    /// # Panics
    /// If there are no pointers.
    pub fn replacing(slot: Slot, pointers: &[BatchPointer], range: ByteRange) -> Extent {
        Extent {
            slot,
            base_offset: pointers[0].base_offset,
            last_offset: pointers[pointers.len() - 1].last_offset,
            replaced_crc32c: checksum(pointers),
            start: range.start,
            len: range.len,
        }
    }

    fn pointer(&self, entry: &ReplacePointers) -> BatchPointer {
        BatchPointer {
            base_offset: self.base_offset,
            last_offset: self.last_offset,
            leader_epoch: LeaderEpoch(0),
            object: entry.object,
            start: self.start,
            len: self.len,
            max_timestamp: 0,
            append_time: None,
            control: None,
            level: entry.level,
        }
    }
}

impl PartitionState {
    /// The pointers that object compaction may replace now, from `start` on: those below the last stable offset.
    pub fn stable_pointers(&self, start: Offset) -> impl Iterator<Item = BatchPointer> + '_ {
        let end = self.first_unstable_offset();
        self.pointers.from_offset(start).take_while(move |pointer| pointer.last_offset < end)
    }
}
