//! Limits the changes of topics.

use std::time::Duration;

use tokio::time::Instant;

use crate::quota::rate::{WINDOW, WINDOW_COUNT};

/// A token bucket that is refilled at the rate of the quota (Kafka: `TokenBucket`), with a capacity of eleven seconds.
/// A request may take more tokens than are left. Then the balance is negative.
#[derive(Debug)]
pub(super) struct TokenBucket {
    tokens: f64,
    /// Tokens per second.
    limit: f64,
    updated_at: Instant,
}

impl TokenBucket {
    pub fn full(limit: f64, now: Instant) -> TokenBucket {
        TokenBucket { tokens: capacity(limit), limit, updated_at: now }
    }

    pub fn take(&mut self, amount: f64) {
        self.tokens -= amount;
    }

    /// The time until the balance is no longer negative.
    pub fn throttle_time(&mut self, limit: f64, now: Instant) -> Duration {
        self.tokens = self.tokens_at(limit, now);
        self.limit = limit;
        self.updated_at = now;
        if self.tokens >= 0.0 {
            return Duration::ZERO;
        }
        Duration::try_from_secs_f64(-self.tokens / limit).unwrap_or(Duration::MAX)
    }

    /// Whether the bucket is full, so that a new one would be the same.
    pub fn is_idle(&self, now: Instant) -> bool {
        self.tokens_at(self.limit, now) >= capacity(self.limit)
    }

    fn tokens_at(&self, limit: f64, now: Instant) -> f64 {
        let refilled = now.saturating_duration_since(self.updated_at).as_secs_f64() * limit;
        (self.tokens + refilled).min(capacity(limit))
    }
}

fn capacity(limit: f64) -> f64 {
    limit * f64::from(WINDOW_COUNT) * WINDOW.as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_negative_balance_is_refilled_at_the_limit() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut bucket = TokenBucket::full(2.0, start);
        bucket.take(22.0);
        assert_eq!(
            bucket.throttle_time(2.0, start),
            Duration::ZERO,
            "the bucket is empty, but its balance is not negative"
        );
        bucket.take(10.0);
        assert_eq!(bucket.throttle_time(2.0, start), Duration::from_secs(5));
        assert_eq!(bucket.throttle_time(2.0, at(2)), Duration::from_secs(3));
        assert_eq!(bucket.throttle_time(4.0, at(2)), Duration::from_millis(1500), "the limit was raised");
        assert!(!bucket.is_idle(at(10)) && bucket.is_idle(at(15)));
        assert_eq!(bucket.throttle_time(4.0, at(1000)), Duration::ZERO);
        bucket.take(44.0);
        assert_eq!(
            bucket.throttle_time(4.0, at(1000)),
            Duration::ZERO,
            "the bucket holds at most eleven seconds' worth"
        );
        bucket.take(1.0);
        assert_eq!(bucket.throttle_time(0.0, at(1000)), Duration::MAX);
    }
}
