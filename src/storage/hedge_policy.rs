//! Decides when a slow request is sent a second time.
//!
//! # Decisions
//! **A request is repeated after the 95th percentile of the last 128 latencies of its kind**: after at least 50 ms (the
//! p95 of a store that returns in 5 ms is noise), and after 1 s while fewer than 20 latencies are known. At most
//! `hedge_percent` (5 %) of requests are repeated, with a burst of 4; this budget is separate from `puts_per_second`.
//! If the second request wins, its latency counts from the start of the first, so a store that is slow as a whole soon
//! counts as normal. A second PUT is another attempt (`<sequence>.2`) under its own key: with the same key it would
//! race with a late first PUT.

use std::collections::VecDeque;
use std::time::Duration;

/// Number of latencies kept: those of the last thirteen seconds, at ten requests per second.
const WINDOW: usize = 128;

/// With fewer latencies the 95th percentile is meaningless.
const SAMPLES_MIN: usize = 20;

/// If so many requests in a row have taken so long, the link is saturated. A second request would only slow the first one down.
const CONGESTED_REQUESTS: usize = 3;
const CONGESTED_LATENCY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct HedgeConfig {
    /// The fraction of requests that may be sent a second time.
    pub fraction: f64,
    /// The most second requests that can be saved up.
    pub burst: f64,
    /// Lower limit of the delay: in a fast store, shorter delays are noise.
    pub delay_min: Duration,
    /// Delay while too few latencies are known.
    pub delay_initial: Duration,
    /// Upper limit of the delay, however slow the store has been.
    pub delay_max: Duration,
}

impl HedgeConfig {
    /// Makes a config with a budget in percent of all requests; 0 disables second requests.
    pub fn from_percent(percent: f64) -> HedgeConfig {
        HedgeConfig {
            fraction: percent / 100.0,
            burst: if percent > 0.0 { 4.0 } else { 0.0 },
            delay_min: Duration::from_millis(50),
            delay_initial: Duration::from_secs(1),
            delay_max: Duration::from_secs(4),
        }
    }

    /// Repeats requests after a fixed delay, `burst` times in total.
    pub fn with_fixed_delay(delay: Duration, burst: f64) -> HedgeConfig {
        HedgeConfig { fraction: 0.0, burst, delay_min: delay, delay_initial: delay, delay_max: delay }
    }
}

/// Decides when a second request is sent: after the 95th percentile of recent latencies, and within the budget.
/// Pure: the caller measures time.
#[derive(Debug)]
pub struct HedgePolicy {
    config: HedgeConfig,
    latencies: VecDeque<Duration>,
    budget: f64,
}

impl HedgePolicy {
    pub fn new(config: HedgeConfig) -> HedgePolicy {
        HedgePolicy { config, latencies: VecDeque::with_capacity(WINDOW), budget: config.burst }
    }

    /// Counts a new request towards the budget. Returns the delay after which a second one should be sent.
    pub fn start_request(&mut self) -> Duration {
        self.budget = (self.budget + self.config.fraction).min(self.config.burst);
        let HedgeConfig { delay_min, delay_initial, delay_max, .. } = self.config;
        self.p95().unwrap_or(delay_initial).clamp(delay_min, delay_max)
    }

    pub fn is_congested(&self) -> bool {
        let slow = self.latencies.iter().rev().take_while(|latency| **latency >= CONGESTED_LATENCY);
        slow.count() >= CONGESTED_REQUESTS
    }

    /// Takes one second request from the budget, if there is one.
    pub fn try_spend_budget(&mut self) -> bool {
        let is_available = self.budget >= 1.0;
        if is_available {
            self.budget -= 1.0;
        }
        is_available
    }

    /// Records the time from the start of the first request to the first response. If the second request won, the first
    /// would have taken longer still, so a store that becomes slow as a whole soon counts as normal.
    pub fn record_latency(&mut self, latency: Duration) {
        if self.latencies.len() == WINDOW {
            self.latencies.pop_front();
        }
        self.latencies.push_back(latency);
    }

    fn p95(&self) -> Option<Duration> {
        if self.latencies.len() < SAMPLES_MIN {
            return None;
        }
        let mut sorted: Vec<Duration> = self.latencies.iter().copied().collect();
        let index = sorted.len() * 95 / 100;
        Some(*sorted.select_nth_unstable(index).1)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn config() -> HedgeConfig {
        HedgeConfig { fraction: 0.05, burst: 2.0, delay_min: 10 * MS, delay_initial: 500 * MS, delay_max: 900 * MS }
    }

    fn policy_after(latencies: impl IntoIterator<Item = Duration>) -> HedgePolicy {
        let mut policy = HedgePolicy::new(config());
        latencies.into_iter().for_each(|latency| policy.record_latency(latency));
        policy
    }

    #[test]
    fn the_delay_is_the_95th_percentile_of_recent_latencies() {
        assert_eq!(policy_after((1..=19).map(|_| 20 * MS)).start_request(), 500 * MS, "too few samples");
        assert_eq!(policy_after((1..=100).map(|ms| ms * MS)).start_request(), 96 * MS);
        let slow_then_fast = (0..200).map(|i| if i < 72 { 400 * MS } else { 20 * MS });
        assert_eq!(policy_after(slow_then_fast).start_request(), 20 * MS, "latencies outside the window are dropped");
    }

    #[test]
    fn the_delay_stays_within_its_limits() {
        assert_eq!(policy_after([MS; 50]).start_request(), 10 * MS);
        assert_eq!(policy_after([5000 * MS; 50]).start_request(), 900 * MS);
    }

    #[test]
    fn a_store_that_is_slow_as_a_whole_soon_counts_as_normal() {
        let mut policy = policy_after([20 * MS; WINDOW]);
        let mut long_delays = 0;
        for _ in 0..20 {
            let delay = policy.start_request();
            long_delays = if delay >= 300 * MS { long_delays + 1 } else { 0 };
            policy.record_latency(300 * MS);
        }
        assert!(long_delays > 0, "twenty slow responses must move the 95th percentile of {WINDOW}");
    }

    #[test]
    fn only_several_slow_requests_in_a_row_show_congestion() {
        let slow = CONGESTED_LATENCY;
        assert!(policy_after([MS, slow, slow, slow]).is_congested());
        assert!(!policy_after([slow, MS, slow, slow]).is_congested());
    }

    #[test]
    fn no_request_is_repeated_without_a_budget() {
        let mut policy = HedgePolicy::new(HedgeConfig::from_percent(0.0));
        for _ in 0..1000 {
            policy.start_request();
        }
        assert!(!policy.try_spend_budget());
    }

    proptest! {
        #[test]
        fn second_requests_stay_within_their_budget(events in proptest::collection::vec(any::<bool>(), 0..2000)) {
            let mut policy = HedgePolicy::new(config());
            let mut started = 0.0;
            let mut repeated = 0.0;
            for starts in events {
                if starts {
                    policy.start_request();
                    started += 1.0;
                } else if policy.try_spend_budget() {
                    repeated += 1.0;
                }
                prop_assert!(repeated <= 2.0 + 0.05 * started + 1e-6);
            }
        }
    }
}
