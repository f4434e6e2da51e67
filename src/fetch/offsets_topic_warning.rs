//! Monitors such as Burrow read committed offsets from the records of `__consumer_offsets`. It has none, so they would
//! silently report no group.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::metadata::{CONSUMER_OFFSETS, Topic};

const INTERVAL: Duration = Duration::from_secs(3600);

/// The time of the last warning.
#[derive(Default)]
pub(super) struct OffsetsTopicWarning(Mutex<Option<Instant>>);

impl OffsetsTopicWarning {
    /// Call for each topic that a client fetches. Logs at most one warning per hour.
    pub fn check(&self, topic: &Topic) {
        if topic.name != CONSUMER_OFFSETS {
            return;
        }
        let mut warned_at = self.0.lock().expect("no holder panics");
        if warned_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            *warned_at = Some(Instant::now());
            warn!(
                "a client fetches {CONSUMER_OFFSETS}, which has no records: monitors such as Burrow find no group there. \
                 Use /metrics/cluster, `milepost groups list`, or a monitor that sends OffsetFetch"
            );
        }
    }
}
