//! Errors of connections, and error codes of responses.

use std::{fmt, io};

use kafka_protocol::ResponseError;

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The request was not sent.
    #[error(transparent)]
    Unreachable(io::Error),
    /// The request was not sent.
    #[error("TLS")]
    Tls(#[source] io::Error),
    /// The secret is unreadable or was rejected. The request was not sent.
    #[error("SASL: {0}")]
    Authentication(String),
    /// The broker has refused all logins within the timeout because of their rate. The request was not sent.
    #[error("SASL: {0}")]
    TooManyLogins(String),
    /// The request was not sent.
    #[error("the broker supports no version of {0} that this client has")]
    Unsupported(&'static str),
    /// The request was not sent.
    #[error("the request cannot be encoded: {0}")]
    InvalidRequest(String),
    /// The request may have taken effect. Brokers also close the connection of a client that skips TLS or SASL.
    #[error("the connection was closed")]
    Disconnected(#[source] io::Error),
    /// The request may still take effect.
    #[error("no response in time; a change may still take effect")]
    TimedOut,
    /// The request may have taken effect.
    #[error("the response has {bytes} bytes, the limit is {max}")]
    TooLarge { bytes: u32, max: u32 },
    /// The request may have taken effect.
    #[error("the response is malformed: {0}")]
    Malformed(String),
}

impl ClientError {
    /// Whether another attempt may succeed. The caller decides whether the request is safe to repeat.
    pub fn is_retriable(&self) -> bool {
        match self {
            ClientError::Unreachable(_) | ClientError::Disconnected(_) | ClientError::TimedOut => true,
            ClientError::TooManyLogins(_) => true,
            // rustls reports its own errors as invalid data. The others are those of the socket.
            ClientError::Tls(cause) => cause.kind() != io::ErrorKind::InvalidData,
            _ => false,
        }
    }
}

/// An error code in a response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub struct BrokerError {
    pub code: ResponseError,
    /// Without control characters.
    pub message: Option<String>,
}

impl BrokerError {
    /// # Errors
    /// The code is not 0.
    pub fn check(code: i16, message: Option<&str>) -> Result<(), BrokerError> {
        let Some(code) = ResponseError::try_from_code(code) else { return Ok(()) };
        let message = message.filter(|text| !text.is_empty()).map(|text| text.replace(char::is_control, "?"));
        Err(BrokerError { code, message })
    }
}

impl fmt::Display for BrokerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.message {
            Some(message) => write!(f, "{message} ({:?})", self.code),
            None => write!(f, "{:?}", self.code),
        }
    }
}
