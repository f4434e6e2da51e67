//! Version 2 of ShareFetch and ShareAcknowledge. The generated codec only has version 1, so the additional bytes are
//! removed and added here.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest};

use super::reader::ProtocolReader;
use super::{ProtocolError, decode, encode};
use crate::batch::BufList;

/// Members can renew acquisition locks since this version (KIP-1222). They can also choose an acquire mode (KIP-1206).
const RENEWAL_SINCE: i16 = 2;
/// The only version of the generated codec.
const CODEC_VERSION: i16 = 1;
/// Session epoch, max wait, min bytes, max bytes, max records, batch size.
const FETCH_PREFIX_BYTES: usize = 6 * 4;
/// Session epoch.
const ACKNOWLEDGE_PREFIX_BYTES: usize = 4;
/// Throttle time, error code, null error message.
const RESPONSE_PREFIX_BYTES: usize = 4 + 2 + 1;

/// Returns the request, and whether some of its acknowledgements renew locks.
///
/// # Errors
/// The bytes do not follow the schema.
pub fn decode_share_fetch(version: i16, body: Bytes) -> Result<(ShareFetchRequest, bool), ProtocolError> {
    if version < RENEWAL_SINCE {
        return Ok((decode(version, body)?, false));
    }
    let (prefix, mut rest) = split_after_ids(body, FETCH_PREFIX_BYTES)?;
    rest.skip(1, "acquire mode")?;
    let renews = rest.take(1, "renew flag")?[0] != 0;
    Ok((decode(CODEC_VERSION, concat(&prefix, &rest.rest()))?, renews))
}

/// Returns the request, and whether some of its acknowledgements renew locks.
///
/// # Errors
/// The bytes do not follow the schema.
pub fn decode_share_acknowledge(version: i16, body: Bytes) -> Result<(ShareAcknowledgeRequest, bool), ProtocolError> {
    if version < RENEWAL_SINCE {
        return Ok((decode(version, body)?, false));
    }
    let (prefix, mut rest) = split_after_ids(body, ACKNOWLEDGE_PREFIX_BYTES)?;
    let renews = rest.take(1, "renew flag")?[0] != 0;
    Ok((decode(CODEC_VERSION, concat(&prefix, &rest.rest()))?, renews))
}

/// `lock_ms` is the duration of acquisition locks, which version 2 contains.
///
/// # Errors
/// As [`encode`]; or the response has an error message, which is not supported.
pub fn encode_share_acknowledge(
    version: i16,
    response: &ShareAcknowledgeResponse,
    lock_ms: i32,
) -> Result<BufList, ProtocolError> {
    if version < RENEWAL_SINCE {
        return encode(version, response);
    }
    if response.error_message.is_some() {
        return Err(ProtocolError::Invalid("error message"));
    }
    let bytes = encode(CODEC_VERSION, response)?.to_vec();
    let (prefix, rest) = bytes.split_at(RESPONSE_PREFIX_BYTES);
    let mut out = BytesMut::with_capacity(bytes.len() + 4);
    out.put_slice(prefix);
    out.put_i32(lock_ms);
    out.put_slice(rest);
    Ok(BufList::from(out))
}

/// Whether a ShareFetch has the acquire mode `record_limit`. Otherwise it gets whole batches.
pub(crate) fn has_record_limit(version: i16, body: Bytes) -> Result<bool, ProtocolError> {
    Ok(version >= RENEWAL_SINCE && split_after_ids(body, FETCH_PREFIX_BYTES)?.1.take(1, "acquire mode")?[0] == 1)
}

/// Splits a request after its group id, member id and `bytes` more bytes.
fn split_after_ids(body: Bytes, bytes: usize) -> Result<(Bytes, ProtocolReader), ProtocolError> {
    let mut reader = ProtocolReader::new(body.clone());
    reader.nullable_bytes(true, "group")?;
    reader.nullable_bytes(true, "member")?;
    reader.skip(bytes, "numbers")?;
    let rest = reader.rest();
    let prefix = body.slice(..body.len() - rest.len());
    Ok((prefix, ProtocolReader::new(rest)))
}

fn concat(prefix: &[u8], rest: &[u8]) -> Bytes {
    [prefix, rest].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::StrBytes;

    #[test]
    fn requests_of_version_2_are_decoded() {
        let fetch = ShareFetchRequest::default()
            .with_group_id(Some(StrBytes::from_static_str("g").into()))
            .with_member_id(Some(StrBytes::from_static_str("member")))
            .with_share_session_epoch(7)
            .with_max_records(500);
        let v1 = encode(1, &fetch).unwrap().to_vec();
        let cut = 2 + 7 + FETCH_PREFIX_BYTES;
        for renews in [false, true] {
            let v2: Bytes = [&v1[..cut], &[1, renews.into()], &v1[cut..]].concat().into();
            assert_eq!(decode_share_fetch(2, v2.clone()).unwrap(), (fetch.clone(), renews));
            for end in 0..v2.len() {
                assert!(decode_share_fetch(2, v2.slice(..end)).is_err(), "cut at {end}");
            }
        }
        assert_eq!(decode_share_fetch(1, v1.into()).unwrap(), (fetch, false));

        let acknowledge = ShareAcknowledgeRequest::default().with_member_id(Some(StrBytes::from_static_str("member")));
        let v1 = encode(1, &acknowledge).unwrap().to_vec();
        let cut = 1 + 7 + ACKNOWLEDGE_PREFIX_BYTES;
        let v2: Bytes = [&v1[..cut], &[1], &v1[cut..]].concat().into();
        assert_eq!(decode_share_acknowledge(2, v2).unwrap(), (acknowledge.clone(), true));
        assert_eq!(decode_share_acknowledge(1, v1.into()).unwrap(), (acknowledge, false));
    }

    #[test]
    fn acknowledge_responses_of_version_2_contain_the_lock_duration() {
        let response = ShareAcknowledgeResponse::default().with_error_code(5);
        let v1 = encode_share_acknowledge(1, &response, 9).unwrap().to_vec();
        let v2 = encode_share_acknowledge(2, &response, 9).unwrap().to_vec();
        assert_eq!(v2, [&v1[..7], &[0, 0, 0, 9], &v1[7..]].concat());
        assert_eq!(v1[..7], [0, 0, 0, 0, 0, 5, 0]);
    }
}
