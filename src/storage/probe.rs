use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use crate::storage::marker::STRAGGLER_TIMEOUT;
use crate::storage::retry::{with_deadline, with_retries};
use crate::storage::{KeyPrefix, ListStart, ObjectKey, ObjectStore, StorageError, buckets, paths};
use crate::types::ByteRange;

/// Number of concurrent writers of one key. A store that checks first and writes later lets several of them succeed.
const WRITERS: u32 = 8;

const ATTEMPTS_MAX: u32 = 8;

/// A writer without a response after this time counts as one with a lost response.
const RACE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that the store fulfils the contract of [`ObjectStore`], and deletes its test objects. The buckets
/// of the zones are checked individually; a minority of them may be unavailable.
///
/// # Errors
/// [`StorageError::Refused`] names the violated part of the contract, for the operator. After a transient error the
/// result is unknown.
pub async fn probe(store: &dyn ObjectStore, deadline: Instant) -> Result<(), StorageError> {
    probe_buckets(store, false, deadline).await
}

/// Like [`probe`], but a minority of the zones' buckets may also refuse requests: brokers must start while a bucket is
/// lost. A new cluster still needs all of them, for its marker.
pub(crate) async fn probe_at_start(store: &dyn ObjectStore, deadline: Instant) -> Result<(), StorageError> {
    probe_buckets(store, true, deadline).await
}

async fn probe_buckets(store: &dyn ObjectStore, allows_refusals: bool, deadline: Instant) -> Result<(), StorageError> {
    let buckets = buckets(store);
    let mut probes: FuturesUnordered<_> = buckets
        .iter()
        .map(|bucket| async move {
            let result = probe_bucket(bucket.store, deadline).await;
            (bucket, result.map_err(|e| bucket.annotate_error(e)))
        })
        .collect();
    let zones = buckets.iter().filter(|bucket| bucket.zone.is_some()).count();
    let mut passed_zones = 0;
    let mut refusal = None;
    let mut is_regional_pending = zones < buckets.len();
    let mut wait_until = deadline;
    let has_majority = |passed: usize| passed > zones / 2 || zones == 0;
    while let Ok(Some((bucket, result))) = timeout_at(wait_until, probes.next()).await {
        match (bucket.zone, result) {
            (Some(_), Ok(())) => passed_zones += 1,
            (Some(zone), Err(error)) if error.is_transient() => warn!(zone, %error, "bucket unavailable"),
            (Some(zone), Err(error)) if allows_refusals && bucket.is_refusing_zone(&error) => {
                warn!(zone, %error, "bucket refuses requests");
                refusal = Some(error);
            }
            (None, Ok(())) => is_regional_pending = false,
            (_, Err(error)) => return Err(error),
        }
        if has_majority(passed_zones) && !is_regional_pending {
            wait_until = wait_until.min(Instant::now() + STRAGGLER_TIMEOUT);
        }
    }
    if has_majority(passed_zones) && !is_regional_pending {
        Ok(())
    } else {
        Err(refusal.unwrap_or_else(|| StorageError::outcome_unknown("probe", "too many buckets are unavailable")))
    }
}

async fn probe_bucket(store: &dyn ObjectStore, deadline: Instant) -> Result<(), StorageError> {
    let directory = paths::probe_directory(rand::random());
    let keys: Vec<ObjectKey> = (0..2).map(|number| paths::probe_key(&directory, number)).collect();
    let checked = check_contract(store, &directory, &keys, deadline).await;
    let deleted = with_retries("probe", ATTEMPTS_MAX, deadline, || store.delete(&keys)).await;
    checked?;
    deleted.map_err(|e| violation("deleting objects", e))?;
    match with_retries("probe", ATTEMPTS_MAX, deadline, || store.head(&keys[0])).await {
        Err(StorageError::NotFound { .. }) => Ok(()),
        Ok(_) => Err(StorageError::refused("probe", "the store still returns a deleted object")),
        Err(error) => Err(violation("reading a missing object", error)),
    }
}

async fn check_contract(
    store: &dyn ObjectStore,
    directory: &ObjectKey,
    keys: &[ObjectKey],
    deadline: Instant,
) -> Result<(), StorageError> {
    let refused = |reason: &str| Err(StorageError::refused("probe", reason));
    let winner = race(store, &keys[0], deadline).await?;
    match put_again(store, &keys[0], deadline).await {
        Err(StorageError::AlreadyExists { .. }) => {}
        Ok(()) => return refused("the store overwrites objects: it ignores If-None-Match: *"),
        Err(error) => return Err(violation("creating an existing key", error)),
    }
    let whole = with_retries("probe", ATTEMPTS_MAX, deadline, || store.get(&keys[0])).await;
    let whole = whole.map_err(|e| violation("reading an object", e))?;
    if winner.is_some_and(|winner| whole != winner) {
        return refused("the store returns other bytes than it acknowledged");
    }
    let range = ByteRange::new(1, 3);
    let part = with_retries("probe", ATTEMPTS_MAX, deadline, || store.get_range(&keys[0], range)).await;
    if part.map_err(|e| violation("reading a range", e))? != whole[1..4] {
        return refused("the store returns other bytes than the requested range (Range header)");
    }
    let below = KeyPrefix::below(directory);
    let listed = with_retries("probe", ATTEMPTS_MAX, deadline, || store.list(&below, ListStart::Beginning)).await;
    let listed = listed.map_err(|e| violation("listing objects", e))?;
    if !listed.objects.iter().any(|object| object.key == keys[0] && object.len == whole.len() as u64) {
        return refused("the store does not list an object that it acknowledged");
    }
    with_retries("probe", ATTEMPTS_MAX, deadline, || store.now())
        .await
        .map_err(|e| violation("reading its date", e))?;
    Ok(())
}

/// Creates one key from several writers with different bytes. Returns the bytes of the winner, or `None` if its
/// response was lost.
async fn race(store: &dyn ObjectStore, key: &ObjectKey, deadline: Instant) -> Result<Option<Bytes>, StorageError> {
    let content = |writer| Bytes::from(format!("probe of writer {writer}"));
    let deadline = deadline.min(Instant::now() + RACE_TIMEOUT);
    let puts =
        (0..WRITERS).map(|writer| with_deadline("probe", deadline, store.put_if_absent(key, content(writer).into())));
    let results = join_all(puts).await;
    let winners: Vec<u32> = (0..WRITERS).filter(|writer| results[*writer as usize].is_ok()).collect();
    if winners.len() > 1 {
        let reason = format!("{} of {WRITERS} writers created one key (If-None-Match: * is not atomic)", winners.len());
        return Err(StorageError::refused("probe", reason));
    }
    let is_fatal = |error: &StorageError| !error.is_transient() && !matches!(error, StorageError::AlreadyExists { .. });
    if let Some(error) = results.into_iter().filter_map(Result::err).find(is_fatal) {
        return Err(violation("creating an object", error));
    }
    Ok(winners.first().map(|writer| content(*writer)))
}

/// Creates a key that should exist, so only [`StorageError::AlreadyExists`] is correct. If every writer of the race
/// failed, the first attempt may find the key free, hence the second one.
async fn put_again(store: &dyn ObjectStore, key: &ObjectKey, deadline: Instant) -> Result<(), StorageError> {
    let put = || store.put_if_absent(key, Bytes::from_static(b"probe, second").into());
    match with_retries("probe", ATTEMPTS_MAX, deadline, put).await {
        Ok(()) => with_retries("probe", ATTEMPTS_MAX, deadline, put).await,
        result => result,
    }
}

/// Turns a permanent error into one for the operator that names the failed operation. Transient errors stay as they
/// are.
fn violation(step: &str, error: StorageError) -> StorageError {
    match error {
        error if error.is_transient() => error,
        StorageError::Refused { operation, reason } => {
            StorageError::refused(operation, format!("{step} fails: {reason}"))
        }
        error => StorageError::refused("probe", format!("{step} fails: {error}")),
    }
}

#[cfg(test)]
#[path = "probe_test.rs"]
mod tests;
