//! The counters of a broker by interval. Intervals are aligned with the wall clock, so that all brokers use the same.

use std::collections::{BTreeMap, VecDeque};

use milepost_base::config::Prices;
use milepost_base::metrics::StageSnapshot;
use milepost_cluster::cost::{Dollars, OTHER_TOPICS, TOPICS_MAX, TopicUsage, Usage, ZoneBytes};
use serde::{Deserialize, Serialize};

/// Above [`TOPICS_MAX`], because the ledger may replace topics during an interval.
const ACCOUNTS_MAX: usize = TOPICS_MAX + 100;

/// The period that figures cover. It ends now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Window {
    #[default]
    #[serde(rename = "5m")]
    Minutes,
    #[serde(rename = "1h")]
    Hour,
    #[serde(rename = "24h")]
    Day,
}

impl Window {
    pub const ALL: [Window; 3] = [Window::Minutes, Window::Hour, Window::Day];

    /// The value of the parameter `window`.
    pub fn key(self) -> &'static str {
        ["5m", "1h", "24h"][self as usize]
    }

    pub fn label(self) -> &'static str {
        ["5 minutes", "1 hour", "24 hours"][self as usize]
    }

    pub fn span_ms(self) -> i64 {
        [300_000, 3_600_000, 86_400_000][self as usize]
    }

    pub fn step_ms(self) -> i64 {
        [10_000, 120_000, 3_600_000][self as usize]
    }
}

/// The usage of one topic or of all. Either a sum or a rate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Amounts {
    pub dollars: Dollars,
    pub received_bytes: f64,
    pub sent_bytes: f64,
    pub puts: f64,
}

impl Amounts {
    fn new(usage: &TopicUsage, prices: &Prices) -> Amounts {
        Amounts {
            dollars: usage.priced(prices),
            received_bytes: usage.received_bytes,
            sent_bytes: usage.sent_bytes,
            puts: usage.regional.puts + usage.zonal.puts,
        }
    }

    pub fn add(&mut self, other: &Amounts) {
        self.dollars.add(&other.dollars);
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        self.puts += other.puts;
    }

    pub fn scaled(&self, factor: f64) -> Amounts {
        let dollars = Dollars {
            put: self.dollars.put * factor,
            get: self.dollars.get * factor,
            storage: self.dollars.storage * factor,
            cross_zone: self.dollars.cross_zone * factor,
            cross_zone_estimated: self.dollars.cross_zone_estimated * factor,
        };
        Amounts {
            dollars,
            received_bytes: self.received_bytes * factor,
            sent_bytes: self.sent_bytes * factor,
            puts: self.puts * factor,
        }
    }
}

/// The increase of one broker's counters during an interval.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Interval {
    pub seconds: f64,
    pub total: Amounts,
    pub topics: BTreeMap<String, Amounts>,
    pub broker_bytes: ZoneBytes,
    pub client_bytes: ZoneBytes,
    pub stages: StageSnapshot,
    /// The time that buffers have waited for the budget of PUT requests.
    pub budget_wait_seconds: f64,
}

impl Interval {
    pub fn new(usage: Usage, prices: &Prices, stages: StageSnapshot, budget_wait_seconds: f64) -> Interval {
        Interval {
            seconds: usage.seconds,
            total: Amounts::new(&usage.total(), prices),
            topics: usage.topics.into_iter().map(|(name, usage)| (name, Amounts::new(&usage, prices))).collect(),
            broker_bytes: usage.broker_bytes,
            client_bytes: usage.client_bytes,
            stages,
            budget_wait_seconds,
        }
    }

    /// The factor that turns the sums into rates.
    pub fn per_second(&self) -> f64 {
        if self.seconds > 0.0 { 1.0 / self.seconds } else { 0.0 }
    }

    fn append(&mut self, later: &Interval, with_topics: bool) {
        self.seconds += later.seconds;
        self.total.add(&later.total);
        self.stages.add(&later.stages);
        self.budget_wait_seconds += later.budget_wait_seconds;
        add_zone_bytes(&mut self.broker_bytes, &later.broker_bytes);
        add_zone_bytes(&mut self.client_bytes, &later.client_bytes);
        if with_topics {
            later.topics.iter().for_each(|(name, amounts)| self.topics.entry(name.clone()).or_default().add(amounts));
            self.limit_topics();
        }
    }

    /// Moves the cheapest topics to [`OTHER_TOPICS`].
    fn limit_topics(&mut self) {
        if self.topics.len() <= ACCOUNTS_MAX {
            return;
        }
        let mut topics = Vec::from_iter(std::mem::take(&mut self.topics));
        topics.sort_by(|a, b| b.1.dollars.total().total_cmp(&a.1.dollars.total()));
        let cheapest = topics.split_off(ACCOUNTS_MAX - 1);
        self.topics = topics.into_iter().collect();
        let other = self.topics.entry(OTHER_TOPICS.to_owned()).or_default();
        cheapest.iter().for_each(|(_, amounts)| other.add(amounts));
    }
}

fn add_zone_bytes(sums: &mut ZoneBytes, other: &ZoneBytes) {
    for (from, row) in other {
        let sums = sums.entry(from.clone()).or_default();
        row.iter().for_each(|(to, bytes)| *sums.entry(to.clone()).or_default() += bytes);
    }
}

/// The intervals of one window by their start time, oldest first.
pub struct HistoryRing {
    window: Window,
    intervals: VecDeque<(i64, Interval)>,
}

impl HistoryRing {
    pub fn new(window: Window) -> HistoryRing {
        HistoryRing { window, intervals: VecDeque::new() }
    }

    /// Adds an interval that begins at `time_ms`.
    pub fn record(&mut self, time_ms: i64, counted: &Interval) {
        let start = time_ms - time_ms.rem_euclid(self.window.step_ms());
        // Also drops the intervals that are in the future after the clock was set back.
        self.intervals.retain(|(time, _)| (start - self.window.span_ms()..=start).contains(time));
        match self.intervals.back_mut() {
            Some((time, interval)) if *time == start => interval.append(counted, true),
            _ => self.intervals.push_back((start, counted.clone())),
        }
    }

    pub fn intervals(&self) -> impl Iterator<Item = &(i64, Interval)> {
        self.intervals.iter()
    }

    pub fn sum(&self, with_topics: bool) -> Interval {
        let mut sum = Interval::default();
        self.intervals().for_each(|(_, interval)| sum.append(interval, with_topics));
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten seconds in which each topic costs one dollar.
    fn interval(topics: impl Iterator<Item = String>) -> Interval {
        let amounts = Amounts { dollars: Dollars { put: 1.0, ..Dollars::default() }, ..Amounts::default() };
        let topics: BTreeMap<String, Amounts> = topics.map(|name| (name, amounts)).collect();
        Interval { seconds: 10.0, total: amounts.scaled(topics.len() as f64), topics, ..Interval::default() }
    }

    #[test]
    fn memory_is_limited_and_no_cost_is_lost_while_topics_come_and_go() {
        let mut ring = HistoryRing::new(Window::Hour);
        for step in 0..500 {
            ring.record(step * 10_000, &interval((0..100).map(|topic| format!("{step}-{topic}"))));
        }
        assert_eq!(ring.intervals().count(), 31);
        assert!(ring.intervals().all(|(_, interval)| interval.topics.len() <= ACCOUNTS_MAX));
        let sum = ring.sum(true);
        assert_eq!((sum.seconds, sum.topics.len() <= ACCOUNTS_MAX), (3680.0, true));
        assert_eq!(sum.topics.values().map(|amounts| amounts.dollars.put).sum::<f64>(), 36_800.0);
        assert_eq!(sum.total.dollars.put, 36_800.0);
    }

    #[test]
    fn intervals_stay_in_order_when_the_clock_is_set_back() {
        let mut ring = HistoryRing::new(Window::Minutes);
        for time in [10_000, 20_000, 900_000, 910_000, 905_000] {
            ring.record(time, &interval(std::iter::empty()));
        }
        assert_eq!(ring.intervals().map(|(time, _)| *time).collect::<Vec<_>>(), [900_000]);
    }
}
