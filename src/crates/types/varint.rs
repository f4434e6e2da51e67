//! LEB128 varints: seven bits per byte, least significant first. All binary encodings between brokers and in the log
//! use them.

use bytes::BufMut;

/// Bytes that cannot be decoded: they end early, or a number does not fit its type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed bytes")]
pub struct MalformedBytes;

#[inline]
pub fn put(out: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Zigzag encoding: small positive and negative numbers take few bytes.
#[inline]
pub fn put_signed(out: &mut impl BufMut, value: i64) {
    put(out, ((value << 1) ^ (value >> 63)) as u64);
}

pub fn put_bytes(out: &mut impl BufMut, value: &[u8]) {
    put(out, value.len() as u64);
    out.put_slice(value);
}

/// Decodes untrusted bytes. Never panics, and allocates no more than the remaining bytes.
#[derive(Debug, Clone, Copy)]
pub struct VarintReader<'a> {
    rest: &'a [u8],
}

impl<'a> VarintReader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        VarintReader { rest: bytes }
    }

    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8, MalformedBytes> {
        let (first, rest) = self.rest.split_first().ok_or(MalformedBytes)?;
        self.rest = rest;
        Ok(*first)
    }

    #[inline]
    pub fn u64(&mut self) -> Result<u64, MalformedBytes> {
        let bits = |byte: &u8| u64::from(byte & 0x7f);
        // Most numbers are small.
        let (value, rest) = match self.rest {
            [a @ ..0x80, rest @ ..] => (bits(a), rest),
            [a, b @ ..0x80, rest @ ..] => (bits(a) | bits(b) << 7, rest),
            [a, b, c @ ..0x80, rest @ ..] => (bits(a) | bits(b) << 7 | bits(c) << 14, rest),
            _ => return self.long_u64(),
        };
        self.rest = rest;
        Ok(value)
    }

    fn long_u64(&mut self) -> Result<u64, MalformedBytes> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return Err(MalformedBytes);
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(MalformedBytes)
    }

    /// A `u64` that must fit the type `T`.
    pub fn int<T: TryFrom<u64>>(&mut self) -> Result<T, MalformedBytes> {
        T::try_from(self.u64()?).map_err(|_| MalformedBytes)
    }

    #[inline]
    pub fn signed(&mut self) -> Result<i64, MalformedBytes> {
        let raw = self.u64()?;
        Ok((raw >> 1) as i64 ^ -((raw & 1) as i64))
    }

    /// An `i64` that must fit the type `T`.
    pub fn signed_int<T: TryFrom<i64>>(&mut self) -> Result<T, MalformedBytes> {
        T::try_from(self.signed()?).map_err(|_| MalformedBytes)
    }

    /// A count of items with at least `item_bytes_min` bytes each. A count that exceeds the remaining bytes is an
    /// error, so that the caller can safely allocate memory for the items.
    pub fn count(&mut self, item_bytes_min: usize) -> Result<usize, MalformedBytes> {
        let count: usize = self.int()?;
        match count.checked_mul(item_bytes_min) {
            Some(bytes) if bytes <= self.rest.len() => Ok(count),
            _ => Err(MalformedBytes),
        }
    }

    pub fn take(&mut self, len: usize) -> Result<&'a [u8], MalformedBytes> {
        if len > self.rest.len() {
            return Err(MalformedBytes);
        }
        let (head, rest) = self.rest.split_at(len);
        self.rest = rest;
        Ok(head)
    }

    pub fn bytes(&mut self) -> Result<&'a [u8], MalformedBytes> {
        let len = self.int()?;
        self.take(len)
    }

    pub fn string(&mut self) -> Result<String, MalformedBytes> {
        String::from_utf8(self.bytes()?.to_vec()).map_err(|_| MalformedBytes)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedBytes> {
        self.take(N).map(|slice| slice.try_into().expect("take returned N bytes"))
    }

    /// Trailing bytes are an error: the encoder used another format.
    pub fn finish(self) -> Result<(), MalformedBytes> {
        if self.rest.is_empty() { Ok(()) } else { Err(MalformedBytes) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn numbers_and_bytes_decode_to_the_encoded_values(
            unsigned in any::<u64>(),
            signed in any::<i64>(),
            bytes in proptest::collection::vec(any::<u8>(), 0..40),
        ) {
            let mut out = Vec::new();
            put(&mut out, unsigned);
            put_signed(&mut out, signed);
            put_bytes(&mut out, &bytes);
            let mut reader = VarintReader::new(&out);
            prop_assert_eq!(reader.u64().unwrap(), unsigned);
            prop_assert_eq!(reader.signed().unwrap(), signed);
            prop_assert_eq!(reader.bytes().unwrap(), &bytes[..]);
            prop_assert!(reader.finish().is_ok());
        }

        #[test]
        fn decoding_random_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let mut reader = VarintReader::new(&bytes);
            while reader.u64().is_ok() {}
            let mut reader = VarintReader::new(&bytes);
            let _ = reader.count(3);
            let _ = reader.bytes();
        }
    }

    #[test]
    fn rejects_a_count_that_exceeds_the_remaining_bytes() {
        let mut out = Vec::new();
        put(&mut out, 1 << 31);
        assert_eq!(VarintReader::new(&out).count(1), Err(MalformedBytes));
    }
}
