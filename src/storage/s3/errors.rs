use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use aws_smithy_xml::decode::{Document, try_data};

use crate::storage::{ObjectKey, StorageError};
use crate::types::with_causes;

/// Whether a request without a response may have changed something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// Reads, and deletes of keys that are never written again.
    Repeatable,
    /// Creates an object: a repeated request may fail because of its own first success.
    Create,
}

impl RequestKind {
    /// The error for a request that got no response.
    pub fn no_response_error(self, operation: &'static str, reason: String) -> StorageError {
        match self {
            RequestKind::Repeatable => StorageError::retryable(operation, reason),
            RequestKind::Create => StorageError::outcome_unknown(operation, reason),
        }
    }
}

/// Maps an error of the SDK. `key` is that of the requested object; requests for several objects have none.
pub fn classify<E>(
    operation: &'static str,
    key: Option<&ObjectKey>,
    kind: RequestKind,
    error: SdkError<E>,
) -> StorageError
where
    E: ProvideErrorMetadata + std::error::Error + 'static,
{
    let reason = with_causes(&error);
    let service = match &error {
        SdkError::ServiceError(service) => service,
        // Nothing was sent: the configuration is wrong, or no credentials are available.
        SdkError::ConstructionFailure(_) => return StorageError::refused(operation, reason),
        SdkError::DispatchFailure(failure) if failure.is_user() => return StorageError::refused(operation, reason),
        _ => return kind.no_response_error(operation, reason),
    };
    let error = ErrorResponse {
        status: service.raw().status().as_u16(),
        code: service.err().code().unwrap_or_default().to_owned(),
        message: service.err().message().unwrap_or_default().to_owned(),
    };
    error.classify(operation, key, kind)
}

/// A response that reports an error.
#[derive(Debug)]
pub struct ErrorResponse {
    pub status: u16,
    pub code: String,
    pub message: String,
}

impl ErrorResponse {
    /// Reads the XML document in the body. Proxies send other bodies, which are ignored.
    pub fn parse(status: u16, body: &[u8]) -> ErrorResponse {
        let mut error = ErrorResponse { status, code: String::new(), message: String::new() };
        let mut document = Document::new(str::from_utf8(body).unwrap_or_default());
        let Ok(mut root) = document.root_element() else { return error };
        while let Some(mut element) = root.next_tag() {
            let field = match element.start_el().local() {
                "Code" => &mut error.code,
                "Message" => &mut error.message,
                _ => continue,
            };
            *field = try_data(&mut element).unwrap_or_default().into_owned();
        }
        error
    }

    pub fn classify(&self, operation: &'static str, key: Option<&ObjectKey>, kind: RequestKind) -> StorageError {
        let ErrorResponse { status, code, message } = self;
        let reason = format!("{status} {code} {message}");
        match (*status, code.as_str(), key) {
            (_, "NoSuchBucket", _) => StorageError::refused(operation, reason),
            (404, _, Some(key)) if kind == RequestKind::Repeatable => StorageError::NotFound { key: key.clone() },
            (412, _, Some(key)) => StorageError::AlreadyExists { key: key.clone() },
            // Another conditional write of the same key was in progress. Either may have won.
            (409, ..) => StorageError::retryable(operation, reason),
            (416, _, Some(key)) => StorageError::OutOfRange { key: key.clone(), start: 0 },
            (429, ..) | (503, "SlowDown", _) => StorageError::retryable(operation, reason),
            // MinIO has no space left, or the bucket has reached its quota in Ceph or MinIO.
            (507, ..) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded", _) => {
                StorageError::full(operation, reason)
            }
            (200..300 | 500.., ..) => kind.no_response_error(operation, reason),
            _ => classify_code(operation, code, reason),
        }
    }
}

/// Maps an error code of a request that had no effect.
pub fn classify_code(operation: &'static str, code: &str, reason: String) -> StorageError {
    match code {
        // The bytes were damaged in transit, a token has just expired, or the server is overloaded.
        "BadDigest"
        | "XAmzContentChecksumMismatch"
        | "RequestTimeout"
        | "RequestTimeTooSkewed"
        | "ExpiredToken"
        | "SlowDown"
        | "InternalError"
        | "ServiceUnavailable" => StorageError::retryable(operation, reason),
        _ => StorageError::refused(operation, reason),
    }
}
