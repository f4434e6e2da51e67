//! Small objects that several writers compete for, or whose absence matters. Both work while a minority of the zones' buckets
//! is unavailable.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::retry::with_retries;
use crate::{ObjectKey, ObjectStore, StorageError, buckets_of_key};

const ATTEMPTS_MAX: u32 = 10;
const BUCKET_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a request to all buckets. Returns the first success, or `None` when a majority lacks the object.
async fn find<'a, T, F: Future<Output = Result<T, StorageError>>>(
    store: &'a dyn ObjectStore,
    key: &ObjectKey,
    request: impl Fn(&'a dyn ObjectStore) -> F,
) -> Result<Option<T>, StorageError> {
    let (request, deadline) = (&request, Instant::now() + BUCKET_TIMEOUT);
    let mut responses = FuturesUnordered::new();
    for bucket in buckets_of_key(store, key) {
        responses.push(with_retries("find", ATTEMPTS_MAX, deadline, move || request(bucket.store)));
    }
    let mut needed = responses.len() / 2 + 1;
    let mut failure = None;
    while let Some(response) = responses.next().await {
        match response {
            Ok(found) => return Ok(Some(found)),
            Err(StorageError::NotFound { .. }) if needed == 1 => return Ok(None),
            Err(StorageError::NotFound { .. }) => needed -= 1,
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.expect("no majority has responded"))
}

/// False only if no write of the key was acknowledged before the call.
pub async fn exists(store: &dyn ObjectStore, key: &ObjectKey) -> Result<bool, StorageError> {
    Ok(find(store, key, |bucket| bucket.head(key)).await?.is_some())
}

/// The bytes that have won [`decide`]. With several buckets, it completes an interrupted decision.
pub async fn decided(store: &dyn ObjectStore, key: &ObjectKey) -> Result<Option<Bytes>, StorageError> {
    match find(store, key, |bucket| bucket.get(key)).await? {
        Some(found) if buckets_of_key(store, key).len() > 1 => decide(store, key, found).await.map(Some),
        found => Ok(found),
    }
}

/// Proposes bytes for a key, and returns those that a majority of the buckets has. All callers visit the buckets in the
/// same order and continue with the bytes that they find, so the first available bucket decides.
pub async fn decide(store: &dyn ObjectStore, key: &ObjectKey, proposal: Bytes) -> Result<Bytes, StorageError> {
    let buckets = buckets_of_key(store, key);
    // The first bucket may have been down when the key was decided.
    let earlier = if buckets.len() > 1 { find(store, key, |bucket| bucket.get(key)).await? } else { None };
    let proposal = earlier.unwrap_or(proposal);
    let mut copies: Vec<Bytes> = Vec::new();
    let mut failure = StorageError::corrupt(key, "the buckets have different copies");
    for bucket in &buckets {
        let proposal = copies.last().unwrap_or(&proposal);
        let attempt = || read_or_write(bucket.store, key, proposal.clone());
        match with_retries("put", ATTEMPTS_MAX, Instant::now() + BUCKET_TIMEOUT, attempt).await {
            Ok(copy) => copies.push(copy),
            Err(error) => failure = bucket.annotate_error(error),
        }
    }
    let has_majority = |copy: &&Bytes| copies.iter().filter(|other| other == copy).count() > buckets.len() / 2;
    copies.iter().find(has_majority).cloned().ok_or(failure)
}

async fn read_or_write(store: &dyn ObjectStore, key: &ObjectKey, bytes: Bytes) -> Result<Bytes, StorageError> {
    match store.get(key).await {
        Err(StorageError::NotFound { .. }) => match store.put_if_absent(key, bytes.clone().into()).await {
            Err(StorageError::AlreadyExists { .. }) => store.get(key).await,
            result => result.map(|()| bytes),
        },
        result => result,
    }
}

#[cfg(test)]
#[path = "contested_test.rs"]
mod tests;
