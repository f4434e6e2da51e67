//! Requests to the object store for background work, which one failed request must not end.

use std::time::Duration;

use futures::future::try_join;
use futures::stream::{self, BoxStream, FuturesUnordered, try_unfold};
use futures::{Stream, StreamExt, TryStreamExt};
use tokio::time::Instant;

use crate::retry::{with_deadline, with_retries};
use crate::{KeyPrefix, ListPage, ListStart, ListedObject, ObjectKey, ObjectStore, StorageError, buckets_of_key};

/// The pauses between them are about three seconds in total.
const ATTEMPTS_MAX: u32 = 10;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
const TOTAL_TIMEOUT: Duration = Duration::from_secs(90);
const CONCURRENT_LISTS: usize = 32;
/// So many keys are not in order by chance.
const ORDERED_KEYS_MIN: usize = 100;

pub async fn retried<T, F: Future<Output = Result<T, StorageError>>>(
    operation: &'static str,
    mut request: impl FnMut() -> F,
) -> Result<T, StorageError> {
    let attempt = || with_deadline(operation, Instant::now() + ATTEMPT_TIMEOUT, request());
    with_retries(operation, ATTEMPTS_MAX, Instant::now() + TOTAL_TIMEOUT, attempt).await
}

/// The pages of a listing. Ends with the first page that fails in all attempts.
pub fn list_with_retries<'a>(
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
pub enum Scan<'a> {
    All,
    /// All keys of a prefix whose next segment is a hash. If they fill a page, the 256 hashes are listed concurrently.
    ByHash,
    /// Gets the last key of a page, and may return a later key up to which none is needed. Some stores cannot skip.
    Skipping(&'a (dyn Fn(&ObjectKey) -> Option<ObjectKey> + Sync)),
    /// All keys. Gets the last key of a page and the end of its range, and may return a key between them. The ranges on both sides
    /// of that key are then listed concurrently.
    Halving(&'a Middle<'a>),
}

pub(crate) type Middle<'a> = dyn Fn(&ObjectKey, Option<&ObjectKey>) -> Option<ObjectKey> + Sync + 'a;

type Pages<'a> = BoxStream<'a, Result<Vec<ListedObject>, StorageError>>;

/// Passes every acknowledged object below the prefix to `visit`, once for each copy. A minority of the zones' buckets may
/// fail. Each bucket is listed by itself, because some stores list in no order that could be merged.
pub async fn visit_listed(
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
            Scan::Halving(middle) => list_halving(bucket.store, prefix, middle),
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
    let pages = try_unfold(Some((ListStart::Beginning, None)), move |position| async move {
        let Some((next, skipped_to)) = position else { return Ok(None) };
        let page = match page_after(store, prefix, skipped_to).await? {
            Some(page) => page,
            None => retried("list", || store.list(prefix, next.clone())).await?,
        };
        let skipped_to = last_in_order(&page).and_then(skip);
        Ok(Some((page.objects, page.next.map(|next| (ListStart::Next(next), skipped_to)))))
    });
    pages.boxed()
}

fn list_halving<'a>(store: &'a dyn ObjectStore, prefix: &'a KeyPrefix, middle: &'a Middle<'a>) -> Pages<'a> {
    // Returns the next page of a range, or of both its halves, each with the last key of its range.
    let step = move |start: ListStart, middle: Option<ObjectKey>, end: Option<ObjectKey>| async move {
        let lower = retried("list", || store.list(prefix, start.clone()));
        Ok(match try_join(lower, page_after(store, prefix, middle.clone())).await? {
            (lower, Some(upper)) => vec![(lower, middle), (upper, end)],
            (page, None) => vec![(page, end)],
        })
    };
    let steps = FuturesUnordered::from_iter([step(ListStart::Beginning, None, None)]);
    let pages = try_unfold(steps, move |mut steps| async move {
        let Some(pages) = steps.try_next().await? else { return Ok(None) };
        let mut objects = Vec::new();
        for (page, end) in pages {
            let is_inside = |key: &ObjectKey| end.as_ref().is_none_or(|end| key <= end);
            if let Some(next) = page.next.clone().filter(|_| page.objects.iter().all(|of| is_inside(&of.key))) {
                let last = last_in_order(&page).filter(|_| steps.len() < CONCURRENT_LISTS);
                let middle =
                    last.and_then(|last| middle(last, end.as_ref()).filter(|key| key > last && is_inside(key)));
                steps.push(step(ListStart::Next(next), middle, end.clone()));
            }
            objects.extend(page.objects.into_iter().filter(|of| is_inside(&of.key)));
        }
        Ok(Some((objects, steps)))
    });
    pages.boxed()
}

/// `None` also if the store lists in no order.
fn last_in_order(page: &ListPage) -> Option<&ObjectKey> {
    let is_ordered = page.objects.len() >= ORDERED_KEYS_MIN && page.objects.is_sorted_by_key(|of| &of.key);
    page.objects.last().filter(|_| is_ordered).map(|last| &last.key)
}

/// `None` without a key, or if the store cannot begin there. A store then refuses, ignores the key, or returns an empty page for each
/// one before the key, as Azurite does.
async fn page_after(
    store: &dyn ObjectStore,
    prefix: &KeyPrefix,
    key: Option<ObjectKey>,
) -> Result<Option<ListPage>, StorageError> {
    let Some(key) = key else { return Ok(None) };
    match retried("list", || store.list(prefix, ListStart::After(key.clone()))).await {
        Err(error) if error.is_refusal() => Ok(None),
        page => Ok(Some(page?).filter(|page| page.objects.first().map_or(page.next.is_none(), |of| of.key > key))),
    }
}

#[cfg(test)]
#[path = "store_requests_test.rs"]
mod tests;
