//! Deletes in batches. S3, GCS and Azure report errors for single keys, and count each key towards the rate of the bucket.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::store_requests::retried;
use crate::{ObjectKey, ObjectStore, StorageError};

pub(super) type FailedKeys = Vec<(ObjectKey, StorageError)>;

/// The error is transient if that of any key is.
pub(super) fn expect_none(failed: &[(ObjectKey, StorageError)]) -> Result<(), StorageError> {
    failed.iter().map(|(_, error)| error).max_by_key(|error| error.is_transient()).cloned().map_or(Ok(()), Err)
}

pub struct Deletion {
    /// The keys that may still exist.
    pub remaining: BTreeSet<ObjectKey>,
    pub result: Result<(), StorageError>,
}

/// Repeats only the keys that have failed.
pub async fn delete_with_retries(store: &dyn ObjectStore, keys: &[ObjectKey]) -> Deletion {
    let remaining = Mutex::new(keys.iter().cloned().collect());
    let result = retried("delete", || attempt(store, &remaining)).await;
    Deletion { remaining: remaining.into_inner().expect("no holder panics"), result }
}

async fn attempt(store: &dyn ObjectStore, remaining: &Mutex<BTreeSet<ObjectKey>>) -> Result<(), StorageError> {
    let keys: Vec<ObjectKey> = remaining.lock().expect("no holder panics").iter().cloned().collect();
    let failed = store.delete_each(&keys).await?;
    *remaining.lock().expect("no holder panics") = failed.iter().map(|(key, _)| key.clone()).collect();
    expect_none(&failed)
}
