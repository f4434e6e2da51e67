//! Rejects null in fields that are nullable only in later versions of their message.

use std::any::Any;

use kafka_protocol::messages::{MetadataRequest, OffsetFetchRequest};

use super::ProtocolError;

/// The generated codec accepts null for a nullable field in every version. Kafka accepts it since the version in
/// `nullableVersions` of the message definition, and closes the connection otherwise. This function checks all such
/// fields in requests of served APIs.
///
/// # Errors
/// [`ProtocolError::Invalid`]: close the connection.
pub(super) fn check_nulls(message: &dyn Any, version: i16) -> Result<(), ProtocolError> {
    if let Some(request) = message.downcast_ref::<MetadataRequest>() {
        if version < 1 && request.topics.is_none() {
            return Err(ProtocolError::Invalid("null topics"));
        }
        if version < 10 && request.topics.iter().flatten().any(|topic| topic.name.is_none()) {
            return Err(ProtocolError::Invalid("null topic name"));
        }
    }
    if let Some(request) = message.downcast_ref::<OffsetFetchRequest>()
        && version < 2
        && request.topics.is_none()
    {
        return Err(ProtocolError::Invalid("null topics"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::messages::ApiKey;
    use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;
    use crate::protocol::decode;

    /// The supported versions that accept the request.
    fn accepted<T: Encodable + Decodable + 'static>(api: ApiKey, request: &T) -> Vec<i16> {
        let versions = api.valid_versions();
        let is_accepted = |version: &i16| {
            let mut body = BytesMut::new();
            request.encode(&mut body, *version).is_ok() && decode::<T>(*version, body.freeze()).is_ok()
        };
        (versions.min..=versions.max).filter(is_accepted).collect()
    }

    #[test]
    fn null_is_rejected_before_the_version_that_allows_it() {
        let all_topics = MetadataRequest::default().with_topics(None);
        assert_eq!(accepted(ApiKey::Metadata, &all_topics), (1..=13).collect::<Vec<_>>());
        let by_id = MetadataRequest::default().with_topics(Some(vec![MetadataRequestTopic::default().with_name(None)]));
        assert_eq!(accepted(ApiKey::Metadata, &by_id), (10..=13).collect::<Vec<_>>());
        let all_offsets = OffsetFetchRequest::default().with_topics(None);
        assert_eq!(accepted(ApiKey::OffsetFetch, &all_offsets), (2..=7).collect::<Vec<_>>());
    }
}
