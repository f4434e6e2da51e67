use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::zonal::ZonalStore;
use crate::{ObjectKey, ObjectStore, StorageError};

/// A bucket is slow if it has no result after this time, plus that for the bytes. A zonal bucket usually takes a tenth.
const SLOW_AFTER: Duration = Duration::from_millis(100);
const BYTES_PER_SECOND_MIN: f64 = 20e6;

/// The length that is assumed for a whole object.
pub(super) const OBJECT_BYTES: u64 = 8 << 20;
/// A longer range probably passes the end of its object.
const RANGE_BYTES_MAX: u64 = 64 << 20;

type BucketRequests<'a, T> = FuturesUnordered<BoxFuture<'a, (usize, Result<T, StorageError>)>>;

impl ZonalStore {
    /// Reads about `bytes` bytes from the bucket of the local zone. Adds one more bucket whenever one fails, is slow or
    /// lacks the object. The bucket `excluded` is not read.
    ///
    /// # Errors
    /// [`StorageError::NotFound`] only if every bucket returns it: any of them may hold an acknowledged object.
    pub(super) async fn read<T, F>(
        &self,
        operation: &'static str,
        key: &ObjectKey,
        bytes: u64,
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
        let mut others = others.iter().copied();
        let slow_after = SLOW_AFTER + Duration::from_secs_f64(bytes.min(RANGE_BYTES_MAX) as f64 / BYTES_PER_SECOND_MIN);
        let mut failed: Vec<(usize, StorageError)> = Vec::new();
        loop {
            let result = tokio::select! {
                result = requests.next() => result,
                () = sleep(slow_after), if others.len() > 0 => {
                    requests.extend(others.next().map(send));
                    continue;
                }
            };
            match result {
                Some((bucket, Ok(value))) => {
                    if excluded.is_none() && self.inner.local_bucket.is_some_and(|local| local != bucket) {
                        self.metrics().other_zone_reads.inc();
                    }
                    self.record_read(key, bucket, &order, &failed);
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
                    requests.extend(others.next().map(send));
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

    /// Records that `bucket` returned the object, and why those before it did not.
    fn record_read(&self, key: &ObjectKey, bucket: usize, order: &[usize], failed: &[(usize, StorageError)]) {
        self.record_result(bucket, true);
        for &earlier in order.iter().take_while(|earlier| **earlier != bucket) {
            match failed.iter().find(|(failed, _)| *failed == earlier) {
                // It was slow, and another one was faster.
                None => self.record_result(earlier, false),
                Some((_, StorageError::NotFound { .. })) => self.inner.missing.add(earlier, key),
                Some(_) => {}
            }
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
