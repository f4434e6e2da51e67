//! The generated codec with the schemas of Kafka 4.4, for the APIs that have changed since 4.1.

use bytes::{Bytes, BytesMut};
pub use kafka_latest::protocol::StrBytes;
use kafka_latest::protocol::{Decodable, Encodable};

use super::{ProtocolError, TopicRef, response_error};
use crate::batch::BufList;
use crate::metrics::RequestTrace;

/// As [`super::decode`].
pub fn decode<T: Decodable>(version: i16, mut body: Bytes) -> Result<T, ProtocolError> {
    T::decode(&mut body, version).map_err(|error| ProtocolError::Codec(error.to_string()))
}

/// As [`super::encode`].
pub fn encode<T: Encodable + 'static>(version: i16, body: &T) -> Result<BufList, ProtocolError> {
    RequestTrace::record_error(response_error::first_error_of_latest(body));
    let mut out = BytesMut::with_capacity(128);
    body.encode(&mut out, version).map_err(|error| ProtocolError::Codec(error.to_string()))?;
    Ok(BufList::from(out))
}

pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Null if it is empty.
pub fn error_message(message: impl Into<String>) -> Option<StrBytes> {
    Some(StrBytes::from_string(message.into())).filter(|message| !message.is_empty())
}

/// The same bytes in the type of the other codec.
pub fn to_released(text: &StrBytes) -> super::StrBytes {
    super::StrBytes::from_utf8(text.clone().into_bytes()).expect("it is a string")
}

pub fn topic_ref(has_ids: bool, name: &StrBytes, id: uuid::Uuid) -> TopicRef {
    if has_ids { TopicRef::Id(id.into()) } else { TopicRef::Name(to_released(name)) }
}
