//! Keeps the time of this process right while its wall clock is wrong.
//!
//! The time on which most brokers agree is tied to the monotonic clock. So a jump of the wall clock has no effect, not even
//! before the next comparison with other brokers.

use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

pub use process::wall_ms;
use process::{monotonic_ms, with_offset};

/// Clocks that differ by more disagree.
pub const TOLERANCE_MS: u64 = 30_000;
const UNKNOWN: i64 = 0;

#[cfg(not(feature = "simulation"))]
mod process {
    use std::sync::LazyLock;
    use std::sync::atomic::AtomicI64;
    use std::time::Instant;

    /// The clock of this machine, in milliseconds since the Unix epoch.
    pub fn wall_ms() -> i64 {
        super::system_ms()
    }

    pub fn monotonic_ms() -> i64 {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        START.elapsed().as_millis() as i64
    }

    /// The offset is the agreed time at which the monotonic clock was 0.
    pub fn with_offset<T>(access: impl FnOnce(&AtomicI64) -> T) -> T {
        static OFFSET_MS: AtomicI64 = AtomicI64::new(super::UNKNOWN);
        access(&OFFSET_MS)
    }
}

#[cfg(feature = "simulation")]
mod process {
    use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

    use milepost_raft::simulation::machine;

    pub fn wall_ms() -> i64 {
        super::system_ms() + machine().clock_error_ms.load(Relaxed)
    }

    /// From an arbitrary origin.
    pub fn monotonic_ms() -> i64 {
        super::system_ms() - (1 << 40)
    }

    pub fn with_offset<T>(access: impl FnOnce(&AtomicI64) -> T) -> T {
        access(&machine().agreed_clock)
    }
}

fn system_ms() -> i64 {
    super::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// Sets the agreed time. With `None`, the wall clock is used as it is.
pub fn set(now_ms: Option<i64>) {
    with_offset(|offset| offset.store(now_ms.map_or(UNKNOWN, |now| now - monotonic_ms()), Relaxed));
}

/// The agreed time, if this reading of a clock disagrees with it.
pub(crate) fn correction(reading_ms: i64) -> Option<i64> {
    let offset = Some(with_offset(|offset| offset.load(Relaxed))).filter(|offset| *offset != UNKNOWN)?;
    let agreed = offset.saturating_add(monotonic_ms());
    (agreed.abs_diff(reading_ms) > TOLERANCE_MS).then_some(agreed)
}

/// How far the wall clock is ahead, if it disagrees.
pub fn error_ms() -> Option<i64> {
    let wall = wall_ms();
    correction(wall).map(|agreed| wall.saturating_sub(agreed))
}

/// The median of the readings, if more than half of all `clocks` agree with it.
pub fn majority(mut readings: Vec<i64>, clocks: usize) -> Option<i64> {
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
