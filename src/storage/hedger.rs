use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::future::{Either, select};
use prometheus_client::metrics::counter::Counter;
use tokio::time::{Instant, timeout};

use crate::hedge_policy::HedgePolicy;
use crate::{HedgeConfig, StorageError};

/// Sends requests of one kind, and a second copy of each request that takes too long. Clones share budget and metrics.
#[derive(Debug, Clone)]
pub struct Hedger {
    policy: Arc<Mutex<HedgePolicy>>,
    pub metrics: HedgeMetrics,
}

/// Clones share the counters.
#[derive(Debug, Clone, Default)]
pub struct HedgeMetrics {
    /// Second requests that succeeded and replaced the first one.
    pub won: Counter,
    /// Second requests that were not needed or failed.
    pub lost: Counter,
    /// Second requests that were not sent because the budget was used up.
    pub over_budget: Counter,
}

/// Counts a second request when it is dropped, because its caller can be cancelled at any time.
struct SecondRequest<'a> {
    metrics: &'a HedgeMetrics,
    has_won: bool,
}

impl Drop for SecondRequest<'_> {
    fn drop(&mut self) {
        let counter = if self.has_won { &self.metrics.won } else { &self.metrics.lost };
        counter.inc();
    }
}

impl Hedger {
    pub fn new(config: HedgeConfig) -> Hedger {
        Hedger { policy: Arc::new(Mutex::new(HedgePolicy::new(config))), metrics: HedgeMetrics::default() }
    }

    /// Awaits `first`, and also `second` once `first` takes longer than most requests and the budget allows it. Returns
    /// the first success and drops the other request. An error of `second` alone is ignored.
    ///
    /// # Errors
    /// Those of `first`: immediately if there is no second request yet, or if the error is permanent.
    pub async fn run<T, B: Future<Output = Result<T, StorageError>>>(
        &self,
        first: impl Future<Output = Result<T, StorageError>>,
        second: impl FnOnce() -> B,
    ) -> Result<T, StorageError> {
        self.run_if(|| true, first, second).await
    }

    /// As [`Hedger::run`]. `may_repeat` is called when the second request is due.
    pub(super) async fn run_if<T, B: Future<Output = Result<T, StorageError>>>(
        &self,
        may_repeat: impl Fn() -> bool,
        first: impl Future<Output = Result<T, StorageError>>,
        second: impl FnOnce() -> B,
    ) -> Result<T, StorageError> {
        let started = Instant::now();
        let delay = self.policy().start_request();
        let mut first = pin!(first);
        let result = match timeout(delay, &mut first).await {
            Ok(result) => result,
            Err(_) if !may_repeat() || self.policy().is_congested() => first.await,
            Err(_) if !self.policy().try_spend_budget() => {
                self.metrics.over_budget.inc();
                first.await
            }
            Err(_) => {
                let mut second_request = SecondRequest { metrics: &self.metrics, has_won: false };
                match select(first, pin!(second())).await {
                    Either::Left((Err(error), second)) if error.is_transient() => {
                        let result = second.await.map_err(|_| error);
                        second_request.has_won = result.is_ok();
                        result
                    }
                    Either::Left((result, _)) => result,
                    Either::Right((Ok(value), _)) => {
                        second_request.has_won = true;
                        Ok(value)
                    }
                    Either::Right((Err(_), first)) => first.await,
                }
            }
        };
        if result.is_ok() {
            self.policy().record_latency(started.elapsed());
        }
        result
    }

    fn policy(&self) -> MutexGuard<'_, HedgePolicy> {
        self.policy.lock().expect("no holder panics")
    }
}

#[cfg(test)]
#[path = "hedger_test.rs"]
mod tests;
