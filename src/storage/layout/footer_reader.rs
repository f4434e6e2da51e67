use crate::layout::{LayoutError, VARINT_BYTES_MAX};

/// Reads from the front of the footer. Unlike [`VarintReader`](milepost_types::varint::VarintReader), it accepts only the
/// shortest form of a varint, so that a footer has one encoding.
pub struct FooterReader<'a>(pub &'a [u8]);

impl<'a> FooterReader<'a> {
    pub fn varint(&mut self) -> Result<u64, LayoutError> {
        let mut value = 0u64;
        for shift in 0..VARINT_BYTES_MAX {
            let [byte] = self.take::<1>()?;
            if shift == VARINT_BYTES_MAX - 1 && byte > 1 {
                return Err(LayoutError::Malformed("a varint is wider than 64 bits"));
            }
            value |= u64::from(byte & 0x7f) << (7 * shift);
            if byte & 0x80 == 0 {
                return if byte == 0 && shift > 0 {
                    Err(LayoutError::Malformed("a varint is padded"))
                } else {
                    Ok(value)
                };
            }
        }
        Err(LayoutError::Malformed("a varint does not end"))
    }

    pub fn varint_as<T: TryFrom<u64>>(&mut self, too_large: &'static str) -> Result<T, LayoutError> {
        T::try_from(self.varint()?).map_err(|_| LayoutError::Malformed(too_large))
    }

    pub fn signed_varint(&mut self) -> Result<i64, LayoutError> {
        let zigzag = self.varint()?;
        Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }

    pub fn take<const N: usize>(&mut self) -> Result<[u8; N], LayoutError> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(LayoutError::Malformed("the footer ends early"))?;
        self.0 = rest;
        Ok(*head)
    }
}
