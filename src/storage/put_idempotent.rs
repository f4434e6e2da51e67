use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, timeout, timeout_at};

use crate::http::{patience, transfer_timeout};
use crate::put_window::no_response;
use crate::retry::{Backoff, with_deadline};
use crate::{ChunkedBytes, ObjectKey, ObjectStore, StorageError, Turn};

/// Creates an object under a key that no other caller writes; retries until the outcome is certain or the deadline has
/// passed. If the key is taken, equal length and checksum count as success: an earlier attempt took effect, but its
/// response was lost.
///
/// # Errors
/// [`StorageError::AlreadyExists`] if the key holds other bytes. [`StorageError::OutcomeUnknown`] after the deadline if
/// an attempt may have taken effect or still may: the key must never be used for other bytes.
/// [`StorageError::Retryable`] after the deadline if no attempt took effect. [`StorageError::Refused`] and
/// [`StorageError::Full`] without a retry.
pub async fn put_idempotent(
    store: &dyn ObjectStore,
    key: &ObjectKey,
    bytes: impl Into<ChunkedBytes>,
    deadline: Instant,
) -> Result<(), StorageError> {
    put_in_turn(store, key, bytes.into(), deadline, None).await
}

/// As [`put_idempotent`], for an object that may be large. It gets more time than `timeout`, according to its length.
pub async fn put_patiently(
    store: &dyn ObjectStore,
    key: &ObjectKey,
    bytes: impl Into<ChunkedBytes>,
    timeout: Duration,
) -> Result<(), StorageError> {
    let bytes = bytes.into();
    let patience = patience(bytes.len() as u64);
    put_with_retries(store, key, bytes, Instant::now() + timeout + patience, None, patience).await
}

/// As [`put_idempotent`]. With a turn, each attempt waits for room in its window.
pub async fn put_in_turn(
    store: &dyn ObjectStore,
    key: &ObjectKey,
    bytes: ChunkedBytes,
    deadline: Instant,
    turn: Option<&Turn>,
) -> Result<(), StorageError> {
    put_with_retries(store, key, bytes, deadline, turn, turn.map_or(Duration::ZERO, Turn::patience)).await
}

/// `patience` is added to the time limit of each attempt.
async fn put_with_retries(
    store: &dyn ObjectStore,
    key: &ObjectKey,
    bytes: ChunkedBytes,
    deadline: Instant,
    turn: Option<&Turn>,
    patience: Duration,
) -> Result<(), StorageError> {
    let mut backoff = Backoff::default();
    let mut may_be_written = false;
    let mut error = StorageError::retryable("put", "earlier uploads have taken all the time");
    // The link is assumed to be half as fast after each timeout.
    let mut weight = bytes.len() as u64;
    let current_deadline = || turn.map_or(deadline, |turn| turn.extend(deadline));
    loop {
        if let Some(turn) = turn
            && timeout_at(current_deadline(), turn.wait()).await.is_err()
        {
            if Instant::now() < current_deadline() {
                continue;
            }
            break;
        }
        let started = Instant::now();
        // A write to a directory cannot be cancelled, so a retry would only add load.
        let limit = if store.is_remote() { transfer_timeout(weight) + patience } else { Duration::MAX };
        let limit = limit.min(current_deadline().saturating_duration_since(started));
        let put = store.put_if_absent(key, bytes.clone());
        let put = match turn {
            Some(turn) => turn.attempt_until(limit, deadline, put).left_future(),
            None => timeout(limit, put).map(|result| result.unwrap_or_else(|_| Err(no_response(limit)))).right_future(),
        };
        error = match put.await {
            Ok(()) => return Ok(()),
            Err(StorageError::AlreadyExists { .. }) => {
                match with_deadline("put", current_deadline(), store.has_content(key, &bytes)).await {
                    Ok(true) => return Ok(()),
                    Ok(false) => return Err(StorageError::AlreadyExists { key: key.clone() }),
                    // The key is taken, but its content could not be compared.
                    Err(error) => StorageError::outcome_unknown("put", error),
                }
            }
            Err(error @ StorageError::Full { .. }) => return Err(error),
            Err(error) if error.is_transient() => error,
            Err(error) => return Err(error),
        };
        may_be_written |= matches!(error, StorageError::OutcomeUnknown { .. });
        if started.elapsed() >= limit {
            weight = weight.saturating_mul(2);
        }
        if !backoff.wait(current_deadline()).await {
            break;
        }
    }
    Err(match error {
        StorageError::Retryable { reason, .. } | StorageError::Denied { reason, is_transient: true, .. }
            if may_be_written =>
        {
            StorageError::outcome_unknown("put", reason)
        }
        error => error,
    })
}

#[cfg(test)]
#[path = "put_idempotent_test.rs"]
mod tests;
