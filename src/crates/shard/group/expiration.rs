//! The log entry that removes expired offsets and unused groups, and its persistent encoding.

use bytes::{BufMut, BytesMut};

use crate::{by_topic, entry_kind};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{Partition, Slot};

/// The expired offsets of many groups, in one log entry. Ordered by slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupExpirationBatch {
    /// As in [`GroupEntry`](super::GroupEntry).
    pub term: u64,
    pub clock_ms: u64,
    pub groups: Vec<GroupExpiration>,
}

/// The expired offsets of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupExpiration {
    pub slot: Slot,
    pub group_id: String,
    /// The partitions with expired offsets, sorted. An offset is kept if it was committed after `until_ms`, or if an
    /// open transaction commits another one for the partition.
    pub partitions: Vec<Partition>,
    pub until_ms: u64,
    /// Also removes the group if it has neither members nor offsets afterwards.
    pub removes_group: bool,
}

impl GroupExpirationBatch {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        entry_kind::put(out, entry_kind::EXPIRE_GROUPS);
        varint::put(out, self.term);
        varint::put(out, self.clock_ms);
        varint::put(out, self.groups.len() as u64);
        for group in &self.groups {
            varint::put(out, group.slot.into());
            varint::put_bytes(out, group.group_id.as_bytes());
            varint::put(out, group.until_ms);
            out.put_u8(group.removes_group.into());
            by_topic::put(out, &group.partitions, |partition| *partition, |_, _| {});
        }
    }

    /// Decodes the bytes after the kind and its version.
    pub(crate) fn read(r: &mut VarintReader) -> Result<GroupExpirationBatch, MalformedBytes> {
        let term = r.u64()?;
        let clock_ms = r.u64()?;
        let group = |r: &mut VarintReader| {
            Ok(GroupExpiration {
                slot: Slot(r.int()?),
                group_id: r.string()?,
                until_ms: r.u64()?,
                removes_group: r.byte()? != 0,
                partitions: by_topic::read(r, |_, partition| Ok(partition))?,
            })
        };
        let groups = (0..r.count(5)?).map(|_| group(r)).collect::<Result<_, _>>()?;
        Ok(GroupExpirationBatch { term, clock_ms, groups })
    }
}
