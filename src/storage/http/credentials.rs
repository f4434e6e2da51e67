//! Keeps the credentials of a bucket current.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use milepost_types::with_causes;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::StorageError;
use crate::http::{Attempt, ErrorResponse, HttpClient, HttpError, Observed, one_line};

const LOAD_TIMEOUT: Duration = Duration::from_secs(15);
/// The shortest time between two renewals.
const RENEW_PAUSE: Duration = Duration::from_secs(10);
/// For this time after a renewal, responses may be to requests with the earlier credentials.
const IN_FLIGHT: Duration = Duration::from_secs(1);
/// Credentials are renewed this long before they expire.
const EXPIRY_MARGIN: Duration = Duration::from_secs(5 * 60);

pub struct Loaded<T> {
    pub credentials: T,
    pub expiry: Option<SystemTime>,
}

/// Searches the environment from the beginning, so that replaced files are read.
type Loader<T> = Box<dyn Fn() -> BoxFuture<'static, Result<Loaded<T>, String>> + Send + Sync>;

/// The latest credentials. They are renewed in the background: before they expire, and when the bucket refuses them.
pub struct CredentialsCache<T> {
    loader: Loader<T>,
    /// For credentials without an expiry.
    renew_every: Duration,
    observed: Arc<Observed>,
    state: Mutex<State<T>>,
    /// Locked during a renewal. Contains the start of the last one.
    renewal: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

struct State<T> {
    loaded: Loaded<T>,
    loaded_at: Instant,
    was_refused: bool,
}

impl<T> State<T> {
    async fn load(loader: &Loader<T>) -> Result<State<T>, String> {
        let loaded =
            timeout(LOAD_TIMEOUT, loader()).await.map_err(|_| format!("none found within {LOAD_TIMEOUT:?}"))?;
        Ok(State { loaded: loaded.map_err(|e| one_line(&e))?, loaded_at: Instant::now(), was_refused: false })
    }

    /// While a file with a key of AWS is missing, the search continues to the role of the machine. So a key that works stays.
    fn replace(&mut self, new: State<T>) {
        if self.loaded.expiry.is_none() && new.loaded.expiry.is_some() && !self.was_refused {
            warn!("the access key of the object store is no longer configured: using it until it is refused");
            self.loaded_at = new.loaded_at;
        } else {
            *self = new;
        }
    }

    fn expires_within(&self, time: Duration) -> Option<bool> {
        self.loaded.expiry.map(|expiry| expiry <= SystemTime::now() + time)
    }
}

impl<T: Clone + Send + 'static> CredentialsCache<T> {
    /// # Errors
    /// [`StorageError::Refused`] if there are no credentials. Every request would fail with a less specific error.
    pub async fn open(http: &HttpClient, renew_every: Duration, loader: Loader<T>) -> Result<Arc<Self>, StorageError> {
        let state = State::load(&loader).await;
        let state = Mutex::new(state.map_err(|e| StorageError::refused("open", format!("no credentials: {e}")))?);
        let observed = http.observed.clone();
        Ok(Arc::new(CredentialsCache { loader, renew_every, observed, state, renewal: Arc::default() }))
    }

    /// Waits only if the credentials have expired.
    pub async fn get(self: &Arc<Self>) -> T {
        let (is_due, has_expired) = {
            let state = self.state();
            let is_old = state.expires_within(EXPIRY_MARGIN).unwrap_or(state.loaded_at.elapsed() >= self.renew_every);
            (is_old || state.was_refused, state.expires_within(Duration::ZERO) == Some(true))
        };
        if is_due {
            self.start_renewal();
        }
        if has_expired {
            drop(self.renewal.lock().await);
        }
        self.state().loaded.credentials.clone()
    }

    /// Maps the error of a request with these credentials.
    pub fn classify(self: &Arc<Self>, attempt: Attempt<'_>, error: &HttpError) -> StorageError {
        match error {
            HttpError::Response(response) => self.classify_response(attempt, response),
            _ => attempt.no_response(with_causes(error)),
        }
    }

    /// Rejected credentials are a mistake in the configuration, unless a request has succeeded: then new ones are expected.
    pub fn classify_response(self: &Arc<Self>, attempt: Attempt<'_>, response: &ErrorResponse) -> StorageError {
        let is_rejected = response.rejects_credentials(attempt);
        // A replaced key may still be known, without its permissions.
        if is_rejected || response.status == 403 && !response.is_foreign && response.code != "RequestTimeTooSkewed" {
            self.state().was_refused = true;
            self.start_renewal();
        }
        let is_renewing = self.renewal.try_lock().is_err() || self.state().loaded_at.elapsed() < IN_FLIGHT;
        let may_pass = (is_rejected || response.status == 403 && is_renewing) && self.observed.has_succeeded();
        match response.classify(attempt) {
            StorageError::Refused { operation, reason } if may_pass => StorageError::Retryable { operation, reason },
            StorageError::Denied { operation, reason, .. } => {
                StorageError::Denied { operation, reason, is_transient: may_pass }
            }
            error => error,
        }
    }

    fn start_renewal(self: &Arc<Self>) {
        let Ok(mut renewal) = self.renewal.clone().try_lock_owned() else { return };
        if renewal.is_some_and(|started| started.elapsed() < RENEW_PAUSE) {
            return;
        }
        let cache = self.clone();
        tokio::spawn(async move {
            *renewal = Some(Instant::now());
            match State::load(&cache.loader).await {
                Ok(state) => cache.state().replace(state),
                Err(error) => warn!(error, "credentials of the object store not renewed, retrying"),
            }
        });
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().expect("no holder panics")
    }
}

impl<T> fmt::Debug for CredentialsCache<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialsCache").finish_non_exhaustive()
    }
}

#[cfg(test)]
#[path = "credentials_test.rs"]
mod tests;
