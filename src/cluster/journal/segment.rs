//! One broker's copy of a segment, in memory. A frame is added here before it is written, so a PUT never needs the disk.

use bytes::Bytes;
use milepost_base::simulated::has_mutant;
use milepost_storage::{ChunkedBytes, ObjectKey};
use milepost_types::{ByteRange, ObjectId};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::journal::directory::SegmentFile;

pub(super) struct Segment {
    pub id: ObjectId,
    pub key: ObjectKey,
    pub opened: Instant,
    /// It was read from a file of an earlier process.
    pub is_recovered: bool,
    /// Its file is damaged, and there was no room for a copy.
    pub keeps_file: bool,
    pub file: SegmentFile,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// Each with its start.
    frames: Vec<(u64, Bytes)>,
    len: u64,
    /// At least these bytes were synced twice.
    acknowledged: u64,
    is_closed: bool,
    is_flush_requested: bool,
    stored_len: Option<u64>,
}

impl Segment {
    pub fn new(id: ObjectId, key: ObjectKey) -> Segment {
        Segment {
            id,
            file: SegmentFile::new(&key),
            key,
            is_recovered: false,
            keeps_file: false,
            opened: Instant::now(),
            state: watch::Sender::default(),
        }
    }

    /// Returns false if the segment is closed, or does not end at `start`.
    pub fn push(&self, start: u64, frame: Bytes) -> bool {
        let mut is_next = false;
        self.state.send_if_modified(|state| {
            is_next = (!state.is_closed || has_mutant("closing")) && state.len == start;
            if is_next {
                (state.acknowledged, state.len) = (start, start + frame.len() as u64);
                state.frames.push((start, frame));
            }
            false
        });
        is_next
    }

    pub fn acknowledge_all(&self) {
        self.state.send_if_modified(|state| {
            state.acknowledged = state.len;
            false
        });
    }

    pub fn acknowledged(&self) -> u64 {
        self.state.borrow().acknowledged
    }

    pub fn len(&self) -> u64 {
        self.state.borrow().len
    }

    pub fn read(&self, range: ByteRange) -> Option<ChunkedBytes> {
        let State { frames, len, .. } = &*self.state.borrow();
        let first = frames.partition_point(|(start, frame)| start + frame.len() as u64 <= range.start);
        let slices = frames[first..].iter().take_while(|(start, _)| *start < range.end()).map(|(start, frame)| {
            frame.slice(range.start.saturating_sub(*start) as usize..frame.len().min((range.end() - start) as usize))
        });
        (range.end() <= *len).then(|| slices.collect())
    }

    /// Returns true once, if the segment is open.
    pub fn request_flush(&self) -> bool {
        self.state.send_if_modified(|state| !state.is_closed && !std::mem::replace(&mut state.is_flush_requested, true))
    }

    pub fn close(&self) {
        self.state.send_modify(|state| state.is_closed = true);
    }

    pub async fn closed(&self) {
        let _ = self.state.subscribe().wait_for(|state| state.is_closed).await;
    }

    /// Closes the segment, and returns its bytes in one buffer.
    pub fn finish(&self) -> Bytes {
        let mut all = Bytes::new();
        self.state.send_modify(|state| {
            all = ChunkedBytes::from_iter(state.frames.drain(..).map(|(_, frame)| frame)).to_bytes();
            (state.frames, state.is_closed) = (vec![(0, all.clone())], true);
        });
        all
    }

    pub fn set_stored(&self, len: u64) {
        self.state.send_modify(|state| (state.is_closed, state.stored_len) = (true, Some(len)));
    }

    pub fn is_stored(&self) -> bool {
        self.state.borrow().stored_len.is_some()
    }

    /// Waits until the bucket has the segment, and returns its length there.
    pub async fn stored(&self) -> u64 {
        let mut state = self.state.subscribe();
        let stored = state.wait_for(|state| state.stored_len.is_some()).await;
        stored.ok().and_then(|state| state.stored_len).expect("this segment is the sender")
    }
}
