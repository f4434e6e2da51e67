use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use milepost_types::ByteRange;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use crate::marker::STRAGGLER_TIMEOUT;
use crate::retry::{with_deadline, with_retries};
use crate::{KeyPrefix, ListStart, ObjectKey, ObjectStore, StorageError, buckets, list_pages, paths};

/// Number of concurrent writers of one key. A store that checks first and writes later lets several of them succeed.
const WRITERS: u32 = 8;

const CONTENT_BYTES: usize = 17;

/// The pauses between them are more than two seconds in total. GCS allows one write per second to a key.
const ATTEMPTS_MAX: u32 = 10;

/// A writer without a response after this time counts as one with a lost response.
const RACE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that the store fulfils the contract of [`ObjectStore`], and deletes its test objects. The buckets
/// of the zones are checked individually; a minority of them may be unavailable.
///
/// # Errors
/// [`StorageError::Refused`] names the violated part of the contract, for the operator, and
/// [`StorageError::Denied`] a missing permission. After a transient error the result is unknown.
pub async fn probe(store: &dyn ObjectStore, deadline: Instant) -> Result<(), StorageError> {
    probe_buckets(store, false, deadline).await
}

/// Like [`probe`], but a minority of the zones' buckets may also refuse requests: brokers must start while a bucket is
/// lost. A new cluster still needs all of them, for its marker.
pub async fn probe_at_start(store: &dyn ObjectStore, deadline: Instant) -> Result<(), StorageError> {
    probe_buckets(store, true, deadline).await
}

/// Like [`probe`], but returns all problems of all buckets. Adds those that are not fatal to `warnings`.
pub async fn diagnose(store: &dyn ObjectStore, deadline: Instant, warnings: &mut Vec<String>) -> Vec<String> {
    let buckets = buckets(store);
    let results = join_all(buckets.iter().map(|bucket| probe_bucket(bucket.store, deadline))).await;
    let zonal = || buckets.iter().zip(&results).filter(|(bucket, _)| bucket.zone.is_some());
    let has_majority = zonal().filter(|(_, errors)| errors.is_empty()).count() > zonal().count() / 2;
    let mut problems = Vec::new();
    for (bucket, errors) in buckets.iter().zip(results) {
        let name = bucket.zone.map(|zone| format!("bucket of {zone}: ")).unwrap_or_default();
        let observed = bucket.store.request_counters().into_iter().flat_map(|counters| counters.observed().warnings());
        warnings.extend(observed.map(|warning| format!("store: {name}{warning}")));
        for error in errors.into_iter().chain(expiration_rule(bucket.store)) {
            let is_tolerated = error.is_transient() && !error.is_denied() && bucket.zone.is_some() && has_majority;
            let list = if is_tolerated { &mut *warnings } else { &mut problems };
            list.push(format!("store: {}", bucket.annotate_error(error)));
        }
    }
    problems
}

/// For a new cluster, after a probe. An existing one starts in spite of a rule, so that its records can be read.
pub fn expect_no_expiration(store: &dyn ObjectStore) -> Result<(), StorageError> {
    let found = buckets(store).iter().find_map(|bucket| Some(bucket.annotate_error(expiration_rule(bucket.store)?)));
    found.map_or(Ok(()), Err)
}

fn expiration_rule(bucket: &dyn ObjectStore) -> Option<StorageError> {
    Some(StorageError::refused("probe", bucket.request_counters()?.observed().expiration_rule()?))
}

async fn probe_buckets(store: &dyn ObjectStore, allows_refusals: bool, deadline: Instant) -> Result<(), StorageError> {
    let buckets = buckets(store);
    let mut probes: FuturesUnordered<_> = buckets
        .iter()
        .map(|bucket| async move {
            let first = probe_bucket(bucket.store, deadline).await.into_iter().next();
            (bucket, first.map_or(Ok(()), |e| Err(bucket.annotate_error(e))))
        })
        .collect();
    let zones = buckets.iter().filter(|bucket| bucket.zone.is_some()).count();
    let mut passed_zones = 0;
    let mut failure = None;
    let mut is_regional_pending = zones < buckets.len();
    // Each probe ends at the deadline, with its cause.
    let mut wait_until = deadline + STRAGGLER_TIMEOUT;
    let has_majority = |passed: usize| passed > zones / 2 || zones == 0;
    while let Ok(Some((bucket, result))) = timeout_at(wait_until, probes.next()).await {
        match (bucket.zone, result) {
            (Some(_), Ok(())) => passed_zones += 1,
            (Some(zone), Err(error)) if error.is_transient() => {
                warn!(zone, %error, "bucket unavailable");
                failure.get_or_insert(error);
            }
            (Some(zone), Err(error)) if allows_refusals && bucket.is_refusing_zone(&error) => {
                warn!(zone, %error, "bucket refuses requests");
                failure = Some(error);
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
        Err(failure.unwrap_or_else(|| StorageError::outcome_unknown("probe", "too many buckets are unavailable")))
    }
}

/// Returns all that is wrong with a bucket.
async fn probe_bucket(store: &dyn ObjectStore, deadline: Instant) -> Vec<StorageError> {
    let directory = paths::probe_directory(rand::random());
    let keys = [0, 1].map(|number| paths::probe_key(&directory, number));
    let probe = BucketProbe { store, directory, keys, deadline };
    let written = probe.check_writes().await;
    let mut errors: Vec<StorageError> = written.clone().err().into_iter().collect();
    // Any other error, such as a wrong key, would only be repeated.
    let is_specific = |e: &StorageError| e.is_denied() || matches!(e, StorageError::Refused { operation: "probe", .. });
    if !errors.iter().all(is_specific) {
        let _ = with_deadline("probe", deadline, store.delete(&probe.keys)).await;
        return errors;
    }
    let exists = !errors.iter().any(StorageError::is_denied);
    if exists {
        errors.extend(probe.check_reads(written.unwrap_or_default()).await.err());
    }
    errors.extend(probe.check_listing(exists).await.err());
    errors.extend(probe.send("reading its date", || store.now()).await.err());
    errors.extend(probe.send("deleting objects", || store.delete(&probe.keys)).await.err());
    // Without the permissions to read and to list, S3 hides that an object is missing.
    if errors.is_empty() {
        errors.extend(probe.check_absence().await.err());
    }
    errors
}

struct BucketProbe<'a> {
    store: &'a dyn ObjectStore,
    directory: ObjectKey,
    /// Only the first is written.
    keys: [ObjectKey; 2],
    deadline: Instant,
}

impl BucketProbe<'_> {
    async fn send<T, F: Future<Output = Result<T, StorageError>>>(
        &self,
        step: &str,
        request: impl FnMut() -> F,
    ) -> Result<T, StorageError> {
        with_retries("probe", ATTEMPTS_MAX, self.deadline, request).await.map_err(|e| violation(step, e))
    }

    /// Returns the stored bytes, if they are known.
    async fn check_writes(&self) -> Result<Option<Bytes>, StorageError> {
        let winner = race(self.store, &self.keys[0], self.deadline).await?;
        match put_again(self.store, &self.keys[0], self.deadline).await {
            Err(StorageError::AlreadyExists { .. }) => Ok(winner),
            Ok(()) => Err(unsuitable("the store overwrites objects: it ignores If-None-Match: *")),
            Err(error) => Err(violation("creating an existing key", error)),
        }
    }

    async fn check_reads(&self, stored: Option<Bytes>) -> Result<(), StorageError> {
        let whole = self.send("reading an object", || self.store.get(&self.keys[0])).await?;
        if whole.len() != CONTENT_BYTES || stored.is_some_and(|stored| whole != stored) {
            return Err(unsuitable("the store returns other bytes than it acknowledged"));
        }
        if self.send("reading a range", || self.store.get_range(&self.keys[0], ByteRange::new(1, 3))).await?
            != whole[1..4]
        {
            return Err(unsuitable("the store returns other bytes than the requested range (Range header)"));
        }
        Ok(())
    }

    async fn check_listing(&self, exists: bool) -> Result<(), StorageError> {
        let below = KeyPrefix::below(&self.directory);
        let listed =
            self.send("listing objects", || list_pages(self.store, &below, ListStart::Beginning).try_concat()).await?;
        if exists && !listed.iter().any(|object| object.key == self.keys[0] && object.len == CONTENT_BYTES as u64) {
            return Err(unsuitable("the store does not list an object that it acknowledged"));
        }
        Ok(())
    }

    async fn check_absence(&self) -> Result<(), StorageError> {
        // The GET is first, because its error has a code.
        let read = || async {
            match self.store.get(&self.keys[0]).await {
                Err(StorageError::NotFound { .. }) => self.store.head(&self.keys[0]).await.map(drop),
                result => result.map(drop),
            }
        };
        match with_retries("probe", ATTEMPTS_MAX, self.deadline, read).await {
            Err(StorageError::NotFound { .. }) => Ok(()),
            Ok(_) => Err(unsuitable("the store still returns a deleted object")),
            Err(error) => Err(violation("reading a missing object", error)),
        }
    }
}

fn unsuitable(reason: &str) -> StorageError {
    StorageError::refused(
        "probe",
        format!("{reason}; use another server or a newer version, without a cache before it"),
    )
}

fn content(writer: u32) -> Bytes {
    format!("{:CONTENT_BYTES$}", format!("probe of writer {writer}")).into()
}

/// Creates one key from several writers with different bytes. Returns the bytes of the winner, or `None` if its
/// response was lost.
async fn race(store: &dyn ObjectStore, key: &ObjectKey, deadline: Instant) -> Result<Option<Bytes>, StorageError> {
    let deadline = deadline.min(Instant::now() + RACE_TIMEOUT);
    let puts =
        (0..WRITERS).map(|writer| with_deadline("probe", deadline, store.put_if_absent(key, content(writer).into())));
    let results = join_all(puts).await;
    let winners: Vec<u32> = (0..WRITERS).filter(|writer| results[*writer as usize].is_ok()).collect();
    if winners.len() > 1 {
        let reason = format!("{} of {WRITERS} writers created one key (If-None-Match: * is not atomic)", winners.len());
        return Err(unsuitable(&reason));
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
    let put = || store.put_if_absent(key, content(WRITERS).into());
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
        StorageError::Denied { operation, reason, .. } => {
            StorageError::denied(operation, format!("{step} fails: {reason}"))
        }
        error => StorageError::refused("probe", format!("{step} fails: {error}")),
    }
}

#[cfg(test)]
#[path = "probe_test.rs"]
mod tests;
