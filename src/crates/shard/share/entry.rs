//! Log entries with the delivery state of share partitions, and their persistent encoding.

use bytes::{BufMut, BytesMut};

use crate::entry_kind;
use crate::share::DeliveryRange;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{Offset, Slot};

/// Updates that are applied together. Each has its own result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharePartitionEntry {
    pub term: u64,
    pub updates: Vec<SharePartitionUpdate>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharePartitionUpdate {
    pub slot: Slot,
    pub group_id: String,
    pub change: SharePartitionChange,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SharePartitionChange {
    /// Starts or restarts delivery at `start_offset`. `state_epoch` must follow the current one.
    Initialize { state_epoch: u64, start_offset: Offset },
    /// Advances the start offset and replaces the delivery state of these ranges, which are ordered and do not overlap.
    Update { state_epoch: u64, start_offset: Offset, ranges: Vec<DeliveryRange> },
    /// Deletes the delivery state of the group for this partition.
    Delete,
}

// The kinds of changes.
const INITIALIZE: u8 = 0;
const UPDATE: u8 = 1;
const DELETE: u8 = 2;

impl SharePartitionEntry {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        entry_kind::put(out, entry_kind::UPDATE_SHARE_PARTITIONS);
        varint::put(out, self.term);
        varint::put(out, self.updates.len() as u64);
        let mut previous_group = "";
        for update in &self.updates {
            varint::put(out, update.slot.into());
            // Most updates of an entry are for the same group: an empty id stands for the previous one.
            let is_same_group = update.group_id == previous_group;
            varint::put_bytes(out, if is_same_group { b"" } else { update.group_id.as_bytes() });
            previous_group = &update.group_id;
            match &update.change {
                SharePartitionChange::Initialize { state_epoch, start_offset } => {
                    out.put_u8(INITIALIZE);
                    varint::put(out, *state_epoch);
                    varint::put_signed(out, start_offset.0);
                }
                SharePartitionChange::Update { state_epoch, start_offset, ranges } => {
                    out.put_u8(UPDATE);
                    varint::put(out, *state_epoch);
                    varint::put_signed(out, start_offset.0);
                    varint::put(out, ranges.len() as u64);
                    let mut end = *start_offset;
                    for range in ranges {
                        varint::put_signed(out, range.first_offset - end);
                        varint::put(out, (range.last_offset - range.first_offset) as u64);
                        varint::put(out, u64::from(range.delivery_count) << 1 | u64::from(range.is_terminal));
                        end = range.last_offset + 1;
                    }
                }
                SharePartitionChange::Delete => out.put_u8(DELETE),
            }
        }
    }

    /// Decodes the bytes after the kind and its version.
    pub(crate) fn read(r: &mut VarintReader) -> Result<SharePartitionEntry, MalformedBytes> {
        let term = r.u64()?;
        let count = r.count(3)?;
        let mut updates: Vec<SharePartitionUpdate> = Vec::with_capacity(count);
        for _ in 0..count {
            let slot = Slot(r.int()?);
            let mut group_id = r.string()?;
            if let Some(previous) = updates.last()
                && group_id.is_empty()
            {
                group_id = previous.group_id.clone();
            }
            let change = match r.byte()? {
                INITIALIZE => {
                    SharePartitionChange::Initialize { state_epoch: r.u64()?, start_offset: Offset(r.signed()?) }
                }
                UPDATE => {
                    let state_epoch = r.u64()?;
                    let start_offset = Offset(r.signed()?);
                    SharePartitionChange::Update { state_epoch, start_offset, ranges: read_ranges(r, start_offset)? }
                }
                DELETE => SharePartitionChange::Delete,
                _ => return Err(MalformedBytes),
            };
            updates.push(SharePartitionUpdate { slot, group_id, change });
        }
        Ok(SharePartitionEntry { term, updates })
    }
}

fn read_ranges(r: &mut VarintReader, start_offset: Offset) -> Result<Vec<DeliveryRange>, MalformedBytes> {
    let count = r.count(3)?;
    let mut end = start_offset.0;
    let mut ranges = Vec::with_capacity(count);
    for _ in 0..count {
        let first_offset = end.checked_add(r.signed()?).filter(|first| *first >= end).ok_or(MalformedBytes)?;
        let last_offset = first_offset.checked_add(r.int()?).ok_or(MalformedBytes)?;
        end = last_offset.checked_add(1).ok_or(MalformedBytes)?;
        let packed = r.u64()?;
        let delivery_count = u16::try_from(packed >> 1).map_err(|_| MalformedBytes)?;
        ranges.push(DeliveryRange {
            first_offset: Offset(first_offset),
            last_offset: Offset(last_offset),
            delivery_count,
            is_terminal: packed & 1 != 0,
        });
    }
    Ok(ranges)
}
