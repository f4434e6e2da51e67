use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use crate::zonal::{LATE_TIME_MAX, ZonalStore};
use crate::{ChunkedBytes, ObjectKey, StorageError, put_idempotent};

/// Time limit for each bucket while there is no majority: that of the caller with the longest timeout.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(60);

/// The parallel writes of one object to all buckets.
struct ReplicatedPut {
    key: ObjectKey,
    copies: JoinSet<(usize, Result<(), StorageError>)>,
    /// Buckets without a result yet.
    pending: Vec<usize>,
    /// Number of buckets that have the object.
    created: usize,
    /// Buckets that have no copy, with the reason.
    failed: Vec<(usize, StorageError)>,
}

impl ZonalStore {
    /// Writes to every bucket with [`put_idempotent`]. Returns when a majority has the object, or when a majority has
    /// become impossible. If dropped before that, it aborts all writes; their outcome is unknown.
    pub(super) async fn put(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        let mut put = self.start_put(key, bytes);
        let all = self.buckets().len();
        let majority = self.majority();
        while put.created < majority && all - put.failed.len() >= majority {
            if !put.next_result(self).await {
                break;
            }
        }
        if put.created < majority {
            return Err(put.into_error(all, majority));
        }
        for (bucket, error) in std::mem::take(&mut put.failed) {
            self.abandon_copy(bucket, key, &error);
        }
        if !put.pending.is_empty() {
            self.metrics().late_copies.inc();
            match self.inner.late_copies.clone().try_acquire_owned() {
                Ok(permit) => drop(tokio::spawn(put.finish(self.clone(), permit))),
                // Each late copy holds an object in memory.
                Err(_) => put.abandon_pending(self, "too many late copies"),
            }
        }
        Ok(())
    }

    fn start_put(&self, key: &ObjectKey, bytes: ChunkedBytes) -> ReplicatedPut {
        let deadline = Instant::now() + BUCKET_TIMEOUT;
        let mut copies = JoinSet::new();
        for (index, bucket) in self.buckets().iter().enumerate() {
            let store = bucket.store.clone();
            let key = key.clone();
            let bytes = bytes.clone();
            copies.spawn(async move { (index, put_idempotent(&*store, &key, bytes, deadline).await) });
        }
        let pending = (0..self.buckets().len()).collect();
        ReplicatedPut { key: key.clone(), copies, pending, created: 0, failed: Vec::new() }
    }

    fn abandon_copy(&self, bucket: usize, key: &ObjectKey, error: &StorageError) {
        debug!(zone = self.buckets()[bucket].zone, %key, %error, "copy not written");
        self.metrics().abandoned_copies.inc();
        self.inner.missing.add(bucket, key);
    }
}

impl ReplicatedPut {
    /// Waits for the next bucket. Returns false if the writes were aborted because the broker is stopping.
    async fn next_result(&mut self, zonal: &ZonalStore) -> bool {
        let Some(Ok((bucket, result))) = self.copies.join_next().await else { return false };
        self.pending.retain(|pending| *pending != bucket);
        zonal.record_result(bucket, result.is_ok());
        match result {
            Ok(()) => self.created += 1,
            Err(error) => self.failed.push((bucket, error)),
        }
        true
    }

    /// Waits for the late copies, and records those that fail or time out as missing.
    async fn finish(mut self, zonal: ZonalStore, _permit: OwnedSemaphorePermit) {
        let deadline = Instant::now() + LATE_TIME_MAX;
        while !self.pending.is_empty() && matches!(timeout_at(deadline, self.next_result(&zonal)).await, Ok(true)) {}
        for (bucket, error) in std::mem::take(&mut self.failed) {
            zonal.abandon_copy(bucket, &self.key, &error);
        }
        self.abandon_pending(&zonal, "no response in time");
    }

    /// Aborts the remaining writes.
    fn abandon_pending(self, zonal: &ZonalStore, reason: &'static str) {
        for bucket in &self.pending {
            zonal.record_result(*bucket, false);
            zonal.abandon_copy(*bucket, &self.key, &StorageError::outcome_unknown("put", reason));
        }
    }

    /// The reason why there is no majority, as the error that implies the right reaction of the caller.
    fn into_error(self, all: usize, majority: usize) -> StorageError {
        let is_taken = |error: &StorageError| matches!(error, StorageError::AlreadyExists { .. });
        let taken = self.failed.iter().filter(|(_, error)| is_taken(error)).count();
        if taken + majority > all {
            // Too many buckets hold the bytes of another writer: these bytes can never get a majority.
            return StorageError::AlreadyExists { key: self.key.clone() };
        }
        if let Some((_, error)) = self.failed.iter().find(|(_, error)| matches!(error, StorageError::Full { .. })) {
            return error.clone();
        }
        let reason = |error: &StorageError| format!("{} of {majority} copies, then: {error}", self.created);
        let permanent = self.failed.iter().find(|(_, error)| !error.is_transient());
        match (permanent, self.failed.last()) {
            (Some((_, error)), _) if error.is_denied() => StorageError::denied("put", reason(error)),
            (Some((_, error)), _) => StorageError::refused("put", reason(error)),
            (None, Some((_, error))) => {
                let all_retryable = self.failed.iter().all(|(_, error)| error.is_retryable());
                let had_no_effect = self.created == 0 && self.pending.is_empty() && all_retryable;
                if had_no_effect && error.is_denied() {
                    StorageError::Denied { operation: "put", reason: reason(error), is_transient: true }
                } else if had_no_effect {
                    StorageError::retryable("put", reason(error))
                } else {
                    StorageError::outcome_unknown("put", reason(error))
                }
            }
            (None, None) => StorageError::outcome_unknown("put", "no bucket has responded"),
        }
    }
}
