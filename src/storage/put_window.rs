//! A congestion window for PUTs: limits the bytes in flight, so that each attempt ends within its time limit.
//!
//! With more bytes in flight, all attempts time out late and start again, and nothing is stored.
//!
//! ```text
//! requests ─▶ admit ─▶ buffer ─▶ enter ─▶ waiting │ in attempts ─▶ stored
//!             ╰──── at most the window, or the bytes of the last seconds ────╯
//!                                                 ╰─ the window ─╯
//! ```
//! Latency alone is no sign of a limit, because a distant store is slow at any load. So only PUTs that exceed their time limit, or
//! several failures in a row, close the window: to the bytes that were stored in the last seconds. Then a fast PUT adds up to its
//! length, and a failed one takes its length away. The window opens again when nothing waits. The oldest upload always runs.
//!
//! While an upload takes much longer than the last one, few bytes are admitted. That limits a burst until a PUT has measured the new latency.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::simulated::{has_mutant, limit};
use crate::storage::StorageError;
use crate::storage::http::transfer_timeout;
use crate::storage::saturation::{RecentBytes, Saturation};

/// 320 MiB/s with PUTs of 200 ms.
const INITIAL_BYTES: usize = 64 << 20;
/// So many bytes are always admitted.
const FLOOR_BYTES: usize = 256 << 10;
/// The window grows to this multiple of its use, which leaves room for a burst.
const HEADROOM: u64 = 16;
/// The window does not grow with a PUT that takes this part of its time limit.
const TARGET: f64 = 0.8;
/// An overloaded broker accepts the bytes that it has stored in this time.
const BACKLOG: Duration = Duration::from_secs(4);
/// An upload is overdue at twice the latency of the last one, within these limits. Until it ends, the window is no evidence of the
/// capacity.
const OVERDUE_MIN: Duration = Duration::from_secs(1);
const OVERDUE_MAX: Duration = Duration::from_secs(5);
const EXPECTED_TIME_MAX: Duration = Duration::from_secs(60);
/// In a row. A timeout counts twice.
const FAILURES_MAX: u32 = 2;
/// The window stays closed for this time after a backlog.
const BACKLOG_REMEMBERED: Duration = Duration::from_secs(10);
/// An upload in a backlog that moves has this much longer. Its failure would make the later objects of its producers useless.
const BACKLOG_GRACE: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(crate) struct PutWindow {
    state: Mutex<State>,
    changed: Notify,
    /// Keeps the order of the requests that wait.
    admission: tokio::sync::Mutex<()>,
    saturation: Arc<Saturation>,
    /// Its uploads wait also on a healthy link, because they are large and start together.
    is_background: bool,
}

#[derive(Debug)]
struct State {
    window: u64,
    /// In the order of their arrival.
    uploads: BTreeMap<u64, Upload>,
    next_ticket: u64,
    /// The bytes of `uploads`.
    queued: u64,
    /// Accepted from producers and not stored yet.
    admitted: u64,
    stored: RecentBytes,
    /// When a PUT last succeeded in front of a backlog.
    backlog_moved_at: Option<Instant>,
    /// Of the last success.
    last_latency: Duration,
    last_len: u64,
    /// Since the last success.
    failures: u32,
}

#[derive(Debug)]
struct Upload {
    len: u64,
    entered: Instant,
}

/// Counts the bytes of a request until it is dropped.
pub(crate) struct Admitted {
    window: Arc<PutWindow>,
    len: u64,
}

/// The place of an upload in the window, until it is dropped.
pub(crate) struct Turn {
    window: Arc<PutWindow>,
    ticket: u64,
    len: u64,
}

impl Default for PutWindow {
    fn default() -> PutWindow {
        PutWindow::new(Arc::default(), false)
    }
}

impl PutWindow {
    pub(super) fn new(saturation: Arc<Saturation>, is_background: bool) -> PutWindow {
        let state = State {
            window: initial(),
            uploads: BTreeMap::new(),
            next_ticket: 0,
            queued: 0,
            admitted: 0,
            stored: RecentBytes::new(BACKLOG),
            backlog_moved_at: None,
            last_latency: Duration::ZERO,
            last_len: 0,
            failures: 0,
        };
        PutWindow {
            state: Mutex::new(state),
            changed: Notify::new(),
            admission: Default::default(),
            saturation,
            is_background,
        }
    }

    /// Waits until the bytes of a request can be stored within seconds. Otherwise the request would time out, and its retry
    /// would double the load.
    pub async fn admit(self: &Arc<Self>, len: usize) -> Admitted {
        let _first = self.admission.lock().await;
        self.until(|state| state.admitted < state.admitted_max()).await;
        self.state().admitted += len as u64;
        Admitted { window: self.clone(), len: len as u64 }
    }

    pub fn enter(self: &Arc<Self>, len: usize) -> Turn {
        let mut state = self.state();
        let (ticket, len) = (state.next_ticket, len as u64);
        state.next_ticket += 1;
        state.queued += len;
        state.uploads.insert(ticket, Upload { len, entered: Instant::now() });
        Turn { window: self.clone(), ticket, len }
    }

    /// Returns when uploads have waited for some seconds without any success.
    pub async fn stalled(&self) {
        while self.state().stall_time() < BACKLOG {
            sleep(BACKLOG / 8).await;
        }
    }

    /// Returns when no upload waits for its turn.
    pub async fn has_room(&self) {
        self.until(|state| !state.is_full()).await;
    }

    async fn until(&self, condition: impl Fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition(&self.state()) || has_mutant("window") {
                return;
            }
            changed.await;
        }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_waiters();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

fn initial() -> u64 {
    limit("put_window", INITIAL_BYTES, 500..=5_000) as u64
}

fn floor() -> u64 {
    limit("put_window_floor", FLOOR_BYTES, 2_000..=20_000) as u64
}

impl State {
    fn is_full(&self) -> bool {
        self.uploads.len() > 1 && self.queued > self.window
    }

    fn oldest_age(&self) -> Duration {
        self.uploads.first_key_value().map_or(Duration::ZERO, |(_, oldest)| oldest.entered.elapsed())
    }

    fn stall_time(&self) -> Duration {
        self.oldest_age().min(self.stored.added_at().elapsed())
    }

    /// The bytes stored in the last [`BACKLOG`], or the floor if that is more.
    fn proved(&self) -> u64 {
        self.stored.bytes().max(floor())
    }

    fn admitted_max(&self) -> u64 {
        let is_overdue = self.oldest_age() >= (2 * self.last_latency).clamp(OVERDUE_MIN, OVERDUE_MAX);
        if is_overdue { self.proved() } else { self.proved().max(self.window) }
    }

    /// Whether more than a light load waits for room, behind an upload that is not new.
    fn has_backlog(&self) -> bool {
        let is_waiting = self.is_full() && 2 * self.queued >= floor() || self.admitted >= self.admitted_max();
        is_waiting && self.oldest_age() >= OVERDUE_MIN
    }

    fn had_backlog(&self) -> bool {
        self.backlog_moved_at.is_some_and(|at| at.elapsed() < BACKLOG_REMEMBERED)
    }

    /// The time that a PUT may need in a backlog, estimated from the last one. Otherwise zero.
    fn expected_time_max(&self, len: u64) -> Duration {
        let factor = if self.had_backlog() { 2.0 * (len as f64 / self.last_len.max(1) as f64).max(1.0) } else { 0.0 };
        self.last_latency.mul_f64(factor).min(EXPECTED_TIME_MAX)
    }

    fn fits(&self, ticket: u64, len: u64) -> bool {
        let mut older = self.uploads.range(..ticket).map(|(_, upload)| upload.len);
        self.queued <= self.window
            || older.try_fold(len, |sum, len| Some(sum + len).filter(|sum| *sum <= self.window)).is_some()
    }

    /// Returns whether a backlog waits behind the PUT.
    fn record_success(&mut self, len: u64, latency: Duration) -> bool {
        (self.last_latency, self.last_len, self.failures) = (latency, len, 0);
        let has_backlog = self.has_backlog();
        self.backlog_moved_at = has_backlog.then(Instant::now).or(self.backlog_moved_at);
        self.stored.add(len);
        let load = latency.div_duration_f64(transfer_timeout(len));
        if load > 1.0 {
            let excess = (len as f64 * (1.0 - TARGET / load)) as u64;
            self.window = self.window.min(self.proved()).saturating_sub(excess).max(floor());
        } else if self.window < initial() && !self.is_full() && !self.had_backlog() {
            self.window = initial();
        } else if self.window < HEADROOM * self.queued {
            self.window += (len as f64 * (1.0 - load / TARGET).max(0.0)) as u64;
        }
        has_backlog
    }

    fn record_failure(&mut self, len: u64, is_timeout: bool) {
        self.failures = self.failures.saturating_add(1 + u32::from(is_timeout));
        if self.failures > FAILURES_MAX {
            self.window = self.window.min(self.stored.bytes());
        }
        self.window = self.window.saturating_sub(len);
    }
}

impl Turn {
    /// Returns when the window has room for an attempt. After a failure, a younger upload may have to wait again.
    pub async fn wait(&self) {
        self.window.until(|state| state.fits(self.ticket, self.len)).await;
    }

    /// The end of the upload, which the caller has set to `deadline`. It may become later.
    pub fn extend(&self, deadline: Instant) -> Instant {
        let state = self.window.state();
        let has_moved = state.backlog_moved_at > Some(state.uploads[&self.ticket].entered);
        if has_moved && !has_mutant("window") { deadline + BACKLOG_GRACE } else { deadline }
    }

    /// A second PUT of the object would then take the place of another object.
    pub fn is_window_full(&self) -> bool {
        self.window.state().is_full() && !has_mutant("window")
    }

    /// Runs a PUT, and adapts the window to its result. The PUT may exceed `time_limit` if it shares the link with a backlog that
    /// moves.
    pub async fn attempt<T>(
        &self,
        time_limit: Duration,
        put: impl Future<Output = Result<T, StorageError>>,
    ) -> Result<T, StorageError> {
        let started = Instant::now();
        let mut put = pin!(put);
        let expected =
            if has_mutant("window") { Duration::ZERO } else { self.window.state().expected_time_max(self.len) };
        let mut result = timeout(time_limit.max(expected), &mut put).await;
        let is_moving = |state: &State| state.has_backlog() && state.stored.added_at() > started;
        if result.is_err() && is_moving(&self.window.state()) && !has_mutant("window") {
            result = timeout(transfer_timeout(self.len), put).await;
        }
        let is_timeout = result.is_err();
        let result = result.unwrap_or_else(|_| Err(no_response(started.elapsed())));
        match &result {
            Ok(_) => self.window.change(|state| {
                let has_backlog = state.record_success(self.len, started.elapsed());
                self.window.saturation.record(self.len, has_backlog && !self.window.is_background);
            }),
            Err(error) if error.is_outage() => self.window.state().record_failure(self.len, is_timeout),
            Err(_) => {}
        }
        result
    }
}

pub(super) fn no_response(time: Duration) -> StorageError {
    StorageError::outcome_unknown("put", format!("no response within {}s", time.as_secs()))
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.window.change(|state| {
            state.uploads.remove(&self.ticket);
            state.queued -= self.len;
        });
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.window.change(|state| state.admitted -= self.len);
    }
}

#[cfg(test)]
#[path = "put_window_test.rs"]
mod tests;
