use std::time::{Duration, Instant};

/// A bucket with this many consecutive failures is read last.
const FAILURES_MAX: u32 = 3;

/// How often an unavailable bucket is tried first, to find out whether it has recovered.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Decides whether a bucket is read first. The caller passes the time.
#[derive(Debug, Default)]
pub struct BucketHealth {
    consecutive_failures: u32,
    last_tried: Option<Instant>,
}

impl BucketHealth {
    /// True for an available bucket, and once per [`PROBE_INTERVAL`] for an unavailable one.
    pub fn should_try_first(&mut self, now: Instant) -> bool {
        let is_due = self.last_tried.is_none_or(|tried| now.saturating_duration_since(tried) >= PROBE_INTERVAL);
        let is_first = self.is_available() || is_due;
        if is_first {
            self.last_tried = Some(now);
        }
        is_first
    }

    pub fn is_available(&self) -> bool {
        self.consecutive_failures < FAILURES_MAX
    }

    /// Returns whether the bucket was unavailable until now.
    pub fn record_success(&mut self) -> bool {
        std::mem::take(&mut self.consecutive_failures) >= FAILURES_MAX
    }

    /// Returns whether the bucket has just become unavailable.
    pub fn record_failure(&mut self) -> bool {
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        self.consecutive_failures == FAILURES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unavailable_bucket_is_tried_first_once_per_interval() {
        let mut health = BucketHealth::default();
        let start = Instant::now();
        assert!(health.should_try_first(start));
        let becomes_unavailable: Vec<bool> = (0..4).map(|_| health.record_failure()).collect();
        assert_eq!(becomes_unavailable, [false, false, true, false]);
        assert!(!health.should_try_first(start));
        assert!(health.should_try_first(start + PROBE_INTERVAL));
        assert!(!health.should_try_first(start + PROBE_INTERVAL));
        assert!(health.record_success());
        assert!(!health.record_success());
        assert!(health.should_try_first(start));
    }
}
