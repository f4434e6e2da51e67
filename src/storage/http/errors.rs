//! The meaning of error responses. S3, GCS and Azure send the same kind of document, and no code has two meanings.

use std::error::Error;
use std::fmt;
use std::time::SystemTime;

use aws_sdk_s3::primitives::{DateTime, DateTimeFormat};
use aws_smithy_xml::decode::{Document, try_data};
use hyper::HeaderMap;

use crate::StorageError;
use crate::http::{Attempt, HttpError, header};

/// Longer texts of a server are cut.
const TEXT_CHARS_MAX: usize = 500;

/// A response that reports an error.
#[derive(Debug, Clone, Default)]
pub struct ErrorResponse {
    pub status: u16,
    pub code: String,
    pub message: String,
    pub is_web_page: bool,
    /// It is from a proxy or a misrouted ingress, not from the bucket.
    pub is_foreign: bool,
    pub date: Option<SystemTime>,
    pub request_id: Option<String>,
    region: Option<String>,
    location: Option<String>,
}

impl ErrorResponse {
    /// The result for one of the keys of a request.
    pub fn of_key(status: u16, code: &str, message: &str) -> ErrorResponse {
        ErrorResponse { status, code: one_line(code), message: one_line(message), ..ErrorResponse::default() }
    }

    /// Reads the headers, and the XML document in the body. Proxies send other bodies, which are ignored.
    pub fn parse(status: u16, headers: &HeaderMap, body: &[u8]) -> ErrorResponse {
        let text = |name| header(headers, name).map(one_line);
        let date = header(headers, "date").and_then(|date| DateTime::from_str(date, DateTimeFormat::HttpDate).ok());
        let mut error = ErrorResponse {
            status,
            // The response to a HEAD has no body.
            code: text("x-ms-error-code").unwrap_or_default(),
            message: String::new(),
            is_web_page: body.windows(5).any(|tag| tag.eq_ignore_ascii_case(b"<html")),
            date: date.and_then(|date| date.try_into().ok()),
            is_foreign: false,
            request_id: request_id(headers).map(one_line),
            region: text("x-amz-bucket-region"),
            // The query may contain a signature.
            location: header(headers, "location").and_then(|url| url.split('?').next()).map(one_line),
        };
        let mut document = Document::new(str::from_utf8(body).unwrap_or_default());
        let Ok(mut root) = document.root_element() else { return error };
        while let Some(mut element) = root.next_tag() {
            let field = match element.start_el().local() {
                "Code" => &mut error.code,
                "Message" | "Details" => &mut error.message,
                "Region" => error.region.insert(String::new()),
                _ => continue,
            };
            // Azure continues with lines for the request's id and time.
            *field = one_line(try_data(&mut element).unwrap_or_default().trim().lines().next().unwrap_or_default());
        }
        error
    }

    pub fn is_throttling(&self) -> bool {
        self.status == 429
            || matches!(&*self.code, "SlowDown" | "ServerBusy" | "ThrottlingException" | "KMS.ThrottlingException")
    }

    /// Whether the credentials are unknown or have expired. Assumed for a refused HEAD, which has no error code.
    pub fn rejects_credentials(&self, attempt: Attempt<'_>) -> bool {
        match &*self.code {
            "ExpiredToken" | "TokenRefreshRequired" | "InvalidToken" | "InvalidTokenId" | "InvalidAccessKeyId" => true,
            "SignatureDoesNotMatch" | "AuthenticationFailed" | "InvalidAuthentication" => true,
            "" if matches!(attempt, Attempt::Head(_)) => matches!(self.status, 400 | 401 | 403),
            _ => self.status == 401,
        }
    }

    pub fn classify(&self, attempt: Attempt<'_>) -> StorageError {
        let operation = attempt.operation();
        let refused = |advice: &str| StorageError::refused(operation, format!("{self}: {advice}"));
        match (self.status, &*self.code, attempt) {
            (_, "NoSuchBucket" | "ContainerNotFound" | "ContainerBeingDeleted", _) => {
                refused("create the bucket or container, or correct its name")
            }
            // Taken for a missing object, it would hide a fence from a broker, or records from a restore.
            (404, ..) if self.is_foreign => attempt.no_response(format!("{self}: check the endpoint")),
            (404, _, Attempt::Get(key, _) | Attempt::Head(key)) => StorageError::NotFound { key: key.clone() },
            (412, _, Attempt::Put { key, .. }) | (409, "BlobAlreadyExists", Attempt::Put { key, .. }) => {
                StorageError::AlreadyExists { key: key.clone() }
            }
            (416, _, Attempt::Get(key, Some(range))) => {
                StorageError::OutOfRange { key: key.clone(), start: range.start }
            }
            (_, "BlobArchived" | "InvalidObjectState", _) => refused("move the object back from the archive tier"),
            (_, "RetentionPolicyNotMet" | "ObjectUnderActiveHold" | "BlobImmutableDueToPolicy", _) => {
                refused("use a bucket without a retention policy")
            }
            (_, "ContainerDisabled" | "AccountIsDisabled" | "AccountProblem", _) => refused("check the account"),
            // MinIO has no space left, or the bucket has reached its quota in Ceph or MinIO.
            (507, ..) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded", _) => {
                StorageError::full(operation, self)
            }
            (501, _, Attempt::Put { .. }) => refused("the store must support If-None-Match: *, and `sse` if it is set"),
            (501, ..) => refused("use a store that supports this request"),
            // Another conditional write of the same key was in progress. Either may have won.
            (409, ..) => StorageError::retryable(operation, self),
            (400.., ..) if self.is_throttling() => StorageError::retryable(operation, self),
            (200..300 | 408 | 500.., ..) => attempt.no_response(self),
            // The bytes were damaged in transit, the clock has been corrected, or the server is overloaded.
            (
                _,
                "BadDigest"
                | "CrcMismatch"
                | "Crc64Mismatch"
                | "XAmzContentChecksumMismatch"
                | "IncompleteBody"
                | "RequestTimeout",
                _,
            )
            | (_, "RequestTimeTooSkewed" | "InternalError" | "ServiceUnavailable", _) => {
                StorageError::retryable(operation, self)
            }
            _ => match self.advice(attempt) {
                Some(advice) => refused(&advice),
                None => {
                    StorageError::denied(operation, format!("{self}: grant the permission to {}", permission(attempt)))
                }
            },
        }
    }

    /// `None` if only a permission is missing.
    fn advice(&self, attempt: Attempt<'_>) -> Option<String> {
        let is_elsewhere = matches!(self.status, 300..400) || self.code == "AuthorizationHeaderMalformed";
        Some(match (&self.region, &self.location) {
            (Some(region), _) if is_elsewhere => format!("set region={region} in the store's URL"),
            (_, Some(location)) if is_elsewhere => format!("redirected to {location}: correct the endpoint"),
            _ if self.rejects_credentials(attempt) => "check the credentials".to_owned(),
            _ if self.code == "AuthorizationFailure" => {
                "check the credentials and the account's network rules".to_owned()
            }
            _ if self.status != 403 => "check the store's URL".to_owned(),
            _ => return None,
        })
    }
}

fn permission(attempt: Attempt<'_>) -> String {
    match attempt {
        Attempt::Put { .. } => "create objects, or set `sse` if a policy of S3 requires it".to_owned(),
        Attempt::Get(..) | Attempt::Head(_) => "read objects".to_owned(),
        Attempt::List | Attempt::Delete => format!("{} objects", attempt.operation()),
    }
}

impl fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.status)?;
        let page = if self.is_web_page || self.is_foreign { "from a server that is no object store" } else { "" };
        for text in [&self.code, self.message.trim_end_matches('.'), page].iter().filter(|text| !text.is_empty()) {
            write!(f, " {text}")?;
        }
        self.request_id.iter().try_for_each(|id| write!(f, " (request {id})"))
    }
}

pub fn request_id(headers: &HeaderMap) -> Option<&str> {
    ["x-amz-request-id", "x-ms-request-id", "x-guploader-uploadid"].into_iter().find_map(|name| header(headers, name))
}

/// Makes the text of a server safe for a log or a terminal.
pub fn one_line(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Finds an error that a library has wrapped.
pub fn find_cause<'a, E: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a E> {
    std::iter::successors(Some(error), |&error| error.source()).find_map(|error| error.downcast_ref())
}

/// The server's time in the response that has caused this error.
pub fn date_of_error(error: &(dyn Error + 'static)) -> Option<SystemTime> {
    if let HttpError::Response(response) = find_cause(error)? {
        response.date.filter(|_| !response.is_foreign)
    } else {
        None
    }
}
