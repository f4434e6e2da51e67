//! S3 and compatible servers, through the AWS SDK. [`direct`] sends the frequent requests.
//!
//! One call makes one attempt. The SDK's retries are off: a repeated create-if-absent would collide with its own first
//! success, and only the caller can interpret that. Every attempt has a timeout that includes the transfer of the body,
//! which the SDK's timeouts do not.

mod client;
mod direct;
mod range_signer;
mod sdk_http;

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use aws_sdk_s3::Client;
pub use aws_sdk_s3::config::Credentials;
use aws_sdk_s3::error::SdkError;
use aws_sdk_s3::primitives::{ByteStream, DateTime};
use aws_sdk_s3::types::{ChecksumMode, Delete, ObjectIdentifier};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use md5::{Digest, Md5};

use crate::http::{
    Attempt, CredentialsCache, ErrorResponse, HttpClient, Observed, check_stored, crc32c_to_store, date_of_error,
    find_cause, format_crc32c, header, last_position, one_line, parse_crc32c, read_object,
};
pub(super) use crate::s3::client::connect;
pub use crate::s3::client::credentials_for_msk;
use crate::s3::direct::{DirectClient, ObjectRequest};
pub use crate::s3::range_signer::RangeSigner;
use milepost_types::{ByteRange, with_causes};

use crate::{
    ChunkedBytes, FailedKeys, KeyPrefix, ListCursor, ListPage, ListStart, ListedObject, ObjectKey, ObjectMetadata,
    ObjectStore, PAGE_KEYS_MAX, StorageError, deletion, paths,
};

/// Location of the objects and how to access them.
#[derive(Debug, Clone, Default)]
pub struct S3Config {
    pub bucket: String,
    /// Prefix of all keys, without slashes at its ends; empty for the whole bucket.
    pub prefix: String,
    /// URL of a server other than AWS. The bucket then becomes part of the path.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// `None` uses the default chain: environment, profile, web identity, container, instance.
    pub credentials: Option<Credentials>,
    pub encryption_headers: Vec<(&'static str, String)>,
    /// `None`: only with an endpoint.
    pub has_bucket_in_path: Option<bool>,
    pub uses_proxy: bool,
}

#[derive(Debug)]
pub struct S3Store {
    client: Client,
    http: HttpClient,
    /// Used for GET and PUT. `None` for directory buckets.
    direct: Option<DirectClient>,
    bucket: String,
    /// Empty, or ends with a slash.
    prefix: String,
    /// Whether to sign the payload as well. The CRC-32C in the signed headers protects the bytes already; hashing them
    /// costs 1 ms of CPU per MiB. Only needed where an attacker on the network could change both.
    sign_payload: bool,
    credentials: Arc<CredentialsCache<Credentials>>,
    encryption_headers: Vec<(&'static str, String)>,
}

impl S3Store {
    /// Creates a client without sending a request to the bucket (see [`crate::probe`]).
    ///
    /// # Errors
    /// [`StorageError::Refused`] if no region or no credentials are configured.
    pub async fn open(config: S3Config) -> Result<S3Store, StorageError> {
        let observed = Arc::new(Observed::new(&config.bucket));
        connect(config, observed).await
    }

    /// The key in the bucket.
    fn full_key(&self, key: &ObjectKey) -> String {
        format!("{}{key}", self.prefix)
    }

    /// Sends a request with the SDK.
    async fn send<T, E: Error + 'static>(
        &self,
        attempt: Attempt<'_>,
        request: impl Future<Output = Result<T, SdkError<E>>>,
    ) -> Result<T, StorageError> {
        attempt.in_time(request).await?.map_err(|error| self.classify(attempt, &error))
    }

    fn classify<E: Error + 'static>(&self, attempt: Attempt<'_>, error: &SdkError<E>) -> StorageError {
        // Also that of the request for the session of a directory bucket.
        if let Some(error) = find_cause(error) {
            return self.credentials.classify(attempt, error);
        }
        let reason = one_line(&with_causes(error));
        match error {
            // Nothing was sent: the configuration is wrong.
            SdkError::ConstructionFailure(_) => StorageError::refused(attempt.operation(), reason),
            SdkError::DispatchFailure(failure) if failure.is_user() => {
                StorageError::refused(attempt.operation(), reason)
            }
            _ => attempt.no_response(reason),
        }
    }

    /// Sends one GET and reads its body.
    async fn fetch(&self, key: &ObjectKey, range: Option<ByteRange>) -> Result<Bytes, StorageError> {
        let header = match range {
            Some(range) => ("range", format!("bytes={}-{}", range.start, last_position(key, range)?)),
            // Requested by a plain header: the SDK would report a mismatch like a broken connection.
            None => ("x-amz-checksum-mode", "ENABLED".to_owned()),
        };
        let GetResponse { content_length, content_range, crc32c, body } = match &self.direct {
            Some(direct) => get_directly(direct, key, range, header).await?,
            None => self.get_by_sdk(key, range, header).await?,
        };
        let len = length("get", content_length)?;
        if let Some(range) = range.filter(|range| len <= range.len) {
            check_range(range, len, content_range.as_deref())?;
        }
        let body = futures::stream::unfold(body, |mut body| async { Some((body.next().await?, body)) });
        read_object(key, range, len, crc32c.as_deref().and_then(parse_crc32c), body).await
    }

    async fn get_by_sdk(
        &self,
        key: &ObjectKey,
        range: Option<ByteRange>,
        (name, value): (&'static str, String),
    ) -> Result<GetResponse, StorageError> {
        let request = self.client.get_object().bucket(&self.bucket).key(self.full_key(key)).customize();
        let request = request.mutate_request(move |http| drop(http.headers_mut().insert(name, value.clone())));
        let output = self.send(Attempt::Get(key, range), request.send()).await?;
        Ok(GetResponse {
            content_length: output.content_length,
            content_range: output.content_range,
            crc32c: output.checksum_crc32_c,
            body: output.body,
        })
    }

    async fn delete_page(&self, keys: &[ObjectKey]) -> Result<FailedKeys, StorageError> {
        let key =
            |key: &ObjectKey| ObjectIdentifier::builder().key(self.full_key(key)).build().expect("the key is set");
        let objects: Vec<_> = keys.iter().map(key).collect();
        let delete = Delete::builder().set_objects(Some(objects)).quiet(true).build().expect("the keys are set");
        let request = self.client.delete_objects().bucket(&self.bucket).delete(delete);
        let mut request = request.customize();
        // Older servers know none of the checksums that the SDK sends instead. Directory buckets have no MD5.
        if self.direct.is_some() {
            request = request.mutate_request(|http| {
                let digest = BASE64_STANDARD.encode(Md5::digest(http.body().bytes().unwrap_or_default()));
                http.headers_mut().insert("content-md5", digest);
            });
        }
        let output = self.send(Attempt::Delete, request.send()).await?;
        let by_name: HashMap<String, &ObjectKey> = keys.iter().map(|key| (self.full_key(key), key)).collect();
        let failed = output.errors().iter().filter(|e| e.code() != Some("NoSuchKey")).map(|e| {
            let code = e.code().unwrap_or_default();
            let message = format!("{}: {}", e.key().unwrap_or("?"), e.message().unwrap_or_default());
            let status = if code == "AccessDenied" { 403 } else { 400 };
            let error = ErrorResponse::of_key(status, code, &message).classify(Attempt::Delete);
            match e.key().and_then(|name| by_name.get(name)) {
                Some(&key) => Ok((key.clone(), error)),
                // Any key may have failed.
                None => Err(error),
            }
        });
        failed.collect()
    }
}

#[async_trait]
impl ObjectStore for S3Store {
    fn is_remote(&self) -> bool {
        true
    }

    fn as_s3(&self) -> Option<&S3Store> {
        Some(self)
    }

    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        let crc32c = format_crc32c(crc32c_to_store(key, &bytes));
        let attempt = Attempt::Put { key, len: bytes.len() };
        let mut headers = self.encryption_headers.clone();
        if let Some(direct) = &self.direct {
            headers.extend([("if-none-match", "*".to_owned()), ("x-amz-checksum-crc32c", crc32c.clone())]);
            let request =
                ObjectRequest { method: "PUT", key: key.as_str(), headers, body: bytes, signs_body: self.sign_payload };
            let response = direct.send(attempt, request).await?;
            let headers = response.headers();
            return check_stored(header(headers, "etag"), header(headers, "x-amz-checksum-crc32c"), &crc32c);
        }
        let request = self.client.put_object().bucket(&self.bucket).key(self.full_key(key)).if_none_match("*");
        let request = request.checksum_crc32_c(&crc32c).body(ByteStream::from(bytes.to_bytes())).customize();
        let request = request.mutate_request(move |http| {
            headers.iter().for_each(|(name, value)| drop(http.headers_mut().insert(*name, value.clone())));
        });
        let request = if self.sign_payload { request } else { request.disable_payload_signing() };
        let output = self.send(attempt, request.send()).await?;
        // A directory bucket always returns the checksum.
        let stored = output
            .checksum_crc32_c()
            .ok_or_else(|| StorageError::outcome_unknown("put", "the response has no checksum"))?;
        check_stored(output.e_tag(), Some(stored), &crc32c)
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        self.fetch(key, None).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        if range.len == 0 {
            return Ok(Bytes::new());
        }
        self.fetch(key, Some(range)).await
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        let request = self.client.head_object().bucket(&self.bucket).key(self.full_key(key));
        let request = request.checksum_mode(ChecksumMode::Enabled);
        let output = self.send(Attempt::Head(key), request.send()).await?;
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
        let output = self.send(Attempt::List, request.send()).await?;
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
        deletion::expect_none(&self.delete_each(keys).await?)
    }

    async fn delete_each(&self, keys: &[ObjectKey]) -> Result<FailedKeys, StorageError> {
        let mut failed = Vec::new();
        for page in keys.chunks(PAGE_KEYS_MAX) {
            failed.extend(self.delete_page(page).await?);
        }
        Ok(failed)
    }

    /// Every response has a date. This one is the response to a HEAD of a key that does not exist.
    async fn now(&self) -> Result<SystemTime, StorageError> {
        let key = paths::absent_key();
        let request = self.client.head_object().bucket(&self.bucket).key(self.full_key(&key));
        let Err(not_found) = Attempt::Head(&key).in_time(request.send()).await? else {
            return Err(StorageError::refused("now", format!("{key} exists")));
        };
        date_of_error(&not_found).ok_or_else(|| self.classify(Attempt::Head(&key), &not_found))
    }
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
    range: Option<ByteRange>,
    selection: (&'static str, String),
) -> Result<GetResponse, StorageError> {
    let request = ObjectRequest {
        method: "GET",
        key: key.as_str(),
        headers: vec![selection],
        body: ChunkedBytes::default(),
        signs_body: true,
    };
    let response = direct.send(Attempt::Get(key, range), request).await?;
    let header = |name| header(response.headers(), name).map(str::to_owned);
    Ok(GetResponse {
        content_length: header("content-length").and_then(|len| len.parse().ok()),
        content_range: header("content-range"),
        crc32c: header("x-amz-checksum-crc32c"),
        body: ByteStream::from_body_1_x(response.into_body()),
    })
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
