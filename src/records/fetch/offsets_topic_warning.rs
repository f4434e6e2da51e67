//! Monitors such as Burrow read committed offsets from the records of `__consumer_offsets`. Below format level 3 it
//! has none, so they would silently report no group.

use std::sync::Mutex;
use std::time::Duration;

use milepost_cluster::metadata::CONSUMER_OFFSETS;
use tokio::time::Instant;
use tracing::warn;

const INTERVAL: Duration = Duration::from_secs(3600);

/// The time of the last warning.
#[derive(Default)]
pub(super) struct OffsetsTopicWarning(Mutex<Option<Instant>>);

impl OffsetsTopicWarning {
    /// Logs at most one warning per hour.
    pub fn log(&self) {
        let mut warned_at = self.0.lock().expect("no holder panics");
        if warned_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            *warned_at = Some(Instant::now());
            warn!(
                "a client fetches {CONSUMER_OFFSETS}, which has no records below format level 3: monitors such as Burrow \
                 find no group there. Run `milepost finalize-upgrade`"
            );
        }
    }
}
