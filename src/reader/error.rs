use kafka_protocol::ResponseError::{CorruptMessage, UnknownTopicId, UnknownTopicOrPartition};
use milepost_client::{BrokerError, ClientError};

/// Why bytes are not valid record batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Damage(pub(crate) &'static str);

/// Errors that may pass are returned only after [`ReaderConfig::retry_time`](crate::ReaderConfig::retry_time).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    #[error("{address}")]
    NoResponse { address: String, source: ClientError },
    #[error("topic {0:?} does not exist")]
    UnknownTopic(String),
    /// With `OffsetOutOfRange`, records were deleted before they were read. With `UnknownTopicId`, the topic was deleted.
    #[error("{subject}")]
    Refused { subject: String, source: BrokerError },
    #[error("{subject}")]
    Damaged { subject: String, source: Damage },
    #[error("the broker {0}")]
    Unexpected(&'static str),
}

impl ReadError {
    pub(crate) fn check(code: i16, reason: Option<&str>, subject: impl FnOnce() -> String) -> Result<(), ReadError> {
        BrokerError::check(code, reason).map_err(|source| ReadError::Refused { subject: subject(), source })
    }

    pub(crate) fn is_retriable(&self) -> bool {
        match self {
            ReadError::NoResponse { source, .. } => source.is_retriable(),
            ReadError::Refused { source, .. } => {
                source.code.is_retriable()
                    && !matches!(source.code, UnknownTopicId | UnknownTopicOrPartition | CorruptMessage)
            }
            _ => false,
        }
    }
}

pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {}", with_causes(cause)))
}
