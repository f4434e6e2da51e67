//! Google Cloud Storage and Azure Blob Storage, through the crate `object_store`.
//!
//! One call makes one attempt, as for S3. Errors are mapped from the response, not from the library's error: that takes a
//! missing container for a missing object, and every conflict for an existing one.

mod azure_checksum;
mod client;
mod service;

use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use hyper::HeaderMap;
use hyper::http::Extensions;
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{Attribute, Error, GetOptions, GetResult, PutMode, PutOptions};

use self::azure_checksum::AzureChecksum;
pub use self::client::environment;
use milepost_types::{ByteRange, with_causes};

use self::client::{Client, Token, Variables};
use self::service::Handling;
use crate::http::{
    Attempt, ConnectOptions, CredentialsCache, ErrorResponse, HttpClient, Observed, check_stored, crc32c_to_store,
    date_of_error, find_cause, format_crc32c, header, last_position, one_line, parse_crc32c, read_object,
};
use crate::{
    ChunkedBytes, FailedKeys, KeyPrefix, ListCursor, ListPage, ListStart, ListedObject, ObjectKey, ObjectMetadata,
    ObjectStore, PAGE_KEYS_MAX, StorageError, deletion, paths,
};

#[derive(Debug, Clone)]
pub enum Provider {
    Gcs,
    Azure { account: String },
}

#[derive(Debug)]
pub struct CloudConfig {
    pub provider: Provider,
    /// On Azure, the container.
    pub bucket: String,
    /// Prefix of all keys, without slashes at its ends; empty for the whole bucket.
    pub prefix: String,
    pub endpoint: Option<String>,
    pub uses_proxy: bool,
}

#[derive(Debug)]
pub struct CloudStore {
    client: Box<dyn Client>,
    credentials: Arc<CredentialsCache<Token>>,
    provider: Provider,
    /// Empty, or ends with a slash.
    prefix: String,
}

impl CloudStore {
    /// Loads credentials, but sends no request to the bucket.
    pub async fn open(
        config: CloudConfig,
        variables: Variables,
        observed: Arc<Observed>,
    ) -> Result<Self, StorageError> {
        let http = HttpClient::new(ConnectOptions::new(config.uses_proxy), observed);
        http.check_server(config.endpoint.as_deref())?;
        let credentials = client::open_credentials(&config, &http, variables).await?;
        let client =
            client::connect(&config, http, credentials.clone()).map_err(|e| StorageError::refused("open", e))?;
        let prefix = if config.prefix.is_empty() { String::new() } else { config.prefix + "/" };
        Ok(CloudStore { client, credentials, provider: config.provider, prefix })
    }

    fn path(&self, key: &ObjectKey) -> Path {
        Path::parse(format!("{}{key}", self.prefix)).expect("the rules for keys are stricter than those for paths")
    }

    async fn send<T>(
        &self,
        attempt: Attempt<'_>,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, StorageError> {
        attempt.in_time(request).await?.map_err(|error| self.classify(attempt, &error))
    }

    fn classify(&self, attempt: Attempt<'_>, error: &Error) -> StorageError {
        if let Some(error) = find_cause(error) {
            return self.credentials.classify(attempt, error);
        }
        let reason = one_line(&with_causes(error));
        // The status of one key of a batch. For Azure, only the text has it.
        let status = match error {
            Error::InvalidPath { .. } => {
                return StorageError::refused("list", format!("{reason}: move this object out of the prefix"));
            }
            Error::Unauthenticated { .. } => Some(401),
            Error::PermissionDenied { .. } => Some(403),
            Error::NotFound { .. } => Some(404),
            _ => [401, 403, 409, 412].into_iter().find(|status| reason.ends_with(&format!("(code: {status})"))),
        };
        match status {
            Some(409 | 412) => StorageError::refused("delete", format!("{reason}: remove its lease, snapshot or hold")),
            Some(status) => self.credentials.classify_response(attempt, &ErrorResponse::of_key(status, "", &reason)),
            None => attempt.no_response(reason),
        }
    }

    async fn fetch(&self, key: &ObjectKey, range: Option<ByteRange>) -> Result<Bytes, StorageError> {
        let mut options = GetOptions::default();
        options.extensions.insert(Handling::StreamBody);
        if let Some(range) = range {
            options.range = Some((range.start..last_position(key, range)? + 1).into());
        }
        // The library checks that the response has the requested range.
        let result = self.send(Attempt::Get(key, range), self.client.get_opts(&self.path(key), options)).await?;
        let (len, crc32c) =
            (result.range.end - result.range.start, returned_crc32c(&result.extensions).and_then(parse_crc32c));
        read_object(key, range, len, crc32c, result.into_stream()).await
    }

    async fn send_head(&self, key: &ObjectKey) -> Result<GetResult, Error> {
        self.client.get_opts(&self.path(key), GetOptions { head: true, ..GetOptions::default() }).await
    }

    async fn delete_batch(&self, keys: &[ObjectKey]) -> FailedKeys {
        let paths: Vec<_> = keys.iter().map(|key| Ok(self.path(key))).collect();
        let results = self.client.delete_stream(stream::iter(paths).boxed()).collect::<Vec<_>>();
        let error_of = |result: Result<Path, Error>| match result {
            Ok(_) | Err(Error::NotFound { .. }) => None,
            Err(error) => Some(self.classify(Attempt::Delete, &error)),
        };
        let errors = match Attempt::Delete.in_time(results).await {
            Ok(results) => results.into_iter().map(error_of).collect(),
            Err(error) => vec![Some(error)],
        };
        // The library returns a result for each key, in their order, or one error for all.
        keys.iter().zip(errors.iter().cycle()).filter_map(|(key, error)| Some((key.clone(), error.clone()?))).collect()
    }
}

#[async_trait]
impl ObjectStore for CloudStore {
    fn is_remote(&self) -> bool {
        true
    }

    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        let expected = crc32c_to_store(key, &bytes);
        let crc32c = format_crc32c(expected);
        let mut options = PutOptions::from(PutMode::Create);
        match &self.provider {
            Provider::Gcs => {
                let mut headers = HeaderMap::new();
                headers.insert("x-goog-hash", format!("crc32c={crc32c}").parse().expect("Base64 is valid in a header"));
                options.extensions.insert(Handling::AddHeaders(headers));
            }
            // Azure stores the CRC-32C without comparing it.
            Provider::Azure { .. } if key.has_batches() && bytes.crc32c() != expected => {
                return Err(StorageError::refused("put", "the records were damaged in memory"));
            }
            Provider::Azure { account } => {
                options.attributes.insert(Attribute::Metadata("crc32c".into()), crc32c.clone().into());
                let checksum = AzureChecksum::new(&bytes, account, self.credentials.get().await);
                options.extensions.insert(Handling::AddChecksum(checksum));
            }
        }
        let (attempt, path) = (Attempt::Put { key, len: bytes.len() }, self.path(key));
        let result = self.send(attempt, self.client.put_opts(&path, bytes.into_chunks().collect(), options)).await?;
        check_stored(result.e_tag.as_deref(), returned_crc32c(&result.extensions), &crc32c)
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        self.fetch(key, None).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        if range.len == 0 { Ok(Bytes::new()) } else { self.fetch(key, Some(range)).await }
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        let GetResult { meta, extensions, .. } = self.send(Attempt::Head(key), self.send_head(key)).await?;
        // Azure has not compared the checksum with the bytes.
        let crc32c =
            returned_crc32c(&extensions).and_then(parse_crc32c).filter(|_| matches!(self.provider, Provider::Gcs));
        Ok(ObjectMetadata { len: meta.size, last_modified: meta.last_modified.into(), crc32c })
    }

    /// Some servers, such as Azurite, ignore the key to start after. So the cursor keeps that key, and earlier ones are skipped.
    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        let (after, page_token) = match &start {
            ListStart::Beginning => ("", None),
            ListStart::After(key) => (key.as_str(), None),
            ListStart::Next(ListCursor(cursor)) => match cursor.split_once('\n') {
                Some((after, token)) => (after, Some(token.to_owned())),
                None => return Err(StorageError::refused("list", "the cursor is of another store")),
            },
        };
        let offset = matches!(start, ListStart::After(_)).then(|| format!("{}{after}", self.prefix));
        let mut options =
            PaginatedListOptions { offset, page_token, max_keys: Some(PAGE_KEYS_MAX), ..Default::default() };
        if let Provider::Gcs = self.provider {
            options.extensions.insert(Handling::CheckGcsListing);
        }
        let full = format!("{}{}", self.prefix, prefix.as_str());
        let page = self.send(Attempt::List, self.client.list_paginated(Some(&full), options)).await?;
        let objects = page.result.objects.into_iter().filter_map(|object| {
            let name = object.location.as_ref().strip_prefix(&self.prefix)?;
            // The library removes the slash at the end of a folder's name.
            let key = ObjectKey::parse(name).ok().filter(|_| name > after && name.starts_with(prefix.as_str()))?;
            Some(ListedObject { key, len: object.size, last_modified: object.last_modified.into() })
        });
        let next =
            page.page_token.filter(|token| !token.is_empty()).map(|token| ListCursor(format!("{after}\n{token}")));
        Ok(ListPage { objects: objects.collect(), next })
    }

    /// A key that cannot be deleted does not keep the others.
    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        deletion::expect_none(&self.delete_each(keys).await?)
    }

    async fn delete_each(&self, keys: &[ObjectKey]) -> Result<FailedKeys, StorageError> {
        let (batch_keys_max, in_flight_max) = match self.provider {
            // Deletes count towards the bucket's rate of writes.
            Provider::Gcs => (100, 2),
            Provider::Azure { .. } => (256, 1),
        };
        let batches: Vec<_> = keys.chunks(batch_keys_max).map(|keys| self.delete_batch(keys)).collect();
        Ok(stream::iter(batches).buffer_unordered(in_flight_max).concat().await)
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        let key = paths::absent_key();
        let attempt = Attempt::Head(&key);
        let Err(error) = attempt.in_time(self.send_head(&key)).await? else {
            return Err(StorageError::refused("now", format!("{key} exists")));
        };
        date_of_error(&error).ok_or_else(|| self.classify(attempt, &error))
    }
}

/// The checksum of the whole object. GCS sends several hashes, in one header or in several.
fn returned_crc32c(response: &Extensions) -> Option<&str> {
    let headers = response.get::<HeaderMap>()?;
    let mut hashes =
        headers.get_all("x-goog-hash").iter().flat_map(|list| list.to_str().unwrap_or_default().split(','));
    hashes.find_map(|hash| hash.trim().strip_prefix("crc32c=")).or_else(|| header(headers, "x-ms-meta-crc32c"))
}
