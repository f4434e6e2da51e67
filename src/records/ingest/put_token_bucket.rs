use std::time::Duration;

use milepost_types::StorageClass;
use tokio::time::Instant;

/// The most uploads that may start in a row while earlier ones are still running.
const OVERLAPPING_MAX: f64 = 20.0;

/// Rate of overlapping uploads for a store with free requests.
const FREE_OVERLAPPING_PER_SECOND: f64 = 10.0;

/// Saved requests of this time are kept for light load.
const RESERVE_SECS: f64 = 3600.0;

/// Under load, what is saved beyond the reserve is spent at the rate that would use it up in this time. So the requests
/// of a quiet night last for the next day: a load that is busy ten hours a day gets 2.4 times the rate.
const SURPLUS_SECS: f64 = 8.0 * 3600.0;

/// Limits PUT requests by two token buckets. The caller passes the time.
///
/// The large bucket saves unused requests. The small one limits overlapping uploads under load: otherwise objects would
/// be small until all saved requests are spent. It fills faster while more than the reserve is saved.
#[derive(Debug)]
pub struct PutTokenBucket {
    /// The rate that the operator has set for this broker.
    configured_per_second: f64,
    per_second: f64,
    /// When `per_second` returns to the configured rate.
    share_ends_at: Option<Instant>,
    capacity: f64,
    saved: f64,
    /// The part of `saved` that only light load uses.
    reserve: f64,
    overlapping: f64,
    refilled_at: Instant,
    /// The class that found no token, and gets the next one.
    waiting: Option<StorageClass>,
    /// The class for which another one has taken that token.
    granted: Option<StorageClass>,
}

impl PutTokenBucket {
    /// Starts with the reserve, but without a surplus: otherwise each restart would add one to the costs.
    pub fn new(per_second: f64, capacity: f64, now: Instant) -> Self {
        let reserve = capacity.min(per_second * RESERVE_SECS);
        PutTokenBucket {
            configured_per_second: per_second,
            per_second,
            share_ends_at: None,
            capacity,
            saved: reserve,
            reserve,
            overlapping: OVERLAPPING_MAX,
            refilled_at: now,
            waiting: None,
            granted: None,
        }
    }

    pub fn configured_per_second(&self) -> f64 {
        self.configured_per_second
    }

    /// The unused requests that are saved.
    pub fn saved(&mut self, now: Instant) -> f64 {
        self.refill(now);
        self.saved
    }

    /// Sets the broker's share of the requests of its zone. It ends after `valid_for` unless it is renewed.
    pub fn set_share(&mut self, per_second: f64, now: Instant, valid_for: Duration) {
        self.refill(now);
        // Ignores invalid values of another broker.
        let sensible = self.configured_per_second / 10.0..=self.configured_per_second * 1000.0;
        self.per_second = if sensible.contains(&per_second) { per_second } else { self.configured_per_second };
        self.share_ends_at = Some(now + valid_for);
    }

    /// For a store with free requests: limits only overlapping uploads.
    pub fn for_free_requests(now: Instant) -> Self {
        let saved = f64::INFINITY;
        PutTokenBucket { saved, reserve: saved, ..PutTokenBucket::new(FREE_OVERLAPPING_PER_SECOND, saved, now) }
    }

    /// Takes a token if one is available. Under light load all saved tokens may be used.
    pub fn try_take(&mut self, now: Instant, is_light: bool) -> bool {
        self.refill(now);
        if self.missing(is_light) > 0.0 {
            return false;
        }
        self.saved -= 1.0;
        if !is_light {
            self.overlapping -= 1.0;
        }
        true
    }

    /// Like [`PutTokenBucket::try_take`]. Classes that wait get the tokens in turn.
    pub(super) fn take_in_turn(&mut self, class: StorageClass, now: Instant, is_light: bool) -> bool {
        if self.granted.take_if(|granted| *granted == class).is_some() {
            return true;
        }
        if self.granted.is_none() && self.waiting.is_some_and(|waiting| waiting != class) && self.try_take(now, false) {
            self.granted = self.waiting.take();
        }
        let is_taken = self.try_take(now, is_light);
        self.waiting =
            if is_taken { self.waiting.filter(|waiting| *waiting != class) } else { self.waiting.or(Some(class)) };
        is_taken
    }

    /// Takes the fraction of a token that has been refilled, for a request that cannot wait for the rest.
    pub fn take_fraction(&mut self, now: Instant) {
        self.refill(now);
        let fraction = self.saved.min(self.overlapping).min(1.0);
        self.saved -= fraction;
        self.overlapping -= fraction;
    }

    /// Returns the time until [`PutTokenBucket::try_take`] succeeds; zero only if it succeeds now. The missing fraction
    /// of a token may take less than a nanosecond.
    pub fn time_until_token(&mut self, now: Instant, is_light: bool) -> Duration {
        self.refill(now);
        let missing = self.missing(is_light);
        if missing <= 0.0 {
            return Duration::ZERO;
        }
        Duration::from_secs_f64(missing / self.overlapping_per_second()).max(Duration::from_nanos(1))
    }

    /// The missing fraction of a token.
    fn missing(&self, is_light: bool) -> f64 {
        let tokens = if is_light { self.saved } else { self.saved.min(self.overlapping) };
        1.0 - tokens
    }

    /// The rate under load. It is `per_second` if nothing is saved, so it also applies to `saved` when that is empty.
    fn overlapping_per_second(&self) -> f64 {
        let surplus = if self.saved > self.reserve { self.saved - self.reserve } else { 0.0 };
        self.per_second + surplus / SURPLUS_SECS
    }

    fn refill(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.refilled_at).as_secs_f64();
        self.overlapping = (self.overlapping + elapsed * self.overlapping_per_second()).min(OVERLAPPING_MAX);
        // A broker without load has half of its own rate. The others of its zone spend the whole budget, so it saves no
        // surplus.
        let has_load = self.per_second > self.configured_per_second / 2.0;
        let saved_max = if has_load { self.capacity } else { self.saved.max(self.reserve) };
        self.saved = (self.saved + elapsed * self.per_second).min(saved_max);
        self.refilled_at = now;
        if self.share_ends_at.is_some_and(|end| end <= now) {
            (self.per_second, self.share_ends_at) = (self.configured_per_second, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found by the simulation, where the clock stands still during a task: ingest slept for zero time in an endless
    /// loop.
    #[test]
    fn two_waiting_classes_get_equal_parts_whichever_asks_first() {
        let start = Instant::now();
        let (mut bucket, mut taken) = (PutTokenBucket::new(10.0, 2.0, start), [0, 0]);
        for now in (0..10_050).map(|ms| start + Duration::from_millis(ms)) {
            for class in StorageClass::ALL {
                taken[class as usize] += u32::from(bucket.take_in_turn(class, now, false));
            }
        }
        assert_eq!(taken, [51, 51]);
    }

    #[test]
    fn the_time_until_a_token_is_never_zero_without_a_token() {
        let start = Instant::now();
        for (per_second, is_light) in [(0.3, true), (3.0, false), (7.0, true), (10.0, false)] {
            let mut budget = PutTokenBucket::new(per_second, 1.0, start);
            for step in 1..20_000 {
                let now = start + Duration::from_millis(step);
                assert!(
                    budget.try_take(now, is_light) || !budget.time_until_token(now, is_light).is_zero(),
                    "{budget:?}"
                );
            }
        }
    }

    #[test]
    fn light_load_gets_all_saved_requests_and_then_the_rate() {
        let start = Instant::now();
        let mut budget = PutTokenBucket::new(10.0, 300.0, start);
        assert_eq!((0..500).filter(|_| budget.try_take(start, true)).count(), 300);
        assert_eq!(budget.time_until_token(start, true), Duration::from_millis(100));
        let later = start + Duration::from_millis(100);
        assert!(budget.try_take(later, true));
        assert!(!budget.try_take(later, true));
        assert_eq!((0..500).filter(|_| budget.try_take(start + Duration::from_secs(60), true)).count(), 300);
    }

    #[test]
    fn a_share_of_the_zones_requests_ends_unless_it_is_renewed() {
        let start = Instant::now();
        let mut budget = PutTokenBucket::new(10.0, 20.0, start);
        let second = |number| start + Duration::from_secs(number);
        let taken = |budget: &mut PutTokenBucket, now| (0..500).filter(|_| budget.try_take(now, true)).count();
        taken(&mut budget, start);
        budget.set_share(4.0, start, Duration::from_secs(2));
        assert_eq!([1, 2, 3].map(|number| taken(&mut budget, second(number))), [4, 4, 10]);
        assert_eq!(budget.configured_per_second(), 10.0);
    }

    #[test]
    fn requests_saved_in_quiet_hours_are_spent_in_busy_ones() {
        const HOUR: u64 = 3600;
        const DAYS: u64 = 30;
        let start = Instant::now();
        let per_day = 0.1 * 24.0 * HOUR as f64;
        let mut budget = PutTokenBucket::new(0.1, 0.1 * 25.0 * HOUR as f64, start);
        let mut by_day = [0.0; DAYS as usize];
        for second in (0..DAYS * 24 * HOUR).step_by(10).filter(|second| second / HOUR % 24 >= 14) {
            while budget.try_take(start + Duration::from_secs(second), false) {
                by_day[(second / HOUR / 24) as usize] += 1.0;
            }
        }
        let last = by_day[DAYS as usize - 1];
        assert!(last > 0.98 * per_day, "{last} of {per_day} requests in ten hours");
        let total: f64 = by_day.iter().sum();
        let first_hour = 0.1 * HOUR as f64;
        assert!(total <= DAYS as f64 * per_day + first_hour, "{total} requests");
    }

    #[test]
    fn a_broker_without_load_saves_no_surplus_while_others_spend_the_budget() {
        const DAY: Duration = Duration::from_secs(24 * 3600);
        let start = Instant::now();
        let mut budget = PutTokenBucket::new(1.0, 90_000.0, start);
        budget.set_share(0.5, start, DAY);
        let mut saved_at = |now| (0..100_000).filter(|_| budget.try_take(now, true)).count();
        assert_eq!(saved_at(start + DAY), 3600);
        assert_eq!(saved_at(start + 2 * DAY), 86_400, "the whole zone was quiet");
    }

    #[test]
    fn heavy_load_gets_a_short_burst_and_then_the_rate() {
        let start = Instant::now();
        for mut budget in [PutTokenBucket::new(10.0, 300.0, start), PutTokenBucket::for_free_requests(start)] {
            assert_eq!((0..500).filter(|_| budget.try_take(start, false)).count(), 20);
            assert_eq!(budget.time_until_token(start, false), Duration::from_millis(100));
            assert!(budget.try_take(start, true));
            assert_eq!((0..500).filter(|_| budget.try_take(start + Duration::from_secs(1), false)).count(), 10);
        }
    }
}
