//! Decodes the primitive types of the protocol.

use bytes::{Buf, Bytes};

use super::{ProtocolError, StrBytes};

/// Reads the protocol's primitive types from a frame. Returned bytes and strings share the frame's memory. `field`
/// names the field in errors.
pub(super) struct ProtocolReader {
    bytes: Bytes,
}

impl ProtocolReader {
    pub(super) fn new(bytes: Bytes) -> Self {
        ProtocolReader { bytes }
    }

    pub(super) fn rest(self) -> Bytes {
        self.bytes
    }

    pub(super) fn skip(&mut self, count: usize, field: &'static str) -> Result<(), ProtocolError> {
        self.take(count, field).map(drop)
    }

    pub(super) fn take(&mut self, count: usize, field: &'static str) -> Result<Bytes, ProtocolError> {
        if count > self.bytes.len() {
            return Err(ProtocolError::Truncated(field));
        }
        Ok(self.bytes.split_to(count))
    }

    pub(super) fn i16(&mut self, field: &'static str) -> Result<i16, ProtocolError> {
        self.bytes.try_get_i16().map_err(|_| ProtocolError::Truncated(field))
    }

    pub(super) fn i32(&mut self, field: &'static str) -> Result<i32, ProtocolError> {
        self.bytes.try_get_i32().map_err(|_| ProtocolError::Truncated(field))
    }

    /// An unsigned varint of at most five bytes.
    pub(super) fn varint(&mut self, field: &'static str) -> Result<u32, ProtocolError> {
        let mut value = 0u64;
        for index in 0..5 {
            let byte = self.bytes.try_get_u8().map_err(|_| ProtocolError::Truncated(field))?;
            value |= u64::from(byte & 0x7f) << (7 * index);
            if byte & 0x80 == 0 {
                return u32::try_from(value).map_err(|_| ProtocolError::Invalid(field));
            }
        }
        Err(ProtocolError::Invalid(field))
    }

    /// A length of four bytes, or a compact one. `None` is null.
    pub(super) fn length(&mut self, compact: bool, field: &'static str) -> Result<Option<usize>, ProtocolError> {
        if compact {
            return Ok((self.varint(field)? as usize).checked_sub(1));
        }
        match self.i32(field)? {
            -1 => Ok(None),
            length => usize::try_from(length).map(Some).map_err(|_| ProtocolError::Invalid(field)),
        }
    }

    /// The length of an array whose elements take at least `element_bytes_min` each. A count that does not fit into the
    /// rest of the frame is an error, before anything is allocated for it.
    pub(super) fn count(
        &mut self,
        compact: bool,
        element_bytes_min: usize,
        field: &'static str,
    ) -> Result<usize, ProtocolError> {
        let count = self.length(compact, field)?.ok_or(ProtocolError::Invalid(field))?;
        if count > self.bytes.len() / element_bytes_min {
            return Err(ProtocolError::Truncated(field));
        }
        Ok(count)
    }

    pub(super) fn nullable_bytes(
        &mut self,
        compact: bool,
        field: &'static str,
    ) -> Result<Option<Bytes>, ProtocolError> {
        match self.length(compact, field)? {
            None => Ok(None),
            Some(length) => self.take(length, field).map(Some),
        }
    }

    /// A string with a length of two bytes.
    pub(super) fn nullable_string(&mut self, field: &'static str) -> Result<Option<StrBytes>, ProtocolError> {
        match self.i16(field)? {
            -1 => Ok(None),
            length => {
                let length = usize::try_from(length).map_err(|_| ProtocolError::Invalid(field))?;
                self.text(length, field).map(Some)
            }
        }
    }

    pub(super) fn compact_nullable_string(&mut self, field: &'static str) -> Result<Option<StrBytes>, ProtocolError> {
        match self.length(true, field)? {
            None => Ok(None),
            Some(length) if length > i16::MAX as usize => Err(ProtocolError::Invalid(field)),
            Some(length) => self.text(length, field).map(Some),
        }
    }

    fn text(&mut self, length: usize, field: &'static str) -> Result<StrBytes, ProtocolError> {
        StrBytes::from_utf8(self.take(length, field)?).map_err(|_| ProtocolError::Invalid(field))
    }

    /// Skips the tagged fields of a structure.
    pub(super) fn tagged_fields(&mut self) -> Result<(), ProtocolError> {
        const FIELD: &str = "tagged fields";
        for _ in 0..self.varint(FIELD)? {
            self.varint(FIELD)?;
            let length = self.varint(FIELD)? as usize;
            self.skip(length, FIELD)?;
        }
        Ok(())
    }
}
