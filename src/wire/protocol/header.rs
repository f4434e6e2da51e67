//! Headers of requests and responses.

use bytes::{BufMut, Bytes, BytesMut};

use super::reader::ProtocolReader;
use super::{ApiKey, ProtocolError, StrBytes};

/// Bytes of [`RequestPrefix`].
pub const REQUEST_PREFIX_BYTES: usize = 8;

/// The first fields of every request, in every header version. They are enough to estimate the memory for a frame
/// before its body is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestPrefix {
    pub api_key: i16,
    pub version: i16,
    pub correlation_id: i32,
}

impl RequestPrefix {
    pub fn parse(bytes: [u8; REQUEST_PREFIX_BYTES]) -> RequestPrefix {
        let [k0, k1, v0, v1, c0, c1, c2, c3] = bytes;
        RequestPrefix {
            api_key: i16::from_be_bytes([k0, k1]),
            version: i16::from_be_bytes([v0, v1]),
            correlation_id: i32::from_be_bytes([c0, c1, c2, c3]),
        }
    }
}

/// The header of a request, and the bytes of its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestHeader {
    pub client_id: Option<StrBytes>,
    pub body: Bytes,
}

impl RequestHeader {
    /// Parses `frame`, which begins with the API key. The broker must support the API and version.
    ///
    /// # Errors
    /// The frame is truncated or a field is invalid: close the connection.
    pub fn parse(api: ApiKey, version: i16, frame: Bytes) -> Result<RequestHeader, ProtocolError> {
        let mut reader = ProtocolReader::new(frame);
        reader.skip(REQUEST_PREFIX_BYTES, "request header")?;
        // The client id kept its old encoding when headers became flexible (KIP-482).
        let client_id = reader.nullable_string("client id")?;
        if api.request_header_version(version) >= 2 {
            reader.tagged_fields()?;
        }
        Ok(RequestHeader { client_id, body: reader.rest() })
    }
}

/// Size prefix and header of a response whose body has `body_bytes`.
///
/// # Errors
/// `TooMany` if the response is too large for a size prefix.
pub fn response_header(
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    body_bytes: usize,
) -> Result<BytesMut, ProtocolError> {
    let is_flexible = api.response_header_version(version) >= 1;
    let size = 4 + usize::from(is_flexible) + body_bytes;
    let size = i32::try_from(size).map_err(|_| ProtocolError::TooMany {
        item: "bytes of a response",
        count: size,
        max: i32::MAX as usize,
    })?;
    // With room for a short body, such as that of Produce.
    let mut head = BytesMut::with_capacity(9 + body_bytes.min(256));
    head.put_i32(size);
    head.put_i32(correlation_id);
    if is_flexible {
        head.put_u8(0);
    }
    Ok(head)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::RequestHeader as Generated;
    use kafka_protocol::protocol::Encodable;
    use proptest::prelude::*;

    use super::*;

    fn codec_apis() -> impl Iterator<Item = ApiKey> {
        (0..100).filter_map(|key| ApiKey::try_from(key).ok())
    }

    #[test]
    fn agrees_with_the_generated_codec_for_every_api_and_version() {
        for api in codec_apis() {
            let versions = api.valid_versions();
            for version in versions.min..=versions.max {
                for client_id in [None, Some(StrBytes::from_static_str("a client"))] {
                    let mut frame = BytesMut::new();
                    Generated::default()
                        .with_request_api_key(api as i16)
                        .with_request_api_version(version)
                        .with_correlation_id(-7)
                        .with_client_id(client_id.clone())
                        .encode(&mut frame, api.request_header_version(version))
                        .unwrap();
                    frame.put_slice(b"body");
                    let prefix = RequestPrefix::parse(frame[..REQUEST_PREFIX_BYTES].try_into().unwrap());
                    assert_eq!(prefix, RequestPrefix { api_key: api as i16, version, correlation_id: -7 });
                    let header = RequestHeader::parse(api, version, frame.freeze()).unwrap();
                    assert_eq!(header, RequestHeader { client_id, body: Bytes::from_static(b"body") });
                }
            }
        }
    }

    #[test]
    fn api_versions_responses_have_the_oldest_header() {
        assert_eq!(&response_header(ApiKey::ApiVersions, 4, 9, 6).unwrap()[..], [0, 0, 0, 10, 0, 0, 0, 9]);
        assert_eq!(&response_header(ApiKey::Metadata, 8, 9, 6).unwrap()[..], [0, 0, 0, 10, 0, 0, 0, 9]);
        assert_eq!(&response_header(ApiKey::Metadata, 9, 9, 6).unwrap()[..], [0, 0, 0, 11, 0, 0, 0, 9, 0]);
    }

    proptest! {
        #[test]
        fn short_and_random_frames_cause_no_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..64), version in 0i16..14,
        ) {
            for api in codec_apis() {
                let _ = RequestHeader::parse(api, version, Bytes::from(bytes.clone()));
            }
        }
    }
}
