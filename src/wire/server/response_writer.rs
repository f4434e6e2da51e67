use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::FutureExt;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

use crate::batch::BufList;
use crate::server::request_reader::RequestCharge;
use crate::server::{ConnectionError, ServerLimits};

/// Largest number of chunks in one vectored write.
const CHUNKS_PER_WRITE_MAX: usize = 64;

/// A client that reads at least this much is not disconnected, even if it counts as slow.
const BYTES_PER_SECOND_MIN: u64 = 64 * 1024;

/// Writes responses to the socket.
pub(super) struct ResponseWriter<W> {
    io: W,
    chunks: VecDeque<Bytes>,
    /// False if a TLS stream still has bytes of the last chunk.
    is_flushed: bool,
    /// The resources of each response, with the position in the stream at which it ends.
    charges: VecDeque<(u64, RequestCharge)>,
    queued_bytes: u64,
    written_bytes: u64,
    stall_timeout: Duration,
    slow_timeout: Duration,
    stall_deadline: Instant,
    /// When the oldest response became the next one to write.
    response_start: Instant,
    /// `written_bytes` at the last check of the reading speed, and the time of the next check.
    checked_bytes: u64,
    next_check: Instant,
    is_slow: bool,
}

impl<W: AsyncWrite + Unpin> ResponseWriter<W> {
    pub(super) fn new(io: W, limits: &ServerLimits) -> Self {
        let ServerLimits { write_stall_timeout: stall_timeout, slow_reader_timeout: slow_timeout, .. } = *limits;
        let now = Instant::now();
        ResponseWriter {
            io,
            chunks: VecDeque::new(),
            is_flushed: true,
            charges: VecDeque::new(),
            queued_bytes: 0,
            written_bytes: 0,
            stall_timeout,
            slow_timeout,
            stall_deadline: now + stall_timeout,
            response_start: now,
            checked_bytes: 0,
            next_check: now + slow_timeout,
            is_slow: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.is_flushed
    }

    /// Enqueues a response.
    ///
    /// # Errors
    /// [`ConnectionError::SlowReader`] when the client is slow and there is no memory for another response to a slow
    /// client.
    pub(super) fn push(&mut self, response: BufList, charge: RequestCharge) -> Result<(), ConnectionError> {
        if self.chunks.is_empty() {
            let now = Instant::now();
            self.stall_deadline = now + self.stall_timeout;
            self.start_next_response(now);
        }
        self.queued_bytes += response.len() as u64;
        if self.is_slow {
            if !charge.response_memory.try_move_to_slow_pool() {
                return Err(ConnectionError::SlowReader);
            }
            self.chunks.extend(response.into_chunks().iter().map(|chunk| Bytes::copy_from_slice(chunk)));
        } else {
            self.chunks.extend(response.into_chunks());
        }
        self.charges.push_back((self.queued_bytes, charge));
        Ok(())
    }

    /// Writes as much as the socket accepts and returns the number of bytes. Returns 0 after a check of the reading
    /// speed without a write, and after writing the rest of what a TLS stream had buffered. Cancel-safe.
    ///
    /// # Errors
    /// [`ConnectionError::SlowReader`] when the client reads nothing for too long, or too little; errors of the socket.
    pub(super) async fn write(&mut self) -> Result<usize, ConnectionError> {
        if self.chunks.is_empty() {
            let flushed = timeout_at(self.stall_deadline, self.io.flush()).await;
            flushed.map_err(|_| ConnectionError::SlowReader)??;
            self.is_flushed = true;
            return Ok(0);
        }
        let until = self.stall_deadline.min(self.next_check);
        let Ok(written) = timeout_at(until, poll_fn(|context| self.poll_write(context))).await else {
            return self.check_reading_speed().map(|()| 0);
        };
        let written = written?;
        if written == 0 {
            return Err(io::Error::from(io::ErrorKind::WriteZero).into());
        }
        let now = Instant::now();
        self.advance(written, now);
        self.stall_deadline = now + self.stall_timeout;
        if self.chunks.is_empty() {
            // Without TLS, there is never anything to wait for.
            self.is_flushed = self.io.flush().now_or_never().transpose()?.is_some();
        }
        if self.next_check <= now {
            self.check_reading_speed()?;
        }
        Ok(written)
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let io = Pin::new(&mut self.io);
        // This system call is cheaper than a vectored write.
        if self.chunks.len() == 1 {
            return io.poll_write(context, &self.chunks[0]);
        }
        let mut slices = [IoSlice::new(&[]); CHUNKS_PER_WRITE_MAX];
        for (slice, chunk) in slices.iter_mut().zip(&self.chunks) {
            *slice = IoSlice::new(chunk);
        }
        io.poll_write_vectored(context, &slices[..self.chunks.len().min(CHUNKS_PER_WRITE_MAX)])
    }

    /// Sends the end of the stream, which TLS clients expect, if that is possible without waiting.
    pub(super) fn close(&mut self) {
        let _ = self.io.shutdown().now_or_never();
    }

    /// Checks the reading speed when the oldest response takes long.
    fn check_reading_speed(&mut self) -> Result<(), ConnectionError> {
        let now = Instant::now();
        if self.stall_deadline <= now {
            return Err(ConnectionError::SlowReader);
        }
        // The interval is short because the socket buffer accepts megabytes of any response immediately.
        let read_bytes = (self.written_bytes - self.checked_bytes) as f64;
        let is_too_slow = read_bytes < BYTES_PER_SECOND_MIN as f64 * self.slow_timeout.as_secs_f64();
        self.checked_bytes = self.written_bytes;
        self.next_check = now + self.slow_timeout;
        if self.chunks.is_empty() {
            return Ok(());
        }
        let elapsed = now.saturating_duration_since(self.response_start);
        // A client that reads a little now and then does not stall, but the connection must end at some point.
        if is_too_slow && elapsed > self.stall_timeout {
            return Err(ConnectionError::SlowReader);
        }
        if self.is_slow {
            return Ok(());
        }
        if self.charges.iter().all(|(_, charge)| charge.response_memory.try_move_to_slow_pool()) {
            self.is_slow = true;
            // A slice of a cached object would keep the whole object in memory without being counted.
            self.chunks.iter_mut().for_each(|chunk| *chunk = Bytes::copy_from_slice(chunk));
        } else if is_too_slow {
            return Err(ConnectionError::SlowReader);
        }
        Ok(())
    }

    fn start_next_response(&mut self, now: Instant) {
        self.response_start = now;
        self.checked_bytes = self.written_bytes;
        self.next_check = now + self.slow_timeout;
    }

    fn advance(&mut self, mut written: usize, now: Instant) {
        self.written_bytes += written as u64;
        while let Some(chunk) = self.chunks.front_mut() {
            if chunk.len() > written {
                chunk.advance(written);
                break;
            }
            written -= chunk.len();
            self.chunks.pop_front();
        }
        let before = self.charges.len();
        while self.charges.front().is_some_and(|(end, _)| *end <= self.written_bytes) {
            self.charges.pop_front();
        }
        if self.charges.len() < before {
            self.start_next_response(now);
        }
        if self.chunks.is_empty() {
            self.is_slow = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milepost_types::{ResponseMemory, ResponseMemoryPool};
    use tokio::io::{AsyncReadExt, BufWriter};

    use super::*;

    fn limits() -> ServerLimits {
        let slow_timeout = Duration::from_millis(2);
        let stall_timeout = Duration::from_millis(40);
        ServerLimits {
            slow_reader_timeout: slow_timeout,
            write_stall_timeout: stall_timeout,
            ..ServerLimits::default()
        }
    }

    async fn charge(response_pool: &Arc<ResponseMemoryPool>, bytes: usize) -> RequestCharge {
        let response = ResponseMemory::new(response_pool);
        response.acquire(bytes, false).await;
        RequestCharge::for_tests(response)
    }

    #[tokio::test]
    async fn a_client_that_reads_too_little_is_disconnected() {
        let response_pool = ResponseMemoryPool::new(1 << 20);
        let (io, mut reader) = tokio::io::duplex(64);
        let mut writer = ResponseWriter::new(io, &limits());
        let response = BufList::from(Bytes::from(vec![7; 100_000]));
        writer.push(response, charge(&response_pool, 100_000).await).unwrap();
        let trickle = tokio::spawn(async move {
            while reader.read_u8().await.is_ok() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
        let ended = loop {
            if let Err(error) = writer.write().await {
                break error;
            }
        };
        assert!(matches!(ended, ConnectionError::SlowReader), "{ended}");
        drop(writer);
        trickle.await.unwrap();
    }

    #[tokio::test]
    async fn a_stream_with_a_buffer_is_flushed() {
        let response_pool = ResponseMemoryPool::new(1 << 20);
        let (io, mut reader) = tokio::io::duplex(64);
        let mut writer = ResponseWriter::new(BufWriter::new(io), &ServerLimits::default());
        writer.push(BufList::from(Bytes::from(vec![7; 1000])), charge(&response_pool, 1000).await).unwrap();
        let read = tokio::spawn(async move { reader.read_exact(&mut [0; 1000]).await });
        while !writer.is_empty() {
            writer.write().await.unwrap();
        }
        assert_eq!(read.await.unwrap().unwrap(), 1000);
    }

    #[tokio::test]
    async fn a_slow_client_holds_no_shared_bytes_and_receives_every_byte() {
        let response_pool = ResponseMemoryPool::new(1 << 20);
        let (io, mut reader) = tokio::io::duplex(64);
        let mut writer = ResponseWriter::new(io, &limits());
        let object: Bytes = (0..200_000).map(|i| (i % 251) as u8).collect();
        let mut response = BufList::new();
        response.push(object.slice(100..50_100));
        writer.push(response, charge(&response_pool, 50_000).await).unwrap();
        while writer.write().await.unwrap() > 0 {}
        assert!(object.is_unique(), "the rest was copied");
        let mut response = BufList::new();
        response.push(object.slice(60_000..65_000));
        writer.push(response, charge(&response_pool, 5_000).await).unwrap();
        assert!(object.is_unique());
        let read = tokio::spawn(async move {
            let mut got = vec![0; 55_000];
            reader.read_exact(&mut got).await.unwrap();
            got
        });
        while !writer.is_empty() {
            writer.write().await.unwrap();
        }
        assert_eq!(read.await.unwrap(), [&object[100..50_100], &object[60_000..65_000]].concat());
    }
}
