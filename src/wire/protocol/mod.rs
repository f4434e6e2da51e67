//! Kafka's wire protocol: decodes the bytes of a frame into typed requests, and encodes typed responses.
//!
//! - **In**: the bytes of one frame; typed responses.
//! - **Out**: the header and the typed body of the request; encoded responses, as a [`BufList`].
//! - **Promises**: no frame causes a panic, or an allocation out of proportion to its size.
//! - **Never**: accesses sockets, waits, or interprets requests.
//!
//! Most bodies use the generated codec ([`decode`], [`encode`]). Those with records have their own: [`produce`] shares
//! the bytes of the frame and limits topics and partitions, and [`fetch`] shares the batches with the cache. So do
//! [`metadata`] responses, for clusters with many partitions.
//!
//! [`BufList`]: crate::batch::BufList

mod error_code;
pub mod fetch;
mod header;
pub mod metadata;
mod nullable_fields;
pub mod produce;
mod reader;
mod response_error;
mod string_limit;
mod writer;

#[cfg(test)]
mod fetch_test;
#[cfg(test)]
mod produce_test;

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};

pub use error_code::ErrorCode;
pub use header::{REQUEST_PREFIX_BYTES, RequestHeader, RequestPrefix, response_header};
pub use kafka_protocol::messages::ApiKey;
pub use kafka_protocol::protocol::StrBytes;

use milepost_base::metrics::RequestTrace;
use milepost_types::TopicId;

use crate::batch::BufList;

/// The bytes do not follow the protocol, or a version cannot carry the response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The frame ends within a field.
    #[error("frame ends within {0}")]
    Truncated(&'static str),
    #[error("invalid {0}")]
    Invalid(&'static str),
    /// The number of elements exceeds a limit.
    #[error("{item}: {count} exceeds the limit of {max}")]
    TooMany { item: &'static str, count: usize, max: usize },
    #[error("{0}")]
    Codec(String),
}

/// A topic in a request: older versions contain its name, newer ones its id.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum TopicRef {
    Name(StrBytes),
    Id(TopicId),
}

impl TopicRef {
    pub fn new(has_ids: bool, name: &StrBytes, id: uuid::Uuid) -> TopicRef {
        if has_ids { TopicRef::Id(id.into()) } else { TopicRef::Name(name.clone()) }
    }

    /// Kafka's error code if there is no such topic.
    pub fn unknown_topic_error(&self) -> ErrorCode {
        match self {
            TopicRef::Name(_) => ErrorCode::UnknownTopicOrPartition,
            TopicRef::Id(_) => ErrorCode::UnknownTopicId,
        }
    }
}

/// Decodes a body with the generated codec.
///
/// # Errors
/// The bytes do not follow the schema of this version: close the connection.
pub fn decode<T: Decodable + 'static>(version: i16, body: Bytes) -> Result<T, ProtocolError> {
    let message = string_limit::decode(version, body)?;
    nullable_fields::check_nulls(&message, version)?;
    Ok(message)
}

/// Encodes a body with the generated codec. Like all encoders of responses, it adds the first error code to the trace of
/// the current request.
///
/// # Errors
/// A field is set that this version does not have: a bug of the caller.
pub fn encode<T: Encodable + 'static>(version: i16, body: &T) -> Result<BufList, ProtocolError> {
    RequestTrace::record_error(response_error::first_error(body));
    // Enough for most responses, which would otherwise grow four times.
    let mut out = BytesMut::with_capacity(128);
    body.encode(&mut out, version).map_err(|error| ProtocolError::Codec(error.to_string()))?;
    Ok(BufList::from(out))
}

pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}
