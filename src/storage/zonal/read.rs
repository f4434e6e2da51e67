use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::storage::zonal::ZonalStore;
use crate::storage::{ObjectKey, ObjectStore, StorageError};

/// A bucket without a result after this time is slow, and all others are read too. A zonal bucket usually takes a
/// tenth.
const SLOW_AFTER: Duration = Duration::from_millis(100);

type BucketRequests<'a, T> = FuturesUnordered<BoxFuture<'a, (usize, Result<T, StorageError>)>>;

impl ZonalStore {
    /// Reads from the bucket of the local zone, and in parallel from all others as soon as that one fails, is slow or
    /// lacks the object. The bucket `excluded` is not read.
    ///
    /// # Errors
    /// [`StorageError::NotFound`] only if every bucket returns it: any of them may hold an acknowledged object.
    pub(super) async fn read<T, F>(
        &self,
        operation: &'static str,
        key: &ObjectKey,
        excluded: Option<usize>,
        request: impl Fn(Arc<dyn ObjectStore>, ObjectKey) -> F + Send + Sync,
    ) -> Result<T, StorageError>
    where
        T: Send,
        F: Future<Output = Result<T, StorageError>> + Send,
    {
        let order = self.read_order(excluded);
        let send = |bucket: usize| -> BoxFuture<'_, (usize, Result<T, StorageError>)> {
            let response = request(self.buckets()[bucket].store.clone(), key.clone());
            Box::pin(async move { (bucket, response.await) })
        };
        let (first, others) = order.split_first().expect("there are other buckets");
        let mut requests: BucketRequests<'_, T> = FuturesUnordered::new();
        requests.push(send(*first));
        let mut others = Some(others);
        let mut failed: Vec<(usize, StorageError)> = Vec::new();
        loop {
            let result = tokio::select! {
                result = requests.next() => result,
                () = sleep(SLOW_AFTER), if others.is_some() => {
                    requests.extend(others.take().into_iter().flatten().map(|bucket| send(*bucket)));
                    continue;
                }
            };
            match result {
                Some((bucket, Ok(value))) => {
                    if excluded.is_none() && self.inner.local_bucket.is_some_and(|local| local != bucket) {
                        self.metrics().other_zone_reads.inc();
                    }
                    self.record_read(key, bucket, *first, &failed);
                    return Ok(value);
                }
                Some((bucket, Err(StorageError::OutOfRange { key, start }))) => {
                    self.record_result(bucket, true);
                    return Err(StorageError::OutOfRange { key, start });
                }
                Some((bucket, Err(error))) => {
                    let is_about_object = matches!(error, StorageError::NotFound { .. } | StorageError::Corrupt { .. });
                    self.record_result(bucket, is_about_object);
                    failed.push((bucket, error));
                    requests.extend(others.take().into_iter().flatten().map(|bucket| send(*bucket)));
                }
                None => return Err(combined_error(operation, key, failed)),
            }
        }
    }

    /// Orders the buckets: available ones first, and among them the one of the local zone.
    fn read_order(&self, excluded: Option<usize>) -> Vec<usize> {
        let mut health = self.inner.health.lock().expect("no holder panics");
        let local_bucket = self.inner.local_bucket;
        let all = (0..self.buckets().len()).filter(|bucket| Some(*bucket) != excluded);
        let now = Instant::now();
        let mut order: Vec<(bool, bool, usize)> =
            all.map(|bucket| (!health[bucket].should_try_first(now), Some(bucket) != local_bucket, bucket)).collect();
        order.sort_unstable();
        order.into_iter().map(|(.., bucket)| bucket).collect()
    }

    /// Records that `bucket` returned the object, and why the first bucket did not.
    fn record_read(&self, key: &ObjectKey, bucket: usize, first: usize, failed: &[(usize, StorageError)]) {
        self.record_result(bucket, true);
        if bucket == first {
            return;
        }
        match failed.iter().find(|(failed, _)| *failed == first) {
            // The first bucket was slow, and another one was faster.
            None => self.record_result(first, false),
            Some((_, StorageError::NotFound { .. })) => self.inner.missing.add(first, key),
            Some(_) => {}
        }
    }
}

/// The error to return if no bucket returned the object.
fn combined_error(operation: &'static str, key: &ObjectKey, failed: Vec<(usize, StorageError)>) -> StorageError {
    let errors = || failed.iter().map(|(_, error)| error);
    if let Some(error) = errors().find(|error| error.is_transient()) {
        return StorageError::retryable(
            operation,
            format!("a bucket that may have the object is unavailable: {error}"),
        );
    }
    let other_error = errors().find(|error| !matches!(error, StorageError::NotFound { .. }));
    other_error.cloned().unwrap_or_else(|| StorageError::NotFound { key: key.clone() })
}
