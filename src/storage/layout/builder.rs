use bytes::{BufMut, Bytes, BytesMut};

use crate::storage::layout::{FOOTER_BYTES_MAX, LayoutError, Section, TRAILER_BYTES, VARINT_BYTES_MAX, trailer};
use crate::storage::{OBJECT_BYTES_MAX, crc32c};
use crate::types::{ByteRange, Partition, ShardId, Timestamp, TopicId, varint};

/// The longest entry of a section in the footer: eight varints and a checksum.
const SECTION_FOOTER_BYTES_MAX: usize = 8 * VARINT_BYTES_MAX + 4;

/// One partition's bytes in several slices, and their counts and timestamps.
#[derive(Debug, Clone)]
pub struct SectionContents {
    pub shard: ShardId,
    pub partition: Partition,
    /// The section is their concatenation. The slices are shared, not copied, until [`ObjectBuilder::finish`].
    pub slices: Vec<Bytes>,
    /// The checksum of the section, if it is known.
    pub crc32c: Option<u32>,
    pub batch_count: u32,
    pub record_count: u32,
    pub min_timestamp: Timestamp,
    pub max_timestamp: Timestamp,
}

/// Collects sections, then copies them once into one buffer of known size.
#[derive(Debug, Default)]
pub struct ObjectBuilder {
    sections: Vec<SectionContents>,
    bytes: u64,
}

impl ObjectBuilder {
    pub fn new() -> Self {
        ObjectBuilder::default()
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
        let position = |c: &SectionContents| (c.shard, c.partition);
        if self.sections.last().is_some_and(|last| position(last) >= position(&contents)) {
            return Err(LayoutError::InvalidInput("sections are out of order"));
        }
        if contents.partition.index < 0 {
            return Err(LayoutError::InvalidInput("a partition index is negative"));
        }
        let len: u64 = contents.slices.iter().map(|slice| slice.len() as u64).sum();
        if len == 0 {
            return Err(LayoutError::InvalidInput("a section is empty"));
        }
        let footer_bytes = (self.sections.len() + 1) * (SECTION_FOOTER_BYTES_MAX + 16) + VARINT_BYTES_MAX * 2;
        let total = self.bytes + len;
        if footer_bytes > FOOTER_BYTES_MAX || total + (footer_bytes + TRAILER_BYTES) as u64 > OBJECT_BYTES_MAX {
            return Err(LayoutError::InvalidInput("the object is too large"));
        }
        self.bytes = total;
        self.sections.push(contents);
        Ok(())
    }

    /// Returns the object and the location of its sections.
    pub fn finish(self) -> (Bytes, Vec<Section>) {
        let topics = self.topics();
        let footer_bytes = 2 * VARINT_BYTES_MAX + 16 * topics.len() + SECTION_FOOTER_BYTES_MAX * self.sections.len();
        let mut object = BytesMut::with_capacity(self.bytes as usize + footer_bytes + TRAILER_BYTES);
        let sections: Vec<Section> =
            self.sections.into_iter().map(|contents| copy_section(&mut object, contents)).collect();
        let footer_start = object.len();
        put_footer(&mut object, &topics, &sections);
        let trailer = trailer(&object[footer_start..]);
        object.put_slice(&trailer);
        (object.freeze(), sections)
    }

    /// The topic ids, sorted and without duplicates: the table that sections refer to.
    fn topics(&self) -> Vec<TopicId> {
        let mut topics: Vec<TopicId> = self.sections.iter().map(|c| c.partition.topic).collect();
        topics.sort_unstable();
        topics.dedup();
        topics
    }
}

fn copy_section(object: &mut BytesMut, contents: SectionContents) -> Section {
    let start = object.len();
    for slice in &contents.slices {
        object.put_slice(slice);
    }
    let bytes = &object[start..];
    debug_assert!(contents.crc32c.is_none_or(|known| known == crc32c(bytes)));
    Section {
        shard: contents.shard,
        partition: contents.partition,
        range: ByteRange::new(start as u64, bytes.len() as u64),
        batch_count: contents.batch_count,
        record_count: contents.record_count,
        min_timestamp: contents.min_timestamp,
        max_timestamp: contents.max_timestamp,
        // Computed while the copied bytes are still in the processor's cache.
        crc32c: contents.crc32c.unwrap_or_else(|| crc32c(bytes)),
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
