//! Keeps the time of this process right while its wall clock is wrong.
//!
//! The time on which most brokers agree is tied to the monotonic clock. So a jump of the wall clock has no effect, not even
//! before the next comparison with other brokers.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Instant, UNIX_EPOCH};

/// Clocks that differ by more disagree.
pub(crate) const TOLERANCE_MS: u64 = 30_000;
const UNKNOWN: i64 = i64::MIN;

static START: LazyLock<Instant> = LazyLock::new(Instant::now);
/// The agreed time at `START`.
static START_MS: AtomicI64 = AtomicI64::new(UNKNOWN);

/// The clock of this machine, in milliseconds since the Unix epoch.
pub(crate) fn wall_ms() -> i64 {
    super::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// Sets the agreed time. With `None`, the wall clock is used as it is.
pub(crate) fn set(now_ms: Option<i64>) {
    // Simulated time does not follow the monotonic clock of the process.
    let now_ms = now_ms.filter(|_| !cfg!(feature = "simulation"));
    START_MS.store(now_ms.map_or(UNKNOWN, |now| now - START.elapsed().as_millis() as i64), Relaxed);
}

/// The agreed time, if this reading of a clock disagrees with it.
pub(crate) fn correction(reading_ms: i64) -> Option<i64> {
    let start = Some(START_MS.load(Relaxed)).filter(|start| *start != UNKNOWN)?;
    let agreed = start.saturating_add(START.elapsed().as_millis() as i64);
    (agreed.abs_diff(reading_ms) > TOLERANCE_MS).then_some(agreed)
}

/// How far the wall clock is ahead, if it disagrees.
pub(crate) fn error_ms() -> Option<i64> {
    let wall = wall_ms();
    correction(wall).map(|agreed| wall.saturating_sub(agreed))
}

/// The median of the readings, if more than half of all `clocks` agree with it.
pub(crate) fn majority(mut readings: Vec<i64>, clocks: usize) -> Option<i64> {
    readings.sort_unstable();
    let median = *readings.get(readings.len() / 2)?;
    let agreeing = readings.iter().filter(|reading| reading.abs_diff(median) <= TOLERANCE_MS).count();
    (agreeing > clocks / 2).then_some(median)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_all_clocks_sets_the_time() {
        assert_eq!(majority(vec![i64::MAX, 1_000, 2_000], 3), Some(2_000));
        assert_eq!(majority(vec![1_000, 2_000], 3), Some(2_000));
        assert_eq!(majority(vec![1_000, 90_000], 3), None);
        assert_eq!(majority(vec![1_000, 2_000], 4), None);
        assert_eq!(majority(vec![i64::MIN, 0, 90_000], 3), None);
    }
}
