//! A frame: `length varint | type u8 | kind u8 | request id varint | body`. The length covers everything after it.

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

use crate::codec;

/// Longest encoding of the length.
const LENGTH_BYTES_MAX: usize = 5;

/// Longest encoding of type, kind and request id.
pub(crate) const FRAME_HEADER_BYTES_MAX: usize = 7;

/// Size of one read, and the most memory that is reserved ahead of the received data.
const READ_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameType {
    Request = 0,
    Response = 1,
    /// Sent instead of a response: the listener is processing too many requests and has not processed this one.
    Rejected = 2,
    /// Sent instead of a response that exceeds the limit of a frame.
    ResponseTooLarge = 3,
}

#[derive(Debug)]
pub(crate) struct PeerFrame {
    pub(super) frame_type: FrameType,
    pub(super) kind: u8,
    pub(super) id: u32,
    pub(super) body: Bytes,
}

/// Encodes everything except the body.
pub(crate) fn encode_header(out: &mut Vec<u8>, frame_type: FrameType, kind: u8, id: u32, body_bytes: usize) {
    let id_bytes = varint_bytes(id.into());
    codec::put_varint(out, (2 + id_bytes + body_bytes) as u64);
    out.push(frame_type as u8);
    out.push(kind);
    codec::put_varint(out, id.into());
}

fn varint_bytes(value: u64) -> usize {
    (64 - (value | 1).leading_zeros() as usize).div_ceil(7)
}

fn malformed(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_owned())
}

pub(crate) struct FrameReader<R> {
    read: R,
    buffer: BytesMut,
    frame_bytes_max: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(read: R, frame_bytes_max: usize) -> Self {
        FrameReader { read, buffer: BytesMut::new(), frame_bytes_max }
    }

    /// Returns the next frame and its length on the wire, or `None` when the peer has closed the connection between two
    /// frames. Cancel-safe.
    pub(crate) async fn next(&mut self) -> io::Result<Option<(PeerFrame, usize)>> {
        loop {
            if let Some(frame) = self.parse()? {
                return Ok(Some(frame));
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }

    /// Like [`Self::next`], but fails if no bytes arrive for `progress_timeout`.
    pub(super) async fn next_with_progress(
        &mut self,
        progress_timeout: Duration,
    ) -> io::Result<Option<(PeerFrame, usize)>> {
        loop {
            if let Some(frame) = self.parse()? {
                return Ok(Some(frame));
            }
            let filled = timeout(progress_timeout, self.fill()).await;
            if !filled.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no progress within a frame"))?? {
                return Ok(None);
            }
        }
    }

    /// Returns the length of the next frame without waiting for the rest of it. `None` as for [`Self::next`].
    pub(super) async fn peek_length(&mut self) -> io::Result<Option<usize>> {
        loop {
            if let Some((_, length)) = self.parse_length()? {
                return Ok(Some(length));
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }

    /// Reads once. Returns false if the peer has closed the connection between two frames.
    async fn fill(&mut self) -> io::Result<bool> {
        // Memory grows with the received data, never by the announced length.
        self.buffer.reserve(READ_BYTES);
        let received = match self.read.read_buf(&mut self.buffer).await {
            // A TLS connection was closed without its closing message.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
            received => received?,
        };
        if received == 0 && !self.buffer.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(received > 0)
    }

    /// The size of the length field, and its value.
    fn parse_length(&self) -> io::Result<Option<(usize, usize)>> {
        let mut length = 0u64;
        let mut length_bytes = 0;
        loop {
            let Some(byte) = self.buffer.get(length_bytes) else {
                return Ok(None);
            };
            length |= u64::from(byte & 0x7f) << (7 * length_bytes);
            length_bytes += 1;
            if byte & 0x80 == 0 {
                break;
            }
            if length_bytes == LENGTH_BYTES_MAX {
                return Err(malformed("frame length"));
            }
        }
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > self.frame_bytes_max {
            return Err(malformed("frame exceeds the size limit"));
        }
        Ok(Some((length_bytes, length)))
    }

    fn parse(&mut self) -> io::Result<Option<(PeerFrame, usize)>> {
        let Some((length_bytes, length)) = self.parse_length()? else { return Ok(None) };
        if self.buffer.len() < length_bytes + length {
            return Ok(None);
        }
        self.buffer.advance(length_bytes);
        let mut rest = self.buffer.split_to(length).freeze();
        if length > READ_BYTES {
            // Otherwise the connection would keep the memory of its largest frame.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        let frame_type = match codec::take_u8(&mut rest).map_err(io::Error::other)? {
            0 => FrameType::Request,
            1 => FrameType::Response,
            2 => FrameType::Rejected,
            3 => FrameType::ResponseTooLarge,
            _ => return Err(malformed("frame type")),
        };
        let kind = codec::take_u8(&mut rest).map_err(io::Error::other)?;
        let id = codec::take_u32(&mut rest).map_err(io::Error::other)?;
        Ok(Some((PeerFrame { frame_type, kind, id, body: rest }, length_bytes + length)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_are_read_from_chunks_of_any_size() {
        let mut wire = Vec::new();
        for id in [0, 1, 127, 128, 70_000, u32::MAX] {
            encode_header(&mut wire, FrameType::Response, 9, id, 3);
            wire.extend_from_slice(b"abc");
        }
        for chunk in [1, 2, 7, wire.len()] {
            let chunks = wire.chunks(chunk).map(|bytes| Ok::<_, io::Error>(Bytes::copy_from_slice(bytes)));
            let (mut write, read) = tokio::io::duplex(64);
            let chunks: Vec<_> = chunks.collect();
            let writer = tokio::spawn(async move {
                for chunk in chunks {
                    tokio::io::AsyncWriteExt::write_all(&mut write, &chunk.expect("bytes")).await.expect("written");
                }
            });
            let mut reader = FrameReader::new(read, 100);
            let mut total = 0;
            for id in [0, 1, 127, 128, 70_000, u32::MAX] {
                let (frame, bytes) = reader.next().await.expect("whole").expect("a frame");
                assert_eq!(
                    (frame.frame_type, frame.kind, frame.id, &frame.body[..]),
                    (FrameType::Response, 9, id, &b"abc"[..])
                );
                total += bytes;
            }
            assert_eq!(total, wire.len());
            writer.await.expect("done");
            assert!(reader.next().await.expect("clean end").is_none());
        }
    }

    #[tokio::test]
    async fn a_length_above_the_limit_is_rejected_before_the_body_arrives() {
        let mut wire = Vec::new();
        encode_header(&mut wire, FrameType::Request, 1, 1, 101);
        let error = FrameReader::new(&wire[..], 100).next().await.expect_err("too long");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
