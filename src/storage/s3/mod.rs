//! S3 and compatible servers, through the AWS SDK. [`direct`] sends the frequent requests.
//!
//! One call makes one attempt. The SDK's retries are off: a repeated create-if-absent would collide with its own first
//! success, and only the caller can interpret that. Every attempt has a timeout that includes the transfer of the body,
//! which the SDK's timeouts do not.

mod client;
mod direct;
mod errors;
mod http;

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use aws_sdk_s3::Client;
pub use aws_sdk_s3::config::Credentials;
use aws_sdk_s3::primitives::{ByteStream, DateTime, DateTimeFormat};
use aws_sdk_s3::types::{ChecksumMode, Delete, ObjectIdentifier};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use hyper::Response;

use crate::config::is_unprotected;
use crate::storage::s3::direct::{DirectClient, ObjectRequest, SendError};
use crate::storage::s3::errors::{RequestKind, classify};
use crate::storage::{
    ChunkedBytes, KeyPrefix, ListCursor, ListPage, ListStart, ListedObject, OBJECT_BYTES_MAX, ObjectKey,
    ObjectMetadata, ObjectStore, PAGE_KEYS_MAX, StorageError, crc32c, layout, paths,
};
use crate::types::{ByteRange, with_causes};

/// Limit for an attempt, in addition to the time for transferring its bytes.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Limit for listing or deleting a page of keys, which takes seconds on busy servers.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The slowest transfer rate that is accepted.
const BYTES_PER_SECOND_MIN: u64 = 2 << 20;

/// Location of the objects and how to access them.
#[derive(Debug, Clone)]
pub struct S3Config {
    pub bucket: String,
    /// Prefix of all keys, without slashes at its ends; empty for the whole bucket.
    pub prefix: String,
    /// URL of a server other than AWS. The bucket then becomes part of the path.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// `None` uses the default chain: environment, profile, web identity, container, instance.
    pub credentials: Option<Credentials>,
}

#[derive(Debug)]
pub struct S3Store {
    client: Client,
    /// Used for GET and PUT. `None` for directory buckets.
    direct: Option<DirectClient>,
    bucket: String,
    /// Empty, or ends with a slash.
    prefix: String,
    /// Whether to sign the payload as well. The CRC-32C in the signed headers protects the bytes already; hashing them
    /// costs 1 ms of CPU per MiB. Only needed where an attacker on the network could change both.
    sign_payload: bool,
}

impl S3Store {
    /// Creates a client without sending a request to the bucket (see [`crate::storage::probe`]).
    ///
    /// # Errors
    /// [`StorageError::Refused`] if no region or no credentials are configured.
    pub async fn open(config: S3Config) -> Result<S3Store, StorageError> {
        let (client, direct) = client::connect(&config).await?;
        let prefix = if config.prefix.is_empty() { String::new() } else { config.prefix + "/" };
        // Without TLS, only a signature protects the payload from changes.
        let sign_payload = config.endpoint.as_deref().is_some_and(is_unprotected);
        Ok(S3Store { client, direct, bucket: config.bucket, prefix, sign_payload })
    }

    /// The key in the bucket.
    fn full_key(&self, key: &ObjectKey) -> String {
        format!("{}{key}", self.prefix)
    }

    /// Sends one GET and reads its body.
    async fn fetch(&self, key: &ObjectKey, range: Option<ByteRange>) -> Result<(Bytes, Option<u32>), StorageError> {
        let start = range.map_or(0, |range| range.start);
        let header = match range {
            Some(range) => {
                // Servers parse positions as signed numbers. No object is that long.
                let last = range.end().min(i64::MAX as u64) - 1;
                if start > last {
                    return Err(StorageError::OutOfRange { key: key.clone(), start });
                }
                ("range", format!("bytes={start}-{last}"))
            }
            // Requested by a plain header: the SDK would report a mismatch like a broken connection.
            None => ("x-amz-checksum-mode", "ENABLED".to_owned()),
        };
        let response = match &self.direct {
            Some(direct) => get_directly(direct, key, header).await,
            None => self.get_by_sdk(key, header).await,
        };
        let GetResponse { content_length, content_range, crc32c, body } = response.map_err(|e| match e {
            StorageError::OutOfRange { key, .. } => StorageError::OutOfRange { key, start },
            error => error,
        })?;
        let len = length("get", content_length)?;
        if len > range.map_or(OBJECT_BYTES_MAX, |range| range.len) {
            return Err(StorageError::corrupt(key, format!("{len} bytes are more than expected")));
        }
        if let Some(range) = range {
            check_range(range, len, content_range.as_deref())?;
        }
        let bytes = with_time_limit("get", RequestKind::Repeatable, len, collect(body, len as usize)).await??;
        Ok((bytes, crc32c.as_deref().and_then(parse_crc32c)))
    }

    async fn get_by_sdk(
        &self,
        key: &ObjectKey,
        (name, value): (&'static str, String),
    ) -> Result<GetResponse, StorageError> {
        let request = self.client.get_object().bucket(&self.bucket).key(self.full_key(key)).customize();
        let request = request.mutate_request(move |http| drop(http.headers_mut().insert(name, value.clone())));
        let response = with_time_limit("get", RequestKind::Repeatable, 0, request.send()).await?;
        let output = response.map_err(|e| classify("get", Some(key), RequestKind::Repeatable, e))?;
        Ok(GetResponse {
            content_length: output.content_length,
            content_range: output.content_range,
            crc32c: output.checksum_crc32_c,
            body: output.body,
        })
    }

    async fn delete_page(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        let key =
            |key: &ObjectKey| ObjectIdentifier::builder().key(self.full_key(key)).build().expect("the key is set");
        let keys: Vec<_> = keys.iter().map(key).collect();
        let delete = Delete::builder().set_objects(Some(keys)).quiet(true).build().expect("the keys are set");
        let request = self.client.delete_objects().bucket(&self.bucket).delete(delete);
        let output = within(PAGE_TIMEOUT, "delete", RequestKind::Repeatable, request.send()).await?;
        let output = output.map_err(|e| classify("delete", None, RequestKind::Repeatable, e))?;
        match output.errors().first() {
            None => Ok(()),
            Some(e) => {
                let reason = format!("{}: {}", e.key().unwrap_or("?"), e.message().unwrap_or_default());
                Err(errors::classify_code("delete", e.code().unwrap_or_default(), reason))
            }
        }
    }
}

#[async_trait]
impl ObjectStore for S3Store {
    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        // A part of a snapshot may end with bytes of a client, which only look like a footer.
        let crc32c = if key.has_batches() { layout::object_crc32c(&bytes) } else { bytes.crc32c() };
        let crc32c = BASE64_STANDARD.encode(crc32c.to_be_bytes());
        let len = bytes.len() as u64;
        if let Some(direct) = &self.direct {
            let headers = vec![("if-none-match", "*".to_owned()), ("x-amz-checksum-crc32c", crc32c.clone())];
            let key_text = key.as_str();
            let request =
                ObjectRequest { method: "PUT", key: key_text, headers, body: bytes, signs_body: self.sign_payload };
            let response = send_directly(direct, "put", key, RequestKind::Create, request);
            let response = with_time_limit("put", RequestKind::Create, len, response).await??;
            let header = |name: &str| response.headers().get(name)?.to_str().ok();
            return check_stored(header("etag"), header("x-amz-checksum-crc32c"), &crc32c);
        }
        let request = self.client.put_object().bucket(&self.bucket).key(self.full_key(key)).if_none_match("*");
        let request = request.checksum_crc32_c(&crc32c).body(ByteStream::from(bytes.to_bytes())).customize();
        let request = if self.sign_payload { request } else { request.disable_payload_signing() };
        let response = with_time_limit("put", RequestKind::Create, len, request.send()).await?;
        let output = response.map_err(|e| classify("put", Some(key), RequestKind::Create, e))?;
        // The SDK ignores the page of a web server. But a directory bucket always returns the checksum.
        let stored = output
            .checksum_crc32_c()
            .ok_or_else(|| StorageError::outcome_unknown("put", "the response has no checksum"))?;
        check_stored(output.e_tag(), Some(stored), &crc32c)
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        let (bytes, crc32c_stored) = self.fetch(key, None).await?;
        match crc32c_stored {
            Some(stored) if stored != crc32c(&bytes) => Err(StorageError::corrupt(key, "does not match its checksum")),
            _ => Ok(bytes),
        }
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        if range.len == 0 {
            return Ok(Bytes::new());
        }
        Ok(self.fetch(key, Some(range)).await?.0)
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        let request = self.client.head_object().bucket(&self.bucket).key(self.full_key(key));
        let request = request.checksum_mode(ChecksumMode::Enabled);
        let output = with_time_limit("head", RequestKind::Repeatable, 0, request.send())
            .await?
            .map_err(|e| classify("head", Some(key), RequestKind::Repeatable, e))?;
        Ok(ObjectMetadata {
            len: length("head", output.content_length())?,
            last_modified: date("head", output.last_modified())?,
            crc32c: output.checksum_crc32_c().and_then(parse_crc32c),
        })
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        let full = format!("{}{}", self.prefix, prefix.as_str());
        let request = self.client.list_objects_v2().bucket(&self.bucket).prefix(full).max_keys(PAGE_KEYS_MAX as i32);
        let request = match start {
            ListStart::Beginning => request,
            ListStart::After(key) => request.start_after(self.full_key(&key)),
            ListStart::Next(ListCursor(token)) => request.continuation_token(token),
        };
        let output = within(PAGE_TIMEOUT, "list", RequestKind::Repeatable, request.send()).await?;
        let output = output.map_err(|e| classify("list", None, RequestKind::Repeatable, e))?;
        let mut objects = Vec::with_capacity(output.contents().len());
        for object in output.contents() {
            let name = object.key().and_then(|name| name.strip_prefix(&self.prefix));
            let Some(Ok(key)) = name.map(ObjectKey::parse) else { continue };
            let len = length("list", object.size())?;
            let last_modified = date("list", object.last_modified())?;
            objects.push(ListedObject { key, len, last_modified });
        }
        let next = match (output.is_truncated(), output.next_continuation_token()) {
            (Some(true), Some(token)) => Some(ListCursor(token.to_owned())),
            (Some(true), None) => {
                return Err(StorageError::refused("list", "a truncated page has no continuation token"));
            }
            _ => None,
        };
        Ok(ListPage { objects, next })
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        for page in keys.chunks(PAGE_KEYS_MAX) {
            self.delete_page(page).await?;
        }
        Ok(())
    }

    /// Every response has a date. This one is the response to a HEAD of a key that does not exist.
    async fn now(&self) -> Result<SystemTime, StorageError> {
        let key = paths::absent_key();
        let request = self.client.head_object().bucket(&self.bucket).key(self.full_key(&key));
        let Err(not_found) = with_time_limit("now", RequestKind::Repeatable, 0, request.send()).await? else {
            return Err(StorageError::refused("now", format!("{key} exists")));
        };
        let header = not_found.raw_response().and_then(|response| response.headers().get("date"));
        let date = header.and_then(|text| DateTime::from_str(text, DateTimeFormat::HttpDate).ok());
        match date.and_then(|date| SystemTime::try_from(date).ok()) {
            Some(date) => Ok(date),
            None => Err(classify("now", Some(&key), RequestKind::Repeatable, not_found)),
        }
    }
}

/// Checks that a successful response to a PUT is that of a store. A misrouted proxy may respond with 200 too.
fn check_stored(e_tag: Option<&str>, crc32c: Option<&str>, crc32c_sent: &str) -> Result<(), StorageError> {
    if e_tag.is_none_or(str::is_empty) {
        return Err(StorageError::outcome_unknown(
            "put",
            "the response has no ETag, so it is not from an object store",
        ));
    }
    if crc32c.is_some_and(|crc32c| crc32c != crc32c_sent) {
        return Err(StorageError::outcome_unknown("put", "the response has the checksum of other bytes"));
    }
    Ok(())
}

/// The parts of a response to a GET that are used.
struct GetResponse {
    content_length: Option<i64>,
    content_range: Option<String>,
    crc32c: Option<String>,
    body: ByteStream,
}

async fn get_directly(
    direct: &DirectClient,
    key: &ObjectKey,
    header: (&'static str, String),
) -> Result<GetResponse, StorageError> {
    let request = ObjectRequest {
        method: "GET",
        key: key.as_str(),
        headers: vec![header],
        body: ChunkedBytes::default(),
        signs_body: true,
    };
    let response = send_directly(direct, "get", key, RequestKind::Repeatable, request);
    let response = with_time_limit("get", RequestKind::Repeatable, 0, response).await??;
    let header = |name: &str| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
    Ok(GetResponse {
        content_length: header("content-length").and_then(|len| len.parse().ok()),
        content_range: header("content-range"),
        crc32c: header("x-amz-checksum-crc32c"),
        body: response.into_body(),
    })
}

async fn send_directly(
    direct: &DirectClient,
    operation: &'static str,
    key: &ObjectKey,
    kind: RequestKind,
    request: ObjectRequest<'_>,
) -> Result<Response<ByteStream>, StorageError> {
    direct.send(request).await.map_err(|e| match e {
        SendError::Signing(_) | SendError::Invalid(_) => StorageError::refused(operation, with_causes(&e)),
        SendError::NoResponse(_) | SendError::Body(_) => kind.no_response_error(operation, with_causes(&e)),
        SendError::Response(response) => response.classify(operation, Some(key), kind),
    })
}

/// Interrupts an attempt that exceeds its time limit, which depends on the number of bytes to transfer.
async fn with_time_limit<T>(
    operation: &'static str,
    kind: RequestKind,
    bytes: u64,
    attempt: impl Future<Output = T>,
) -> Result<T, StorageError> {
    within(ATTEMPT_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN), operation, kind, attempt).await
}

async fn within<T>(
    limit: Duration,
    operation: &'static str,
    kind: RequestKind,
    attempt: impl Future<Output = T>,
) -> Result<T, StorageError> {
    let result = tokio::time::timeout(limit, attempt).await;
    result.map_err(|_| kind.no_response_error(operation, format!("no response within {limit:?}")))
}

/// Reads a body of known length into one buffer. A body that arrives in one piece is not copied.
async fn collect(mut body: ByteStream, len: usize) -> Result<Bytes, StorageError> {
    let broken = |e| StorageError::retryable("get", with_causes(&e));
    let first = body.try_next().await.map_err(broken)?.unwrap_or_default();
    if first.len() == len {
        return Ok(first);
    }
    let mut bytes = BytesMut::with_capacity(len);
    bytes.extend_from_slice(&first);
    while let Some(piece) = body.try_next().await.map_err(broken)? {
        if piece.len() > len - bytes.len() {
            return Err(StorageError::retryable("get", "the body is longer than its announced length"));
        }
        bytes.extend_from_slice(&piece);
    }
    if bytes.len() < len {
        return Err(StorageError::retryable("get", "the body is shorter than its announced length"));
    }
    Ok(bytes.freeze())
}

/// Checks that a response to a ranged GET holds all existing bytes of the range, because the cache relies on it.
fn check_range(range: ByteRange, len: u64, header: Option<&str>) -> Result<(), StorageError> {
    let parsed = header.and_then(|header| {
        let (positions, total) = header.strip_prefix("bytes ")?.split_once('/')?;
        Some((positions.split_once('-')?.0.parse::<u64>().ok()?, total.parse::<u64>().ok()?))
    });
    let Some((start, total)) = parsed else {
        return Err(StorageError::retryable("get", format!("a response without a valid range: {header:?}")));
    };
    if start != range.start || len != range.end().min(total).saturating_sub(start) {
        let reason = format!("{len} bytes instead of {range:?} of {total} bytes: {header:?}");
        return Err(StorageError::retryable("get", reason));
    }
    Ok(())
}

/// Parses the checksum of a whole object. Checksums of multipart uploads (`...-3`) are ignored; this module makes none.
fn parse_crc32c(text: &str) -> Option<u32> {
    let bytes = BASE64_STANDARD.decode(text).ok()?;
    Some(u32::from_be_bytes(bytes.try_into().ok()?))
}

fn length(operation: &'static str, len: Option<i64>) -> Result<u64, StorageError> {
    let len = len.and_then(|len| u64::try_from(len).ok());
    len.ok_or_else(|| StorageError::retryable(operation, "a response without a length"))
}

fn date(operation: &'static str, date: Option<&DateTime>) -> Result<SystemTime, StorageError> {
    let date = date.and_then(|date| SystemTime::try_from(*date).ok());
    date.ok_or_else(|| StorageError::retryable(operation, "a response without a date"))
}

#[cfg(test)]
#[path = "s3_test.rs"]
mod tests;
