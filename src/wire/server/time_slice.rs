//! Keeps client connections from delaying the other tasks of the broker.
//!
//! Tokio has no priorities. Behind hundreds of busy connections in its run queue, Raft heartbeats would wait for
//! seconds. The broker would lose its leaderships and be declared dead, and its clients would overload the next one.

use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use futures::{pending, poll};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::yield_now;
use tokio::time::Instant;

/// A slice is this time multiplied by the number of worker threads.
const SLICE_PER_WORKER: Duration = Duration::from_millis(5);

/// More than one, so that a worker does not have to wait for the permit of another.
const PERMITS_PER_WORKER: usize = 2;

tokio::task_local! {
    static POLL_STARTED: Instant;
}

/// The time that all connections together may run before they yield to the other tasks.
///
/// When it is used up, connections wait for a permit instead of in the run queue. Those with a permit yield until their
/// worker has run other tasks and polled the sockets. Then the next slice begins, and connections continue in order.
pub(super) struct TimeSlice {
    nanos_max: u64,
    used_nanos: AtomicU64,
    permits: Semaphore,
}

impl TimeSlice {
    pub(super) fn new(workers: usize) -> TimeSlice {
        TimeSlice {
            nanos_max: SLICE_PER_WORKER.as_nanos() as u64 * workers as u64,
            used_nanos: AtomicU64::new(0),
            permits: Semaphore::new(PERMITS_PER_WORKER * workers),
        }
    }

    /// Runs the future of a connection. It has no permit while it is pending, so connections can wait for each other.
    pub(super) async fn run<F: Future>(&self, mut connection: Pin<&mut F>) -> F::Output {
        loop {
            // Without free permits, other connections are waiting and go first.
            let must_wait = self.is_used_up() || self.permits.available_permits() == 0;
            let permit = if must_wait { Some(self.acquire().await) } else { None };
            let started = Instant::now();
            let polled = poll!(pin!(POLL_STARTED.scope(started, &mut connection)));
            self.used_nanos.fetch_add(started.elapsed().as_nanos() as u64, Relaxed);
            drop(permit);
            match polled {
                Poll::Ready(output) => return output,
                Poll::Pending => pending!(),
            }
        }
    }

    async fn acquire(&self) -> SemaphorePermit<'_> {
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        if self.is_used_up() {
            yield_now().await;
            // Another connection may already have begun the next slice.
            let _ = self.used_nanos.try_update(Relaxed, Relaxed, |used| (used >= self.nanos_max).then_some(0));
        }
        permit
    }

    fn is_used_up(&self) -> bool {
        self.used_nanos.load(Relaxed) >= self.nanos_max
    }
}

/// Ends the current poll of a connection if it has taken a worker's part of a slice. Tokio's own budget counts only
/// operations on sockets and channels, so one poll could process dozens of expensive requests.
///
/// Handlers call this between the items of a request. It does nothing outside of [`TimeSlice::run`].
pub async fn yield_after_long_poll() {
    if POLL_STARTED.try_with(Instant::elapsed).is_ok_and(|time| time >= SLICE_PER_WORKER) {
        yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use futures::FutureExt;
    use tokio::sync::Barrier;
    use tokio::task::JoinSet;
    use tokio::time::{advance, sleep, timeout};

    use super::*;

    const CONNECTIONS: usize = 500;
    const POLL_TIME: Duration = Duration::from_millis(1);

    /// Takes time without returning to the runtime.
    fn work() {
        let _ = advance(POLL_TIME).now_or_never();
    }

    fn spawn_connections<F>(connection: impl Fn(usize) -> F) -> JoinSet<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let slice = Arc::new(TimeSlice::new(1));
        let run = |id| {
            let (slice, connection) = (slice.clone(), connection(id));
            async move { slice.run(pin!(connection)).await }
        };
        (0..CONNECTIONS).map(run).collect()
    }

    /// Connections that always have more work. Also returns the number of polls of each.
    fn spawn_busy_connections() -> (JoinSet<()>, Arc<Mutex<[usize; CONNECTIONS]>>) {
        let polls = Arc::new(Mutex::new([0; CONNECTIONS]));
        let connections = spawn_connections(|id| {
            let polls = polls.clone();
            std::future::poll_fn(move |context| {
                work();
                polls.lock().unwrap()[id] += 1;
                context.waker().wake_by_ref();
                Poll::Pending
            })
        });
        (connections, polls)
    }

    async fn assert_that_another_task_runs_often() {
        let mut last = Instant::now();
        let heartbeats = tokio::spawn(async move {
            for _ in 0..100 {
                sleep(POLL_TIME).await;
                assert!(last.elapsed() <= 4 * SLICE_PER_WORKER, "{:?}", last.elapsed());
                last = Instant::now();
            }
        });
        heartbeats.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn many_short_polls_delay_another_task_by_a_few_slices_at_most() {
        let _connections = spawn_busy_connections();
        assert_that_another_task_runs_often().await;
    }

    #[tokio::test(start_paused = true)]
    async fn pipelined_requests_delay_another_task_by_a_few_slices_at_most() {
        let _connections = spawn_connections(|_| async {
            for _ in 0..100 {
                work();
                yield_after_long_poll().await;
            }
        });
        assert_that_another_task_runs_often().await;
    }

    #[tokio::test(start_paused = true)]
    async fn busy_connections_get_equal_time() {
        let (_connections, polls) = spawn_busy_connections();
        sleep(POLL_TIME * 20 * CONNECTIONS as u32).await;
        let polls = *polls.lock().unwrap();
        assert!(polls.iter().all(|polls| (18..=22).contains(polls)), "{polls:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn connections_may_wait_for_each_other() {
        let barrier = Arc::new(Barrier::new(CONNECTIONS));
        let connections = spawn_connections(|_| {
            let barrier = barrier.clone();
            async move {
                work();
                barrier.wait().await;
            }
        });
        timeout(Duration::from_secs(60), connections.join_all()).await.expect("no connection keeps its permit");
    }
}
