//! A connection that sends Kafka requests exactly as they are given: no metadata, no retries.

use std::io::{self, ErrorKind};

use anyhow::{Result, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, Request, StrBytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Capacity that is reserved for a read.
const READ_BYTES: usize = 256 << 10;

/// A socket with or without TLS.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync> ByteStream for S {}

/// The header of a request.
#[derive(Debug, Clone, Copy)]
pub struct RequestId {
    pub api: ApiKey,
    pub version: i16,
    pub correlation_id: i32,
}

impl RequestId {
    /// The request with its length and header.
    pub fn frame(self, client_id: &str, body: &[u8]) -> Result<Bytes> {
        let header = RequestHeader::default()
            .with_request_api_key(self.api as i16)
            .with_request_api_version(self.version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(StrBytes::from_string(client_id.to_owned())));
        let mut frame = BytesMut::new();
        frame.put_i32(0);
        header.encode(&mut frame, self.api.request_header_version(self.version))?;
        frame.put_slice(body);
        let length = i32::try_from(frame.len() - 4)?;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        Ok(frame.freeze())
    }

    /// The body of the response. Fails for the response to another request.
    pub fn response_body(self, mut frame: Bytes) -> Result<Bytes> {
        let header = ResponseHeader::decode(&mut frame, self.api.response_header_version(self.version))?;
        ensure!(header.correlation_id == self.correlation_id, "response to another request");
        Ok(frame)
    }
}

pub fn encode_body(request: &impl Encodable, version: i16) -> Result<Bytes> {
    let mut body = BytesMut::new();
    request.encode(&mut body, version)?;
    Ok(body.freeze())
}

pub struct KafkaConnection<S = Box<dyn ByteStream>> {
    stream: S,
    client_id: String,
    correlation_id: i32,
    buffer: BytesMut,
}

impl<S> KafkaConnection<S> {
    pub fn new(stream: S, client_id: &str) -> Self {
        KafkaConnection { stream, client_id: client_id.to_owned(), correlation_id: 0, buffer: BytesMut::new() }
    }
}

impl<S: AsyncRead + Unpin> KafkaConnection<S> {
    /// Receives the next frame, without its length. Cancel safe.
    ///
    /// # Errors
    /// [`ErrorKind::UnexpectedEof`] if the broker has closed the connection after a whole frame.
    pub async fn receive(&mut self) -> io::Result<Bytes> {
        loop {
            if let Some(length) = self.buffer.first_chunk::<4>() {
                let length = usize::try_from(i32::from_be_bytes(*length)).map_err(io::Error::other)?;
                if self.buffer.len() >= 4 + length {
                    self.buffer.advance(4);
                    return Ok(self.buffer.split_to(length).freeze());
                }
                self.buffer.reserve(4 + length - self.buffer.len());
            }
            if self.buffer.capacity() == self.buffer.len() {
                self.buffer.reserve(READ_BYTES);
            }
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                let kind = if self.buffer.is_empty() { ErrorKind::UnexpectedEof } else { ErrorKind::InvalidData };
                return Err(io::Error::new(kind, "the broker closed the connection"));
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> KafkaConnection<S> {
    /// Sends a frame that begins with its length.
    pub async fn send(&mut self, frame: &[u8]) -> io::Result<()> {
        self.stream.write_all(frame).await?;
        // With TLS, the last bytes may still be in a buffer.
        self.stream.flush().await
    }

    pub async fn send_request(&mut self, api: ApiKey, version: i16, body: &[u8]) -> Result<RequestId> {
        self.correlation_id += 1;
        let id = RequestId { api, version, correlation_id: self.correlation_id };
        self.send(&id.frame(&self.client_id, body)?).await?;
        Ok(id)
    }

    /// Sends a request and returns the body of its response. No other request may be in flight.
    pub async fn exchange(&mut self, api: ApiKey, version: i16, body: &[u8]) -> Result<Bytes> {
        let id = self.send_request(api, version, body).await?;
        id.response_body(self.receive().await?)
    }

    /// As [`Self::exchange`], with the generated codec.
    pub async fn call<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        let api = ApiKey::try_from(R::KEY).expect("the key of a request");
        let mut body = self.exchange(api, version, &encode_body(request, version)?).await?;
        R::Response::decode(&mut body, version)
    }
}
