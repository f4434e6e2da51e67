//! Waiting until all produce requests that are in flight at a given moment have their results.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use milepost_shard::CommitResult;
use tokio::sync::{oneshot, watch};

use crate::commit::{CommitError, PartitionAttempt};

/// The produce requests that this broker has in flight.
///
/// They are counted by interval. Each call of [`drain`](InFlightBarrier::drain) begins a new interval and waits until
/// the earlier ones have no requests left.
#[derive(Default)]
pub struct InFlightBarrier {
    intervals: Mutex<Intervals>,
    /// The oldest interval with requests, or the current one if there are none.
    oldest: watch::Sender<u64>,
}

#[derive(Default)]
struct Intervals {
    current: u64,
    /// Number of requests by interval. Intervals without requests are removed.
    requests: BTreeMap<u64, usize>,
}

/// Marks a request as in flight until the last clone is dropped. All batches of the request hold a clone.
#[derive(Clone)]
pub struct InFlightGuard {
    _request: Arc<InFlightRequest>,
}

struct InFlightRequest {
    interval: u64,
    barrier: Arc<InFlightBarrier>,
}

impl InFlightBarrier {
    pub fn enter(self: &Arc<Self>) -> InFlightGuard {
        let mut intervals = self.intervals.lock().expect("no holder panics");
        let interval = intervals.current;
        *intervals.requests.entry(interval).or_default() += 1;
        InFlightGuard { _request: Arc::new(InFlightRequest { interval, barrier: self.clone() }) }
    }

    /// Waits until all requests have finished that are in flight when this function is called.
    pub fn drain(&self) -> impl Future<Output = ()> + Send + use<> {
        let current = {
            let mut intervals = self.intervals.lock().expect("no holder panics");
            intervals.current += 1;
            self.publish_oldest(&intervals);
            intervals.current
        };
        let mut oldest = self.oldest.subscribe();
        async move {
            // An error means that the barrier was dropped, and with it all requests.
            let _ = oldest.wait_for(|oldest| *oldest >= current).await;
        }
    }

    fn publish_oldest(&self, intervals: &Intervals) {
        let oldest = intervals.requests.keys().next().copied().unwrap_or(intervals.current);
        self.oldest.send_if_modified(|published| std::mem::replace(published, oldest) != oldest);
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        let mut intervals = self.barrier.intervals.lock().expect("no holder panics");
        let requests = intervals.requests.get_mut(&self.interval).expect("added by enter()");
        *requests -= 1;
        if *requests == 0 {
            intervals.requests.remove(&self.interval);
            self.barrier.publish_oldest(&intervals);
        }
    }
}

pub type CommitResultReceiver = oneshot::Receiver<Result<CommitResult, CommitError>>;

/// Sends the result of one batch to its produce request.
pub struct CommitResultSender {
    result: oneshot::Sender<Result<CommitResult, CommitError>>,
    _in_flight: InFlightGuard,
    /// Dropped with the result.
    pub(crate) guard: Option<Arc<dyn Send + Sync>>,
    /// The client has `acks=0`, or has its response already. It will not repeat the batch, which must outlast failures and timeouts.
    pub(crate) is_only_copy: bool,
    /// `None` if the batch outlasts its request: it has a sequence, or its producer does not wait for the result.
    pub attempt: Option<Arc<PartitionAttempt>>,
}

impl CommitResultSender {
    pub fn channel(in_flight: &InFlightGuard) -> (CommitResultSender, CommitResultReceiver) {
        let (result, receiver) = oneshot::channel();
        let _in_flight = in_flight.clone();
        (CommitResultSender { result, _in_flight, guard: None, is_only_copy: false, attempt: None }, receiver)
    }

    /// The client has got no response, and will get none.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.result.is_closed()
    }

    /// Whether the batch must not be committed any more, because a retry may have overtaken it.
    pub(crate) fn is_outdated(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.is_outdated(!self.result.is_closed()))
    }

    pub fn send(self, result: Result<CommitResult, CommitError>) {
        // Fails if the client has disconnected. It retries on another connection.
        let _ = self.result.send(result);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn drain_waits_for_earlier_requests_and_for_no_others() {
        let barrier = Arc::new(InFlightBarrier::default());
        assert!(barrier.drain().now_or_never().is_some());
        let (sender, receiver) = CommitResultSender::channel(&barrier.enter());
        let mut first_drain = Box::pin(barrier.drain());
        let between = barrier.enter();
        let mut second_drain = Box::pin(barrier.drain());
        let later = barrier.enter();
        assert!(first_drain.as_mut().now_or_never().is_none() && second_drain.as_mut().now_or_never().is_none());
        // The second drain also waits for the first request.
        drop(between.clone());
        drop(between);
        assert!(second_drain.as_mut().now_or_never().is_none());
        // The client has disconnected, but its batch is still in flight.
        drop(receiver);
        assert!(first_drain.as_mut().now_or_never().is_none());
        sender.send(Err(CommitError::OutcomeUnknown));
        assert!(first_drain.now_or_never().is_some() && second_drain.now_or_never().is_some());
        drop(later);
        assert!(barrier.drain().now_or_never().is_some());
        assert!(barrier.intervals.lock().unwrap().requests.is_empty());
    }
}
