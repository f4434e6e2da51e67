//! Slows replays and background work while the processors are busy.
//!
//! Tokio has no priorities, and much of the CPU time of a replay is spent in the kernel and on the threads of the store. A
//! timer shows all of that: it is late when requests wait for a thread.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

const TICK: Duration = Duration::from_millis(2);
/// On an idle machine, Tokio's timers are up to this late.
const TOLERANCE: Duration = Duration::from_millis(2);
/// So the work keeps at least a ninth of its rate.
const PAUSE_PER_DELAY: u32 = 8;
/// The default of `fetch.max.wait.ms`, which every consumer tolerates.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Runs one step of a long task, and then pauses for a multiple of the time by which timers were late meanwhile.
pub async fn with_low_priority<T>(mut step: impl Future<Output = T> + Unpin) -> T {
    let mut delay = Duration::ZERO;
    loop {
        let due = Instant::now() + TICK;
        let result = tokio::select! {
            biased;
            result = &mut step => Some(result),
            () = sleep_until(due) => None,
        };
        delay += due.elapsed().saturating_sub(TOLERANCE);
        if let Some(result) = result {
            if !delay.is_zero() {
                sleep(PAUSE_MAX.min(delay * PAUSE_PER_DELAY)).await;
            }
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    async fn millis_of(step: impl Future<Output = ()>) -> u128 {
        let started = Instant::now();
        with_low_priority(std::pin::pin!(step)).await;
        started.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_that_only_waits_has_no_pause() {
        assert_eq!(millis_of(sleep(Duration::from_millis(100))).await, 100);
    }

    #[tokio::test(start_paused = true)]
    async fn the_pause_grows_with_the_delay_up_to_its_limit() {
        assert_eq!(millis_of(advance(Duration::from_millis(14))).await, 14 + 80);
        assert_eq!(millis_of(advance(Duration::from_millis(9000))).await, 9000 + 500);
    }
}
