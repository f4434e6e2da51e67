//! An outgoing connection: sends requests and receives their responses.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::TransportLimits;
use super::frame::{FrameReader, FrameType};
use super::kind;
use super::sender::{EnqueueError, FrameSender, OutgoingFrame, WriteTiming, frame_queue, write_frames};
use super::traffic::PeerCounters;
use crate::CallError;
use crate::sync::lock;

/// An idle connection sends a keep-alive this often. The listener closes a connection that receives nothing for three
/// times as long.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(60);

/// Far more ids than pending requests, so that a late response to an abandoned request does not match a newer one.
const REQUEST_ID_MAX: u32 = u32::MAX >> 1;
const PING_ID: u32 = u32::MAX;

struct PendingResponse {
    kind: u8,
    /// Passed to the socket: from here on the request may be delivered.
    sent: bool,
    sender: oneshot::Sender<Result<Bytes, CallError>>,
}

#[derive(Default)]
struct ConnectionInner {
    next_id: u32,
    pending: HashMap<u32, PendingResponse>,
    closed: Option<String>,
}

#[derive(Clone, Default)]
struct SharedConnection(Arc<Mutex<ConnectionInner>>);

impl SharedConnection {
    fn lock(&self) -> MutexGuard<'_, ConnectionInner> {
        lock(&self.0)
    }

    /// Closes the connection and fails all pending requests. Only the first reason is kept.
    fn close(&self, reason: &str) {
        let pending = {
            let mut state = self.lock();
            if state.closed.is_some() {
                return;
            }
            state.closed = Some(reason.to_owned());
            std::mem::take(&mut state.pending)
        };
        for (_, pending) in pending {
            // The requester may no longer wait.
            let _ = pending.sender.send(Err(call_error(pending.sent, reason)));
        }
    }
}

fn call_error(sent: bool, reason: &str) -> CallError {
    if sent { CallError::OutcomeUnknown(reason.to_owned()) } else { CallError::Unreachable(reason.to_owned()) }
}

/// An open connection. Dropping it closes the connection.
pub(crate) struct PeerConnection {
    shared: SharedConnection,
    sender: FrameSender,
    task: JoinHandle<()>,
}

impl PeerConnection {
    /// Takes over the stream after the handshake.
    pub(super) fn start<R, W>(read: R, write: W, limits: TransportLimits, counters: PeerCounters) -> Self
    where
        R: AsyncRead + Send + Unpin + 'static,
        W: AsyncWrite + Send + Unpin + 'static,
    {
        let shared = SharedConnection::default();
        let (sender, queue) = frame_queue(limits.queue_bytes_max);
        let timing = WriteTiming::of(&limits);
        let requests = shared.clone();
        // Returns false for cancelled requests, which are then not written.
        let mark_sent = move |frame: &OutgoingFrame| {
            let mark = |pending: &mut PendingResponse| pending.sent = true;
            frame.kind == kind::PING || requests.lock().pending.get_mut(&frame.id).map(mark).is_some()
        };
        let writing = write_frames(write, queue, timing, counters.clone(), mark_sent);
        let reading = read_responses(
            FrameReader::new(read, limits.frame_bytes_max),
            shared.clone(),
            sender.clone(),
            limits,
            counters,
        );
        let closing = shared.clone();
        let task = tokio::spawn(async move {
            let reason = tokio::select! {
                result = writing => result.map_or_else(|error| format!("write: {error}"), |()| "closed".into()),
                reason = reading => reason,
            };
            closing.close(&reason);
        });
        PeerConnection { shared, sender, task }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.shared.lock().closed.is_some()
    }

    pub(super) fn close(&self, reason: &str) {
        self.shared.close(reason);
        self.task.abort();
    }

    /// Enqueues a request. With `may_linger` it may wait for the next tick.
    ///
    /// # Errors
    /// [`CallError::Unreachable`] when the connection is closed or its queue is full.
    pub(crate) fn send_request(&self, kind: u8, body: Bytes, may_linger: bool) -> Result<SentRequest, CallError> {
        let (sender, response) = oneshot::channel();
        let id = {
            let mut state = self.shared.lock();
            if let Some(reason) = &state.closed {
                return Err(CallError::Unreachable(reason.clone()));
            }
            let mut id = state.next_id;
            while state.pending.contains_key(&id) {
                id = (id + 1) & REQUEST_ID_MAX;
            }
            state.next_id = (id + 1) & REQUEST_ID_MAX;
            state.pending.insert(id, PendingResponse { kind, sent: false, sender });
            id
        };
        let request = SentRequest { id, shared: self.shared.clone(), response };
        let frame = OutgoingFrame { frame_type: FrameType::Request, kind, id, body, may_linger, _memory: None };
        match self.sender.send(frame) {
            Ok(()) => Ok(request),
            Err(EnqueueError::Full) => Err(CallError::Unreachable("the queue of the peer is full".into())),
            Err(EnqueueError::Closed) => Err(CallError::Unreachable("connection is closed".into())),
        }
    }
}

impl Drop for PeerConnection {
    fn drop(&mut self) {
        self.close("connection was dropped");
    }
}

/// A pending request. Dropping it cancels the request unless it has already been written.
pub(crate) struct SentRequest {
    id: u32,
    shared: SharedConnection,
    response: oneshot::Receiver<Result<Bytes, CallError>>,
}

impl SentRequest {
    pub(crate) async fn response(&mut self, within: Duration) -> Result<Bytes, CallError> {
        match timeout(within, &mut self.response).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(CallError::OutcomeUnknown("connection was dropped".into())),
            Err(_) => {
                let sent = self.shared.lock().pending.remove(&self.id).is_none_or(|pending| pending.sent);
                Err(call_error(sent, "no response in time"))
            }
        }
    }
}

impl Drop for SentRequest {
    fn drop(&mut self) {
        self.shared.lock().pending.remove(&self.id);
    }
}

/// Runs until the connection fails, and returns the reason.
async fn read_responses<R: AsyncRead + Unpin>(
    mut reader: FrameReader<R>,
    shared: SharedConnection,
    sender: FrameSender,
    limits: TransportLimits,
    counters: PeerCounters,
) -> String {
    let mut timer = tokio::time::interval(limits.progress_timeout / 2);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut last_received = Instant::now();
    let mut ping_sent: Option<Instant> = None;
    loop {
        tokio::select! {
            frame = reader.next() => match frame {
                Ok(Some((frame, bytes))) => {
                    last_received = Instant::now();
                    ping_sent = None;
                    counters.received(frame.kind, bytes);
                    let result = match frame.frame_type {
                        FrameType::Response => Ok(frame.body),
                        FrameType::Rejected => {
                            Err(CallError::Unreachable("the peer is processing too many requests".into()))
                        }
                        FrameType::ResponseTooLarge => {
                            Err(CallError::OutcomeUnknown("the response is too large for a frame".into()))
                        }
                        FrameType::Request => return "the peer sent a request on a connection for responses".into(),
                    };
                    let pending = shared.lock().pending.remove(&frame.id);
                    match pending {
                        Some(pending) if pending.kind == frame.kind => {
                            // The requester may no longer wait.
                            let _ = pending.sender.send(result);
                        }
                        Some(_) => return "the response has a different kind than the request".into(),
                        // A cancelled request or a keep-alive.
                        None => {}
                    }
                }
                Ok(None) => return "closed by the peer".into(),
                Err(error) => return format!("read: {error}"),
            },
            now = timer.tick() => {
                if !sender.is_drained() {
                    // The writer has its own progress timeout while frames wait for the socket.
                    ping_sent = ping_sent.map(|_| now);
                } else if ping_sent.is_some_and(|at| now.duration_since(at) >= limits.progress_timeout) {
                    return "no progress".into();
                }
                let idle = now.duration_since(last_received);
                let has_pending = shared.lock().pending.values().any(|pending| pending.sent);
                let due = if has_pending { limits.progress_timeout / 2 } else { KEEP_ALIVE };
                if ping_sent.is_none() && idle >= due {
                    let ping = OutgoingFrame {
                        frame_type: FrameType::Request,
                        kind: kind::PING,
                        id: PING_ID,
                        body: Bytes::new(),
                        may_linger: false,
                        _memory: None,
                    };
                    match sender.send(ping) {
                        Ok(()) => ping_sent = Some(now),
                        Err(EnqueueError::Full) => {}
                        Err(EnqueueError::Closed) => return "closed".into(),
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TEST_TIMEOUT;

    #[tokio::test]
    async fn lingering_heartbeats_do_not_keep_the_connection_to_an_unresponsive_peer_open() {
        let config = crate::RaftConfig::new(([127, 0, 0, 1], 0).into(), "");
        let limits = TransportLimits {
            progress_timeout: Duration::from_millis(40),
            // Longer than the test, so that there is always a lingering heartbeat.
            heartbeat_linger: TEST_TIMEOUT * 10,
            ..TransportLimits::of(&config)
        };
        let (stream, _unresponsive_peer) = tokio::io::duplex(1 << 20);
        let (read, write) = tokio::io::split(stream);
        let connection = PeerConnection::start(read, write, limits, PeerCounters::new());
        let heartbeats = async {
            let mut pending = Vec::new();
            while let Ok(heartbeat) = connection.send_request(kind::HEARTBEAT, Bytes::new(), true) {
                pending.push(heartbeat);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let mut request = connection.send_request(kind::VOTE, Bytes::new(), false).expect("written");
        let (response, ()) = tokio::join!(request.response(TEST_TIMEOUT), heartbeats);
        assert_eq!(response, Err(CallError::OutcomeUnknown("no progress".into())));
    }
}
