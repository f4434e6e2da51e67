//! Decompresses the records of batches, up to a limit. The broker uses it too.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use bytes::Bytes;

// The codecs in the attributes of a batch.
const NONE: i16 = 0;
const GZIP: i16 = 1;
const SNAPPY: i16 = 2;
const LZ4: i16 = 3;
const ZSTD: i16 = 4;

/// `82 S N A P P Y 00`: the magic of the Java snappy stream format (xerial). Two versions of four bytes each follow.
const XERIAL_MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
const XERIAL_HEADER_BYTES: usize = 16;
const LZ4_END_MARK: [u8; 4] = [0; 4];

/// Small, since a scan needs only the first bytes of each record.
const READ_BUFFER_BYTES: usize = 8 * 1024;

pub enum InflateError {
    Corrupt(&'static str),
    TooLarge { max: usize },
}

/// A reader that decompresses the records of a batch. It fails after `bytes_max` decompressed bytes, so that a small
/// malicious batch cannot occupy a thread for long.
pub fn reader(codec: i16, payload: &[u8], bytes_max: usize) -> Result<Box<dyn BufRead + '_>, InflateError> {
    let decompressed: Box<dyn Read + '_> = match codec {
        NONE => return Ok(Box::new(LimitedReader::new(payload, bytes_max))),
        GZIP => Box::new(flate2::read::MultiGzDecoder::new(payload)),
        LZ4 => Box::new(lz4_flex::frame::FrameDecoder::new(payload)),
        // A frame may require a window of up to 128 MiB, but only the pages that are written use memory.
        ZSTD => Box::new(
            zstd::stream::read::Decoder::with_buffer(payload).map_err(|_| InflateError::Corrupt("zstd frame"))?,
        ),
        // Snappy has no standard stream format. All blocks are decompressed here, and each is checked against the
        // limit.
        SNAPPY => return Ok(Box::new(Cursor::new(decompress_snappy(payload, bytes_max)?))),
        _ => return Err(InflateError::Corrupt("unknown codec")),
    };
    Ok(Box::new(LimitedReader::new(BufReader::with_capacity(READ_BUFFER_BYTES, decompressed), bytes_max)))
}

/// The decompressed records of a batch. Uncompressed records are shared, not copied.
pub fn all(codec: i16, payload: &Bytes, bytes_max: usize) -> Result<Bytes, InflateError> {
    match codec {
        NONE => Ok(payload.clone()),
        SNAPPY => decompress_snappy(payload, bytes_max).map(Bytes::from),
        _ => match read_to_end(codec, payload, bytes_max) {
            // Brokers have accepted frames that lack their end mark.
            Err(InflateError::Corrupt(_)) if codec == LZ4 => {
                read_to_end(codec, &[payload, &LZ4_END_MARK[..]].concat(), bytes_max)
            }
            result => result,
        },
    }
}

fn read_to_end(codec: i16, payload: &[u8], bytes_max: usize) -> Result<Bytes, InflateError> {
    let mut decompressed = Vec::new();
    reader(codec, payload, bytes_max)?
        .read_to_end(&mut decompressed)
        .map_err(|error| convert_error(&error, bytes_max))?;
    Ok(Bytes::from(decompressed))
}

/// Converts an error of [`reader`].
pub fn convert_error(error: &io::Error, bytes_max: usize) -> InflateError {
    if error.kind() == io::ErrorKind::FileTooLarge {
        InflateError::TooLarge { max: bytes_max }
    } else {
        InflateError::Corrupt("records do not decompress")
    }
}

/// Returns at most `left` more bytes, and fails if there are further ones.
struct LimitedReader<R> {
    inner: R,
    left: usize,
}

impl<R: BufRead> LimitedReader<R> {
    fn new(inner: R, bytes_max: usize) -> Self {
        LimitedReader { inner, left: bytes_max }
    }
}

impl<R: BufRead> Read for LimitedReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let available = self.fill_buf()?;
        let count = available.len().min(into.len());
        into[..count].copy_from_slice(&available[..count]);
        self.consume(count);
        Ok(count)
    }
}

impl<R: BufRead> BufRead for LimitedReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        let left = self.left;
        let available = self.inner.fill_buf()?;
        if left == 0 && !available.is_empty() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        Ok(&available[..available.len().min(left)])
    }

    fn consume(&mut self, amount: usize) {
        self.left -= amount;
        self.inner.consume(amount);
    }
}

/// Java clients write xerial blocks, other clients a single raw block.
fn decompress_snappy(payload: &[u8], bytes_max: usize) -> Result<Vec<u8>, InflateError> {
    if !payload.starts_with(&XERIAL_MAGIC) {
        let mut decompressed = Vec::new();
        decompress_snappy_block(payload, &mut decompressed, bytes_max)?;
        return Ok(decompressed);
    }
    let mut rest = payload.get(XERIAL_HEADER_BYTES..).ok_or(InflateError::Corrupt("snappy header"))?;
    let mut decompressed = Vec::new();
    while !rest.is_empty() {
        let (length, after) = rest.split_first_chunk::<4>().ok_or(InflateError::Corrupt("snappy block length"))?;
        let length = u32::from_be_bytes(*length) as usize;
        let block = after.get(..length).ok_or(InflateError::Corrupt("snappy block"))?;
        decompress_snappy_block(block, &mut decompressed, bytes_max)?;
        rest = &after[length..];
    }
    Ok(decompressed)
}

fn decompress_snappy_block(block: &[u8], decompressed: &mut Vec<u8>, bytes_max: usize) -> Result<(), InflateError> {
    // A snappy block begins with its decompressed length. The format cannot compress better than 64 : 3.
    let decompressed_bytes = snap::raw::decompress_len(block).map_err(|_| InflateError::Corrupt("snappy block"))?;
    let start = decompressed.len();
    if decompressed_bytes > bytes_max - start {
        return Err(InflateError::TooLarge { max: bytes_max });
    }
    if decompressed_bytes > block.len().saturating_mul(64) {
        return Err(InflateError::Corrupt("snappy block has an impossible length"));
    }
    decompressed.resize(start + decompressed_bytes, 0);
    snap::raw::Decoder::new()
        .decompress(block, &mut decompressed[start..])
        .map_err(|_| InflateError::Corrupt("snappy block"))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn an_lz4_frame_needs_no_end_mark() {
        let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
        encoder.write_all(b"records").unwrap();
        let frame = Bytes::from(encoder.finish().unwrap());
        let without = |bytes: usize| all(LZ4, &frame.slice(..frame.len() - bytes), 100).ok();
        assert_eq!([0, 1, 4].map(without), ["records"; 3].map(|plain| Some(plain.into())));
        assert_eq!([5, 8].map(without), [None, None]);
    }
}
