//! Finds the times in which the process has not run, for example while it was stopped by a signal.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

/// Enough to read the first request of every socket after a pause.
const REMEMBERED_FOR: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Pauses(Mutex<Option<Ticks>>);

struct Ticks {
    last: Instant,
    /// The longest recent time between two ticks.
    longest: Duration,
    longest_ended: Instant,
}

impl Pauses {
    /// To be called several times a second.
    pub fn tick(&self) {
        let now = Instant::now();
        let mut ticks = self.0.lock().expect("no holder panics");
        let ticks = ticks.get_or_insert(Ticks { last: now, longest: Duration::ZERO, longest_ended: now });
        let pause = now - std::mem::replace(&mut ticks.last, now);
        if pause >= ticks.longest || now - ticks.longest_ended > REMEMBERED_FOR {
            (ticks.longest, ticks.longest_ended) = (pause, now);
        }
    }

    /// The longest pause that has just ended. Includes a pause after which the caller runs before the next tick.
    pub fn recent(&self) -> Duration {
        let ticks = self.0.lock().expect("no holder panics");
        ticks.as_ref().map_or(Duration::ZERO, |ticks| ticks.longest.max(ticks.last.elapsed()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_counts_before_the_next_tick_and_shortly_after_it() {
        let pauses = Pauses::default();
        let minute = Duration::from_secs(60);
        advance(minute).await;
        assert_eq!(pauses.recent(), Duration::ZERO);
        pauses.tick();
        advance(minute).await;
        for _ in 0..4 {
            assert_eq!(pauses.recent(), minute);
            pauses.tick();
            advance(REMEMBERED_FOR / 2).await;
        }
        assert_eq!(pauses.recent(), REMEMBERED_FOR / 2);
    }
}
