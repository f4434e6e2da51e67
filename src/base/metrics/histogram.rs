use std::array;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Bucket `n` ends at 2^n milliseconds. The last one has no end.
const BUCKETS: usize = 16;

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum_micros: AtomicU64,
}

impl Histogram {
    pub fn observe(&self, duration: Duration) {
        let micros = duration.as_micros() as u64;
        let bucket = micros.div_ceil(1000).next_power_of_two().trailing_zeros() as usize;
        self.buckets[bucket.min(BUCKETS - 1)].fetch_add(1, Relaxed);
        self.sum_micros.fetch_add(micros, Relaxed);
    }

    pub fn snapshot(&self) -> HistogramSnapshot {
        let buckets = array::from_fn(|bucket| self.buckets[bucket].load(Relaxed));
        HistogramSnapshot { buckets, sum_micros: self.sum_micros.load(Relaxed) }
    }
}

/// The durations that a [`Histogram`] has counted. Snapshots may come from other brokers, so all sums saturate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistogramSnapshot {
    buckets: [u64; BUCKETS],
    sum_micros: u64,
}

impl HistogramSnapshot {
    pub fn count(&self) -> u64 {
        self.buckets.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_micros)
    }

    /// `None` if nothing was counted.
    pub fn mean(&self) -> Option<Duration> {
        self.sum_micros.checked_div(self.count()).map(Duration::from_micros)
    }

    /// The upper bound of each bucket in seconds, and the number of durations in that bucket alone.
    pub fn buckets(&self) -> [(f64, u64); BUCKETS] {
        array::from_fn(|bucket| {
            let bound = if bucket < BUCKETS - 1 { f64::from(1 << bucket) / 1000.0 } else { f64::INFINITY };
            (bound, self.buckets[bucket])
        })
    }

    /// Estimates a quantile between 0 and 1 by linear interpolation within its bucket, like `histogram_quantile` of
    /// Prometheus. The result is at most 16.384 s. `None` if nothing was counted.
    pub fn quantile(&self, quantile: f64) -> Option<Duration> {
        let rank = quantile.clamp(0.0, 1.0) * self.count() as f64;
        let mut below = 0.0;
        let mut lower = 0.0;
        for (upper, count) in self.buckets() {
            let count = count as f64;
            if count > 0.0 && below + count >= rank {
                let within = if upper.is_finite() { (upper - lower) * (rank - below) / count } else { 0.0 };
                return Some(Duration::from_secs_f64(lower + within));
            }
            below += count;
            lower = upper;
        }
        None
    }

    /// What was counted after an earlier snapshot of the same histogram.
    pub fn since(&self, earlier: &HistogramSnapshot) -> HistogramSnapshot {
        let buckets = array::from_fn(|bucket| self.buckets[bucket].saturating_sub(earlier.buckets[bucket]));
        HistogramSnapshot { buckets, sum_micros: self.sum_micros.saturating_sub(earlier.sum_micros) }
    }

    pub fn add(&mut self, other: &HistogramSnapshot) {
        for (count, other) in self.buckets.iter_mut().zip(other.buckets) {
            *count = count.saturating_add(other);
        }
        self.sum_micros = self.sum_micros.saturating_add(other.sum_micros);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(micros: &[u64]) -> HistogramSnapshot {
        let histogram = Histogram::default();
        micros.iter().for_each(|micros| histogram.observe(Duration::from_micros(*micros)));
        histogram.snapshot()
    }

    #[test]
    fn a_bucket_includes_its_upper_bound() {
        let buckets = histogram(&[0, 1000, 1001, 16_384_000, 16_384_001, u64::MAX / 2]).buckets();
        let used: Vec<_> = buckets.into_iter().filter(|(_, count)| *count > 0).collect();
        assert_eq!(used, [(0.001, 2), (0.002, 1), (16.384, 1), (f64::INFINITY, 2)]);
    }

    #[test]
    fn quantiles_are_interpolated_within_a_bucket() {
        let snapshot = histogram(&[5000, 5000, 100_000, 60_000_000]);
        let millis = |quantile| (snapshot.quantile(quantile).unwrap().as_secs_f64() * 1000.0).round();
        assert_eq!([0.0, 0.25, 0.5, 0.75, 1.0].map(millis), [4.0, 6.0, 8.0, 128.0, 16_384.0]);
        assert_eq!(HistogramSnapshot::default().quantile(0.5), None);
        assert_eq!(HistogramSnapshot::default().mean(), None);
    }

    #[test]
    fn since_is_the_inverse_of_add() {
        let earlier = histogram(&[500, 3000]);
        let mut later = earlier;
        later.add(&histogram(&[3000, 9000]));
        assert_eq!(later.since(&earlier), histogram(&[3000, 9000]));
        assert_eq!(later.since(&earlier).mean(), Some(Duration::from_millis(6)));
    }
}
