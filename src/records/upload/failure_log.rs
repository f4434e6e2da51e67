use std::sync::Mutex;
use std::time::Duration;

use milepost_storage::StorageError;
use tokio::time::Instant;
use tracing::{error, info, warn};

/// At most one failure is logged per interval.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Logs failed uploads: the first one immediately, then one per [`LOG_INTERVAL`]; also the first success after a
/// failure.
#[derive(Default)]
pub struct UploadFailureLog {
    last_logged: Mutex<LastLogged>,
}

#[derive(Default)]
struct LastLogged {
    at: Option<Instant>,
    has_recovered: bool,
}

impl UploadFailureLog {
    pub fn record_failure(&self, error: &StorageError) {
        if !self.is_due() {
            return;
        }
        match error {
            StorageError::Full { .. } => error!(%error, "object store full: producers retry until space is freed"),
            _ => warn!(%error, "upload failed: producers have to retry"),
        }
    }

    pub fn record_success(&self) {
        if self.is_recovery() {
            info!("uploads succeed again");
        }
    }

    fn is_due(&self) -> bool {
        let mut last = self.last_logged.lock().expect("no holder panics");
        let is_due = last.at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            *last = LastLogged { at: Some(Instant::now()), has_recovered: false };
        }
        is_due
    }

    fn is_recovery(&self) -> bool {
        let mut last = self.last_logged.lock().expect("no holder panics");
        last.at.is_some() && !std::mem::replace(&mut last.has_recovered, true)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failures_are_logged_once_per_interval_even_if_some_uploads_succeed() {
        let log = UploadFailureLog::default();
        assert!(!log.is_recovery(), "nothing has failed");
        assert!(log.is_due());
        assert!(!log.is_due());
        assert!(log.is_recovery());
        assert!(!log.is_due() && !log.is_recovery());
        advance(LOG_INTERVAL).await;
        assert!(log.is_due() && log.is_recovery());
    }
}
