use bytes::{BufMut, Bytes, BytesMut};

/// Shorter byte strings are copied, since a separate chunk costs more than the copy.
const SHARED_BYTES_MIN: usize = 1024;

/// A list of byte strings for a response or an object, which is written with one vectored write. Small byte strings are
/// copied into a common buffer, large ones are shared.
#[derive(Debug, Default)]
pub struct BufList {
    chunks: Vec<Bytes>,
    buffer: BytesMut,
    len: usize,
}

impl BufList {
    pub fn new() -> Self {
        BufList::default()
    }

    /// Total number of bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends a copy of `bytes`.
    pub fn put(&mut self, bytes: &[u8]) {
        self.buffer.put_slice(bytes);
        self.len += bytes.len();
    }

    /// Appends `bytes` without copying them, unless they are short.
    pub fn push(&mut self, bytes: Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            self.put(&bytes);
        } else {
            self.flush_buffer();
            self.len += bytes.len();
            self.chunks.push(bytes);
        }
    }

    /// Appends all bytes of `other`.
    pub fn append(&mut self, other: BufList) {
        for chunk in other.chunks {
            self.push(chunk);
        }
        if other.buffer.len() < SHARED_BYTES_MIN {
            self.put(&other.buffer);
        } else {
            self.push(other.buffer.freeze());
        }
    }

    /// Overwrites bytes at position `at`, which must be in a single chunk. A shared chunk is copied first. Returns
    /// false, and changes nothing, if there are no such bytes.
    pub fn overwrite(&mut self, mut at: usize, with: &[u8]) -> bool {
        for chunk in &mut self.chunks {
            let Some(position_in_rest) = at.checked_sub(chunk.len()) else {
                let mut copy = BytesMut::from(&chunk[..]);
                let Some(target) = copy.get_mut(at..at + with.len()) else { return false };
                target.copy_from_slice(with);
                *chunk = copy.freeze();
                return true;
            };
            at = position_in_rest;
        }
        let target = self.buffer.get_mut(at..at.saturating_add(with.len()));
        target.map(|target| target.copy_from_slice(with)).is_some()
    }

    /// The chunks in order. None of them is empty.
    pub fn into_chunks(mut self) -> Vec<Bytes> {
        // `flush_buffer` would allocate to split the buffer.
        if !self.buffer.is_empty() {
            self.chunks.push(self.buffer.freeze());
        }
        self.chunks
    }

    /// Copies all bytes into one buffer.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.len);
        for chunk in &self.chunks {
            bytes.extend_from_slice(chunk);
        }
        bytes.extend_from_slice(&self.buffer);
        bytes
    }

    fn flush_buffer(&mut self) {
        if !self.buffer.is_empty() {
            self.chunks.push(self.buffer.split().freeze());
        }
    }
}

impl From<Bytes> for BufList {
    fn from(bytes: Bytes) -> Self {
        let len = bytes.len();
        let chunks = if bytes.is_empty() { Vec::new() } else { vec![bytes] };
        BufList { chunks, buffer: BytesMut::new(), len }
    }
}

impl From<BytesMut> for BufList {
    fn from(buffer: BytesMut) -> Self {
        let len = buffer.len();
        BufList { chunks: Vec::new(), buffer, len }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_order_of_copied_and_shared_bytes() {
        let big = Bytes::from(vec![7u8; 5000]);
        let mut inner = BufList::new();
        inner.put(b"in");
        inner.push(big.clone());
        let mut all = BufList::new();
        all.put(b"head");
        all.append(inner);
        all.push(Bytes::from_static(b"tail"));
        assert_eq!(all.len(), 4 + 2 + 5000 + 4);
        let expected = [b"headin".as_slice(), &big, b"tail"].concat();
        assert_eq!(all.to_vec(), expected);
        let chunks = all.into_chunks();
        assert_eq!(chunks.len(), 3);
        assert_eq!(chunks[1].as_ptr(), big.as_ptr(), "big bytes are shared, not copied");
    }

    #[test]
    fn overwrites_bytes_in_shared_and_copied_chunks() {
        let shared = Bytes::from(vec![7u8; 2000]);
        let mut all = BufList::from(shared.clone());
        all.put(b"tail");
        assert!(all.overwrite(1, b"ab") && all.overwrite(2001, b"cd"));
        assert!(!all.overwrite(1999, b"ef") && !all.overwrite(2003, b"ef"));
        assert_eq!((&all.to_vec()[..3], &all.to_vec()[2000..]), (&b"\x07ab"[..], &b"tcdl"[..]));
        assert_eq!(shared[1], 7, "the shared bytes are unchanged");
    }

    #[test]
    fn has_no_empty_chunks() {
        let mut all = BufList::from(Bytes::new());
        all.push(Bytes::new());
        all.put(b"");
        assert!(all.is_empty());
        assert!(all.into_chunks().is_empty());
    }
}
