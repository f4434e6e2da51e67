//! The log entries of mirrors, and their persistent encoding.

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use crate::entry_kind;
use crate::group::GroupOffsetCommit;
use crate::object_append::ObjectAppend;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{LeaderEpoch, ObjectId, Offset, Producer, Slot, Timestamp, TopicId};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirrorEntry {
    /// Returns a result for each part. A part that does not continue its partition has no effect, so the entry needs no
    /// place in an object chain.
    Append {
        object: ObjectId,
        parts: Vec<CopiedPart>,
    },
    /// Returns, for each partition in the order of the indexes, its high watermark before this revision.
    SetWriter(SetWriter),
    CopyOffsets(CopyOffsets),
}

/// Who may append to a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Writer {
    #[serde(rename = "c")]
    Clients,
    #[serde(rename = "m")]
    Mirror,
    #[serde(rename = "n")]
    Nobody,
}

const WRITERS: [Writer; 3] = [Writer::Clients, Writer::Mirror, Writer::Nobody];

/// Has no effect in partitions that have this revision or a higher one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetWriter {
    pub topic: TopicId,
    pub revision: u64,
    pub writer: Writer,
    pub epoch_base: LeaderEpoch,
    /// A mirror continues a topic that clients have written, and may replace its committed offsets.
    pub adopts: bool,
    /// For the markers that abort copied transactions.
    pub time: Timestamp,
}

/// Adjacent batches of one partition, with the offsets that they have at the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiedPart {
    pub slot: Slot,
    /// Of the writer.
    pub revision: u64,
    /// Must be the high watermark.
    pub expected_offset: Offset,
    /// Of the source. Without batches, the source has no record between `expected_offset` and this.
    pub log_start_offset: Offset,
    /// First byte in the object.
    pub start: u64,
    pub batches: Vec<CopiedBatch>,
}

/// One batch, or several adjacent ones of a leader epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopiedBatch {
    pub len: u32,
    pub base_offset: Offset,
    pub last_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub max_timestamp: Timestamp,
    /// Of the first batch. The others change no transaction.
    pub role: CopiedRole,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopiedRole {
    Plain,
    /// Opens a transaction, unless the producer has one.
    Transactional(Producer),
    Marker {
        producer_id: i64,
        commit: bool,
    },
}

/// Committed offsets of the source. They replace no offset that a client has committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyOffsets {
    pub mirror: String,
    /// The term of the controller, and a counter. The entry has no effect after one of a later round.
    pub round: (u64, u64),
    /// See [`GroupEntry::clock_ms`](crate::group::GroupEntry::clock_ms).
    pub clock_ms: u64,
    pub groups: Vec<GroupOffsetCommit>,
}

impl MirrorEntry {
    pub fn is_append(encoded: &[u8]) -> bool {
        encoded.first() == Some(&entry_kind::APPEND_COPIES)
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        match self {
            MirrorEntry::Append { object, parts } => {
                entry_kind::put(out, entry_kind::APPEND_COPIES);
                ObjectAppend::put_object(out, *object);
                varint::put(out, parts.len() as u64);
                parts.iter().for_each(|part| part.put(out));
            }
            MirrorEntry::SetWriter(change) => {
                entry_kind::put(out, entry_kind::SET_WRITER);
                out.put_slice(change.topic.as_bytes());
                varint::put(out, change.revision);
                out.put_u8(change.writer as u8);
                varint::put_signed(out, change.epoch_base.into());
                out.put_u8(change.adopts.into());
                varint::put_signed(out, change.time);
            }
            MirrorEntry::CopyOffsets(CopyOffsets { mirror, round, clock_ms, groups }) => {
                entry_kind::put(out, entry_kind::COPY_OFFSETS);
                varint::put_bytes(out, mirror.as_bytes());
                [round.0, round.1, *clock_ms, groups.len() as u64].into_iter().for_each(|n| varint::put(out, n));
                groups.iter().for_each(|group| group.put(out));
            }
        }
    }

    /// Decodes the bytes after the kind and its version.
    pub(crate) fn read(kind: u8, r: &mut VarintReader) -> Result<MirrorEntry, MalformedBytes> {
        Ok(match kind {
            entry_kind::APPEND_COPIES => MirrorEntry::Append {
                object: Some(ObjectAppend::read_object(r)?).filter(ObjectId::has_copies).ok_or(MalformedBytes)?,
                parts: (0..r.count(6)?).map(|_| CopiedPart::read(r)).collect::<Result<_, _>>()?,
            },
            entry_kind::SET_WRITER => MirrorEntry::SetWriter(SetWriter {
                topic: TopicId::from_bytes(r.array()?),
                revision: r.u64()?,
                writer: *WRITERS.get(usize::from(r.byte()?)).ok_or(MalformedBytes)?,
                epoch_base: LeaderEpoch(r.signed_int()?),
                adopts: r.byte()? != 0,
                time: r.signed()?,
            }),
            _ => MirrorEntry::CopyOffsets(CopyOffsets {
                mirror: r.string()?,
                round: (r.u64()?, r.u64()?),
                clock_ms: r.u64()?,
                groups: (0..r.count(4)?).map(|_| GroupOffsetCommit::read(r)).collect::<Result<_, _>>()?,
            }),
        })
    }
}

// The roles of batches.
const PLAIN: u8 = 0;
const TRANSACTIONAL: u8 = 1;
const ABORT: u8 = 2;
const COMMIT: u8 = 3;

/// Leaves room for the offsets of markers, and for arithmetic.
pub const COPIED_OFFSET_MAX: Offset = Offset(1 << 62);

impl CopiedPart {
    fn put(&self, out: &mut BytesMut) {
        let offsets = [self.expected_offset.0 as u64, self.log_start_offset.0 as u64];
        let numbers = [self.slot.into(), self.revision, offsets[0], offsets[1], self.start, self.batches.len() as u64];
        numbers.into_iter().for_each(|number| varint::put(out, number));
        let (mut next, mut timestamp) = (self.expected_offset, 0);
        for batch in &self.batches {
            varint::put(out, batch.len.into());
            varint::put(out, (batch.base_offset - next) as u64);
            varint::put(out, (batch.last_offset - batch.base_offset) as u64);
            varint::put_signed(out, batch.leader_epoch.into());
            varint::put_signed(out, batch.max_timestamp.wrapping_sub(timestamp));
            match batch.role {
                CopiedRole::Plain => out.put_u8(PLAIN),
                CopiedRole::Transactional(producer) => {
                    out.put_u8(TRANSACTIONAL);
                    varint::put_signed(out, producer.id);
                    varint::put_signed(out, producer.epoch.into());
                }
                CopiedRole::Marker { producer_id, commit } => {
                    out.put_u8(if commit { COMMIT } else { ABORT });
                    varint::put_signed(out, producer_id);
                }
            }
            (next, timestamp) = (batch.last_offset + 1, batch.max_timestamp);
        }
    }

    fn read(r: &mut VarintReader) -> Result<CopiedPart, MalformedBytes> {
        let offset_after = |from: Offset, r: &mut VarintReader| {
            let offset = from.0.checked_add_unsigned(r.u64()?).map(Offset);
            offset.filter(|offset| *offset <= COPIED_OFFSET_MAX).ok_or(MalformedBytes)
        };
        let (slot, revision) = (Slot(r.int()?), r.u64()?);
        let (expected_offset, log_start_offset) = (offset_after(Offset(0), r)?, offset_after(Offset(0), r)?);
        let start = r.int::<u32>()?.into();
        let (mut next, mut max_timestamp) = (expected_offset, 0i64);
        let batches = (0..r.count(6)?).map(|_| {
            let (len, base_offset) = (r.int()?, offset_after(next, r)?);
            let (last_offset, leader_epoch) = (offset_after(base_offset, r)?, LeaderEpoch(r.signed_int()?));
            (next, max_timestamp) = (last_offset + 1, max_timestamp.wrapping_add(r.signed()?));
            let role = match r.byte()? {
                PLAIN => CopiedRole::Plain,
                TRANSACTIONAL => CopiedRole::Transactional(Producer { id: r.signed()?, epoch: r.signed_int()? }),
                role @ (ABORT | COMMIT) => CopiedRole::Marker { producer_id: r.signed()?, commit: role == COMMIT },
                _ => return Err(MalformedBytes),
            };
            Ok(CopiedBatch { len, base_offset, last_offset, leader_epoch, max_timestamp, role })
        });
        let batches = batches.collect::<Result<_, _>>()?;
        Ok(CopiedPart { slot, revision, expected_offset, log_start_offset, start, batches })
    }
}
