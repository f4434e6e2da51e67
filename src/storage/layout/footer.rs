use milepost_types::{ByteRange, Partition, ShardId, TopicId};

use crate::layout::footer_reader::FooterReader;
use crate::layout::{
    FOOTER_BYTES_MAX, LayoutError, MAGIC, Seal, Section, TRAILER_BYTES, VERSION, VERSION_WITH_ANY_ORDER,
    VERSION_WITH_SEAL, footer_crc32c,
};

/// The shortest entry of a section in the footer: eight varints of one byte and a checksum.
const SECTION_FOOTER_BYTES_MIN: usize = 12;

/// The index of an object, checked against its checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Footer {
    pub version: u32,
    /// Length of footer and trailer together.
    pub index_bytes: u64,
    pub sections: Vec<Section>,
    pub seal: Option<Seal>,
}

impl Footer {
    /// Parses the index of an object of `object_len` bytes from its last bytes, `tail`, which may have any length.
    ///
    /// # Errors
    /// [`LayoutError::TailTooShort`] returns the number of bytes to read from the end instead. Any other error: the
    /// object has another format or is damaged. Invalid bytes never cause a panic, nor an allocation of more than a
    /// small multiple of `tail`.
    pub fn parse(tail: &[u8], object_len: u64) -> Result<Footer, LayoutError> {
        if tail.len() as u64 > object_len {
            return Err(LayoutError::Malformed("the tail is longer than the object"));
        }
        let Some((before, trailer)) = tail.split_last_chunk::<TRAILER_BYTES>() else {
            if object_len < TRAILER_BYTES as u64 {
                return Err(LayoutError::UnknownFormat);
            }
            return Err(LayoutError::TailTooShort { tail_bytes: TRAILER_BYTES as u64 });
        };
        let word = |at: usize| u32::from_le_bytes(trailer[at..at + 4].try_into().expect("four bytes of sixteen"));
        if trailer[12..] != MAGIC {
            return Err(LayoutError::UnknownFormat);
        }
        let footer_len = word(0) as usize;
        let crc = word(4);
        let version = word(8);
        if !(VERSION..=VERSION_WITH_SEAL).contains(&version) {
            return Err(LayoutError::UnsupportedVersion { version });
        }
        let index_bytes = (footer_len + TRAILER_BYTES) as u64;
        if footer_len > FOOTER_BYTES_MAX || index_bytes > object_len {
            return Err(LayoutError::Malformed("the footer is too long"));
        }
        let Some(start) = before.len().checked_sub(footer_len) else {
            return Err(LayoutError::TailTooShort { tail_bytes: index_bytes });
        };
        let footer = &before[start..];
        if footer_crc32c(footer, version) != crc {
            return Err(LayoutError::Malformed("the footer does not match its checksum"));
        }
        let mut reader = FooterReader(footer);
        let sections = read_sections(&mut reader)?;
        let seal = (version == VERSION_WITH_SEAL).then(|| read_seal(&mut reader)).transpose()?;
        if !reader.0.is_empty() {
            return Err(LayoutError::Malformed("bytes after the last section"));
        }
        if !sections.is_sorted_by(|a, b| a.may_precede(b.shard, b.partition, version == VERSION_WITH_ANY_ORDER)) {
            return Err(LayoutError::Malformed("sections are out of order"));
        }
        if sections.last().map_or(0, |last| last.range.end()) != object_len - index_bytes {
            return Err(LayoutError::Malformed("the sections do not fill the object"));
        }
        Ok(Footer { version, index_bytes, sections, seal })
    }
}

fn read_seal(reader: &mut FooterReader<'_>) -> Result<Seal, LayoutError> {
    Ok(Seal { time_us: reader.varint()?, stamp: reader.varint()? })
}

fn read_sections(reader: &mut FooterReader<'_>) -> Result<Vec<Section>, LayoutError> {
    let topics = read_topics(reader)?;
    let count = reader.varint()?;
    if count > (reader.0.len() / SECTION_FOOTER_BYTES_MIN) as u64 {
        return Err(LayoutError::Malformed("the section count exceeds the footer"));
    }
    let mut sections: Vec<Section> = Vec::with_capacity(count as usize);
    for _ in 0..count {
        let section = read_section(reader, &topics, sections.last())?;
        sections.push(section);
    }
    Ok(sections)
}

fn read_topics(reader: &mut FooterReader<'_>) -> Result<Vec<TopicId>, LayoutError> {
    let count = reader.varint()?;
    if count > (reader.0.len() / 16) as u64 {
        return Err(LayoutError::Malformed("the topic count exceeds the footer"));
    }
    let topics = (0..count).map(|_| reader.take().map(TopicId::from_bytes)).collect::<Result<Vec<_>, _>>()?;
    if !topics.is_sorted_by(|a, b| a < b) {
        return Err(LayoutError::Malformed("the table of topics is not sorted"));
    }
    Ok(topics)
}

fn read_section(
    reader: &mut FooterReader<'_>,
    topics: &[TopicId],
    previous: Option<&Section>,
) -> Result<Section, LayoutError> {
    let shard_delta: u32 = reader.varint_as("a shard is too large")?;
    let shard = previous.map_or(0, |p| p.shard.0).checked_add(shard_delta);
    let shard = ShardId(shard.ok_or(LayoutError::Malformed("a shard is too large"))?);
    let topic: usize = reader.varint_as("a topic is outside the table")?;
    let topic = *topics.get(topic).ok_or(LayoutError::Malformed("a topic is outside the table"))?;
    let partition = Partition { topic, index: reader.varint_as("a partition index is too large")? };
    let range = ByteRange::new(previous.map_or(0, |p| p.range.end()), reader.varint()?);
    // A saturated sum does not match the object's length, which the caller checks.
    if range.len == 0 {
        return Err(LayoutError::Malformed("a section is empty"));
    }
    let batch_count = reader.varint_as("a batch count is too large")?;
    let record_count = reader.varint_as("a record count is too large")?;
    let min_timestamp = reader.signed_varint()?;
    let max_timestamp = min_timestamp.wrapping_add(reader.signed_varint()?);
    let crc32c = u32::from_le_bytes(reader.take()?);
    Ok(Section { shard, partition, range, batch_count, record_count, min_timestamp, max_timestamp, crc32c })
}
