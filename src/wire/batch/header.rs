use std::ops::Range;

use bytes::Buf;
use milepost_types::{LeaderEpoch, Offset, Producer, Timestamp};

use super::BatchError;

/// Bytes before the first record.
pub const HEADER_BYTES: usize = 61;

/// `baseOffset` and `batchLength`, which are not included in `batchLength`.
pub(super) const LENGTH_OVERHEAD_BYTES: usize = 12;

// The bytes of header fields that are overwritten in an encoded batch.
pub(super) const BASE_OFFSET: Range<usize> = 0..8;
pub(super) const BATCH_LENGTH: Range<usize> = 8..12;
pub(super) const LEADER_EPOCH: Range<usize> = 12..16;
pub(super) const CRC: Range<usize> = 17..21;
pub(super) const ATTRIBUTES: Range<usize> = 21..23;
pub(super) const BASE_TIMESTAMP: Range<usize> = 27..35;
pub(super) const MAX_TIMESTAMP: Range<usize> = 35..43;
pub(super) const RECORD_COUNT: Range<usize> = 57..61;

/// The first byte that the CRC covers.
pub const CRC_START: usize = CRC.end;

/// The bytes of a batch that its CRC does not cover. They include that CRC and the length of the batch.
#[derive(Debug, Clone, Copy)]
pub struct BatchPrefix(pub [u8; CRC_START]);

impl BatchPrefix {
    /// # Panics
    /// `batch` is shorter than a prefix. [`BatchHeader::peek`] rejects such bytes.
    pub fn of(batch: &[u8]) -> BatchPrefix {
        BatchPrefix(*batch.first_chunk().expect("a batch has a header"))
    }

    /// The CRC-32C of the rest of the batch.
    pub fn crc(&self) -> u32 {
        (&self.0[CRC]).get_u32()
    }

    /// The length of the whole batch.
    pub fn total_len(&self) -> usize {
        LENGTH_OVERHEAD_BYTES + (&self.0[BATCH_LENGTH]).get_u32() as usize
    }
}

/// The producer of batches that are neither idempotent nor transactional.
pub const NO_PRODUCER: Producer = Producer { id: -1, epoch: -1 };

/// The base sequence of batches without a producer id.
pub const NO_SEQUENCE: i32 = -1;

/// Whether the timestamps of a batch were set by the producer or by the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimestampType {
    CreateTime,
    LogAppendTime,
}

/// Compression of the records (attribute bits 0 to 2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Codec {
    pub(super) fn number(self) -> i16 {
        match self {
            Codec::None => 0,
            Codec::Gzip => 1,
            Codec::Snappy => 2,
            Codec::Lz4 => 3,
            Codec::Zstd => 4,
        }
    }
}

/// The attribute bits of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attributes(pub i16);

impl Attributes {
    pub(super) const LOG_APPEND_TIME: i16 = 1 << 3;
    pub(super) const TRANSACTIONAL: i16 = 1 << 4;
    pub(super) const CONTROL: i16 = 1 << 5;
    /// The base timestamp is a delete horizon (KIP-534).
    pub(super) const DELETE_HORIZON: i16 = 1 << 6;

    /// # Errors
    /// `UnsupportedCodec` for the numbers 5 to 7, which Kafka does not use.
    pub fn codec(self) -> Result<Codec, BatchError> {
        match self.0 & 0b111 {
            0 => Ok(Codec::None),
            1 => Ok(Codec::Gzip),
            2 => Ok(Codec::Snappy),
            3 => Ok(Codec::Lz4),
            4 => Ok(Codec::Zstd),
            other => Err(BatchError::UnsupportedCodec(other as u8)),
        }
    }

    pub fn timestamp_type(self) -> TimestampType {
        if self.0 & Self::LOG_APPEND_TIME == 0 { TimestampType::CreateTime } else { TimestampType::LogAppendTime }
    }

    /// The same attributes with `CreateTime`.
    pub fn with_create_time(self) -> Attributes {
        Attributes(self.0 & !Self::LOG_APPEND_TIME)
    }

    /// The same attributes with another codec.
    pub(super) fn with_codec(self, codec: Codec) -> Attributes {
        Attributes(self.0 & !0b111 | codec.number())
    }

    pub fn is_transactional(self) -> bool {
        self.0 & Self::TRANSACTIONAL != 0
    }

    pub fn is_control(self) -> bool {
        self.0 & Self::CONTROL != 0
    }
}

/// The decoded header of a batch. Only its magic and length are valid for certain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    pub base_offset: Offset,
    /// Size of the whole batch with its header. Never more than the bytes that were passed to [`BatchHeader::peek`].
    pub total_len: usize,
    pub leader_epoch: LeaderEpoch,
    pub crc: u32,
    pub attributes: Attributes,
    pub last_offset_delta: i32,
    pub base_timestamp: Timestamp,
    pub max_timestamp: Timestamp,
    pub producer: Producer,
    pub base_sequence: i32,
    pub count: i32,
}

impl BatchHeader {
    /// The time from which log cleaning may remove the tombstones or the transaction marker of the batch (KIP-534).
    pub fn delete_horizon(&self) -> Option<Timestamp> {
        (self.attributes.0 & Attributes::DELETE_HORIZON != 0).then_some(self.base_timestamp)
    }

    /// Decodes the header of the first batch in `bytes`, which must contain the complete batch.
    ///
    /// # Errors
    /// `InvalidMagic` for another version, `Corrupt` for an impossible length, `Truncated` if the length exceeds
    /// `bytes`.
    pub fn peek(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
        // The magic has the same position in all versions. Old versions have shorter headers.
        if let Some(&magic) = bytes.get(16)
            && magic != 2
        {
            return Err(BatchError::InvalidMagic(magic as i8));
        }
        let Some(mut head) = bytes.get(..HEADER_BYTES) else {
            return Err(BatchError::Corrupt("shorter than a batch header"));
        };
        let base_offset = head.get_i64();
        let batch_length = head.get_i32();
        let leader_epoch = head.get_i32();
        head.advance(1);
        let total_len = usize::try_from(batch_length)
            .ok()
            .and_then(|length| length.checked_add(LENGTH_OVERHEAD_BYTES))
            .filter(|&total| total >= HEADER_BYTES)
            .ok_or(BatchError::Corrupt("batch length is shorter than a header"))?;
        if total_len > bytes.len() {
            return Err(BatchError::Truncated);
        }
        Ok(BatchHeader {
            base_offset: Offset(base_offset),
            total_len,
            leader_epoch: LeaderEpoch(leader_epoch),
            crc: head.get_u32(),
            attributes: Attributes(head.get_i16()),
            last_offset_delta: head.get_i32(),
            base_timestamp: head.get_i64(),
            max_timestamp: head.get_i64(),
            producer: Producer { id: head.get_i64(), epoch: head.get_i16() },
            base_sequence: head.get_i32(),
            count: head.get_i32(),
        })
    }
}
