//! Kafka requests over a connection with or without TLS. Rare requests use the generated codec; frequent ones are
//! encoded once and patched.

use std::fmt;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;

/// Capacity that is reserved for a read.
const READ_BYTES: usize = 256 << 10;

/// Where a broker accepts clients.
#[derive(Clone)]
pub struct BrokerAddress {
    /// Host and port. The host is always 127.0.0.1.
    pub socket: String,
    /// `None` for a listener without TLS.
    pub tls: Option<TlsConnector>,
    /// Size of the client's send buffer; `None` lets the kernel choose.
    pub send_buffer_bytes: Option<u32>,
}

impl fmt::Display for BrokerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.socket)
    }
}

trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

pub struct BenchConnection {
    stream: Box<dyn ByteStream>,
    client_id: String,
    correlation: i32,
    buffer: BytesMut,
}

impl BenchConnection {
    pub async fn open(address: &BrokerAddress, client_id: &str) -> Result<BenchConnection> {
        let context = || format!("connecting to {address}");
        let socket = TcpSocket::new_v4()?;
        if let Some(bytes) = address.send_buffer_bytes {
            socket.set_send_buffer_size(bytes)?;
        }
        let socket = socket.connect(address.socket.parse()?).await.with_context(context)?;
        socket.set_nodelay(true)?;
        let stream: Box<dyn ByteStream> = match &address.tls {
            Some(tls) => Box::new(tls.connect(Ipv4Addr::LOCALHOST.into(), socket).await.with_context(context)?),
            None => Box::new(socket),
        };
        Ok(BenchConnection { stream, client_id: client_id.to_owned(), correlation: 0, buffer: BytesMut::new() })
    }

    /// Sends a request and waits for its response. No other request may be in flight.
    pub async fn call<Q: Request>(&mut self, version: i16, request: &Q) -> Result<Q::Response> {
        self.correlation += 1;
        let header = RequestHeader::default()
            .with_request_api_key(Q::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation)
            .with_client_id(Some(StrBytes::from_string(self.client_id.clone())));
        let mut frame = BytesMut::new();
        frame.put_i32(0);
        header.encode(&mut frame, Q::header_version(version))?;
        request.encode(&mut frame, version)?;
        let len = frame.len() as i32 - 4;
        frame[..4].copy_from_slice(&len.to_be_bytes());
        self.send(&frame).await?;
        let mut response = self.receive().await?;
        let header = ResponseHeader::decode(&mut response, Q::Response::header_version(version))?;
        ensure!(header.correlation_id == self.correlation, "response to another request");
        Ok(Q::Response::decode(&mut response, version)?)
    }

    pub async fn send(&mut self, frame: &[u8]) -> Result<()> {
        self.stream.write_all(frame).await?;
        // With TLS, the last bytes may still be in a buffer.
        Ok(self.stream.flush().await?)
    }

    /// Receives the next frame without its length. Cancel safe.
    pub async fn receive(&mut self) -> Result<Bytes> {
        loop {
            if let Some(length) = self.buffer.first_chunk::<4>() {
                let length = usize::try_from(i32::from_be_bytes(*length))?;
                if self.buffer.len() >= 4 + length {
                    self.buffer.advance(4);
                    return Ok(self.buffer.split_to(length).freeze());
                }
                self.buffer.reserve(4 + length - self.buffer.len());
            }
            if self.buffer.capacity() == self.buffer.len() {
                self.buffer.reserve(READ_BYTES);
            }
            ensure!(self.stream.read_buf(&mut self.buffer).await? > 0, "the broker closed the connection");
        }
    }
}
