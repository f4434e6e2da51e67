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
//! length, and a failed one takes its length away. The window opens again when nothing waits. The oldest upload always runs, and
//! each success restores the room for the usual load.
//!
//! While an upload takes much longer than the last one, few bytes are admitted or sent. That limits a burst until a PUT has measured the new latency.
//!
//! On a link that is too slow for one object, no window helps. There the oldest upload gets the time that the [`LinkRate`] requires. It
//! keeps within its deadline plus [`BACKLOG_GRACE`], because shards wait only so long for a missing batch.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use milepost_base::simulated::{has_mutant, limit};
use milepost_types::StorageClass;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::http::{patience, transfer_timeout};
use crate::link_rate::LinkRate;
use crate::saturation::{RecentBytes, Saturation, USUAL};
use crate::{StorageError, UploadKind};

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
/// A slow store keeps its usual throughput up to this latency.
const ASSURED_TIME_MAX: Duration = Duration::from_secs(8);
/// Then a PUT outside of the window leaves the link to older ones. The PUTs of a sudden burst would otherwise all end too late.
/// Half of the request timeout of most clients: a shorter time wastes PUTs that would have ended in time.
const OUTSIDE_TIME_MAX: Duration = Duration::from_secs(15);
/// The usual throughput is that of the times with a load.
const PAUSE_COUNTED_MAX: Duration = Duration::from_secs(1);
/// In a row. A timeout counts twice.
const FAILURES_MAX: u32 = 2;
/// The window stays closed for this time after a backlog.
const BACKLOG_REMEMBERED: Duration = Duration::from_secs(10);
/// An upload in a backlog that moves has this much longer. Its failure would make the later objects of its producers useless.
pub const BACKLOG_GRACE: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub struct PutWindow {
    state: Mutex<State>,
    changed: Notify,
    /// Keeps the order of the requests that wait.
    admission: tokio::sync::Mutex<()>,
    saturation: Arc<Saturation>,
    kind: UploadKind,
}

#[derive(Debug)]
struct State {
    window: u64,
    /// In the order of their turns.
    uploads: BTreeMap<u64, Upload>,
    last_ticket: u64,
    /// The bytes of `uploads`.
    queued: u64,
    /// The bytes that are accepted from producers and not stored yet, plus those of the first waiting request.
    admitted: u64,
    stored: RecentBytes,
    /// Timeouts and very slow PUTs halve it, because the link may no longer carry the usual load.
    usual: RecentBytes,
    /// When a PUT last succeeded in front of a backlog.
    backlog_moved_at: Option<Instant>,
    last_success: Success,
    link: LinkRate,
    /// Since the last success.
    failures: u32,
}

#[derive(Debug)]
struct Success {
    started: Instant,
    latency: Duration,
    len: u64,
}

#[derive(Debug)]
struct Upload {
    len: u64,
    entered: Instant,
}

/// Counts the bytes of a request until it is dropped.
pub struct Admitted {
    window: Arc<PutWindow>,
    len: u64,
}

/// The place of an upload in the window, until it is dropped.
pub struct Turn {
    window: Arc<PutWindow>,
    ticket: u64,
    len: u64,
    is_awaited: bool,
}

impl Default for PutWindow {
    fn default() -> PutWindow {
        PutWindow::new(Arc::default(), UploadKind::Produced(StorageClass::Regional))
    }
}

impl PutWindow {
    pub(super) fn new(saturation: Arc<Saturation>, kind: UploadKind) -> PutWindow {
        let state = State {
            window: initial(),
            uploads: BTreeMap::new(),
            last_ticket: 0,
            queued: 0,
            admitted: 0,
            stored: RecentBytes::new(BACKLOG),
            usual: RecentBytes::new(USUAL),
            backlog_moved_at: None,
            last_success: Success { started: Instant::now(), latency: Duration::ZERO, len: 0 },
            link: LinkRate::default(),
            failures: 0,
        };
        PutWindow { state: Mutex::new(state), changed: Notify::new(), admission: Default::default(), saturation, kind }
    }

    /// Waits until the bytes of a request can be stored within seconds. Otherwise the request would time out, and its retry
    /// would double the load.
    pub async fn admit(self: &Arc<Self>, len: usize) -> Admitted {
        let _first = self.admission.lock().await;
        let admitted = Admitted { window: self.clone(), len: len as u64 };
        self.state().admitted += admitted.len;
        self.until(|state| state.admits(admitted.len)).await;
        admitted
    }

    pub fn enter(self: &Arc<Self>, len: usize) -> Turn {
        let (mut state, len) = (self.state(), len as u64);
        if state.uploads.is_empty() {
            let idle = state.usual.added_at().elapsed().saturating_sub(PAUSE_COUNTED_MAX);
            state.usual.skip(idle);
        }
        state.queued += len;
        let ticket = state.add(Upload { len, entered: Instant::now() });
        Turn { window: self.clone(), ticket, len, is_awaited: self.kind.is_awaited() }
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
    /// Returns the ticket.
    fn add(&mut self, upload: Upload) -> u64 {
        self.last_ticket += 1;
        self.uploads.insert(self.last_ticket, upload);
        self.last_ticket
    }

    fn is_full(&self) -> bool {
        self.uploads.len() > 1 && self.queued > self.window
    }

    fn oldest_age(&self) -> Duration {
        self.uploads.values().map(|upload| upload.entered).min().map_or(Duration::ZERO, |entered| entered.elapsed())
    }

    /// The bytes that the usual load needs at the current latency, with room to catch up. With fewer, a slow store would store less, which
    /// would shrink the window again.
    fn assured(&self) -> u64 {
        let time = (2 * self.last_success.latency).min(ASSURED_TIME_MAX);
        (self.usual.per_second() * time.as_secs_f64()) as u64
    }

    /// At least the bytes stored in the last [`BACKLOG`].
    fn proved(&self) -> u64 {
        self.stored.bytes().max(self.assured()).max(floor())
    }

    fn admitted_max(&self) -> u64 {
        let is_overdue = self.oldest_age() >= (2 * self.last_success.latency).clamp(OVERDUE_MIN, OVERDUE_MAX);
        if is_overdue { self.proved() } else { self.proved().max(self.window) }
    }

    /// Whether the waiting request of `len` bytes may proceed. `admitted` includes it, and must not exceed the limit, because on a
    /// slow link the excess makes requests time out. There are two exceptions: a request that is alone always proceeds, and
    /// there is room for two requests that are each below the limit, so that the throughput can grow on a slow store. That
    /// ends at a latency at which the second one would miss its deadline.
    fn admits(&self, len: u64) -> bool {
        let bytes_max = self.admitted_max();
        let has_room_for_two = len < bytes_max && self.last_success.latency <= ASSURED_TIME_MAX;
        self.admitted <= bytes_max.max(if has_room_for_two { 2 * len } else { len })
    }

    fn sent_max(&self) -> u64 {
        self.window.min(self.admitted_max())
    }

    /// Whether more than a light load waits for room, behind an upload that is not new.
    fn has_backlog(&self) -> bool {
        // Segments and mirrors do not pass the admission.
        let is_above_max = self.admitted.max(self.queued) >= self.admitted_max();
        let is_waiting = self.is_full() && 2 * self.queued >= floor() || is_above_max;
        is_waiting && self.oldest_age() >= OVERDUE_MIN
    }

    fn had_backlog(&self) -> bool {
        self.backlog_moved_at.is_some_and(|at| at.elapsed() < BACKLOG_REMEMBERED)
    }

    fn fits(&self, ticket: u64, len: u64) -> bool {
        let mut older = self.uploads.range(..ticket).map(|(_, upload)| upload.len);
        let bytes_max = self.sent_max();
        self.queued <= bytes_max
            || older.try_fold(len, |sum, len| Some(sum + len).filter(|sum| *sum <= bytes_max)).is_some()
    }

    /// The time for a PUT of the oldest upload, if the link is too slow for the usual limit.
    fn time_on_slow_link(&self, ticket: u64, len: u64) -> Option<Duration> {
        let is_oldest = self.uploads.keys().next() == Some(&ticket);
        Some(self.link.time_for(len)).filter(|time| is_oldest && *time > transfer_timeout(len) && !has_mutant("window"))
    }

    /// Returns whether a backlog waits behind the PUT.
    fn record_success(&mut self, len: u64, started: Instant) -> bool {
        let latency = started.elapsed();
        self.last_success = Success { started, latency, len };
        self.failures = 0;
        self.link.record_success(len, latency);
        let has_backlog = self.has_backlog();
        self.backlog_moved_at = has_backlog.then(Instant::now).or(self.backlog_moved_at);
        self.stored.add(len);
        self.usual.add(len);
        if latency > ASSURED_TIME_MAX {
            self.usual.halve();
        }
        let load = latency.div_duration_f64(transfer_timeout(len));
        if load > 1.0 {
            let excess = (len as f64 * (1.0 - TARGET / load)) as u64;
            self.window = self.window.min(self.proved()).saturating_sub(excess).max(floor());
        } else if self.window < initial() && !self.is_full() && !self.had_backlog() {
            self.window = initial();
        } else if self.window < HEADROOM * self.queued {
            self.window += (len as f64 * (1.0 - load / TARGET).max(0.0)) as u64;
        }
        self.window = self.window.max(self.assured());
        has_backlog
    }

    fn record_failure(&mut self, len: u64, is_timeout: bool) {
        self.failures = self.failures.saturating_add(1 + u32::from(is_timeout));
        if self.failures > FAILURES_MAX {
            self.window = self.window.min(self.stored.bytes());
            if is_timeout {
                self.usual.halve();
            }
        }
        self.window = self.window.saturating_sub(len);
    }
}

impl Turn {
    /// Returns when the window has room for an attempt. After a failure, a younger upload may have to wait again.
    pub async fn wait(&self) {
        self.window.until(|state| state.fits(self.ticket, self.len)).await;
    }

    /// Call when all requests of the upload have timed out. Returns an error if the upload must be cancelled. A running PUT
    /// continues until [`ASSURED_TIME_MAX`], because it measures the latency of a slow store. After that it counts as a timeout.
    pub fn give_up(&self) -> Option<StorageError> {
        let mut state = self.window.state();
        let age = state.uploads[&self.ticket].entered.elapsed();
        let is_running = state.fits(self.ticket, self.len);
        if is_running && age <= ASSURED_TIME_MAX || has_mutant("window") {
            return None;
        }
        if is_running {
            state.record_failure(self.len, true);
        }
        Some(no_response(age))
    }

    /// Lets the other uploads go first. The upload keeps its age.
    pub fn move_to_end(&mut self) {
        self.window.change(|state| {
            let upload = state.uploads.remove(&self.ticket).expect("a turn has an upload");
            self.ticket = state.add(upload);
        });
    }

    /// The additional time for each attempt.
    pub fn patience(&self) -> Duration {
        if self.is_awaited { Duration::ZERO } else { patience(self.len) }
    }

    /// Call when no client with a timeout waits for the upload any more.
    pub fn become_patient(&mut self) {
        self.is_awaited = false;
    }

    /// The end of the upload, which the caller has set to `deadline`. It may become later.
    pub fn extend(&self, deadline: Instant) -> Instant {
        let state = self.window.state();
        let has_moved = state.backlog_moved_at > Some(state.uploads[&self.ticket].entered);
        let is_slow = state.time_on_slow_link(self.ticket, self.len).is_some();
        if (has_moved || is_slow) && !has_mutant("window") { deadline + BACKLOG_GRACE } else { deadline }
    }

    /// Whether a second PUT of the object would only take the link from the first ones. Before the window closes, the sign is that no PUT ends.
    pub fn is_link_busy(&self) -> bool {
        let state = self.window.state();
        let is_behind = state.uploads.range(..self.ticket).next().is_some();
        let is_stuck = is_behind && state.stored.added_at() <= state.uploads[&self.ticket].entered;
        let is_full = state.uploads.len() > 1 && state.queued > state.sent_max();
        let is_slow = state.time_on_slow_link(self.ticket, self.len).is_some();
        (is_full || is_stuck || is_slow || state.had_backlog()) && !has_mutant("window")
    }

    /// [`Turn::attempt_until`], for an upload without a deadline.
    pub async fn attempt<T>(
        &self,
        time_limit: Duration,
        put: impl Future<Output = Result<T, StorageError>>,
    ) -> Result<T, StorageError> {
        self.attempt_until(time_limit, Instant::now() + time_limit + BACKLOG_GRACE, put).await
    }

    /// Runs a PUT, and adapts the window to its result. A PUT that is merely slow may exceed `time_limit` until the end of the upload,
    /// because an interruption would waste the bytes that it has sent.
    pub async fn attempt_until<T>(
        &self,
        time_limit: Duration,
        deadline: Instant,
        put: impl Future<Output = Result<T, StorageError>>,
    ) -> Result<T, StorageError> {
        let started = Instant::now();
        let mut put = pin!(put);
        let mut result = timeout(time_limit, &mut put).await;
        while result.is_err() && Instant::now() < self.extend(deadline) && self.is_merely_slow(started) {
            result = timeout_at(self.extend(deadline).min(Instant::now() + OVERDUE_MIN), &mut put).await;
        }
        let is_timeout = result.is_err();
        let result = result.unwrap_or_else(|_| Err(no_response(started.elapsed())));
        match &result {
            Ok(_) => self.window.change(|state| {
                let has_backlog = state.record_success(self.len, started);
                self.window.saturation.record(
                    self.len,
                    started.elapsed(),
                    has_backlog && !self.window.kind.is_background(),
                );
            }),
            Err(error) if error.is_outage() => {
                let mut state = self.window.state();
                state.record_failure(self.len, is_timeout);
                if self.window.saturation.is_store_silent() {
                    state.link = LinkRate::default();
                } else if is_timeout {
                    state.link.record_timeout(self.len, started.elapsed());
                }
            }
            Err(_) => {}
        }
        result
    }

    /// Whether a PUT is slow because it shares the link with a backlog, or because all are. It hangs instead if a later PUT of similar length has ended,
    /// or if no upload of any kind has been stored for twice the time limit, and the rate of the link does not explain that.
    fn is_merely_slow(&self, started: Instant) -> bool {
        let state = self.window.state();
        let is_overtaken = state.last_success.started > started && 2 * state.last_success.len >= self.len;
        let stall_time = state.oldest_age().min(self.window.saturation.stored_at().elapsed());
        if state.time_on_slow_link(self.ticket, self.len).is_some_and(|time| started.elapsed() < time) {
            return !is_overtaken;
        }
        let hangs = is_overtaken || stall_time >= 2 * transfer_timeout(self.len);
        let is_usual = started.elapsed() < 2 * state.last_success.latency;
        let must_yield = started.elapsed() >= OUTSIDE_TIME_MAX && !state.fits(self.ticket, self.len);
        (state.has_backlog() || state.had_backlog() || is_usual) && !hangs && !must_yield && !has_mutant("window")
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
