//! Measures the CPU time of a future.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;

/// A future that also returns the CPU time of its polls. Time spent waiting does not count.
pub struct PollTimer<'a, T> {
    work: BoxFuture<'a, T>,
    cpu_time: Duration,
}

impl<'a, T> PollTimer<'a, T> {
    pub fn new(work: BoxFuture<'a, T>) -> Self {
        PollTimer { work, cpu_time: Duration::ZERO }
    }
}

impl<T> Future for PollTimer<'_, T> {
    type Output = (T, Duration);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let started_at = Instant::now();
        let output = self.work.as_mut().poll(context);
        self.cpu_time += started_at.elapsed();
        output.map(|output| (output, self.cpu_time))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_does_not_count() {
        let work = async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            7
        };
        assert_eq!(PollTimer::new(work.boxed()).await, (7, Duration::ZERO));
    }
}
