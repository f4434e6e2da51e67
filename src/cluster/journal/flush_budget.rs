//! Limits the segments that commits close early. The caller passes the time.

use std::time::Duration;

use tokio::time::Instant;

/// Unused requests are saved for this time. More would hide the price of a steady load for as long.
const SAVED_SECONDS: f64 = 60.0;

pub struct FlushBudget {
    per_second: Option<f64>,
    saved_max: f64,
    /// Negative while a segment waits.
    saved: f64,
    counted_at: Instant,
}

impl FlushBudget {
    pub fn new(per_second: Option<f64>, burst: u32) -> FlushBudget {
        let saved_max = (per_second.unwrap_or(0.0) * SAVED_SECONDS).min(burst.into());
        FlushBudget { per_second, saved_max, saved: saved_max, counted_at: Instant::now() }
    }

    /// Returns the pause before the PUT. A segment also ends by its age or size, so debts do not add up.
    pub(super) fn take(&mut self, now: Instant) -> Duration {
        let Some(per_second) = self.per_second else { return Duration::ZERO };
        let elapsed = now - std::mem::replace(&mut self.counted_at, now);
        self.saved = (self.saved + elapsed.as_secs_f64() * per_second).min(self.saved_max).max(0.0) - 1.0;
        Duration::try_from_secs_f64((-self.saved).max(0.0) / per_second).unwrap_or(Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flushes_keep_the_rate_after_the_saved_requests() {
        let (mut budget, start) = (FlushBudget::new(Some(2.0), 5), Instant::now());
        let end = (0..25).fold(start, |now, _| now + budget.take(now));
        assert_eq!((end - start).as_secs_f64().round(), 10.0);
        assert_eq!(budget.take(end + Duration::from_secs(1)), Duration::ZERO);
        assert_eq!(FlushBudget::new(None, 0).take(end), Duration::ZERO);
    }
}
