//! The object store: immutable objects under keys, each written once.
//!
//! - **In**: an [`ObjectKey`] made by [`ObjectPaths`], and bytes.
//! - **Out**: bytes, lengths, listings, the store's clock.
//! - **Promises**: every implementation fulfils the contract of [`ObjectStore`]; one test suite (`conformance`) runs
//!   over all of them. Each [`StorageError`] variant implies how the caller should react. An unknown outcome is never
//!   reported as a failure.
//! - **Never**: overwrites a key; deletes unless the caller requests it; depends on Kafka's protocol, on Raft or on the
//!   content of records.
//! - **Limits**: a key has at most [`KEY_BYTES_MAX`] bytes, an object that is read whole [`OBJECT_BYTES_MAX`], a page
//!   of a listing [`PAGE_KEYS_MAX`] keys. Every request has a timeout.
//!
//! [`open_store`] selects the implementation by URL: [`S3Store`], `CloudStore`, [`DirectoryStore`] or [`InMemoryStore`].
//! [`ZonalStore`] combines one bucket per zone into a store, and [`ClassRouter`] adds a regional store.
//! [`put_idempotent`] retries a PUT until its outcome is known, and [`Hedger`] repeats slow requests within a budget.
//! `PutWindow` limits the bytes in PUTs to the capacity of the link.
//! [`layout`] is the format of a write-ahead object, [`marker`] the object that assigns a bucket to a cluster.

use std::fmt;
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use milepost_types::ByteRange;

mod chunked_bytes;
mod class_router;
mod cloud;
pub mod contested;
mod counted;
mod crc;
mod deletion;
mod directory;
mod durable;
mod error;
pub mod fault;
mod fence;
mod hedge_policy;
mod hedger;
mod http;
mod inspect;
pub mod layout;
mod link_rate;
mod location;
pub mod marker;
mod memory;
mod open;
mod own_threads;
pub mod paths;
mod probe;
mod put_idempotent;
mod put_window;
mod put_windows;
mod responsive;
pub mod retry;
pub mod s3;
mod saturation;
pub mod store_requests;
pub mod zonal;

#[cfg(test)]
mod conformance;
#[cfg(test)]
mod golden_test;
#[cfg(test)]
mod responses_test;

pub use chunked_bytes::ChunkedBytes;
pub use class_router::buckets_of_key;
pub use class_router::{BucketRef, ClassRouter, CopyState, buckets, copy_states};
pub use counted::{CountedStore, FetchedContent, RequestCount, RequestCounters, RequestsByObject, StoreOperation};
pub use crc::{CONCAT_BYTES_MIN, concat_crc32c, crc32c};
use deletion::FailedKeys;
pub use deletion::delete_with_retries;
pub use directory::DirectoryStore;
pub use durable::ChunkProof;
pub use durable::Durable;
pub use error::StorageError;
pub use fence::{FENCE_WAIT, FencedStore};
pub use hedge_policy::HedgeConfig;
pub use hedger::{HedgeMetrics, Hedger};
pub use http::BucketSetting;
pub use inspect::{Inspection, inspect};
pub use memory::InMemoryStore;
pub use open::open_for_reading;
pub use open::{check_store_url, open_cluster_store, open_store};
pub use own_threads::start_store_threads;
pub use paths::{KeyPrefix, ObjectKey, ObjectName, ObjectPaths};
pub use probe::expect_no_expiration;
pub use probe::probe;
pub use probe::{diagnose, probe_at_start};
pub use put_idempotent::put_idempotent;
pub use put_idempotent::{put_in_turn, put_patiently};
pub use put_window::{BACKLOG_GRACE, PutWindow, Turn};
pub use put_windows::{PutWindows, UploadKind};
pub use responsive::ResponsiveBuckets;
pub use s3::RangeSigner;
pub use s3::S3Store;
pub use zonal::ZonalStore;

/// The longest key. S3 allows 1,024 bytes; the rest is left for the prefix in the bucket.
pub const KEY_BYTES_MAX: usize = 800;

/// The longest object that is read in one piece; [`layout::ObjectBuilder`] makes none longer.
pub const OBJECT_BYTES_MAX: u64 = 1 << 30;

/// The most keys in one page of a listing and in one delete request (S3's limit).
pub const PAGE_KEYS_MAX: usize = 1000;

/// The contract of every store, tested by `conformance`:
///
/// - a key is written at most once: of any number of concurrent writers exactly one succeeds;
/// - an acknowledged write is durable and visible to every later call, listings included;
/// - reads return exactly the bytes that were written, or [`StorageError::NotFound`] if there is no such object;
/// - a call may be dropped at any point; the outcome of a dropped write is unknown.
///
/// Keys are relative to the root that the store was opened with.
#[async_trait]
pub trait ObjectStore: fmt::Debug + Send + Sync {
    /// Creates the object. It exists in full, or not at all.
    ///
    /// # Errors
    /// [`StorageError::AlreadyExists`] if the key is taken, possibly by an earlier attempt of the caller: see
    /// [`put_idempotent`]. [`StorageError::Retryable`] if the write certainly had no effect,
    /// [`StorageError::OutcomeUnknown`] if it may have taken effect or still may.
    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError>;

    /// Returns the whole object, checked against the store's checksum if it has one.
    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError>;

    /// Returns the existing bytes of the range: fewer than `range.len` if the range passes the end of the object.
    /// An empty range returns no bytes without a request.
    ///
    /// # Errors
    /// [`StorageError::OutOfRange`] if the range starts at or after the end of the object.
    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError>;

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError>;

    /// Returns whether the key holds exactly these bytes, as durable as after an acknowledged write. Compares length
    /// and checksum, or reads the object if the store has no checksum.
    async fn has_content(&self, key: &ObjectKey, bytes: &ChunkedBytes) -> Result<bool, StorageError> {
        let head = self.head(key).await?;
        if head.len != bytes.len() as u64 {
            return Ok(false);
        }
        match head.crc32c {
            Some(stored) => Ok(stored == bytes.crc32c()),
            None => Ok(*bytes == self.get(key).await?),
        }
    }

    /// Returns one page of the objects below `prefix`. The order is that of the store; callers must not rely on it.
    /// A page may be empty although others follow.
    /// Keys that are not valid [`ObjectKey`]s are left out.
    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError>;

    /// Deletes the keys; missing ones count as deleted. After an error some may be gone: repeat the whole call.
    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError>;

    /// As [`ObjectStore::delete`], but returns the keys that have failed, if the store reports them. All others are gone.
    #[doc(hidden)]
    async fn delete_each(&self, keys: &[ObjectKey]) -> Result<FailedKeys, StorageError> {
        self.delete(keys).await.map(|()| Vec::new())
    }

    /// The router over several buckets, if the store has several.
    fn class_router(&self) -> Option<&ClassRouter> {
        None
    }

    /// The requests to this bucket, if they are counted.
    fn request_counters(&self) -> Option<&RequestCounters> {
        None
    }

    /// The bucket, if the store is a single one of S3.
    #[doc(hidden)]
    fn as_s3(&self) -> Option<&S3Store> {
        None
    }

    /// Whether the bucket is behind a network. Its requests then have their own timeouts, and a cancelled PUT closes its
    /// connection.
    #[doc(hidden)]
    fn is_remote(&self) -> bool {
        false
    }

    /// The limits for the bytes in PUTs, if this is the store of a broker.
    #[doc(hidden)]
    fn put_windows(&self) -> Option<&PutWindows> {
        None
    }

    /// The store's current time, on the same clock as `last_modified`, with a resolution of one second or better.
    async fn now(&self) -> Result<SystemTime, StorageError>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectMetadata {
    pub len: u64,
    pub last_modified: SystemTime,
    /// CRC-32C of the whole object, if the store keeps one.
    pub crc32c: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedObject {
    pub key: ObjectKey,
    pub len: u64,
    pub last_modified: SystemTime,
}

/// Where a page of a listing starts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ListStart {
    #[default]
    Beginning,
    /// Just after this key, which need not exist. S3's directory buckets do not support it.
    After(ObjectKey),
    /// Where the previous page ended.
    Next(ListCursor),
}

/// An opaque position in a listing, valid for the store and prefix that returned it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListCursor(String);

impl ListCursor {
    /// Only the store that creates a cursor interprets its text.
    pub fn new(text: impl Into<String>) -> ListCursor {
        ListCursor(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListPage {
    pub objects: Vec<ListedObject>,
    /// `None` on the last page.
    pub next: Option<ListCursor>,
}

/// Returns every object below `prefix`, page by page, and ends with the first error. Each page is requested when the
/// previous one has been consumed, so memory holds one page.
pub fn list_pages<'a>(
    store: &'a dyn ObjectStore,
    prefix: &'a KeyPrefix,
    start: ListStart,
) -> impl futures::Stream<Item = Result<Vec<ListedObject>, StorageError>> + Send + 'a {
    futures::stream::try_unfold(Some(start), move |start| async move {
        let Some(start) = start else { return Ok(None) };
        let page = store.list(prefix, start).await?;
        Ok(Some((page.objects, page.next.map(ListStart::Next))))
    })
}
