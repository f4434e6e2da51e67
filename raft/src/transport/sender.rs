//! The write half of a connection: sends the queued frames with as few writes as possible.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout};

use super::TransportLimits;
use super::frame::{FrameType, encode_header};
use super::traffic::PeerCounters;

/// Frames are joined into one buffer up to this size. A larger body is written separately.
const JOINED_BYTES_MAX: usize = 256 << 10;

/// Added to the length of each queued body, for the limit on queued bytes.
pub(super) const FRAME_OVERHEAD_BYTES: usize = 64;

pub(super) struct OutgoingFrame {
    pub(super) frame_type: FrameType,
    pub(super) kind: u8,
    pub(super) id: u32,
    pub(super) body: Bytes,
    /// The frame may wait for the next tick of the connection's clock.
    pub(super) may_linger: bool,
    /// The memory of a response, released when the frame is written or dropped. `None` for requests.
    pub(super) _memory: Option<OwnedSemaphorePermit>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EnqueueError {
    Full,
    Closed,
}

/// A handle to the queue of a connection. Cheap to clone.
#[derive(Clone)]
pub(super) struct FrameSender {
    queue: mpsc::UnboundedSender<OutgoingFrame>,
    queued_bytes: Arc<AtomicUsize>,
    /// Queued frames that may not linger.
    queued_urgent: Arc<AtomicUsize>,
    queue_bytes_max: usize,
}

pub(super) struct FrameQueue {
    inbox: mpsc::UnboundedReceiver<OutgoingFrame>,
    queued_bytes: Arc<AtomicUsize>,
    queued_urgent: Arc<AtomicUsize>,
}

pub(super) fn frame_queue(queue_bytes_max: usize) -> (FrameSender, FrameQueue) {
    let (queue, inbox) = mpsc::unbounded_channel();
    let sender = FrameSender { queue, queued_bytes: Arc::default(), queued_urgent: Arc::default(), queue_bytes_max };
    let queue =
        FrameQueue { inbox, queued_bytes: sender.queued_bytes.clone(), queued_urgent: sender.queued_urgent.clone() };
    (sender, queue)
}

impl FrameSender {
    pub(super) fn send(&self, frame: OutgoingFrame) -> Result<(), EnqueueError> {
        let bytes = frame.body.len() + FRAME_OVERHEAD_BYTES;
        let before = self.queued_bytes.fetch_add(bytes, Ordering::AcqRel);
        if before > 0 && before + bytes > self.queue_bytes_max {
            self.queued_bytes.fetch_sub(bytes, Ordering::AcqRel);
            return Err(EnqueueError::Full);
        }
        if !frame.may_linger {
            self.queued_urgent.fetch_add(1, Ordering::AcqRel);
        }
        // When the queue is closed, the frame and its counters are dropped together.
        self.queue.send(frame).map_err(|_| EnqueueError::Closed)
    }

    /// True if no frame waits for the socket. Lingering frames may still wait for their tick.
    pub(super) fn is_drained(&self) -> bool {
        self.queued_urgent.load(Ordering::Acquire) == 0
    }
}

/// Timeouts and delays for the writes of a connection.
#[derive(Clone, Copy)]
pub(super) struct WriteTiming {
    heartbeat_linger: Duration,
    progress_timeout: Duration,
    first_tick: Instant,
}

impl WriteTiming {
    pub(super) fn of(limits: &TransportLimits) -> Self {
        let TransportLimits { heartbeat_linger, progress_timeout, first_tick, .. } = *limits;
        WriteTiming { heartbeat_linger, progress_timeout, first_tick }
    }

    fn next_tick(&self) -> Instant {
        let now = Instant::now();
        let since = now.duration_since(self.first_tick);
        let into_tick = since.as_nanos() % self.heartbeat_linger.as_nanos();
        now + self.heartbeat_linger - Duration::from_nanos(into_tick as u64)
    }
}

/// Writes until the queue is closed (Ok), or until the socket fails or makes no progress. Calls `before_write` for each
/// frame, and skips the frame if it returns false.
pub(super) async fn write_frames<W: AsyncWrite + Unpin>(
    mut write: W,
    mut queue: FrameQueue,
    timing: WriteTiming,
    counters: PeerCounters,
    mut before_write: impl FnMut(&OutgoingFrame) -> bool,
) -> io::Result<()> {
    let mut joined = Vec::new();
    while let Some(batch) = next_batch(&mut queue, timing).await {
        for frame in batch {
            queue.queued_bytes.fetch_sub(frame.body.len() + FRAME_OVERHEAD_BYTES, Ordering::AcqRel);
            if !frame.may_linger {
                queue.queued_urgent.fetch_sub(1, Ordering::AcqRel);
            }
            if !before_write(&frame) {
                continue;
            }
            let before = joined.len();
            encode_header(&mut joined, frame.frame_type, frame.kind, frame.id, frame.body.len());
            counters.sent(frame.kind, joined.len() - before + frame.body.len());
            if frame.body.len() > JOINED_BYTES_MAX {
                flush(&mut write, &mut joined, timing).await?;
                write_all(&mut write, &frame.body, timing).await?;
                continue;
            }
            joined.extend_from_slice(&frame.body);
            if joined.len() > JOINED_BYTES_MAX {
                flush(&mut write, &mut joined, timing).await?;
            }
        }
        flush(&mut write, &mut joined, timing).await?;
        // A TLS stream may still hold the end of the written bytes.
        timeout(timing.progress_timeout, write.flush()).await.map_err(|_| io::ErrorKind::TimedOut)??;
    }
    Ok(())
}

async fn flush<W: AsyncWrite + Unpin>(write: &mut W, joined: &mut Vec<u8>, timing: WriteTiming) -> io::Result<()> {
    write_all(write, joined, timing).await?;
    joined.clear();
    Ok(())
}

/// Fails if the peer reads nothing within the progress timeout. A slow peer that reads something gets more time.
async fn write_all<W: AsyncWrite + Unpin>(write: &mut W, mut bytes: &[u8], timing: WriteTiming) -> io::Result<()> {
    while !bytes.is_empty() {
        let written =
            timeout(timing.progress_timeout, write.write(bytes)).await.map_err(|_| io::ErrorKind::TimedOut)??;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        bytes = &bytes[written..];
    }
    Ok(())
}

/// Returns all queued frames as soon as one of them may not linger, or at the next tick. `None` when the queue is
/// closed and empty.
async fn next_batch(queue: &mut FrameQueue, timing: WriteTiming) -> Option<Vec<OutgoingFrame>> {
    let first = queue.inbox.recv().await?;
    let mut urgent = !first.may_linger;
    let mut batch = vec![first];
    // Lets tasks that are ready to run add their frames. This takes one pass of the scheduler, not a timer.
    tokio::task::yield_now().await;
    drain(queue, &mut batch, &mut urgent);
    if urgent || timing.heartbeat_linger.is_zero() {
        return Some(batch);
    }
    let tick = tokio::time::sleep_until(timing.next_tick());
    tokio::pin!(tick);
    while !urgent {
        tokio::select! {
            () = &mut tick => break,
            next = queue.inbox.recv() => {
                let Some(next) = next else { break };
                urgent = !next.may_linger;
                batch.push(next);
            }
        }
    }
    drain(queue, &mut batch, &mut urgent);
    Some(batch)
}

fn drain(queue: &mut FrameQueue, batch: &mut Vec<OutgoingFrame>, urgent: &mut bool) {
    while let Ok(next) = queue.inbox.try_recv() {
        *urgent |= !next.may_linger;
        batch.push(next);
    }
}
