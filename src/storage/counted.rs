//! Counts the requests to one bucket. It is below retries, hedging and zonal copies, so it counts every attempt.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use milepost_types::{ByteRange, ObjectId, TopicId};

use crate::http::Observed;
use crate::layout::{Footer, segment};
use crate::{
    ChunkedBytes, FailedKeys, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectMetadata, ObjectName, ObjectStore,
    PAGE_KEYS_MAX, StorageError, deletion, paths,
};

/// Beyond this number of entries that have not been taken, requests are counted without their object.
const UNTAKEN_MAX: usize = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreOperation {
    Put,
    Get,
    Head,
    List,
    Delete,
}

impl StoreOperation {
    const ALL: [StoreOperation; 5] = [Self::Put, Self::Get, Self::Head, Self::List, Self::Delete];

    /// The value of the label `operation` in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Head => "head",
            Self::List => "list",
            Self::Delete => "delete",
        }
    }
}

const OK: &str = "ok";
const NOT_FOUND: &str = "not_found";
const EXISTS: &str = "exists";
const ERROR: &str = "error";
/// The caller did not wait for the response: a hedged request was faster, or a deadline has passed.
const CANCELLED: &str = "cancelled";

/// Requests, and the bytes of objects that they sent or returned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestCount {
    pub requests: u64,
    pub bytes: u64,
}

/// Requests by the object with record batches that they were for, if any.
pub type RequestsByObject = BTreeMap<(Option<ObjectId>, StoreOperation), RequestCount>;

/// Bytes of a topic in an object that was fetched whole.
pub type FetchedContent = (ObjectId, TopicId, u64);

/// The requests to one bucket that have ended.
#[derive(Debug, Default)]
pub struct RequestCounters(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    totals: BTreeMap<(StoreOperation, &'static str), RequestCount>,
    untaken: RequestsByObject,
    contents: Vec<FetchedContent>,
    observed: Arc<Observed>,
}

impl RequestCounters {
    /// All requests since the start, for every operation and every value of the label `result`.
    pub fn totals(&self) -> Vec<(StoreOperation, &'static str, RequestCount)> {
        let counts = self.counts();
        let total = |operation, result| counts.totals.get(&(operation, result)).copied().unwrap_or_default();
        let by_result = |operation| {
            [OK, NOT_FOUND, EXISTS, ERROR, CANCELLED].map(|result| (operation, result, total(operation, result)))
        };
        StoreOperation::ALL.into_iter().flat_map(by_result).collect()
    }

    /// The settings and warnings of the bucket.
    pub fn observed(&self) -> Arc<Observed> {
        self.counts().observed.clone()
    }

    /// The requests since the previous call.
    pub fn take(&self) -> RequestsByObject {
        std::mem::take(&mut self.counts().untaken)
    }

    /// The contents of the objects that were fetched since the previous call.
    pub fn take_contents(&self) -> Vec<FetchedContent> {
        std::mem::take(&mut self.counts().contents)
    }

    /// Adds nothing for a part of an object.
    fn add_contents(&self, object: ObjectId, bytes: &[u8]) {
        let sections = if object.is_segment() {
            segment::sections(bytes)
        } else {
            Footer::parse(bytes, bytes.len() as u64).map(|footer| footer.sections)
        };
        let Ok(sections) = sections else { return };
        let topics = sections.chunk_by(|a, b| a.partition.topic == b.partition.topic).map(|sections| {
            (object, sections[0].partition.topic, sections.iter().map(|section| section.range.len).sum())
        });
        let contents = &mut self.counts().contents;
        let room = UNTAKEN_MAX - contents.len();
        contents.extend(topics.take(room));
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().expect("no holder panics")
    }
}

/// Counts a request when it is dropped, because its caller can be cancelled at any time.
struct Attempt<'a> {
    counters: &'a RequestCounters,
    operation: StoreOperation,
    object: Option<ObjectId>,
    result: &'static str,
    bytes: usize,
}

impl Attempt<'_> {
    fn end<T>(mut self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        self.result = match &result {
            Ok(_) => OK,
            Err(StorageError::NotFound { .. }) => NOT_FOUND,
            Err(StorageError::AlreadyExists { .. }) => EXISTS,
            Err(_) => ERROR,
        };
        result
    }

    fn end_with_bytes(mut self, result: Result<Bytes, StorageError>) -> Result<Bytes, StorageError> {
        self.bytes = result.as_ref().map_or(0, Bytes::len);
        if let (Some(object), Ok(bytes)) = (self.object, &result) {
            self.counters.add_contents(object, bytes);
        }
        self.end(result)
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let Counts { totals, untaken, .. } = &mut *self.counters.counts();
        let object = self.object.filter(|_| untaken.len() < UNTAKEN_MAX);
        let total = totals.entry((self.operation, self.result)).or_default();
        for count in [total, untaken.entry((object, self.operation)).or_default()] {
            count.requests += 1;
            count.bytes += self.bytes as u64;
        }
    }
}

/// A bucket whose requests are counted. Each call of the inner store must make one attempt.
#[derive(Debug)]
pub struct CountedStore {
    inner: Arc<dyn ObjectStore>,
    counters: RequestCounters,
}

impl CountedStore {
    pub fn new(inner: Arc<dyn ObjectStore>) -> CountedStore {
        CountedStore { inner, counters: RequestCounters::default() }
    }

    pub(super) fn with_observed(inner: Arc<dyn ObjectStore>, observed: Arc<Observed>) -> CountedStore {
        CountedStore { inner, counters: RequestCounters(Mutex::new(Counts { observed, ..Counts::default() })) }
    }

    fn begin(&self, operation: StoreOperation, key: Option<&ObjectKey>) -> Attempt<'_> {
        let object = match key.and_then(paths::parse_key) {
            Some((_, _, ObjectName::Batches(object))) => Some(object),
            _ => None,
        };
        Attempt { counters: &self.counters, operation, object, result: CANCELLED, bytes: 0 }
    }
}

#[async_trait]
impl ObjectStore for CountedStore {
    fn is_remote(&self) -> bool {
        self.inner.is_remote()
    }

    fn as_s3(&self) -> Option<&super::S3Store> {
        self.inner.as_s3()
    }

    fn request_counters(&self) -> Option<&RequestCounters> {
        Some(&self.counters)
    }

    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        let mut attempt = self.begin(StoreOperation::Put, Some(key));
        attempt.bytes = bytes.len();
        attempt.end(self.inner.put_if_absent(key, bytes).await)
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        let attempt = self.begin(StoreOperation::Get, Some(key));
        attempt.end_with_bytes(self.inner.get(key).await)
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        if range.len == 0 {
            return Ok(Bytes::new());
        }
        let attempt = self.begin(StoreOperation::Get, Some(key));
        attempt.end_with_bytes(self.inner.get_range(key, range).await)
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        let attempt = self.begin(StoreOperation::Head, Some(key));
        attempt.end(self.inner.head(key).await)
    }

    /// Counted as one HEAD. A store without checksums also reads the object, which is not counted.
    async fn has_content(&self, key: &ObjectKey, bytes: &ChunkedBytes) -> Result<bool, StorageError> {
        let attempt = self.begin(StoreOperation::Head, Some(key));
        attempt.end(self.inner.has_content(key, bytes).await)
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        let attempt = self.begin(StoreOperation::List, None);
        attempt.end(self.inner.list(prefix, start).await)
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        deletion::expect_none(&self.delete_each(keys).await?)
    }

    async fn delete_each(&self, keys: &[ObjectKey]) -> Result<FailedKeys, StorageError> {
        let mut failed = Vec::new();
        for page in keys.chunks(PAGE_KEYS_MAX) {
            let mut attempt = self.begin(StoreOperation::Delete, None);
            let result = self.inner.delete_each(page).await;
            attempt.result = if result.as_ref().is_ok_and(Vec::is_empty) { OK } else { ERROR };
            failed.extend(result?);
        }
        Ok(failed)
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        let attempt = self.begin(StoreOperation::Head, None);
        attempt.end(self.inner.now().await)
    }
}
