//! Converts messages of formats 0 and 1, which logs from before Kafka 0.11 have, to batches.
//!
//! Each message becomes one batch, so the batches do not depend on where a fetch begins or ends. A compressed message is a
//! **wrapper** of several others. Offsets, timestamps and the codec stay; there is no leader epoch and no producer.

mod message;
#[cfg(test)]
#[path = "legacy_test.rs"]
mod tests;

use bytes::{Buf, Bytes};
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};

use super::build::{self, BatchOptions, NewRecord};
use super::header::{ATTRIBUTES, BASE_OFFSET};
use super::{Attributes, BatchError, Codec, HEADER_BYTES, StoredBatch, TimestampType, inflate};
use message::Message;

/// The same in all formats.
const MAGIC_POSITION: usize = 16;

/// Whether the bytes begin with a message of format 0 or 1.
pub fn is_legacy(bytes: &[u8]) -> bool {
    matches!(bytes.get(MAGIC_POSITION), Some(0 | 1))
}

/// Removes the first batch or message from the records of a Fetch response. `None` if it is cut off.
///
/// # Errors
/// It is damaged, or a wrapper exceeds `inflated_bytes_max`, which must be far below 2 GiB.
pub fn split_any_format(rest: &mut Bytes, inflated_bytes_max: usize) -> Result<Option<StoredBatch>, BatchError> {
    if is_legacy(rest) {
        let mut unread = &rest[..];
        let Some(message) = Message::split_from(&mut unread).map_err(BatchError::Corrupt)? else { return Ok(None) };
        let batch = convert(message, inflated_bytes_max)?;
        let len = rest.len() - unread.len();
        rest.advance(len);
        return Ok(Some(batch));
    }
    if rest.len() < HEADER_BYTES {
        return Ok(None);
    }
    match StoredBatch::split_from(rest) {
        Err(BatchError::Truncated) => Ok(None),
        result => result.map(Some),
    }
}

fn convert(outer: Message<'_>, inflated_bytes_max: usize) -> Result<StoredBatch, BatchError> {
    check_crc(&outer)?;
    let codec = Attributes(outer.attributes.into()).codec()?;
    let value = outer.value.unwrap_or_default();
    let compressed = match codec {
        Codec::None => return build_batch(&outer, &[outer], codec),
        Codec::Lz4 if outer.magic == 0 => repair_lz4_header(value).ok_or(BatchError::Corrupt("lz4 frame"))?,
        _ => value.to_vec(),
    };
    let plain = inflate::all(codec, &compressed.into(), inflated_bytes_max)?;
    let messages = outer.inner_messages(&plain).map_err(BatchError::Corrupt)?;
    messages.iter().try_for_each(check_crc)?;
    build_batch(&outer, &messages, codec)
}

fn build_batch(outer: &Message<'_>, messages: &[Message<'_>], codec: Codec) -> Result<StoredBatch, BatchError> {
    let timestamp_type = Attributes(outer.attributes.into()).timestamp_type();
    let has_append_time = outer.magic == 1 && timestamp_type == TimestampType::LogAppendTime;
    let base_offset = messages[0].offset;
    let records = messages.iter().map(|message| {
        // The broker has set only the time of the wrapper (KIP-32).
        let timestamp = if has_append_time { outer.timestamp } else { message.timestamp };
        let record = NewRecord { key: message.key, value: message.value, timestamp, headers: &[] };
        ((message.offset - base_offset) as i32, record)
    });
    let mut batch = build::without_crc(records, &BatchOptions { codec, ..BatchOptions::default() });
    batch[BASE_OFFSET].copy_from_slice(&base_offset.to_be_bytes());
    if has_append_time {
        batch[ATTRIBUTES].copy_from_slice(&(codec.number() | Attributes::LOG_APPEND_TIME).to_be_bytes());
    }
    build::write_crc(&mut batch);
    StoredBatch::split_from(&mut batch.into())
}

fn check_crc(message: &Message<'_>) -> Result<(), BatchError> {
    if crc32(message.covered) == message.crc { Ok(()) } else { Err(BatchError::Corrupt("CRC-32 does not match")) }
}

fn crc32(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, bytes) as u32
}

/// In format 0, the header of an LZ4 frame has a wrong checksum (KIP-57). Replaces it by that of an empty frame with the same
/// options.
fn repair_lz4_header(frame: &[u8]) -> Option<Vec<u8>> {
    const LZ4_HEADER_BYTES: usize = 7;
    const CONTENT_CHECKSUM: u8 = 1 << 2;
    const CONTENT_SIZE: u8 = 1 << 3;
    const BLOCK_CHECKSUMS: u8 = 1 << 4;
    let &[_, _, _, _, flags, block_descriptor, ..] = frame else { return None };
    let sizes = [BlockSize::Max64KB, BlockSize::Max256KB, BlockSize::Max1MB, BlockSize::Max4MB];
    let options = FrameInfo::new()
        .block_size(sizes[usize::from(block_descriptor >> 4) % sizes.len()])
        .block_checksums(flags & BLOCK_CHECKSUMS != 0)
        .content_checksum(flags & CONTENT_CHECKSUM != 0);
    let empty = FrameEncoder::with_frame_info(options, Vec::new()).finish().ok()?;
    let size_bytes = if flags & CONTENT_SIZE == 0 { 0 } else { size_of::<u64>() };
    Some([empty.get(..LZ4_HEADER_BYTES)?, frame.get(LZ4_HEADER_BYTES + size_bytes..)?].concat())
}
