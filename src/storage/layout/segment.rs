//! The format of a journal segment, in a file and in the bucket (format level 2).
//!
//! ```text
//! segment  frames, back to back
//! frame    u32 length of the chunk   u32 its CRC-32C   u32 CRC-32C of these and of the frame's start (u64)   chunk
//! chunk    a write-ahead object with its footer
//! ```
//! Integers are little-endian. Any number of whole frames is a valid segment.

use milepost_types::Stream;

use crate::layout::{Footer, LayoutError, Section};
use crate::{ChunkedBytes, crc32c};

pub const HEADER_BYTES: usize = 12;

/// What follows the intact frames of a file. Each frame is synced before the next one, so a crash tears only the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rest {
    /// Nothing, or a frame that was never complete.
    Unsynced,
    /// A last frame with wrong bytes. Some file systems leave this after a power failure, but it may be damage.
    Doubtful,
    Damaged,
}

fn header(start: u64, len: u32, crc: u32) -> [u8; HEADER_BYTES] {
    let fields = u128::from(len) | u128::from(crc) << 32;
    let check = crc32c(&(fields | u128::from(start) << 64).to_le_bytes());
    *(fields | u128::from(check) << 64).to_le_bytes().first_chunk().expect("12 of 16 bytes")
}

/// The length and checksum of the chunk.
fn read_header(start: u64, frame: &[u8]) -> Option<(usize, u32)> {
    let found = frame.first_chunk::<HEADER_BYTES>()?;
    let [len, crc] = [0, 1].map(|field| u32::from_le_bytes(found.as_chunks().0[field]));
    (len > 0 && *found == header(start, len, crc)).then_some((len as usize, crc))
}

/// Appends a frame that will begin at `start` in its segment.
pub fn put_frame(out: &mut Vec<u8>, start: u64, chunk: &ChunkedBytes) {
    out.reserve_exact(HEADER_BYTES + chunk.len());
    out.extend(header(start, chunk.len() as u32, chunk.crc32c()));
    chunk.chunks().for_each(|bytes| out.extend_from_slice(bytes));
}

/// The length of the first frame, if it is intact.
pub fn frame_len(start: u64, bytes: &[u8]) -> Option<usize> {
    let (len, crc) = read_header(start, bytes)?;
    (crc32c(bytes[HEADER_BYTES..].get(..len)?) == crc).then_some(HEADER_BYTES + len)
}

/// The ranges of the frames, up to the first one that is not intact.
fn intact_frames(bytes: &[u8]) -> Vec<std::ops::Range<usize>> {
    let frame_at = |start: usize| Some(start..start + frame_len(start as u64, &bytes[start..])?);
    std::iter::successors(frame_at(0), |previous| frame_at(previous.end)).collect()
}

/// The intact frames of a file. After an invalid header, this computes a checksum for each remaining byte.
pub fn frames(bytes: &[u8]) -> (Vec<std::ops::Range<usize>>, Rest) {
    let frames = intact_frames(bytes);
    let end = frames.last().map_or(0, |last| last.end);
    let header_at = |start: usize| read_header(start as u64, &bytes[start..]);
    let rest = match header_at(end).map(|(len, _)| end + HEADER_BYTES + len) {
        Some(next) if next > bytes.len() => Rest::Unsynced,
        Some(next) if next < bytes.len() => Rest::Damaged,
        None if bytes.len() < end + HEADER_BYTES => Rest::Unsynced,
        None if (end..bytes.len()).any(|start| header_at(start).is_some()) => Rest::Damaged,
        _ => Rest::Doubtful,
    };
    (frames, rest)
}

/// The footer of each chunk of a stored segment. The ranges of its sections count from the start of the segment.
pub fn chunks(bytes: &[u8]) -> Result<Vec<Footer>, LayoutError> {
    let frames = intact_frames(bytes);
    if frames.last().is_none_or(|last| last.end < bytes.len()) || frames.len() > Stream::CHUNKS_MAX.into() {
        return Err(LayoutError::Malformed("a chunk of the segment is damaged"));
    }
    let footers = frames.into_iter().map(|frame| {
        let start = frame.start + HEADER_BYTES;
        let mut footer = Footer::parse(&bytes[start..frame.end], (frame.end - start) as u64)?;
        footer.sections.iter_mut().for_each(|section| section.range.start += start as u64);
        Ok(footer)
    });
    footers.collect()
}

/// The sections of all [`chunks`].
pub fn sections(bytes: &[u8]) -> Result<Vec<Section>, LayoutError> {
    Ok(chunks(bytes)?.into_iter().flat_map(|chunk| chunk.sections).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two frames of 17 bytes.
    fn sample() -> Vec<u8> {
        let mut file = Vec::new();
        put_frame(&mut file, 0, &bytes::Bytes::from("first").into());
        put_frame(&mut file, 17, &bytes::Bytes::from("other").into());
        file
    }

    #[test]
    fn a_truncated_file_keeps_its_whole_frames() {
        for len in 0..=34 {
            assert_eq!(frames(&sample()[..len]), ([0..17, 17..34][..len / 17].to_vec(), Rest::Unsynced), "{len}");
        }
    }

    #[test]
    fn no_changed_bit_looks_like_an_unsynced_frame() {
        for bit in 0..34 * 8 {
            let mut file = sample();
            file[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(frames(&file).1, if bit / 8 < 17 { Rest::Damaged } else { Rest::Doubtful }, "{bit}");
        }
    }

    #[test]
    fn a_frame_is_valid_only_at_its_own_start() {
        assert_eq!([0, 17].map(|start| frame_len(start, &sample()[17..])), [None, Some(17)]);
    }
}
