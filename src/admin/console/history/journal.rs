//! The state of this broker's journal, and which of its failures are recent.

use std::time::Duration;

use milepost_records::ingest::ClassStatus;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::FAILURE_REPORTED;

/// As in the alert MilepostEarlyRecordsLost.
const LOSS_REPORTED: Duration = Duration::from_hours(1);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JournalHealth {
    pub status: ClassStatus,
    /// Within the last minute.
    pub falls_back: bool,
    /// Within the last hour.
    pub loses_early_records: bool,
}

#[derive(Default)]
pub(super) struct JournalHistory {
    status: ClassStatus,
    last_fallback: Option<Instant>,
    last_loss: Option<Instant>,
}

impl JournalHistory {
    pub fn record(&mut self, status: ClassStatus) -> JournalHealth {
        let earlier = std::mem::replace(&mut self.status, status.clone());
        if status.fallbacks > earlier.fallbacks {
            self.last_fallback = Some(Instant::now());
        }
        if status.early_records_lost > earlier.early_records_lost {
            self.last_loss = Some(Instant::now());
        }
        JournalHealth {
            status,
            falls_back: self.last_fallback.is_some_and(|time| time.elapsed() < FAILURE_REPORTED),
            loses_early_records: self.last_loss.is_some_and(|time| time.elapsed() < LOSS_REPORTED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_fallback_is_reported_for_a_minute_and_a_loss_for_an_hour() {
        let mut history = JournalHistory::default();
        for (seconds, expected) in [(0, (true, true)), (60, (false, true)), (3540, (false, false))] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let health = history.record(ClassStatus { fallbacks: 1, early_records_lost: 1, ..ClassStatus::default() });
            assert_eq!((health.falls_back, health.loses_early_records), expected);
        }
    }
}
