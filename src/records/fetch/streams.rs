//! The streams of read-ahead, and the lengths of their windows. See `read_ahead.rs`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use milepost_base::simulated::limit;
use milepost_types::{Offset, Partition};
use tokio::time::Instant;

/// Further readers get no read-ahead.
const STREAMS_MAX: usize = 16_384;
/// A stream pauses after one to two such times without a read.
const IDLE_MAX: Duration = Duration::from_secs(2);
/// A window has the bytes of this many reads.
const READS: (u64, u64) = (2, 64);

#[derive(Clone)]
pub(super) struct Stream {
    last_read: Instant,
    /// It has advanced since the window was computed.
    is_continued: bool,
    pub window: u64,
    /// The estimated offset up to which bytes were requested. If these are evicted, they are not read ahead again.
    pub requested: Arc<AtomicI64>,
}

/// By the offset of the next read.
#[derive(Default)]
pub(super) struct Streams {
    open: HashMap<(Partition, Offset), Stream>,
    /// These continue without a window. A slow reader would otherwise load a first window with each read, and lose most of it.
    paused: HashSet<(Partition, Offset)>,
    pruned: Option<Instant>,
}

impl Streams {
    pub fn count(&self) -> usize {
        self.open.len()
    }

    pub fn knows(&self, partition: Partition, offset: Offset) -> bool {
        self.open.contains_key(&(partition, offset)) || self.paused.contains(&(partition, offset))
    }

    /// The stream that a read of about `bytes` continues, or begins with a window of `first_reads`.
    pub fn open(&mut self, partition: Partition, offset: Offset, bytes: u64, first_reads: u64) -> Option<Stream> {
        let (key, streams_max) = ((partition, offset), limit("read_streams", STREAMS_MAX, 2..=8));
        if self.pruned.is_none_or(|pruned| pruned.elapsed() > IDLE_MAX) {
            if self.paused.len() > streams_max {
                self.paused.clear();
            }
            self.paused
                .extend(self.open.extract_if(|_, stream| stream.last_read.elapsed() >= IDLE_MAX).map(|(key, _)| key));
            self.pruned = Some(Instant::now());
        }
        if !self.open.contains_key(&key) && self.open.len() < streams_max {
            let window = if self.paused.remove(&key) { 0 } else { first_reads * bytes };
            self.open.insert(
                key,
                Stream { last_read: Instant::now(), is_continued: false, window, requested: Arc::default() },
            );
        }
        let stream = self.open.get_mut(&key)?;
        let pause = std::mem::replace(&mut stream.last_read, Instant::now()).elapsed();
        if stream.is_continued {
            let reads_per_second = (1.0 / pause.as_secs_f64()) as u64;
            // One short or late read does not end the read-ahead.
            stream.window = (bytes * reads_per_second.clamp(READS.0, READS.1)).max(stream.window / 2);
            stream.is_continued = false;
        }
        Some(stream.clone())
    }

    /// After a response with the records from `offset` on. `next` is `None` if the reader has caught up.
    pub fn advance(&mut self, partition: Partition, offset: Offset, next: Option<Offset>) {
        if let Some((stream, next)) = self.open.remove(&(partition, offset)).zip(next) {
            self.open.insert((partition, next), Stream { is_continued: true, ..stream });
        }
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_window_follows_the_speed_of_its_reader() {
        let (mut streams, partition) = (Streams::default(), Partition { topic: TopicId::ZERO, index: 0 });
        let mut windows = Vec::new();
        for (offset, pause_ms) in (0..).zip([0, 1, 100, 1000, 1000, 1000, 1000, 1000, 9000, 9000, 100]) {
            tokio::time::advance(Duration::from_millis(pause_ms)).await;
            windows.push(streams.open(partition, Offset(offset), 1, 8).unwrap().window);
            streams.advance(partition, Offset(offset), Some(Offset(offset + 1)));
        }
        assert_eq!(windows, [8, 64, 32, 16, 8, 4, 2, 2, 0, 0, 10]);
        assert_eq!((streams.count(), streams.paused.len()), (1, 0));
    }
}
