//! Log entries of group coordinators, and their persistent encoding. Each [`GroupChange`] is its own kind of entry.

use bytes::{BufMut, BytesMut};

use crate::group::{
    CommittedOffset, ConsumerGroupChange, PartitionOffsets, ShareGroupChange, StoredClassicGroup, StoredClassicMember,
};
use crate::{by_topic, entry_kind};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{LeaderEpoch, Offset, Partition, Producer, Slot};

/// A change of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupEntry {
    pub slot: Slot,
    /// The Raft term of the coordinator. The entry has no effect in another term, because the state may have been
    /// changed by another coordinator since then.
    pub term: u64,
    /// The time on the shard's clock: [`StoredGroups::clock_ms`](super::StoredGroups::clock_ms) when the coordinator
    /// started, plus the time since then.
    pub clock_ms: u64,
    pub group_id: String,
    pub change: GroupChange,
}

/// Offset commits of several members or groups in one log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetCommitBatch {
    /// As in [`GroupEntry`].
    pub term: u64,
    pub clock_ms: u64,
    pub commits: Vec<GroupOffsetCommit>,
}

/// An offset commit of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupOffsetCommit {
    pub slot: Slot,
    pub group_id: String,
    pub retention_ms: Option<u64>,
    pub offsets: PartitionOffsets,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupChange {
    /// `committed_at_ms`, `retention_ms` and `commit_number` of the offsets are set when the entry is applied.
    CommitOffsets { retention_ms: Option<u64>, offsets: PartitionOffsets },
    /// The offsets become visible when the transaction is committed.
    CommitTransactionalOffsets { producer: Producer, txn_no: u64, offsets: PartitionOffsets },
    /// `saved_at_ms` is set when the entry is applied.
    SaveClassic(StoredClassicGroup),
    /// Changes a consumer group. A group of another kind is converted.
    Consumer(Box<ConsumerGroupChange>),
    /// Changes a share group. A group of another kind is converted.
    Share(Box<ShareGroupChange>),
    /// Deletes the group and all its offsets.
    Delete,
    /// Deletes the offsets of these partitions.
    DeleteOffsets { partitions: Vec<Partition> },
}

impl GroupEntry {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        let kind = match &self.change {
            GroupChange::CommitOffsets { .. } => entry_kind::COMMIT_OFFSETS,
            GroupChange::CommitTransactionalOffsets { .. } => entry_kind::COMMIT_TRANSACTIONAL_OFFSETS,
            GroupChange::SaveClassic(_) => entry_kind::SAVE_CLASSIC_GROUP,
            GroupChange::Consumer(_) => entry_kind::CHANGE_CONSUMER_GROUP,
            GroupChange::Share(_) => entry_kind::CHANGE_SHARE_GROUP,
            GroupChange::Delete => entry_kind::DELETE_GROUP,
            GroupChange::DeleteOffsets { .. } => entry_kind::DELETE_OFFSETS,
        };
        entry_kind::put(out, kind);
        varint::put(out, self.slot.into());
        varint::put(out, self.term);
        varint::put(out, self.clock_ms);
        varint::put_bytes(out, self.group_id.as_bytes());
        match &self.change {
            GroupChange::CommitOffsets { retention_ms, offsets } => put_commit(out, *retention_ms, offsets),
            GroupChange::CommitTransactionalOffsets { producer, txn_no, offsets } => {
                varint::put_signed(out, producer.id);
                varint::put_signed(out, producer.epoch.into());
                varint::put(out, *txn_no);
                put_offsets(out, offsets);
            }
            GroupChange::SaveClassic(classic) => put_classic(out, classic),
            GroupChange::Consumer(change) => change.put(out),
            GroupChange::Share(change) => change.put(out),
            GroupChange::DeleteOffsets { partitions } => {
                by_topic::put(out, partitions, |partition| *partition, |_, _| {});
            }
            GroupChange::Delete => {}
        }
    }

    /// Decodes the bytes after the kind and its version.
    pub(crate) fn read(kind: u8, r: &mut VarintReader) -> Result<GroupEntry, MalformedBytes> {
        let slot = Slot(r.int()?);
        let term = r.u64()?;
        let clock_ms = r.u64()?;
        let group_id = r.string()?;
        let change = match kind {
            entry_kind::COMMIT_OFFSETS => {
                let (retention_ms, offsets) = read_commit(r)?;
                GroupChange::CommitOffsets { retention_ms, offsets }
            }
            entry_kind::COMMIT_TRANSACTIONAL_OFFSETS => {
                let producer = Producer { id: r.signed()?, epoch: r.signed_int()? };
                GroupChange::CommitTransactionalOffsets { producer, txn_no: r.u64()?, offsets: read_offsets(r)? }
            }
            entry_kind::SAVE_CLASSIC_GROUP => GroupChange::SaveClassic(read_classic(r)?),
            entry_kind::CHANGE_CONSUMER_GROUP => GroupChange::Consumer(Box::new(ConsumerGroupChange::read(r)?)),
            entry_kind::CHANGE_SHARE_GROUP => GroupChange::Share(Box::new(ShareGroupChange::read(r)?)),
            entry_kind::DELETE_GROUP => GroupChange::Delete,
            entry_kind::DELETE_OFFSETS => {
                GroupChange::DeleteOffsets { partitions: by_topic::read(r, |_, partition| Ok(partition))? }
            }
            _ => return Err(MalformedBytes),
        };
        Ok(GroupEntry { slot, term, clock_ms, group_id, change })
    }
}

impl OffsetCommitBatch {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        entry_kind::put(out, entry_kind::OFFSET_COMMIT_BATCH);
        varint::put(out, self.term);
        varint::put(out, self.clock_ms);
        varint::put(out, self.commits.len() as u64);
        self.commits.iter().for_each(|commit| commit.put(out));
    }

    /// Decodes the bytes after the kind and its version.
    pub(crate) fn read(r: &mut VarintReader) -> Result<OffsetCommitBatch, MalformedBytes> {
        let term = r.u64()?;
        let clock_ms = r.u64()?;
        let commits = (0..r.count(4)?).map(|_| GroupOffsetCommit::read(r)).collect::<Result<_, _>>()?;
        Ok(OffsetCommitBatch { term, clock_ms, commits })
    }
}

impl GroupOffsetCommit {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        varint::put(out, self.slot.into());
        varint::put_bytes(out, self.group_id.as_bytes());
        put_commit(out, self.retention_ms, &self.offsets);
    }

    pub(crate) fn read(r: &mut VarintReader) -> Result<GroupOffsetCommit, MalformedBytes> {
        let slot = Slot(r.int()?);
        let group_id = r.string()?;
        let (retention_ms, offsets) = read_commit(r)?;
        Ok(GroupOffsetCommit { slot, group_id, retention_ms, offsets })
    }
}

fn put_commit(out: &mut BytesMut, retention_ms: Option<u64>, offsets: &PartitionOffsets) {
    varint::put(out, retention_ms.map_or(0, |ms| ms.saturating_add(1)));
    put_offsets(out, offsets);
}

fn read_commit(r: &mut VarintReader) -> Result<(Option<u64>, PartitionOffsets), MalformedBytes> {
    let retention_ms = r.u64()?.checked_sub(1);
    Ok((retention_ms, read_offsets(r)?))
}

fn put_offsets(out: &mut BytesMut, offsets: &PartitionOffsets) {
    let put_committed = |out: &mut BytesMut, (_, committed): &(Partition, CommittedOffset)| {
        varint::put_signed(out, committed.offset.0);
        varint::put_signed(out, committed.leader_epoch.into());
        varint::put_bytes(out, committed.metadata.as_bytes());
    };
    by_topic::put(out, offsets, |(partition, _)| *partition, put_committed);
}

fn read_offsets(r: &mut VarintReader) -> Result<PartitionOffsets, MalformedBytes> {
    by_topic::read(r, |r, partition| {
        let committed = CommittedOffset {
            offset: Offset(r.signed()?),
            leader_epoch: LeaderEpoch(r.signed_int()?),
            metadata: r.string()?,
            ..CommittedOffset::default()
        };
        Ok((partition, committed))
    })
}

fn put_classic(out: &mut BytesMut, classic: &StoredClassicGroup) {
    varint::put_signed(out, classic.generation.into());
    varint::put_bytes(out, classic.protocol_type.as_bytes());
    put_optional_string(out, classic.protocol_name.as_deref());
    put_optional_string(out, classic.leader.as_deref());
    varint::put(out, classic.members.len() as u64);
    for member in &classic.members {
        varint::put_bytes(out, member.id.as_bytes());
        put_optional_string(out, member.instance_id.as_deref());
        varint::put_bytes(out, member.client_id.as_bytes());
        varint::put_bytes(out, member.client_host.as_bytes());
        varint::put_signed(out, member.rebalance_timeout_ms.into());
        varint::put_signed(out, member.session_timeout_ms.into());
        varint::put_bytes(out, &member.metadata);
        varint::put_bytes(out, &member.assignment);
    }
}

fn read_classic(r: &mut VarintReader) -> Result<StoredClassicGroup, MalformedBytes> {
    let generation = r.signed_int()?;
    let protocol_type = r.string()?;
    let protocol_name = read_optional_string(r)?;
    let leader = read_optional_string(r)?;
    let member = |r: &mut VarintReader| {
        Ok(StoredClassicMember {
            id: r.string()?,
            instance_id: read_optional_string(r)?,
            client_id: r.string()?,
            client_host: r.string()?,
            rebalance_timeout_ms: r.signed_int()?,
            session_timeout_ms: r.signed_int()?,
            metadata: r.bytes()?.to_vec(),
            assignment: r.bytes()?.to_vec(),
        })
    };
    let members = (0..r.count(8)?).map(|_| member(r)).collect::<Result<_, _>>()?;
    Ok(StoredClassicGroup { generation, protocol_type, protocol_name, leader, members, saved_at_ms: 0 })
}

pub(super) fn put_optional_string(out: &mut BytesMut, value: Option<&str>) {
    out.put_u8(value.is_some().into());
    if let Some(value) = value {
        varint::put_bytes(out, value.as_bytes());
    }
}

pub(super) fn read_optional_string(r: &mut VarintReader) -> Result<Option<String>, MalformedBytes> {
    match r.byte()? {
        0 => Ok(None),
        1 => r.string().map(Some),
        _ => Err(MalformedBytes),
    }
}
