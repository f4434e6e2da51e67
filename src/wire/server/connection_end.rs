//! Decides whether the client of a connection has given up its requests, and may have repeated them at another broker.
//!
//! A client closes its connection for one of two reasons. Either a request has timed out, or the program has ended without
//! waiting for its last responses. Only in the first case was a request late. A connection that a proxy has reset looks like the second case,
//! and only matters if the client can continue at another broker (`commit/attempt.rs`).

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use milepost_raft::SocketMeter;
use tokio::sync::watch;
use tokio::time::Instant;

/// Longer than a failover, and shorter than the default request timeout of all common clients.
pub const LATE_AFTER_MAX: Duration = Duration::from_secs(5);
/// A late request may get its response just when its client closes the connection.
const LATE_REMEMBERED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct ConnectionEnd {
    socket: Arc<SocketMeter>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_closed_by_client: bool,
    /// When a request was last seen to be late.
    late_at: Option<Instant>,
    is_given_up: bool,
    /// Changes when the service epoch of the connection ends.
    service_epoch: Option<watch::Receiver<()>>,
}

impl ConnectionEnd {
    pub(super) fn new(socket: Arc<SocketMeter>) -> ConnectionEnd {
        ConnectionEnd { socket, state: Mutex::default() }
    }

    pub fn mark_closed_by_client(&self) {
        self.state().is_closed_by_client = true;
    }

    /// The client repeats every request that has no response.
    pub fn mark_closed_by_broker(&self) {
        self.state().is_given_up = true;
    }

    /// Has no effect if the connection belongs to a service epoch already.
    pub fn join_service_epoch(&self, current: impl FnOnce() -> watch::Receiver<()>) {
        self.state().service_epoch.get_or_insert_with(current);
    }

    /// From now on, the requests of the connection outlast service epochs.
    pub fn leave_service_epoch(&self) {
        self.state().service_epoch = None;
    }

    pub fn has_service_epoch(&self) -> bool {
        self.state().service_epoch.is_some()
    }

    pub fn mark_late(&self) {
        self.state().late_at = Some(Instant::now());
    }

    /// Also if requests in front of the end are not read yet.
    pub fn is_closed_by_client(&self) -> bool {
        self.state().is_closed_by_client || self.socket.is_closed_by_peer()
    }

    /// Once true, it stays true, also for the requests that are still in the socket.
    pub fn is_given_up(&self) -> bool {
        let mut state = self.state();
        if !state.is_given_up && state.late_at.is_some_and(|at| at.elapsed() < LATE_REMEMBERED_FOR) {
            // The kernel knows of the end before the requests in front of it are read.
            state.is_given_up = state.is_closed_by_client || self.socket.is_closed_by_peer();
        }
        state.is_given_up || state.service_epoch.as_ref().is_some_and(|epoch| epoch.has_changed().unwrap_or(false))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}
