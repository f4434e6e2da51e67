//! Measures how long the log writer waits for the disk.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::COMMIT_TIME_MAX;
use crate::sync::lock;

/// After this time without a sync, nothing is known about the disk.
const RECENT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct SyncTimer(Mutex<Times>);

#[derive(Debug, Default)]
struct Times {
    running_since: Option<Instant>,
    latest: Duration,
    latest_end: Option<Instant>,
    total: Duration,
}

impl SyncTimer {
    pub(super) fn begin_write(&self) {
        lock(&self.0).running_since = Some(Instant::now());
    }

    pub(super) fn end_write(&self, was_synced: bool) {
        let mut times = lock(&self.0);
        if let Some(since) = times.running_since.take().filter(|_| was_synced) {
            let latest = since.elapsed();
            *times =
                Times { running_since: None, latest, latest_end: Some(since + latest), total: times.total + latest };
        }
    }

    /// [`COMMIT_TIME_MAX`], scaled to the duration of the last sync. Limited, because an idle
    /// log keeps the time of a single stall.
    pub(crate) fn allowance(&self) -> Duration {
        (lock(&self.0).latest * 3).min(COMMIT_TIME_MAX)
    }

    /// The duration of the last write with its sync if it was recent, or the age of the running write if that is longer.
    pub(crate) fn current(&self) -> Duration {
        let times = lock(&self.0);
        let recent = times.latest_end.filter(|end| end.elapsed() < RECENT).map(|_| times.latest);
        recent.max(times.running_since.map(|since| since.elapsed())).unwrap_or_default()
    }

    pub(crate) fn total(&self) -> Duration {
        lock(&self.0).total
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_sync_counts_while_it_hangs_and_shortly_afterwards() {
        let (timer, slow) = (SyncTimer::default(), Duration::from_secs(7));
        timer.begin_write();
        advance(slow).await;
        assert_eq!(timer.current(), slow);
        timer.end_write(true);
        timer.begin_write();
        timer.end_write(false);
        assert_eq!(timer.current(), slow);
        advance(RECENT).await;
        assert_eq!([timer.current(), timer.allowance(), timer.total()], [Duration::ZERO, COMMIT_TIME_MAX, slow]);
    }
}
