//! Bodies of requests and of error responses. hyper gets a whole object as one `Buf`, and writes up to 64 chunks with one
//! system call.

use std::io::IoSlice;
use std::sync::{Arc, Weak};

use bytes::Buf;
use futures::TryStreamExt;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;

use crate::ChunkedBytes;

const ERROR_BYTES_MAX: usize = 64 << 10;

/// Reads the description of an error. Longer ones are cut.
pub async fn read_document(body: &mut Incoming) -> Result<Vec<u8>, hyper::Error> {
    let (mut document, mut body) = (Vec::new(), body.into_data_stream());
    while document.len() < ERROR_BYTES_MAX
        && let Some(piece) = body.try_next().await?
    {
        document.extend_from_slice(&piece);
    }
    Ok(document)
}

/// The rest of the body of a request.
pub struct UnsentBytes {
    bytes: ChunkedBytes,
    position: usize,
    guard: Weak<()>,
}

/// The body of a request is sent only while this exists.
pub struct BodyGuard {
    _alive: Arc<()>,
}

pub fn request_body(bytes: ChunkedBytes) -> (Full<UnsentBytes>, BodyGuard) {
    let alive = Arc::new(());
    (Full::new(UnsentBytes { bytes, position: 0, guard: Arc::downgrade(&alive) }), BodyGuard { _alive: alive })
}

impl Buf for UnsentBytes {
    fn remaining(&self) -> usize {
        self.bytes.len() - self.position
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunks_from(self.position).next().unwrap_or_default()
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        // hyper would send the whole body of a cancelled request. A write of no bytes makes it close the connection instead.
        if self.guard.strong_count() == 0 {
            return 0;
        }
        let mut filled = 0;
        for (slice, chunk) in slices.iter_mut().zip(self.bytes.chunks_from(self.position)) {
            *slice = IoSlice::new(chunk);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, count: usize) {
        assert!(count <= self.remaining(), "advanced beyond the end");
        self.position += count;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use hyper::Request;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::http::{ConnectOptions, HttpClient};

    proptest! {
        #[test]
        fn partial_writes_send_each_byte_once(chunks in vec(vec(any::<u8>(), 0..6), 0..8), step in 1usize..12) {
            let expected = chunks.concat();
            let (bytes, guard) = (chunks.into_iter().map(Bytes::from).collect(), Arc::new(()));
            let mut unsent = UnsentBytes { bytes, position: 0, guard: Arc::downgrade(&guard) };
            let mut sent = Vec::new();
            while unsent.has_remaining() {
                let mut slices = [IoSlice::new(&[]); 3];
                let filled = unsent.chunks_vectored(&mut slices);
                prop_assert!(!unsent.chunk().is_empty() && unsent.chunk() == &*slices[0]);
                let before = sent.len();
                sent.extend(slices[..filled].iter().flat_map(|slice| slice.iter().copied()).take(step));
                unsent.advance(sent.len() - before);
            }
            prop_assert_eq!(sent, expected);
        }
    }

    const BODY_MIB: usize = 256;

    /// Cancels a PUT when its first bytes have arrived. Returns the server's end of the connection.
    async fn cancel_put(mib: &Bytes, stall_timeout: Duration) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let body = std::iter::repeat_n(mib.clone(), BODY_MIB).collect();
        let http = HttpClient::new(ConnectOptions { stall_timeout, ..ConnectOptions::new(false) }, Arc::default());
        let request = Request::put(format!("http://{}/", listener.local_addr().unwrap())).body(body).unwrap();
        let accept = async {
            let (socket, _) = listener.accept().await.unwrap();
            socket.peek(&mut [0]).await.unwrap();
            socket
        };
        tokio::select! {
            _ = http.send(request) => panic!("the server has not responded"),
            socket = accept => socket,
        }
    }

    #[test]
    fn one_write_gets_several_chunks() {
        let (bytes, guard) = (["a", "b", "c"].into_iter().map(Bytes::from).collect(), Arc::new(()));
        let unsent = UnsentBytes { bytes, position: 1, guard: Arc::downgrade(&guard) };
        assert_eq!(unsent.chunks_vectored(&mut [IoSlice::new(&[]); 64]), 2);
    }

    #[tokio::test]
    async fn the_rest_of_a_cancelled_request_is_not_sent() {
        let mut socket = cancel_put(&vec![0; 1 << 20].into(), Duration::from_secs(10)).await;
        let mut received = Vec::new();
        let end = socket.read_to_end(&mut received).await.unwrap_err();
        assert_eq!(end.kind(), std::io::ErrorKind::ConnectionReset, "the kernel discards its part too");
        assert!(received.len() < BODY_MIB << 20);
    }

    #[tokio::test]
    async fn a_cancelled_request_releases_its_body_if_the_server_does_not_read() {
        let mib = Bytes::from(vec![0; 1 << 20]);
        let _socket = cancel_put(&mib, Duration::from_millis(300)).await;
        let released = async {
            while !mib.is_unique() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(60), released).await.expect("the connection is closed");
    }
}
