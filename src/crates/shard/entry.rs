//! The entries of a shard's Raft log, and their persistent encoding: one byte for the kind (`entry_kind.rs`), one for
//! its version, then varints or a MessagePack tuple. A replica stops at a kind or version that its build does not support: if it skipped the
//! entry, replicas would diverge.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;

use crate::cleaning::CompleteCleaning;
use crate::entry_kind;
use crate::erasure::AdvanceErasure;
use crate::group::streams::StreamsChange;
use crate::group::{GroupEntry, GroupExpirationBatch, OffsetCommitBatch};
use crate::mirror_entry::MirrorEntry;
use crate::object_append::ObjectAppend;
use crate::object_compaction::ReplacePointers;
use crate::share::{DeadRange, SharePartitionEntry};
use crate::transaction::TransactionEntry;
use crate::txn_markers::WriteTxnMarkers;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{
    BrokerEpoch, BrokerId, FormatLevel, LeaderEpoch, Offset, Partition, Slot, Stream, Timestamp, TopicId,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShardEntry {
    CreatePartitions(CreatePartitions),
    Append {
        append_time: Timestamp,
        append: ObjectAppend,
    },
    ReleaseHeldBatches(ReleaseHeldBatches),
    DeleteTopic {
        topic: TopicId,
    },
    /// Advances the settled watermarks of brokers.
    FenceBrokers(Vec<BrokerFence>),
    /// Removes the producers that have been idle since `before` from the partitions in these slots.
    ExpireProducers {
        before: Timestamp,
        slots: Vec<Slot>,
    },
    /// With `true`, partitions reject the batches of producers that they have no state of, until the next such entry.
    RejectNewProducers(bool),
    /// Advances the log start offsets of partitions, which deletes the records below them.
    AdvanceLogStart {
        log_start_offsets: Vec<(Slot, Offset)>,
    },
    ReplacePointers(ReplacePointers),
    CompleteCleaning(CompleteCleaning),
    WriteTxnMarkers(WriteTxnMarkers),
    Group(GroupEntry),
    OffsetCommits(OffsetCommitBatch),
    ExpireGroups(GroupExpirationBatch),
    /// Changes `message.timestamp.type` of a topic. Has no effect if a change with a higher revision was applied: a
    /// late entry of an old controller must not undo it.
    SetTimestampType {
        topic: TopicId,
        log_append_time: bool,
        revision: u64,
    },
    Transaction(TransactionEntry),
    /// Changes of many transactional ids, all written by one coordinator. Those for another revision have no effect.
    Transactions(Vec<TransactionEntry>),
    SharePartitions(SharePartitionEntry),
    /// Advances the shard's clock if the coordinators of groups and transactions had no other entry to write.
    AdvanceClock {
        term: u64,
        clock_ms: u64,
    },
    AdvanceErasure(AdvanceErasure),
    /// Raises the leader epochs of an undeleted topic above those that its name had meanwhile.
    RaiseEpochBase {
        topic: TopicId,
        epoch_base: LeaderEpoch,
    },
    Mirror(MirrorEntry),
    /// The append time of a partition never decreases, so one wrong clock would keep it in the future. This sets all later
    /// ones back to `time`. Records keep theirs.
    LimitAppendTimes {
        time: Timestamp,
    },
    /// Fenced by the coordinator's term, like a [`GroupEntry`].
    ChangeStreamsGroup {
        slot: Slot,
        term: u64,
        group: String,
        change: StreamsChange,
    },
    /// For partitions of `__consumer_offsets`: the names of all topics whose committed offsets appear as records.
    NameTopics {
        slots: Vec<(Slot, BTreeMap<TopicId, String>)>,
    },
    /// Updates share partitions, with the dead letters of each update. So no record ends without its letter.
    AddDeadLetters {
        entry: SharePartitionEntry,
        letters: Vec<Vec<DeadRange>>,
    },
    /// Starts these share groups at offset 0 in partitions that were added to a topic, unless they have state there.
    StartShareGroups {
        topic: TopicId,
        partitions: Vec<i32>,
        groups: Vec<String>,
    },
    /// The wall clock showed `time` when the clock of this term's group coordinator showed `clock_ms`.
    SetWallTime {
        term: u64,
        clock_ms: u64,
        time: Timestamp,
    },
    /// The dead letter topic has these ranges of offsets.
    RemoveDeadLetters {
        slot: Slot,
        group: String,
        written: Vec<(Offset, Offset)>,
    },
    /// For all partitions of `__consumer_offsets`: limits the bytes of the tombstones from now on, and removes the expired ones.
    LimitTombstones,
    /// Raises the [stamp fence](crate::ShardState::stamp_fence).
    FenceStamps {
        below: u64,
    },
    /// Changes only the format level of the state.
    #[cfg(feature = "test-format-level")]
    Test,
}

/// Creates partitions of one topic in this shard. Existing partitions are not changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CreatePartitions {
    pub topic: TopicId,
    pub partitions: Vec<i32>,
    /// The leader epoch of the partitions is `epoch_base` plus the Raft term.
    pub epoch_base: LeaderEpoch,
    /// Set if the topic has `message.timestamp.type=LogAppendTime`.
    pub log_append_time: bool,
}

/// Ends the wait of a producer's held batches in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReleaseHeldBatches {
    pub slot: Slot,
    pub producer_id: i64,
    /// No broker has earlier batches of the producer in flight. If the partition has no batch of the producer, its
    /// sequences then begin with the first held batch. Otherwise the gap is final.
    pub no_predecessor_in_flight: bool,
}

/// The settled watermark of a broker: it will not send the commit requests of its objects below (epoch, sequence) again.
/// Later appends of these objects are rejected. Only their pointers may be removed or replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerFence {
    pub broker: BrokerId,
    pub epoch: BrokerEpoch,
    pub sequence: u64,
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ShardEntryError {
    #[error("entry kind {kind} version {version} is not supported by this build")]
    UnknownKind { kind: u8, version: u8 },
    #[error("entry bytes are malformed")]
    Malformed(#[from] MalformedBytes),
}

impl ShardEntry {
    #[expect(clippy::too_many_lines, reason = "a table of all kinds of entries")]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        match self {
            ShardEntry::CreatePartitions(create) => {
                entry_kind::put(&mut out, entry_kind::CREATE_PARTITIONS);
                out.put_slice(create.topic.as_bytes());
                varint::put(&mut out, create.partitions.len() as u64);
                create.partitions.iter().for_each(|index| varint::put(&mut out, *index as u64));
                varint::put_signed(&mut out, create.epoch_base.into());
                out.put_u8(create.log_append_time.into());
            }
            ShardEntry::Append { append_time, append } => return encode_append_entry(*append_time, &append.encode()),
            ShardEntry::ReleaseHeldBatches(release) => {
                entry_kind::put(&mut out, entry_kind::RELEASE_HELD_BATCHES);
                varint::put(&mut out, release.slot.into());
                varint::put_signed(&mut out, release.producer_id);
                out.put_u8(release.no_predecessor_in_flight.into());
            }
            ShardEntry::DeleteTopic { topic } => {
                entry_kind::put(&mut out, entry_kind::DELETE_TOPIC);
                out.put_slice(topic.as_bytes());
            }
            ShardEntry::RaiseEpochBase { topic, epoch_base } => {
                entry_kind::put(&mut out, entry_kind::RAISE_EPOCH_BASE);
                out.put_slice(topic.as_bytes());
                varint::put_signed(&mut out, (*epoch_base).into());
            }
            ShardEntry::FenceBrokers(fences) => {
                entry_kind::put(&mut out, entry_kind::FENCE_BROKERS);
                varint::put(&mut out, fences.len() as u64);
                fences.iter().for_each(|fence| fence.put(&mut out));
            }
            ShardEntry::ReplacePointers(entry) => entry.put(&mut out),
            ShardEntry::CompleteCleaning(entry) => entry.put(&mut out),
            ShardEntry::AdvanceErasure(entry) => entry.put(&mut out),
            ShardEntry::Mirror(entry) => entry.put(&mut out),
            ShardEntry::ExpireProducers { before, slots } => {
                entry_kind::put(&mut out, entry_kind::EXPIRE_PRODUCERS);
                varint::put_signed(&mut out, *before);
                varint::put(&mut out, slots.len() as u64);
                slots.iter().for_each(|slot| varint::put(&mut out, (*slot).into()));
            }
            ShardEntry::RejectNewProducers(reject) => {
                entry_kind::put(&mut out, entry_kind::REJECT_NEW_PRODUCERS);
                out.put_u8((*reject).into());
            }
            ShardEntry::AdvanceLogStart { log_start_offsets } => {
                entry_kind::put(&mut out, entry_kind::ADVANCE_LOG_START);
                varint::put(&mut out, log_start_offsets.len() as u64);
                for (slot, log_start) in log_start_offsets {
                    varint::put(&mut out, (*slot).into());
                    varint::put_signed(&mut out, log_start.0);
                }
            }
            ShardEntry::SetTimestampType { topic, log_append_time, revision } => {
                entry_kind::put(&mut out, entry_kind::SET_TIMESTAMP_TYPE);
                out.put_slice(topic.as_bytes());
                out.put_u8((*log_append_time).into());
                varint::put(&mut out, *revision);
            }
            ShardEntry::WriteTxnMarkers(markers) => {
                entry_kind::put(&mut out, entry_kind::WRITE_TXN_MARKERS);
                markers.put(&mut out);
            }
            ShardEntry::Group(entry) => entry.put(&mut out),
            ShardEntry::OffsetCommits(entry) => entry.put(&mut out),
            ShardEntry::ExpireGroups(entry) => entry.put(&mut out),
            ShardEntry::Transaction(entry) => entry.put(&mut out),
            ShardEntry::Transactions(entries) => {
                entry_kind::put(&mut out, entry_kind::TRANSACTION_BATCH);
                varint::put(&mut out, entries.len() as u64);
                entries.iter().for_each(|entry| entry.put(&mut out));
            }
            ShardEntry::SharePartitions(entry) => entry.put(&mut out),
            ShardEntry::AdvanceClock { term, clock_ms } => {
                entry_kind::put(&mut out, entry_kind::ADVANCE_CLOCK);
                varint::put(&mut out, *term);
                varint::put(&mut out, *clock_ms);
            }
            ShardEntry::LimitAppendTimes { time } => {
                entry_kind::put(&mut out, entry_kind::LIMIT_APPEND_TIMES);
                varint::put_signed(&mut out, *time);
            }
            ShardEntry::ChangeStreamsGroup { slot, term, group, change } => {
                pack(&mut out, entry_kind::CHANGE_STREAMS_GROUP, &(slot, term, group, change));
            }
            ShardEntry::NameTopics { slots } => pack(&mut out, entry_kind::NAME_TOPICS, slots),
            ShardEntry::AddDeadLetters { entry, letters } => {
                let mut nested = BytesMut::new();
                entry.put(&mut nested);
                pack(&mut out, entry_kind::ADD_DEAD_LETTERS, &(ByteBuf::from(nested), letters));
            }
            ShardEntry::StartShareGroups { topic, partitions, groups } => {
                pack(&mut out, entry_kind::START_SHARE_GROUPS, &(topic, partitions, groups));
            }
            ShardEntry::SetWallTime { term, clock_ms, time } => {
                pack(&mut out, entry_kind::SET_WALL_TIME, &(term, clock_ms, time));
            }
            ShardEntry::RemoveDeadLetters { slot, group, written } => {
                pack(&mut out, entry_kind::REMOVE_DEAD_LETTERS, &(slot, group, written));
            }
            ShardEntry::LimitTombstones => entry_kind::put(&mut out, entry_kind::LIMIT_TOMBSTONES),
            ShardEntry::FenceStamps { below } => pack(&mut out, entry_kind::FENCE_STAMPS, below),
            #[cfg(feature = "test-format-level")]
            ShardEntry::Test => entry_kind::put(&mut out, entry_kind::TEST),
        }
        out.freeze()
    }

    /// The lowest format level at which this encoded entry may be written. `None` if this build cannot read it.
    pub fn min_level(encoded: &[u8]) -> Option<FormatLevel> {
        let [kind, version, ..] = *encoded else { return None };
        entry_kind::min_level(kind, version)
    }

    #[expect(clippy::too_many_lines, reason = "a table of all kinds of entries")]
    pub fn decode(bytes: &[u8]) -> Result<ShardEntry, ShardEntryError> {
        let mut r = VarintReader::new(bytes);
        let kind = r.byte()?;
        let version = r.byte()?;
        if entry_kind::min_level(kind, version).is_none() {
            return Err(ShardEntryError::UnknownKind { kind, version });
        }
        let entry = match kind {
            entry_kind::CREATE_PARTITIONS => ShardEntry::CreatePartitions(CreatePartitions {
                topic: TopicId::from_bytes(r.array()?),
                partitions: (0..r.count(1)?).map(|_| r.int()).collect::<Result<_, _>>()?,
                epoch_base: LeaderEpoch(r.signed_int()?),
                log_append_time: r.byte()? != 0,
            }),
            entry_kind::APPEND => {
                let append_time = r.signed()?;
                ShardEntry::Append { append_time, append: ObjectAppend::read(&mut r)? }
            }
            entry_kind::RELEASE_HELD_BATCHES => ShardEntry::ReleaseHeldBatches(ReleaseHeldBatches {
                slot: Slot(r.int()?),
                producer_id: r.signed()?,
                no_predecessor_in_flight: r.byte()? != 0,
            }),
            entry_kind::DELETE_TOPIC => ShardEntry::DeleteTopic { topic: TopicId::from_bytes(r.array()?) },
            entry_kind::RAISE_EPOCH_BASE => ShardEntry::RaiseEpochBase {
                topic: TopicId::from_bytes(r.array()?),
                epoch_base: LeaderEpoch(r.signed_int()?),
            },
            entry_kind::FENCE_BROKERS => {
                ShardEntry::FenceBrokers((0..r.count(3)?).map(|_| BrokerFence::read(&mut r)).collect::<Result<_, _>>()?)
            }
            entry_kind::COMPLETE_CLEANING => ShardEntry::CompleteCleaning(CompleteCleaning::read(&mut r)?),
            entry_kind::ADVANCE_ERASURE => ShardEntry::AdvanceErasure(AdvanceErasure::read(&mut r)?),
            entry_kind::APPEND_COPIES..=entry_kind::COPY_OFFSETS => {
                ShardEntry::Mirror(MirrorEntry::read(kind, &mut r)?)
            }
            entry_kind::REPLACE_POINTERS => ShardEntry::ReplacePointers(ReplacePointers::read(&mut r)?),
            entry_kind::EXPIRE_PRODUCERS => ShardEntry::ExpireProducers {
                before: r.signed()?,
                slots: (0..r.count(1)?).map(|_| Ok(Slot(r.int()?))).collect::<Result<_, MalformedBytes>>()?,
            },
            entry_kind::REJECT_NEW_PRODUCERS => ShardEntry::RejectNewProducers(r.byte()? != 0),
            entry_kind::ADVANCE_LOG_START => {
                let offsets = (0..r.count(2)?).map(|_| Ok((Slot(r.int()?), Offset(r.signed()?))));
                ShardEntry::AdvanceLogStart { log_start_offsets: offsets.collect::<Result<_, MalformedBytes>>()? }
            }
            entry_kind::INIT_TRANSACTIONAL_ID..=entry_kind::REMOVE_TRANSACTIONAL_ID => {
                ShardEntry::Transaction(TransactionEntry::read(kind, &mut r)?)
            }
            entry_kind::TRANSACTION_BATCH => {
                let entries = (0..r.count(8)?).map(|_| read_transaction_entry(&mut r));
                ShardEntry::Transactions(entries.collect::<Result<_, _>>()?)
            }
            entry_kind::COMMIT_OFFSETS..=entry_kind::DELETE_OFFSETS
            | entry_kind::CHANGE_CONSUMER_GROUP
            | entry_kind::COMMIT_TRANSACTIONAL_OFFSETS
            | entry_kind::CHANGE_SHARE_GROUP => ShardEntry::Group(GroupEntry::read(kind, &mut r)?),
            entry_kind::OFFSET_COMMIT_BATCH => ShardEntry::OffsetCommits(OffsetCommitBatch::read(&mut r)?),
            entry_kind::EXPIRE_GROUPS => ShardEntry::ExpireGroups(GroupExpirationBatch::read(&mut r)?),
            entry_kind::UPDATE_SHARE_PARTITIONS => ShardEntry::SharePartitions(SharePartitionEntry::read(&mut r)?),
            entry_kind::WRITE_TXN_MARKERS => ShardEntry::WriteTxnMarkers(WriteTxnMarkers::read(&mut r)?),
            entry_kind::ADVANCE_CLOCK => ShardEntry::AdvanceClock { term: r.u64()?, clock_ms: r.u64()? },
            entry_kind::SET_TIMESTAMP_TYPE => ShardEntry::SetTimestampType {
                topic: TopicId::from_bytes(r.array()?),
                log_append_time: r.byte()? != 0,
                revision: r.u64()?,
            },
            entry_kind::LIMIT_APPEND_TIMES => ShardEntry::LimitAppendTimes { time: r.signed()? },
            entry_kind::CHANGE_STREAMS_GROUP => {
                let (slot, term, group, change) = unpack(&mut r)?;
                ShardEntry::ChangeStreamsGroup { slot, term, group, change }
            }
            entry_kind::NAME_TOPICS => ShardEntry::NameTopics { slots: unpack(&mut r)? },
            entry_kind::ADD_DEAD_LETTERS => {
                let (nested, letters): (ByteBuf, _) = unpack(&mut r)?;
                ShardEntry::AddDeadLetters { entry: read_share_partition_entry(&nested)?, letters }
            }
            entry_kind::START_SHARE_GROUPS => {
                let (topic, partitions, groups) = unpack(&mut r)?;
                ShardEntry::StartShareGroups { topic, partitions, groups }
            }
            entry_kind::SET_WALL_TIME => {
                let (term, clock_ms, time) = unpack(&mut r)?;
                ShardEntry::SetWallTime { term, clock_ms, time }
            }
            entry_kind::REMOVE_DEAD_LETTERS => {
                let (slot, group, written) = unpack(&mut r)?;
                ShardEntry::RemoveDeadLetters { slot, group, written }
            }
            entry_kind::LIMIT_TOMBSTONES => ShardEntry::LimitTombstones,
            entry_kind::FENCE_STAMPS => ShardEntry::FenceStamps { below: unpack(&mut r)? },
            #[cfg(feature = "test-format-level")]
            entry_kind::TEST => ShardEntry::Test,
            _ => return Err(ShardEntryError::UnknownKind { kind, version }),
        };
        r.finish()?;
        Ok(entry)
    }
}

/// MessagePack with fields by position.
fn pack(out: &mut BytesMut, kind: u8, fields: &impl Serialize) {
    entry_kind::put(out, kind);
    rmp_serde::encode::write(&mut out.writer(), fields).expect("writing to memory does not fail");
}

/// Reads all remaining bytes.
fn unpack<T: DeserializeOwned>(r: &mut VarintReader) -> Result<T, MalformedBytes> {
    let mut bytes = r.take(r.remaining())?;
    rmp_serde::from_read(&mut bytes).ok().filter(|_| bytes.is_empty()).ok_or(MalformedBytes)
}

/// Not [`ShardEntry::decode`], which damaged bytes could make recurse without a limit.
fn read_share_partition_entry(bytes: &[u8]) -> Result<SharePartitionEntry, MalformedBytes> {
    let [entry_kind::UPDATE_SHARE_PARTITIONS, 1, fields @ ..] = bytes else { return Err(MalformedBytes) };
    let mut r = VarintReader::new(fields);
    let entry = SharePartitionEntry::read(&mut r)?;
    r.finish().map(|()| entry)
}

fn read_transaction_entry(r: &mut VarintReader) -> Result<TransactionEntry, ShardEntryError> {
    let kind = r.byte()?;
    let version = r.byte()?;
    if entry_kind::min_level(kind, version).is_none() {
        return Err(ShardEntryError::UnknownKind { kind, version });
    }
    Ok(TransactionEntry::read(kind, r)?)
}

/// An append entry with an already encoded [`ObjectAppend`]. The leader adds only the append time.
pub fn encode_append_entry(append_time: Timestamp, encoded_append: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(encoded_append.len() + 12);
    match ObjectAppend::read_object(&mut VarintReader::new(encoded_append)) {
        Ok(object) if object.stream() != Stream::Main => {
            out.put_slice(&[entry_kind::APPEND, entry_kind::APPEND_TO_OTHER_STREAM])
        }
        _ => entry_kind::put(&mut out, entry_kind::APPEND),
    }
    varint::put_signed(&mut out, append_time);
    out.put_slice(encoded_append);
    out.freeze()
}

impl CreatePartitions {
    /// The ids of the partitions. New partitions get their slots in this order.
    pub(super) fn partition_ids(&self) -> impl Iterator<Item = Partition> {
        self.partitions.iter().map(|index| Partition { topic: self.topic, index: *index })
    }
}

impl BrokerFence {
    fn put(&self, out: &mut BytesMut) {
        varint::put(out, self.broker.0 as u64);
        varint::put(out, self.epoch.0);
        varint::put(out, self.sequence);
    }

    fn read(r: &mut VarintReader) -> Result<BrokerFence, MalformedBytes> {
        Ok(BrokerFence { broker: BrokerId(r.int()?), epoch: BrokerEpoch(r.u64()?), sequence: r.u64()? })
    }
}
