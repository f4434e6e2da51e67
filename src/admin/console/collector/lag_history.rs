//! The lag of groups over time. It is sampled only while a console is open, because each sample takes requests.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;

use crate::status::GroupReport;

/// A group with an older record that it has not committed is behind. Clients commit every 5 s by default.
pub const BEHIND_SECONDS: f64 = 30.0;
pub const GROUPS_MAX: usize = 200;
pub const SPAN_MS: i64 = 5 * 60_000;
pub const STEP_MS: i64 = 5000;
/// A trend compares the latest sample with the oldest one in this range of ages.
const TREND_AGES_MS: std::ops::Range<i64> = 10_000..120_000;

#[derive(Debug, Clone, Copy, Serialize)]
pub struct LagSample {
    pub time_ms: i64,
    pub lag: i64,
    pub lag_seconds: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Trend {
    Growing,
    Steady,
    Shrinking,
}

#[derive(Default)]
pub struct LagHistory(BTreeMap<String, VecDeque<LagSample>>);

impl LagHistory {
    pub fn record(&mut self, time_ms: i64, group: &GroupReport) {
        let (Some(lag), Some(lag_seconds)) = (group.lag, group.lag_seconds) else { return };
        if self.0.len() >= GROUPS_MAX && !self.0.contains_key(&group.group) {
            let oldest = self.0.iter().min_by_key(|(_, samples)| samples.back().map(|sample| sample.time_ms));
            let oldest = oldest.map(|(group, _)| group.clone()).unwrap_or_default();
            self.0.remove(&oldest);
        }
        let samples = self.0.entry(group.group.clone()).or_default();
        samples.retain(|sample| (time_ms - SPAN_MS..=time_ms).contains(&sample.time_ms));
        if samples.back().is_none_or(|last| time_ms - last.time_ms >= STEP_MS) {
            samples.push_back(LagSample { time_ms, lag, lag_seconds });
        }
    }

    pub fn samples(&self, group: &str) -> Vec<LagSample> {
        self.0.get(group).into_iter().flatten().copied().collect()
    }

    pub fn trend(&self, group: &str) -> Option<Trend> {
        let samples = self.0.get(group)?;
        let last = samples.back()?;
        let first = samples.iter().find(|sample| TREND_AGES_MS.contains(&(last.time_ms - sample.time_ms)))?;
        // Both must agree: the age also grows while nothing is produced, and the records also with a burst.
        Some(match (last.lag.cmp(&first.lag), last.lag_seconds.total_cmp(&first.lag_seconds)) {
            (Ordering::Greater, Ordering::Greater) => Trend::Growing,
            (Ordering::Less, Ordering::Less) => Trend::Shrinking,
            _ => Trend::Steady,
        })
    }
}
