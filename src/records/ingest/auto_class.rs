//! The storage class `auto`: the journal while it is cheaper than the bucket. Pure; the caller passes the time.
//!
//! A producer that waits for each record is fast on the journal and slow on the bucket, so the other path always looks cheaper.
//! It shows as a quick return to the journal, which then stays: per byte it is the cheaper path for this producer.

use std::time::Duration;

use milepost_base::config::Prices;
use milepost_base::simulated::limit;

/// A change needs this many intervals in a row in which the other path is cheaper by [`MARGIN`].
const INTERVALS: u32 = 3;
const MARGIN: f64 = 1.15;
/// A return within this many intervals is quick.
const QUICK_INTERVALS: u32 = 6;
/// The journal then stays for an hour, twice as long after each further quick return, or until the load has grown this much.
const STAY_INTERVALS: u32 = 360;
const STAY_GROWTH: f64 = 8.0;
/// The packets of an append and its commit between zones.
const CHUNK_OVERHEAD_BYTES: f64 = 1300.0;
/// One append runs at a time.
const CHUNKS_PER_SECOND_MAX: f64 = 500.0;

pub(super) fn interval() -> Duration {
    Duration::from_millis(limit("auto_interval_ms", 10_000, 100..=1_000) as u64)
}

/// Produce requests and their bytes, in total or per second.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Load {
    pub requests: f64,
    pub bytes: f64,
}

/// The loads of one broker, by the class of the topics.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Loads {
    pub auto: Load,
    pub journal: Load,
    pub regional: Load,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct CostModel {
    pub prices: Prices,
    pub puts_per_second: f64,
    pub object_bytes: f64,
    /// The zones that get a record, without that of its writer: the backup's, and those with readers.
    pub other_zones: f64,
    /// More than one if commits close them.
    pub segments_per_second: f64,
}

impl CostModel {
    /// What the `auto` topics add on the journal and on the bucket, in dollars a month.
    pub fn dollars(&self, loads: Loads, seconds: f64) -> [f64; 2] {
        let Loads { auto, journal, regional } = loads;
        let added = |others: Load, per_second: f64| {
            let count = |requests: f64, bytes: f64| requests.min(per_second * seconds).max(bytes / self.object_bytes);
            count(others.requests + auto.requests, others.bytes + auto.bytes) - count(others.requests, others.bytes)
        };
        let (put, get) = (self.prices.regional.put_thousand / 1e3, self.prices.regional.get_thousand / 1e3);
        let byte = self.prices.cross_zone_gb / 1e9;
        let commit = CHUNK_OVERHEAD_BYTES * self.other_zones.min(1.0) * byte;
        let on_journal = added(journal, self.segments_per_second) * put
            + added(journal, CHUNKS_PER_SECOND_MAX) * commit
            + auto.bytes * self.other_zones * byte;
        let on_bucket = added(regional, self.puts_per_second) * (put + self.other_zones * get + commit);
        [on_journal, on_bucket].map(|dollars| dollars / seconds * 730.0 * 3600.0)
    }
}

#[derive(Debug, Default)]
pub(super) struct AutoClass {
    pub uses_bucket: bool,
    pub changes: u64,
    /// Of the last interval.
    dollars: [f64; 2],
    /// Intervals in a row that favoured the other path.
    contrary: u32,
    since_change: u32,
    quick_returns: u32,
    /// The cost of the journal when it was last left.
    left_at_dollars: f64,
}

impl AutoClass {
    /// Takes the costs on the journal and on the bucket during the last `intervals`. Returns whether the choice has changed.
    pub fn update(&mut self, dollars: [f64; 2], intervals: u32) -> bool {
        let [journal, bucket] = dollars;
        (self.dollars, self.since_change) = (dollars, self.since_change.saturating_add(intervals));
        // At an equal price the journal wins, because it is faster.
        let is_contrary =
            if self.uses_bucket { journal <= bucket * 0.95 } else { journal > bucket * MARGIN && !self.stays() };
        self.contrary = if is_contrary { self.contrary + if self.uses_bucket { intervals } else { 1 } } else { 0 };
        if self.contrary < INTERVALS {
            return false;
        }
        if self.uses_bucket {
            self.quick_returns = if self.since_change <= QUICK_INTERVALS { self.quick_returns + 1 } else { 0 };
        } else {
            self.left_at_dollars = journal;
        }
        (self.uses_bucket, self.contrary, self.since_change) = (!self.uses_bucket, 0, 0);
        self.changes += 1;
        true
    }

    /// Call when load leaves `auto` for the class `journal`. A return to the journal is then no evidence about the remaining load.
    pub fn excuse_return(&mut self) {
        if self.uses_bucket {
            self.since_change = self.since_change.max(QUICK_INTERVALS);
        }
    }

    fn stays(&self) -> bool {
        self.quick_returns > 0
            && self.since_change < STAY_INTERVALS << (self.quick_returns - 1).min(5)
            && self.dollars[0] < self.left_at_dollars * STAY_GROWTH
    }

    pub fn reason(&self) -> String {
        let [journal, bucket] = self.dollars;
        let stays = !self.uses_bucket && self.stays() && journal > bucket;
        let but = if stays { ", but the load fell when the bucket was tried" } else { "" };
        format!("this load adds ${journal:.0} a month on the journal and ${bucket:.0} on the bucket{but}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn model() -> CostModel {
        CostModel {
            prices: Prices::default(),
            puts_per_second: 10.0,
            object_bytes: 4e6,
            other_zones: 1.0,
            segments_per_second: 1.0,
        }
    }

    #[test]
    fn segments_that_commits_close_can_make_the_journal_dearer() {
        let loads = Loads { auto: load(1.0), ..Loads::default() };
        let [journal, bucket] = model().dollars(loads, 1.0);
        let [with_commits, _] = CostModel { segments_per_second: 10.0, ..model() }.dollars(loads, 1.0);
        assert!(journal < bucket && bucket * MARGIN < with_commits);
    }

    fn load(mb: f64) -> Load {
        Load { requests: 50.0, bytes: mb * 1e6 }
    }

    /// The intervals at which the choice changes. `mb` gets the interval, and whether the bucket is used.
    fn changes(intervals: u32, mb: impl Fn(u32, bool) -> f64) -> Vec<u32> {
        let mut auto = AutoClass::default();
        let dollars = |mb| model().dollars(Loads { auto: load(mb), ..Loads::default() }, 1.0);
        (1..=intervals).filter(|n| auto.update(dollars(mb(*n, auto.uses_bucket)), 1)).collect()
    }

    #[test]
    fn a_load_that_rises_and_falls_changes_twice() {
        assert_eq!(changes(100, |n, _| if (11..=50).contains(&n) { 30.0 } else { 0.02 }), [13, 53]);
    }

    #[test]
    fn short_bursts_and_noise_around_the_equal_price_change_nothing() {
        assert!(changes(100, |n, _| if n % 3 == 0 { 0.1 } else { 30.0 }).is_empty());
        assert!(changes(100, |n, _| if n / 5 % 2 == 0 { 2.3 } else { 2.8 }).is_empty());
    }

    #[test]
    fn a_producer_that_waits_for_each_record_stays_on_the_journal_ever_longer() {
        assert_eq!(changes(2000, |_, on_bucket| if on_bucket { 0.8 } else { 8.0 }), [3, 6, 368, 371, 1093, 1096]);
        assert_eq!(
            changes(100, |n, on_bucket| if n > 20 {
                100.0
            } else if on_bucket {
                0.8
            } else {
                8.0
            }),
            [3, 6, 23]
        );
    }

    #[test]
    fn a_load_that_has_left_auto_does_not_keep_the_next_one_on_the_journal() {
        let mut auto = AutoClass::default();
        for (mb, uses_bucket) in [(5.0, true), (0.0, false), (5.0, true)] {
            auto.excuse_return();
            let dollars = model().dollars(Loads { auto: load(mb), ..Loads::default() }, 1.0);
            (0..INTERVALS).for_each(|_| _ = auto.update(dollars, 1));
            assert_eq!(auto.uses_bucket, uses_bucket);
        }
    }

    #[test]
    fn a_steady_load_ends_within_a_fifth_of_the_lower_price() {
        for (step, uses_bucket) in (0..80).flat_map(|step| [(step, false), (step, true)]) {
            let dollars = model().dollars(Loads { auto: load(0.02 * 1.1f64.powi(step)), ..Loads::default() }, 1.0);
            let mut auto = AutoClass { uses_bucket, ..AutoClass::default() };
            (0..10).for_each(|_| _ = auto.update(dollars, 1));
            assert!(dollars[usize::from(auto.uses_bucket)] <= 1.2 * dollars[0].min(dollars[1]), "{dollars:?}");
        }
    }

    #[test]
    fn objects_that_other_topics_pay_for_and_free_traffic_cost_nothing() {
        let loads = Loads { auto: load(1.0), regional: load(1.0), journal: load(1.0) };
        assert_eq!(CostModel { other_zones: 0.0, ..model() }.dollars(loads, 1.0), [0.0, 0.0]);
    }
}
