//! Bucket settings that tests can change at run time: credentials, policy and response headers.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use hyper::HeaderMap;
use hyper::header::HeaderName;
use s3s::auth::{S3Auth, SecretKey};
use s3s::{S3Result, s3_error};
use serde::Deserialize;

use super::{Control, Operation, header};

/// Also the body of `PUT /_milepost/settings`, which replaces all of them.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BucketSettings {
    /// Secret keys by access key, instead of those of the start. For GCS, the access key is the bearer token.
    pub keys: BTreeMap<String, String>,
    /// Access keys that get the error of an expired token.
    pub expired: Vec<String>,
    /// These requests get `AccessDenied`.
    pub denied: Vec<Operation>,
    /// A PUT without these header values gets `AccessDenied`.
    pub put_request_headers: BTreeMap<String, String>,
    /// Added to the response of each successful PUT.
    pub put_response_headers: BTreeMap<String, String>,
    /// A presigned GET is served as if it had this `Range`, like a cache that uses only the URL as its key.
    pub presigned_range: Option<String>,
    /// Bandwidth of one read, in addition to its latency.
    pub get_bytes_per_second: Option<u64>,
}

impl BucketSettings {
    pub(super) fn allows(&self, operation: Operation, headers: &HeaderMap) -> bool {
        let has_headers = || self.put_request_headers.iter().all(|(name, value)| header(headers, name) == Some(value));
        !self.denied.contains(&operation) && (operation != Operation::Put || has_headers())
    }

    pub(super) fn add_put_response_headers(&self, headers: &mut HeaderMap) -> io::Result<()> {
        for (name, value) in &self.put_response_headers {
            let name: HeaderName = name.parse().map_err(io::Error::other)?;
            headers.append(name, value.parse().map_err(io::Error::other)?);
        }
        Ok(())
    }
}

/// Why credentials are not accepted.
#[derive(Clone, Copy)]
pub(super) enum Rejection {
    Unknown,
    Expired,
}

pub(super) struct CurrentKeys(pub Arc<Control>);

#[async_trait::async_trait]
impl S3Auth for CurrentKeys {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        self.0.secret_of(access_key).map(SecretKey::from).map_err(|rejection| match rejection {
            Rejection::Unknown => s3_error!(InvalidAccessKeyId),
            Rejection::Expired => s3_error!(ExpiredToken),
        })
    }
}
