//! Lets concurrent requests share one collection from the cluster.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::JoinError;
use tokio::time::Instant;

/// A result is reused for this many times as long as its collection took. So a small cluster returns current values,
/// and requests cannot keep a large one busy.
const REUSE_FACTOR: u32 = 4;
const REUSE_MAX: Duration = Duration::from_secs(10);

/// The latest result of a collection, and the time until which it is reused. Clones share it.
pub struct SharedResult<T>(Arc<Mutex<Option<(Instant, T)>>>);

impl<T> Default for SharedResult<T> {
    fn default() -> Self {
        SharedResult(Arc::default())
    }
}

impl<T> Clone for SharedResult<T> {
    fn clone(&self) -> Self {
        SharedResult(self.0.clone())
    }
}

impl<T: Clone + Send + 'static> SharedResult<T> {
    /// Returns the result of a running or recent collection, or else runs `collect`. It runs to its end even if the
    /// caller gives up, so that the next one has a result.
    ///
    /// # Errors
    /// `collect` has panicked.
    pub async fn get(&self, collect: impl Future<Output = T> + Send + 'static) -> Result<T, JoinError> {
        let requested_at = Instant::now();
        let mut latest = self.0.clone().lock_owned().await;
        if let Some((_, result)) = latest.as_ref().filter(|(reused_until, _)| requested_at <= *reused_until) {
            return Ok(result.clone());
        }
        let collecting = async move {
            *latest = None;
            let started = Instant::now();
            let result = collect.await;
            *latest = Some((Instant::now() + REUSE_MAX.min(started.elapsed() * REUSE_FACTOR), result.clone()));
            result
        };
        tokio::spawn(collecting).await
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    async fn collect(result: u32) -> u32 {
        sleep(SECOND).await;
        result
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_collection_even_if_the_first_gives_up() {
        let shared = SharedResult::default();
        let (first, second) = tokio::join!(biased; timeout(SECOND / 2, shared.get(collect(1))), shared.get(collect(2)));
        assert!(first.is_err());
        assert_eq!(second.unwrap(), 1);
        sleep(3 * SECOND).await;
        assert_eq!(shared.get(collect(3)).await.unwrap(), 1);
        sleep(2 * SECOND).await;
        assert_eq!(shared.get(collect(4)).await.unwrap(), 4);
    }
}
