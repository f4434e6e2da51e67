//! Requests to the object store for background work, which one failed request must not end.

use std::time::Duration;

use futures::stream::{self, BoxStream, try_unfold};
use futures::{Stream, StreamExt};
use tokio::time::Instant;

use crate::storage::retry::{with_deadline, with_retries};
use crate::storage::{
    KeyPrefix, ListPage, ListStart, ListedObject, ObjectKey, ObjectStore, StorageError, buckets_of_key,
};

/// The pauses between them are about three seconds in total.
const ATTEMPTS_MAX: u32 = 10;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
const TOTAL_TIMEOUT: Duration = Duration::from_secs(90);
const CONCURRENT_LISTS: usize = 32;
/// So many keys are not in order by chance.
const ORDERED_KEYS_MIN: usize = 100;

pub(crate) async fn retried<T, F: Future<Output = Result<T, StorageError>>>(
    operation: &'static str,
    mut request: impl FnMut() -> F,
) -> Result<T, StorageError> {
    let attempt = || with_deadline(operation, Instant::now() + ATTEMPT_TIMEOUT, request());
    with_retries(operation, ATTEMPTS_MAX, Instant::now() + TOTAL_TIMEOUT, attempt).await
}

/// The pages of a listing. Ends with the first page that fails in all attempts.
pub(crate) fn list_with_retries<'a>(
    store: &'a dyn ObjectStore,
    prefix: &'a KeyPrefix,
) -> impl Stream<Item = Result<Vec<ListedObject>, StorageError>> + Send + 'a {
    list_from(store, prefix.clone())
}

fn list_from(
    store: &dyn ObjectStore,
    prefix: KeyPrefix,
) -> impl Stream<Item = Result<Vec<ListedObject>, StorageError>> + Send {
    try_unfold(Some((prefix, ListStart::Beginning)), move |position| async move {
        let Some((prefix, start)) = position else { return Ok(None) };
        let page = retried("list", || store.list(&prefix, start.clone())).await?;
        Ok(Some((page.objects, page.next.map(|next| (prefix, ListStart::Next(next))))))
    })
}

/// The keys of a listing that its caller needs. Each has its own way to keep the time short when the keys are many.
#[derive(Clone, Copy)]
pub(crate) enum Scan<'a> {
    All,
    /// All keys of a prefix whose next segment is a hash. If they fill a page, the 256 hashes are listed concurrently.
    ByHash,
    /// Gets the last key of a page, and may return a later key up to which none is needed. Some stores cannot skip.
    Skipping(&'a (dyn Fn(&ObjectKey) -> Option<ObjectKey> + Sync)),
}

type Pages<'a> = BoxStream<'a, Result<Vec<ListedObject>, StorageError>>;

/// Passes every acknowledged object below the prefix to `visit`, once for each copy. A minority of the zones' buckets may
/// fail. Each bucket is listed by itself, because some stores list in no order that could be merged.
pub(crate) async fn visit_listed(
    store: &dyn ObjectStore,
    prefix: &KeyPrefix,
    scan: Scan<'_>,
    mut visit: impl FnMut(ListedObject),
) -> Result<(), StorageError> {
    let buckets = buckets_of_key(store, &ObjectKey::parse(prefix.as_str().trim_end_matches('/'))?);
    let mut failures = 0;
    for bucket in &buckets {
        let mut pages = match scan {
            Scan::All => list_with_retries(bucket.store, prefix).boxed(),
            Scan::ByHash => list_by_hash(bucket.store, prefix).await,
            Scan::Skipping(skip) => list_skipping(bucket.store, prefix, skip),
        };
        while let Some(page) = pages.next().await {
            match page {
                Ok(page) => page.into_iter().for_each(&mut visit),
                Err(_) if failures < (buckets.len() - 1) / 2 => {
                    failures += 1;
                    break;
                }
                Err(error) => return Err(bucket.annotate_error(error)),
            }
        }
    }
    Ok(())
}

async fn list_by_hash<'a>(store: &'a dyn ObjectStore, prefix: &KeyPrefix) -> Pages<'a> {
    match retried("list", || store.list(prefix, ListStart::Beginning)).await {
        Ok(ListPage { next: Some(_), .. }) => {
            let lists = prefix.by_hash().map(|prefix| list_from(store, prefix).boxed());
            stream::iter(Vec::from_iter(lists)).flatten_unordered(CONCURRENT_LISTS).boxed()
        }
        only => stream::iter([only.map(|page| page.objects)]).boxed(),
    }
}

fn list_skipping<'a>(
    store: &'a dyn ObjectStore,
    prefix: &'a KeyPrefix,
    skip: &'a (dyn Fn(&ObjectKey) -> Option<ObjectKey> + Sync),
) -> Pages<'a> {
    let list = move |start: ListStart| retried("list", move || store.list(prefix, start.clone()));
    let pages = try_unfold(Some((ListStart::Beginning, None)), move |position| async move {
        let Some((next, skipped_to)) = position else { return Ok(None) };
        let page = match skipped_to {
            Some(key) => match list(ListStart::After(key)).await {
                Err(StorageError::Refused { .. }) => list(next).await?,
                page => page?,
            },
            None => list(next).await?,
        };
        let is_ordered = page.objects.len() >= ORDERED_KEYS_MIN && page.objects.is_sorted_by_key(|of| &of.key);
        let skipped_to = page.objects.last().filter(|_| is_ordered).and_then(|last| skip(&last.key));
        Ok(Some((page.objects, page.next.map(|next| (ListStart::Next(next), skipped_to)))))
    });
    pages.boxed()
}

#[cfg(test)]
#[path = "store_requests_test.rs"]
mod tests;
