use bytes::{BufMut, Bytes, BytesMut};
use milepost_types::{ByteRange, Partition, ShardId, Timestamp, TopicId, varint};

use crate::crc::crc32c_of_slices;
use crate::layout::{
    FOOTER_BYTES_MAX, LayoutError, Seal, Section, TRAILER_BYTES, VARINT_BYTES_MAX, VERSION, VERSION_WITH_ANY_ORDER,
    VERSION_WITH_SEAL, trailer,
};
use crate::{ChunkedBytes, OBJECT_BYTES_MAX};

/// An object shares slices of at least this length. Shorter ones are copied into a common buffer, because a system call
/// sends only a limited number of chunks.
pub const SHARED_SLICE_BYTES_MIN: usize = 8 * 1024;

/// The longest entry of a section in the footer: eight varints and a checksum.
const SECTION_FOOTER_BYTES_MAX: usize = 8 * VARINT_BYTES_MAX + 4;

/// One partition's bytes in several slices, and their counts and timestamps.
#[derive(Debug, Clone)]
pub struct SectionContents {
    pub shard: ShardId,
    pub partition: Partition,
    /// The section is their concatenation. The object keeps the buffers of long slices in memory: see
    /// [`SHARED_SLICE_BYTES_MIN`].
    pub slices: Vec<Bytes>,
    /// The checksum of the section, if it is known.
    pub crc32c: Option<u32>,
    pub batch_count: u32,
    pub record_count: u32,
    pub min_timestamp: Timestamp,
    pub max_timestamp: Timestamp,
}

/// Collects sections, then appends their index.
#[derive(Debug, Default)]
pub struct ObjectBuilder {
    sections: Vec<Section>,
    /// Of all sections.
    slices: Vec<Bytes>,
    bytes: u64,
    allows_any_order: bool,
    seal: Option<Seal>,
}

impl ObjectBuilder {
    pub fn new() -> Self {
        ObjectBuilder::default()
    }

    /// Accepts the partitions of a shard in any order. Needs format level 2.
    pub fn for_any_order() -> Self {
        ObjectBuilder { allows_any_order: true, ..ObjectBuilder::default() }
    }

    /// A seal needs format level 5.
    pub fn with_seal(seal: Option<Seal>) -> Self {
        ObjectBuilder { seal, ..ObjectBuilder::default() }
    }

    /// Total length of all sections so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.sections.is_empty()
    }

    /// # Errors
    /// [`LayoutError::InvalidInput`] if the section is empty, does not follow the previous one in the order (shard,
    /// topic, index), has a negative partition index, or would make the object too large.
    pub fn push(&mut self, contents: SectionContents) -> Result<(), LayoutError> {
        if self
            .sections
            .last()
            .is_some_and(|last| !last.may_precede(contents.shard, contents.partition, self.allows_any_order))
        {
            return Err(LayoutError::InvalidInput("sections are out of order"));
        }
        if contents.partition.index < 0 {
            return Err(LayoutError::InvalidInput("a partition index is negative"));
        }
        let len: u64 = contents.slices.iter().map(|slice| slice.len() as u64).sum();
        if len == 0 {
            return Err(LayoutError::InvalidInput("a section is empty"));
        }
        let footer_bytes = (self.sections.len() + 1) * (SECTION_FOOTER_BYTES_MAX + 16) + VARINT_BYTES_MAX * 4;
        let total = self.bytes + len;
        if footer_bytes > FOOTER_BYTES_MAX || total + (footer_bytes + TRAILER_BYTES) as u64 > OBJECT_BYTES_MAX {
            return Err(LayoutError::InvalidInput("the object is too large"));
        }
        // The caller has usually just read the bytes, so they are still in the processor's cache.
        let crc32c = contents.crc32c.unwrap_or_else(|| crc32c_of_slices(&contents.slices));
        debug_assert_eq!(crc32c, crc32c_of_slices(&contents.slices));
        self.slices.extend(contents.slices);
        self.sections.push(Section {
            shard: contents.shard,
            partition: contents.partition,
            range: ByteRange::new(self.bytes, len),
            batch_count: contents.batch_count,
            record_count: contents.record_count,
            min_timestamp: contents.min_timestamp,
            max_timestamp: contents.max_timestamp,
            crc32c,
        });
        self.bytes = total;
        Ok(())
    }

    /// Returns the object and the location of its sections. The last chunk contains the whole index.
    pub fn finish(self) -> (ChunkedBytes, Vec<Section>) {
        let mut index = BytesMut::new();
        put_footer(&mut index, &self.topics(), &self.sections);
        let is_sorted = self.sections.is_sorted_by(|a, b| a.may_precede(b.shard, b.partition, false));
        let version = match self.seal {
            Some(Seal { time_us, stamp }) => {
                varint::put(&mut index, time_us);
                varint::put(&mut index, stamp);
                VERSION_WITH_SEAL
            }
            None if is_sorted => VERSION,
            None => VERSION_WITH_ANY_ORDER,
        };
        index.put_slice(&trailer(&index, version));
        let is_short = |slice: &Bytes| slice.len() < SHARED_SLICE_BYTES_MIN;
        let copied_bytes: usize = self.slices.iter().filter(|slice| is_short(slice)).map(Bytes::len).sum();
        let mut copied = BytesMut::with_capacity(copied_bytes + index.len());
        let mut chunks = Vec::new();
        for slice in self.slices {
            if is_short(&slice) {
                copied.put_slice(&slice);
            } else {
                chunks.extend([copied.split().freeze(), slice]);
            }
        }
        copied.put_slice(&index);
        chunks.push(copied.freeze());
        (chunks.into_iter().collect(), self.sections)
    }

    /// The topic ids, sorted and without duplicates: the table that sections refer to.
    fn topics(&self) -> Vec<TopicId> {
        let mut topics: Vec<TopicId> = self.sections.iter().map(|section| section.partition.topic).collect();
        topics.sort_unstable();
        topics.dedup();
        topics
    }
}

pub(super) fn put_footer(out: &mut BytesMut, topics: &[TopicId], sections: &[Section]) {
    varint::put(out, topics.len() as u64);
    for topic in topics {
        out.put_slice(topic.as_bytes());
    }
    varint::put(out, sections.len() as u64);
    let mut previous_shard = ShardId(0);
    for section in sections {
        let topic = topics.binary_search(&section.partition.topic).expect("the table was made from these sections");
        varint::put(out, u64::from(section.shard.0 - previous_shard.0));
        varint::put(out, topic as u64);
        varint::put(out, section.partition.index as u64);
        varint::put(out, section.range.len);
        varint::put(out, u64::from(section.batch_count));
        varint::put(out, u64::from(section.record_count));
        varint::put_signed(out, section.min_timestamp);
        varint::put_signed(out, section.max_timestamp.wrapping_sub(section.min_timestamp));
        out.put_u32_le(section.crc32c);
        previous_shard = section.shard;
    }
}
