use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::crc::crc32c_of_slices;

/// Immutable bytes in several buffers, so that an object can share the buffers in which its batches were received. Cheap to
/// clone.
#[derive(Debug, Clone, Default)]
pub struct ChunkedBytes {
    /// Each chunk with the position at which it ends. None is empty.
    chunks: Arc<[(usize, Bytes)]>,
    /// Other bytes in the buffers of the chunks.
    spare_bytes: usize,
}

impl ChunkedBytes {
    pub fn with_spare_bytes(self, spare_bytes: usize) -> ChunkedBytes {
        ChunkedBytes { spare_bytes, ..self }
    }

    /// The size of the buffers that this keeps in memory, as far as it is known.
    pub fn memory_bytes(&self) -> usize {
        self.len() + self.spare_bytes
    }

    pub fn len(&self) -> usize {
        self.chunks.last().map_or(0, |(end, _)| *end)
    }

    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// The chunks in order. None is empty.
    pub fn chunks(&self) -> impl DoubleEndedIterator<Item = &Bytes> + ExactSizeIterator {
        self.chunks.iter().map(|(_, chunk)| chunk)
    }

    pub fn into_chunks(self) -> impl Iterator<Item = Bytes> {
        (0..self.chunks.len()).map(move |index| self.chunks[index].1.clone())
    }

    /// The bytes from this position on, in chunks. None is empty.
    pub fn chunks_from(&self, position: usize) -> impl Iterator<Item = &[u8]> {
        let first = self.chunks.partition_point(|(end, _)| *end <= position);
        self.chunks[first..].iter().map(move |(end, chunk)| &chunk[position.saturating_sub(end - chunk.len())..])
    }

    /// The existing bytes of the range, without a copy.
    pub fn slices(&self, range: Range<usize>) -> impl Iterator<Item = Bytes> {
        let first = self.chunks.partition_point(|(end, _)| *end <= range.start);
        self.chunks[first..].iter().map_while(move |(end, chunk)| {
            let start = end - chunk.len();
            let in_chunk = range.start.saturating_sub(start)..range.end.min(*end).checked_sub(start)?;
            (!in_chunk.is_empty()).then(|| chunk.slice(in_chunk))
        })
    }

    /// All bytes in one buffer. They are copied if there are several chunks.
    pub fn to_bytes(&self) -> Bytes {
        match &*self.chunks {
            [(_, only)] => only.clone(),
            _ => self.copy_to_bytes(),
        }
    }

    /// The same bytes in one chunk.
    pub fn into_joined(self) -> ChunkedBytes {
        if self.chunks.len() > 1 { self.copy_to_bytes().into() } else { self }
    }

    /// A copy of all bytes, which keeps no other buffer in memory.
    pub fn copy_to_bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.len());
        self.chunks().for_each(|chunk| bytes.extend_from_slice(chunk));
        bytes.into()
    }

    pub fn crc32c(&self) -> u32 {
        crc32c_of_slices(self.chunks())
    }
}

impl FromIterator<Bytes> for ChunkedBytes {
    fn from_iter<I: IntoIterator<Item = Bytes>>(chunks: I) -> Self {
        let chunks = chunks.into_iter().filter(|chunk| !chunk.is_empty()).scan(0, |end, chunk| {
            *end += chunk.len();
            Some((*end, chunk))
        });
        ChunkedBytes { chunks: chunks.collect(), spare_bytes: 0 }
    }
}

impl From<Bytes> for ChunkedBytes {
    fn from(bytes: Bytes) -> Self {
        ChunkedBytes::from_iter([bytes])
    }
}

impl<T: AsRef<[u8]> + ?Sized> PartialEq<T> for ChunkedBytes {
    fn eq(&self, other: &T) -> bool {
        let other = other.as_ref();
        self.len() == other.len() && self.chunks.iter().all(|(end, chunk)| *chunk == other[end - chunk.len()..*end])
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::crc32c;

    proptest! {
        #[test]
        fn chunks_behave_like_their_concatenation(
            chunks in vec(vec(any::<u8>(), 0..6), 0..6),
            start in 0usize..32,
            len in 0usize..32,
        ) {
            let mut whole = chunks.concat();
            let chunked: ChunkedBytes = chunks.into_iter().map(Bytes::from).collect();
            prop_assert_eq!(&chunked, &whole);
            prop_assert_eq!(&chunked.to_bytes(), &whole);
            prop_assert_eq!(chunked.crc32c(), crc32c(&whole));
            let slices: Vec<Bytes> = chunked.slices(start..start + len).collect();
            prop_assert_eq!(slices.concat(), whole.iter().copied().skip(start).take(len).collect::<Vec<u8>>());
            match whole.get_mut(start) {
                Some(byte) => *byte ^= 1,
                None => whole.push(0),
            }
            prop_assert_ne!(chunked, whole);
        }
    }
}
