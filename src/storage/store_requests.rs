//! Requests to the object store for background work, which one failed request must not end.

use std::pin::pin;
use std::time::Duration;

use futures::stream::try_unfold;
use futures::{Stream, StreamExt};
use tokio::time::Instant;

use crate::storage::retry::{with_deadline, with_retries};
use crate::storage::{KeyPrefix, ListStart, ListedObject, ObjectKey, ObjectStore, StorageError, buckets_of_key};

/// The pauses between them are about three seconds in total.
const ATTEMPTS_MAX: u32 = 10;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
const TOTAL_TIMEOUT: Duration = Duration::from_secs(90);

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
    try_unfold(Some(ListStart::Beginning), move |start| async move {
        let Some(start) = start else { return Ok(None) };
        let page = retried("list", || store.list(prefix, start.clone())).await?;
        Ok(Some((page.objects, page.next.map(ListStart::Next))))
    })
}

/// Passes every acknowledged object below the prefix to `visit`, once for each copy. A minority of the zones' buckets may
/// fail. Each bucket is listed by itself, because some stores list in no order that could be merged.
pub(crate) async fn visit_listed(
    store: &dyn ObjectStore,
    prefix: &KeyPrefix,
    mut visit: impl FnMut(ListedObject),
) -> Result<(), StorageError> {
    let buckets = buckets_of_key(store, &ObjectKey::parse(prefix.as_str().trim_end_matches('/'))?);
    let mut failures = 0;
    for bucket in &buckets {
        let mut pages = pin!(list_with_retries(bucket.store, prefix));
        while let Some(page) = pages.next().await {
            match page {
                Ok(page) => page.into_iter().for_each(&mut visit),
                Err(_) if failures < (buckets.len() - 1) / 2 => failures += 1,
                Err(error) => return Err(bucket.annotate_error(error)),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_fails_after_its_last_attempt() {
        let mut attempts = 0;
        let request = || {
            attempts += 1;
            std::future::ready(Err::<(), _>(StorageError::retryable("list", "busy")))
        };
        assert!(retried("list", request).await.is_err());
        assert_eq!(attempts, ATTEMPTS_MAX);
    }
}
