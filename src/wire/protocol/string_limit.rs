//! Rejects strings of more than 32,767 bytes, as Kafka does. The generated codec accepts them in flexible versions. Once stored,
//! such a name would make responses fail for all clients with older versions.

use std::ops::Range;

use bytes::{Buf, Bytes};
use kafka_protocol::protocol::Decodable;
use kafka_protocol::protocol::buf::ByteBuf;

use super::ProtocolError;

const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// The codec reads strings and byte arrays alike, but checks only strings for UTF-8. So the first pass replaces all long fields by an
/// invalid byte. If that succeeds, they are byte arrays, and a second pass keeps them.
pub(super) fn decode<T: Decodable>(version: i16, body: Bytes) -> Result<T, ProtocolError> {
    let mut reader = FieldReader { rest: body.clone(), bytes_max: STRING_BYTES_MAX, has_replaced: false };
    match (T::decode(&mut reader, version), reader.has_replaced) {
        (Ok(_), true) => T::decode(&mut FieldReader { rest: body, bytes_max: usize::MAX, ..reader }, version),
        (Err(_), true) => return Err(ProtocolError::Invalid("string of more than 32767 bytes, or a field after it")),
        (result, false) => result,
    }
    .map_err(|error| ProtocolError::Codec(error.to_string()))
}

struct FieldReader {
    rest: Bytes,
    bytes_max: usize,
    has_replaced: bool,
}

impl Buf for FieldReader {
    fn remaining(&self) -> usize {
        self.rest.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.rest
    }

    fn advance(&mut self, count: usize) {
        self.rest.advance(count);
    }
}

impl ByteBuf for FieldReader {
    fn peek_bytes(&mut self, range: Range<usize>) -> Bytes {
        self.rest.slice(range)
    }

    fn get_bytes(&mut self, len: usize) -> Bytes {
        let field = self.rest.split_to(len);
        self.has_replaced |= len > self.bytes_max;
        if len > self.bytes_max { Bytes::from_static(&[0xff]) } else { field }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::SyncGroupRequest;
    use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;

    use super::*;
    use crate::protocol::{encode, text};

    #[test]
    fn strings_end_at_the_limit_of_kafka_and_byte_arrays_have_none() {
        for (member_bytes, assignment_bytes) in [(32_767, 0), (32_767, 40_000), (32_768, 0), (32_768, 40_000)] {
            let assignment = SyncGroupRequestAssignment::default()
                .with_member_id(text(&"m".repeat(member_bytes)))
                .with_assignment(vec![b'a'; assignment_bytes].into());
            let request = SyncGroupRequest::default().with_assignments(vec![assignment]);
            let decoded = decode::<SyncGroupRequest>(5, encode(5, &request).unwrap().to_vec().into());
            assert!(decoded.ok() == (member_bytes == 32_767).then_some(request), "{member_bytes}, {assignment_bytes}");
        }
    }
}
