use std::time::{Duration, SystemTime, UNIX_EPOCH};

use milepost_storage::{ObjectStore, StorageError, retry};
use milepost_types::Timestamp;
use tokio::time::Instant;
use tracing::warn;

/// The store's clock may differ this much from the monotonic clock between two readings.
const JUMP_MAX: Duration = Duration::from_secs(60);

const TIMEOUT: Duration = Duration::from_secs(30);

/// The clock of the object store, which all brokers share. The first reading and one after a jump are rejected, so that a
/// single wrong date cannot expire records.
#[derive(Debug, Default)]
pub(super) struct StoreClock {
    last: Option<(SystemTime, Instant)>,
}

impl StoreClock {
    /// The time in milliseconds since the Unix epoch. `None` if the last reading does not confirm it.
    ///
    /// # Errors
    /// The store did not respond.
    pub async fn now_ms(&mut self, store: &dyn ObjectStore) -> Result<Option<Timestamp>, StorageError> {
        let now = retry::with_deadline("now", Instant::now() + TIMEOUT, store.now()).await?;
        Ok(self.check(now, Instant::now()).then(|| now.duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as i64)))
    }

    fn check(&mut self, now: SystemTime, at: Instant) -> bool {
        let Some((last, last_at)) = self.last.replace((now, at)) else { return false };
        let expected = last + (at - last_at);
        let jump = now.duration_since(expected).unwrap_or_else(|e| e.duration());
        if jump > JUMP_MAX {
            warn!(?jump, "the clock of the object store has jumped; retention waits for the next check");
        }
        jump <= JUMP_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reading_needs_one_before_it_that_agrees() {
        let mut clock = StoreClock::default();
        let start = (SystemTime::now(), Instant::now());
        let mut is_valid = |store_s: i64, monotonic_s: u64| {
            let store = if store_s < 0 {
                start.0 - Duration::from_secs(store_s.unsigned_abs())
            } else {
                start.0 + Duration::from_secs(store_s as u64)
            };
            clock.check(store, start.1 + Duration::from_secs(monotonic_s))
        };
        assert!(!is_valid(0, 0));
        assert!(is_valid(330, 300));
        assert!(!is_valid(4000, 310));
        assert!(is_valid(4010, 320));
        assert!(!is_valid(-50, 330));
    }
}
