//! Reads the log of a stopped or running node without writing to it, for diagnosis.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::codec;
use crate::log::disk::{FileDisk, LogDisk};
use crate::log::record::{self, LogRecord, NextRecord, SegmentHeader};
use crate::log::{list_segments, segment_file_name};
use crate::types::{EntryPayload, LogEntry, term_of};
use crate::{GroupId, NodeError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    Blank,
    Membership,
    Normal,
}

/// One entry as stored on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InspectedEntry {
    pub group: GroupId,
    pub index: u64,
    pub term: u64,
    pub kind: EntryKind,
    /// The payload of the application; for a membership entry, the encoded membership.
    pub payload: Bytes,
    /// Including the header and end mark of the record.
    pub bytes_on_disk: u64,
}

/// Returns every entry on disk in file order. That includes entries that were truncated or purged later while their
/// file still exists, and second copies of entries that were copied forward. The iterator ends without an error at the
/// incomplete end that a crash leaves, and where a running node is still writing.
///
/// # Errors
/// [`NodeError::Io`]. An item [`NodeError::Damaged`] names the file and the byte position, and is the last item of its
/// file.
pub fn entries(data_dir: &Path) -> Result<impl Iterator<Item = Result<InspectedEntry, NodeError>>, NodeError> {
    let dir = data_dir.join("log");
    if !dir.is_dir() {
        let cause = std::io::ErrorKind::NotFound.into();
        return Err(NodeError::Io { operation: format!("reading {}", dir.display()), cause });
    }
    let disk = FileDisk::open(&dir).map_err(NodeError::io(format!("reading {}", dir.display())))?;
    let sequences = list_segments(&disk)?;
    let last_sequence = sequences.last().copied();
    Ok(sequences.into_iter().flat_map(move |sequence| {
        let name = segment_file_name(sequence);
        let path = disk.path(&name);
        match disk.read(&name) {
            Ok(bytes) => SegmentEntries::open(path, bytes.into(), Some(sequence) == last_sequence),
            // Deleted by the running node after the files were listed.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => SegmentEntries::empty(path),
            Err(error) => {
                SegmentEntries::failed(path.clone(), NodeError::io(format!("reading {}", path.display()))(error))
            }
        }
    }))
}

/// The entries of one segment.
struct SegmentEntries {
    path: PathBuf,
    bytes: Bytes,
    at: usize,
    is_last: bool,
    /// Returned as the next and last item.
    error: Option<NodeError>,
}

impl SegmentEntries {
    fn empty(path: PathBuf) -> Self {
        SegmentEntries { path, bytes: Bytes::new(), at: 0, is_last: true, error: None }
    }

    fn failed(path: PathBuf, error: NodeError) -> Self {
        SegmentEntries { error: Some(error), ..SegmentEntries::empty(path) }
    }

    fn open(path: PathBuf, bytes: Bytes, is_last: bool) -> Self {
        match record::decode_segment_header(&bytes) {
            SegmentHeader::Valid { bytes: header_bytes, .. } => {
                SegmentEntries { path, bytes, at: header_bytes as usize, is_last, error: None }
            }
            SegmentHeader::Torn if is_last => SegmentEntries::empty(path),
            SegmentHeader::Torn => {
                SegmentEntries::failed(path.clone(), damaged(path, 0, "the segment header is incomplete"))
            }
            SegmentHeader::Damaged(reason) => SegmentEntries::failed(path.clone(), damaged(path, 0, reason)),
        }
    }

    fn fail(&mut self, reason: &str) -> Option<Result<InspectedEntry, NodeError>> {
        let error = damaged(self.path.clone(), self.at as u64, reason);
        self.at = self.bytes.len();
        Some(Err(error))
    }
}

fn damaged(file: PathBuf, position: u64, reason: &str) -> NodeError {
    NodeError::Damaged { file, position, reason: reason.to_owned() }
}

impl Iterator for SegmentEntries {
    type Item = Result<InspectedEntry, NodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(error) = self.error.take() {
            return Some(Err(error));
        }
        loop {
            match record::next_record(&self.bytes, self.at) {
                NextRecord::Record { group, record, bytes } => {
                    self.at += bytes as usize;
                    if let LogRecord::Entry(entry) | LogRecord::CopiedEntry(entry) = record {
                        return Some(Ok(inspect_entry(group, entry, bytes)));
                    }
                }
                NextRecord::End => return None,
                NextRecord::Torn if self.is_last => return None,
                NextRecord::Torn => return self.fail("a closed segment ends in the middle of a record"),
                NextRecord::Damaged(reason) => return self.fail(reason),
            }
        }
    }
}

fn inspect_entry(group: GroupId, entry: LogEntry, bytes_on_disk: u64) -> InspectedEntry {
    let (kind, payload) = match &entry.payload {
        EntryPayload::Blank => (EntryKind::Blank, Bytes::new()),
        EntryPayload::Normal(payload) => (EntryKind::Normal, payload.0.clone()),
        EntryPayload::Membership(membership) => {
            let mut bytes = Vec::new();
            codec::put_membership(&mut bytes, membership);
            (EntryKind::Membership, bytes.into())
        }
    };
    InspectedEntry { group, index: entry.log_id.index, term: term_of(&entry.log_id), kind, payload, bytes_on_disk }
}
