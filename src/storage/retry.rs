use std::time::Duration;

use rand::RngExt;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::StorageError;

const DELAY_INITIAL: Duration = Duration::from_millis(20);
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Exponential backoff with jitter: delays double up to one second, and a random part of each is cut off.
pub struct Backoff {
    delay: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff { delay: DELAY_INITIAL }
    }
}

impl Backoff {
    /// Waits for the next delay, but not past the deadline. Returns false if no time is left for another attempt.
    pub async fn wait(&mut self, deadline: Instant) -> bool {
        let until = Instant::now() + self.delay.mul_f64(rand::rng().random_range(0.5..=1.0));
        self.delay = (self.delay * 2).min(DELAY_MAX);
        sleep_until(until.min(deadline)).await;
        until < deadline
    }
}

/// Retries an idempotent operation while its error is transient, with at most `attempts_max` attempts and not past the
/// deadline.
///
/// # Errors
/// The last error; [`StorageError::OutcomeUnknown`] if the deadline interrupted an attempt.
pub async fn with_retries<T, F: Future<Output = Result<T, StorageError>>>(
    operation: &'static str,
    attempts_max: u32,
    deadline: Instant,
    mut attempt: impl FnMut() -> F,
) -> Result<T, StorageError> {
    let mut backoff = Backoff::default();
    let mut earlier = String::new();
    let mut attempts = 0;
    loop {
        attempts += 1;
        match timeout_at(deadline, attempt()).await {
            Ok(Err(error)) if error.is_transient() && attempts < attempts_max => {
                if !backoff.wait(deadline).await {
                    return Err(error);
                }
                earlier = format!(", after {error}");
            }
            Ok(result) => return result,
            Err(_) => return Err(StorageError::outcome_unknown(operation, format!("no response in time{earlier}"))),
        }
    }
}

/// Interrupts an attempt at the deadline. The outcome of an interrupted attempt is unknown.
pub async fn with_deadline<T>(
    operation: &'static str,
    deadline: Instant,
    attempt: impl Future<Output = Result<T, StorageError>>,
) -> Result<T, StorageError> {
    let result = timeout_at(deadline, attempt).await;
    result.unwrap_or_else(|_| Err(StorageError::outcome_unknown(operation, "no response in time")))
}
