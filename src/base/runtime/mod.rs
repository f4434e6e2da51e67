//! Clock, network and blocking tasks: those of the Raft crate. The simulation replaces them.

pub mod agreed_clock;
mod low_priority;
mod pauses;

pub use low_priority::with_low_priority;
pub use milepost_raft::runtime::*;
pub use pauses::Pauses;
use tokio::task::JoinSet;

/// Milliseconds since the Unix epoch, for timestamps of records and in responses. Not for timeouts, because the system
/// clock may jump. While that clock disagrees with most brokers, this is their time.
pub fn now_ms() -> i64 {
    let wall = agreed_clock::wall_ms();
    agreed_clock::correction(wall).unwrap_or(wall)
}

/// Runs a future in its own task, which is aborted if the caller is cancelled.
///
/// For request handlers that wait for one of a few permits. On an overloaded broker, connections wait long between their
/// polls (`server/time_slice.rs`), and the permit would be unused until the next one.
pub async fn in_own_task<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    match JoinSet::from_iter([work]).join_next().await.expect("there is one task") {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and cancels the caller too.
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::poll;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn the_caller_does_not_panic_if_the_end_of_the_runtime_cancels_its_work_first() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut caller = Box::pin(in_own_task(pending::<()>()));
        assert!(runtime.block_on(async { poll!(&mut caller) }).is_pending());
        drop(runtime);
        assert!(futures::FutureExt::now_or_never(caller).is_none());
    }

    #[tokio::test]
    async fn work_in_its_own_task_runs_without_polls_of_the_caller_and_ends_with_it() {
        let (started, has_started) = oneshot::channel();
        let (held, released) = oneshot::channel::<()>();
        let mut caller = Box::pin(in_own_task(async move {
            let _held = held;
            started.send(()).unwrap();
            pending::<()>().await;
        }));
        assert!(poll!(&mut caller).is_pending());
        has_started.await.unwrap();
        drop(caller);
        assert!(released.await.is_err());
    }
}
