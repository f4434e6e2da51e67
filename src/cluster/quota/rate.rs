//! Measures the usage of a client as in Kafka.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Kafka's `quota.window.size.seconds` and `quota.window.num`.
pub(super) const WINDOW: Duration = Duration::from_secs(1);
pub(super) const WINDOW_COUNT: u32 = 11;

/// An amount per second, measured over the last eleven seconds (Kafka: `Rate` over a `SampledStat`). A new client is
/// treated as if it had been idle for ten seconds.
#[derive(Debug, Default)]
pub(super) struct Rate {
    /// (start, amount), oldest first.
    windows: VecDeque<(Instant, f64)>,
}

impl Rate {
    pub fn add(&mut self, amount: f64, now: Instant) {
        self.drop_expired(now);
        match self.windows.back_mut() {
            Some((start, sum)) if now.saturating_duration_since(*start) < WINDOW => *sum += amount,
            _ => self.windows.push_back((now, amount)),
        }
        if self.windows.len() > WINDOW_COUNT as usize {
            self.windows.pop_front();
        }
    }

    /// The time without usage after which the rate is down to the limit L. For a rate R over a time W: (R - L) / L · W.
    pub fn throttle_time(&mut self, limit: f64, now: Instant) -> Duration {
        self.drop_expired(now);
        let span = self.span(now).as_secs_f64();
        let rate = self.windows.iter().map(|(_, sum)| sum).sum::<f64>() / span;
        if rate <= limit {
            return Duration::ZERO;
        }
        // The division overflows when the limit is zero or close to it.
        Duration::try_from_secs_f64((rate - limit) / limit.max(0.0) * span).unwrap_or(Duration::MAX)
    }

    pub fn is_idle(&self, now: Instant) -> bool {
        self.windows.back().is_none_or(|(start, _)| now.saturating_duration_since(*start) >= WINDOW * WINDOW_COUNT)
    }

    fn drop_expired(&mut self, now: Instant) {
        while self
            .windows
            .front()
            .is_some_and(|(start, _)| now.saturating_duration_since(*start) >= WINDOW * WINDOW_COUNT)
        {
            self.windows.pop_front();
        }
    }

    /// The time over which the rate is measured.
    fn span(&self, now: Instant) -> Duration {
        let elapsed = self.windows.front().map_or(Duration::ZERO, |(start, _)| now.saturating_duration_since(*start));
        let whole = (elapsed.as_millis() / WINDOW.as_millis()) as u32;
        elapsed + WINDOW * (WINDOW_COUNT - 1).saturating_sub(whole)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(start: Instant, ms: u64) -> Instant {
        start + Duration::from_millis(ms)
    }

    #[test]
    fn a_new_client_may_use_its_limit_for_ten_seconds_at_once() {
        let start = Instant::now();
        let mut rate = Rate::default();
        rate.add(10_000.0, start);
        assert_eq!(rate.throttle_time(1_000.0, start), Duration::ZERO);
        rate.add(5_000.0, at(start, 10));
        // 15,000 are allowed in 15 seconds, and 10.01 have passed.
        let excess = rate.throttle_time(1_000.0, at(start, 10));
        assert!((4_900..=5_000).contains(&excess.as_millis()), "{excess:?}");
    }

    #[test]
    fn old_windows_do_not_count() {
        let start = Instant::now();
        let mut rate = Rate::default();
        rate.add(1e9, start);
        assert!(rate.throttle_time(1.0, at(start, 10_999)) > Duration::ZERO);
        assert_eq!(rate.throttle_time(1.0, at(start, 11_000)), Duration::ZERO);
        assert!(rate.is_idle(at(start, 11_000)));
    }

    #[test]
    fn a_client_that_waits_for_the_throttle_time_keeps_to_the_limit() {
        let start = Instant::now();
        let mut rate = Rate::default();
        let mut now = start;
        let mut sum = 0.0;
        while now < at(start, 60_000) {
            rate.add(700.0, now);
            sum += 700.0;
            now += rate.throttle_time(1_000.0, now) + Duration::from_millis(5);
        }
        let seconds = now.duration_since(start).as_secs_f64();
        // The first ten seconds' worth was used immediately.
        assert!((1_000.0..1_300.0).contains(&(sum / seconds)), "{}", sum / seconds);
    }

    #[test]
    fn a_limit_of_zero_does_not_divide_by_zero() {
        let now = Instant::now();
        let mut rate = Rate::default();
        rate.add(1.0, now);
        assert_eq!(rate.throttle_time(0.0, now), Duration::MAX);
    }
}
