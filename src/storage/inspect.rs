use std::collections::BTreeMap;

use bytes::Bytes;
use milepost_types::{ByteRange, ObjectId, ObjectKind};
use serde::Serialize;

use crate::layout::{self, Footer};
use crate::{CopyState, ObjectKey, ObjectMetadata, ObjectName, ObjectStore, StorageError, copy_states, paths};

/// Number of bytes read from the end first: enough for the index of some thousand partitions.
const TAIL_BYTES: u64 = 64 << 10;

/// Description of an object, for the command line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Inspection {
    pub key: String,
    pub len: u64,
    /// Milliseconds since the Unix epoch, by the store's clock.
    pub last_modified: u64,
    /// Description of the key.
    pub name: Option<String>,
    /// State of the copies by zone; empty if the object is in a single bucket.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub copies: BTreeMap<String, CopyState>,
    /// The index of a write-ahead object.
    pub index: Option<InspectedIndex>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct InspectedIndex {
    pub version: u32,
    pub index_bytes: u64,
    pub sections: Vec<InspectedSection>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct InspectedSection {
    pub shard: u32,
    pub topic_id: String,
    pub partition: i32,
    pub start: u64,
    pub len: u64,
    pub batch_count: u32,
    pub record_count: u32,
    pub min_timestamp: i64,
    pub max_timestamp: i64,
    pub crc32c: String,
}

/// Reads the metadata of an object and the index of a write-ahead object, but no records.
///
/// # Errors
/// [`StorageError::Corrupt`] if the object has an index, but it is damaged.
pub async fn inspect(store: &dyn ObjectStore, key: &ObjectKey) -> Result<Inspection, StorageError> {
    let head = store.head(key).await?;
    let last_modified = head.last_modified.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Ok(Inspection {
        key: key.to_string(),
        len: head.len,
        last_modified: last_modified.as_millis() as u64,
        name: paths::parse_key(key).map(|(cluster, incarnation, name)| describe(&cluster, incarnation, name)),
        copies: copy_states(store, key).await,
        index: read_index(store, key, head).await?.map(InspectedIndex::from),
    })
}

/// Reads the index of an object; `None` if the object has another format.
async fn read_index(
    store: &dyn ObjectStore,
    key: &ObjectKey,
    head: ObjectMetadata,
) -> Result<Option<Footer>, StorageError> {
    if matches!(paths::parse_key(key), Some((.., ObjectName::Batches(id))) if id.is_segment()) {
        let bytes = store.get(key).await?;
        let sections = layout::segment::sections(&bytes).map_err(|e| StorageError::corrupt(key, e))?;
        let index_bytes = bytes.len() as u64 - sections.iter().map(|section| section.range.len).sum::<u64>();
        return Ok(Some(Footer { version: layout::VERSION, index_bytes, sections, seal: None }));
    }
    let tail = |len: u64| ByteRange::new(head.len - len, len);
    let mut bytes: Bytes = store.get_range(key, tail(head.len.min(TAIL_BYTES))).await?;
    if let Err(layout::LayoutError::TailTooShort { tail_bytes }) = Footer::parse(&bytes, head.len) {
        bytes = store.get_range(key, tail(tail_bytes)).await?;
    }
    match Footer::parse(&bytes, head.len) {
        Ok(footer) => Ok(Some(footer)),
        Err(layout::LayoutError::UnknownFormat) => Ok(None),
        Err(error) => Err(StorageError::corrupt(key, error)),
    }
}

fn describe(cluster: &str, incarnation: u32, name: ObjectName) -> String {
    let owner = format!("of cluster {cluster}, incarnation {incarnation}");
    match name {
        ObjectName::Batches(id) if id.is_segment() => {
            format!("journal segment {} of broker {} in its epoch {}, {owner}", id.sequence, id.broker, id.epoch)
        }
        ObjectName::Batches(id) => {
            let ObjectId { broker, epoch, sequence, attempt, .. } = id;
            let kind = if id.kind == ObjectKind::Compacted { "compacted" } else { "write-ahead" };
            format!("{kind} object {sequence} (attempt {attempt}) of broker {broker} in its epoch {epoch}, {owner}")
        }
        ObjectName::Snapshot { shard, log_index, part, .. } => {
            format!("part {part} of a snapshot of shard {shard} at log index {log_index}, {owner}")
        }
    }
}

impl From<Footer> for InspectedIndex {
    fn from(footer: Footer) -> Self {
        let sections = footer.sections.into_iter().map(InspectedSection::from).collect();
        InspectedIndex { version: footer.version, index_bytes: footer.index_bytes, sections }
    }
}

impl From<layout::Section> for InspectedSection {
    fn from(section: layout::Section) -> Self {
        InspectedSection {
            shard: section.shard.0,
            topic_id: section.partition.topic.to_string(),
            partition: section.partition.index,
            start: section.range.start,
            len: section.range.len,
            batch_count: section.batch_count,
            record_count: section.record_count,
            min_timestamp: section.min_timestamp,
            max_timestamp: section.max_timestamp,
            crc32c: format!("{:08x}", section.crc32c),
        }
    }
}

#[cfg(test)]
#[path = "inspect_test.rs"]
mod tests;
