use tokio::time::Instant;

use crate::storage::retry::{Backoff, with_deadline};
use crate::storage::{ChunkedBytes, ObjectKey, ObjectStore, StorageError};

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
    let bytes = bytes.into();
    let mut backoff = Backoff::new();
    let mut may_be_written = false;
    loop {
        let put = store.put_if_absent(key, bytes.clone());
        let error = match with_deadline("put", deadline, put).await {
            Ok(()) => return Ok(()),
            Err(StorageError::AlreadyExists { .. }) => {
                match with_deadline("put", deadline, store.has_content(key, &bytes)).await {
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
        if !backoff.wait(deadline).await {
            return Err(match error {
                StorageError::Retryable { reason, .. } if may_be_written => {
                    StorageError::outcome_unknown("put", reason)
                }
                error => error,
            });
        }
    }
}

#[cfg(test)]
#[path = "put_idempotent_test.rs"]
mod tests;
