//! Format v1 of a write-ahead object: the batches of many partitions, followed by an index.
//!
//! ```text
//! +-----------+-----------+-----+-----------+--------+---------+
//! | section 0 | section 1 | ... | section n | footer | trailer |     sections are contiguous from byte 0
//! +-----------+-----------+-----+-----------+--------+---------+
//! footer   varint topic count, the topic ids (16 bytes each), varint section count, then per section:
//!          varint shard - previous shard   varint topic (position in the table)   varint partition index
//!          varint length   varint batches   varint records
//!          zigzag min timestamp   zigzag (max - min timestamp, wrapping)   u32 CRC-32C of the section
//! trailer  u32 footer length   u32 CRC-32C of footer, length and version   u32 version   "MLPO"
//! ```
//! Varints are LEB128 in shortest form; fixed integers are little-endian. Sections are ordered by (shard, topic id,
//! partition index), so the partitions of a shard are adjacent and each has one section. Start offsets are not stored:
//! each is the sum of the previous lengths, so sections can neither overlap nor leave gaps.
//!
//! Version 2 (format level 2) allows any order of the partitions of a shard. Only compacted objects need it.
//! Version 3 (format level 5) is version 1 with a [`Seal`] at the end of the footer: varint time, varint stamp.
//!
//! - **In**: bytes with their counts and timestamps; or the last bytes of a stored object.
//! - **Out**: an object that shares the long slices and has a copy of the others; or the checked index of the object.
//! - **Never**: interprets the bytes of a section.
//! - **Limits**: an object has at most [`OBJECT_BYTES_MAX`](crate::OBJECT_BYTES_MAX) bytes, its footer
//!   [`FOOTER_BYTES_MAX`].

mod builder;
mod footer;
mod footer_reader;
pub mod segment;

pub use builder::{ObjectBuilder, SHARED_SLICE_BYTES_MIN, SectionContents};
pub use footer::Footer;

use milepost_types::{ByteRange, Partition, ShardId, Timestamp};

use crate::{CONCAT_BYTES_MIN, ChunkedBytes, concat_crc32c, crc32c};

pub const VERSION: u32 = 1;
const VERSION_WITH_ANY_ORDER: u32 = 2;
const VERSION_WITH_SEAL: u32 = 3;
pub const TRAILER_BYTES: usize = 16;

/// The longest footer that is parsed. 100,000 partitions take less than 4 MiB.
pub const FOOTER_BYTES_MAX: usize = 16 << 20;

const MAGIC: [u8; 4] = *b"MLPO";

/// The longest varint of 64 bits.
const VARINT_BYTES_MAX: usize = 10;

/// The moment from which an object with the batches of producers got no more of them. A restore orders the tail by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seal {
    /// On the clock that the brokers share (`metadata/seal_clock.rs`).
    pub time_us: u64,
    /// The index of the root shard that the broker had applied (`metadata/service_epoch.rs`).
    pub stamp: u64,
}

/// Location, counts and timestamps of one partition's bytes in an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Section {
    pub shard: ShardId,
    pub partition: Partition,
    pub range: ByteRange,
    pub batch_count: u32,
    pub record_count: u32,
    pub min_timestamp: Timestamp,
    pub max_timestamp: Timestamp,
    pub crc32c: u32,
}

impl Section {
    fn may_precede(&self, shard: ShardId, partition: Partition, allows_any_order: bool) -> bool {
        (self.shard, self.partition) < (shard, partition) || allows_any_order && self.shard == shard
    }
}

/// Errors of reading or building an object's index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The given tail does not contain the whole footer: read this many bytes from the end.
    #[error("the footer starts earlier: the last {tail_bytes} bytes of the object are needed")]
    TailTooShort { tail_bytes: u64 },
    /// The object has another format, or was truncated.
    #[error("no trailer of a write-ahead object at the end")]
    UnknownFormat,
    /// Written by a newer Milepost.
    #[error("format version {version}, this version supports up to {VERSION_WITH_SEAL}")]
    UnsupportedVersion { version: u32 },
    #[error("{0}")]
    Malformed(&'static str),
    /// The sections passed to the builder do not fit the format.
    #[error("{0}")]
    InvalidInput(&'static str),
}

/// The checksum of a whole object. If it has large sections, their checksums are taken from the footer. Then the store also
/// rejects records that were damaged in the memory of the broker.
pub fn object_crc32c(object: &ChunkedBytes) -> u32 {
    let tail = object.chunks().next_back().map_or(&[][..], |tail| tail);
    let footer = Footer::parse(tail, object.len() as u64).ok();
    let Some(footer) = footer.filter(|footer| footer.sections.len() * CONCAT_BYTES_MIN <= object.len()) else {
        return object.crc32c();
    };
    let index = &tail[tail.len() - footer.index_bytes as usize..];
    let sections = footer.sections.iter().map(|section| (section.crc32c, section.range.len));
    concat_crc32c(sections.chain([(crc32c(index), footer.index_bytes)]))
}

/// The checksum in the trailer: covers the footer, its length and the version.
fn footer_crc32c(footer: &[u8], version: u32) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    digest.update(footer);
    digest.update(&(footer.len() as u32).to_le_bytes());
    digest.update(&version.to_le_bytes());
    digest.finalize() as u32
}

fn trailer(footer: &[u8], version: u32) -> [u8; TRAILER_BYTES] {
    let mut trailer = [0; TRAILER_BYTES];
    trailer[..4].copy_from_slice(&(footer.len() as u32).to_le_bytes());
    trailer[4..8].copy_from_slice(&footer_crc32c(footer, version).to_le_bytes());
    trailer[8..12].copy_from_slice(&version.to_le_bytes());
    trailer[12..].copy_from_slice(&MAGIC);
    trailer
}

/// Recomputes the trailer of a damaged object, so that a test can damage the footer without failing the checksum.
pub fn fix_trailer(object: &mut Vec<u8>) {
    let Some(at) = object.len().checked_sub(TRAILER_BYTES) else { return };
    let claimed_len = u32::from_le_bytes(object[at..at + 4].try_into().expect("four bytes")) as usize;
    let has_seal = object[at + 8..at + 12] == VERSION_WITH_SEAL.to_le_bytes();
    let trailer = trailer(&object[at - claimed_len.min(at)..at], if has_seal { VERSION_WITH_SEAL } else { VERSION });
    object.truncate(at);
    object.extend_from_slice(&trailer);
}

#[cfg(test)]
#[path = "layout_test.rs"]
mod tests;
