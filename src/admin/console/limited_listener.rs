use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::serve::Listener;
use futures::channel::oneshot;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep, sleep};

/// One more connection closes the oldest. If it had to wait instead, idle clients could make a liveness probe fail.
const KEPT_MAX: usize = 64;
/// Includes connections that are being closed.
const CONNECTIONS_MAX: usize = 2 * KEPT_MAX;
/// A connection is closed if no part of a response is sent for this time.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Accepts a limited number of connections, so that clients of the console cannot use up the files of the broker.
pub(super) struct LimitedListener {
    listener: TcpListener,
    permits: Arc<Semaphore>,
    /// The oldest connection first. Dropping a sender closes its connection.
    kept: VecDeque<oneshot::Sender<()>>,
}

/// A connection that counts until it is closed.
pub(super) struct LimitedStream {
    stream: TcpStream,
    expiry: Pin<Box<Sleep>>,
    evicted: oneshot::Receiver<()>,
    _permit: OwnedSemaphorePermit,
}

impl LimitedListener {
    pub(super) fn new(listener: TcpListener) -> LimitedListener {
        LimitedListener { listener, permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)), kept: VecDeque::new() }
    }
}

impl Listener for LimitedListener {
    type Io = LimitedStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (LimitedStream, SocketAddr) {
        let permit = self.permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        let (stream, address) = <TcpListener as Listener>::accept(&mut self.listener).await;
        self.kept.retain(|connection| !connection.is_canceled());
        if self.kept.len() == KEPT_MAX {
            self.kept.pop_front();
        }
        let (keep, evicted) = oneshot::channel();
        self.kept.push_back(keep);
        (LimitedStream { stream, expiry: Box::pin(sleep(SILENCE_MAX)), evicted, _permit: permit }, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl LimitedStream {
    fn check_expiry(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let is_evicted = Pin::new(&mut self.evicted).poll(context).is_ready();
        if is_evicted || self.expiry.as_mut().poll(context).is_ready() {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
    }
}

impl AsyncRead for LimitedStream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check_expiry(context)?;
        Pin::new(&mut self.stream).poll_read(context, out)
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    /// Otherwise hyper copies each body into a buffer of the connection.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_expiry(context)?;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices))?;
        self.expiry.as_mut().reset(Instant::now() + SILENCE_MAX);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_with_an_incomplete_request_is_closed() {
        let listener = LimitedListener::new(TcpListener::bind("127.0.0.1:0").await.unwrap());
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let permits = listener.permits.clone();
        tokio::spawn(async { axum::serve(listener, Router::new()).await });
        client.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        // Ends when the connection is closed.
        let _ = client.read_to_end(&mut Vec::new()).await;
        // One is for the next connection.
        while permits.available_permits() < CONNECTIONS_MAX - 1 {
            tokio::task::yield_now().await;
        }
    }
}
