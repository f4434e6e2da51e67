//! Fetch sessions (KIP-227). The broker remembers which partitions a consumer fetches, and which watermarks it knows. So
//! requests contain only changes, and responses only partitions with news.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use milepost_types::Offset;
use milepost_wire::protocol::fetch::FetchPartition;
use milepost_wire::protocol::{ErrorCode, TopicRef};
use tokio::time::Instant;

use crate::fetch::partition_set::{PartitionSet, RequestedPartition, Watermarks};
use crate::fetch::session_watch::SessionWatch;

/// Partitions of all sessions, which need up to 100 MB. Clients above this limit get no session, so they send complete
/// requests.
const PARTITIONS_MAX: usize = 500_000;
/// A session and each of its topics count as this many partitions in addition to its own.
const SESSION_COST: usize = 8;
const TOPIC_COST: usize = 3;
/// Sessions with longer names are closed. No topic has such a name.
pub(super) const TOPIC_NAME_BYTES_MAX: usize = 249;
/// A session without requests is closed after this time.
const IDLE_TIME_MAX: Duration = Duration::from_secs(600);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

const NO_SESSION: i32 = 0;
/// Epoch of a request that opens a session.
const INITIAL_EPOCH: i32 = 0;
/// Epoch of a request without a session.
pub(super) const FINAL_EPOCH: i32 = -1;

/// The fields of a Fetch request that concern its session.
#[derive(Debug, Default)]
pub(super) struct SessionRequest {
    pub id: i32,
    pub epoch: i32,
    pub uses_topic_ids: bool,
    /// All partitions; in a session only added and changed ones.
    pub partitions: PartitionSet,
    pub forgotten: Vec<(TopicRef, i32)>,
}

/// The partitions of one request.
#[derive(Debug)]
pub(super) struct SessionFetch {
    pub partitions: Arc<PartitionSet>,
    /// Position of the partition to read first.
    pub first: usize,
    kind: SessionKind,
    /// Taken from the session, so that the watch ends if the request is dropped.
    pub watch: Option<SessionWatch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SessionKind {
    None,
    /// The response opens a session.
    New {
        uses_topic_ids: bool,
    },
    Open {
        id: i32,
        next_epoch: i32,
    },
}

/// The changes of a session by one response.
#[derive(Debug, Default)]
pub(super) struct SessionChanges {
    /// By position.
    known: Vec<(usize, Watermarks)>,
    idle: Vec<(usize, bool)>,
    /// Position of the last partition with records.
    last_read: Option<usize>,
    /// Position of the first partition that has records but returns none, except the one with which the request began.
    passed_over: Option<usize>,
}

#[derive(Debug)]
struct Session {
    /// Of the next request.
    epoch: i32,
    uses_topic_ids: bool,
    partitions: Arc<PartitionSet>,
    first: usize,
    last_used: Instant,
    watch: Option<SessionWatch>,
}

/// The sessions of this broker.
#[derive(Debug, Default)]
pub(super) struct FetchSessions(Mutex<Sessions>);

#[derive(Debug, Default)]
struct Sessions {
    by_id: HashMap<i32, Session>,
    /// The sum of [`Session::cost`].
    cost: usize,
    idle_checked_at: Option<Instant>,
}

impl SessionFetch {
    /// A complete request without a session.
    fn complete(partitions: PartitionSet, kind: SessionKind) -> SessionFetch {
        SessionFetch { partitions: Arc::new(partitions), first: 0, kind, watch: None }
    }

    pub fn has_session(&self) -> bool {
        self.kind != SessionKind::None
    }

    /// Notes in `changes` whether the next request may skip this partition.
    pub fn note_idle(
        &self,
        position: usize,
        is_watched: bool,
        response: &FetchPartition,
        changes: &mut SessionChanges,
    ) {
        let requested = &self.partitions.partitions[position];
        let is_idle = is_watched && response.error == ErrorCode::None && response.high_watermark == requested.offset;
        if is_idle != requested.is_idle {
            changes.idle.push((position, is_idle));
        }
    }

    /// 0 if there was no session before this request.
    pub fn open_session_id(&self) -> i32 {
        if let SessionKind::Open { id, .. } = self.kind { id } else { NO_SESSION }
    }

    /// Whether the response contains this partition (Kafka: `CachedPartition.maybeUpdateResponseData`). Adds the new
    /// watermarks to `changes`.
    pub fn has_news(&self, position: usize, response: &FetchPartition, changes: &mut SessionChanges) -> bool {
        let RequestedPartition { known, offset, .. } = self.partitions.partitions[position];
        let has_error = response.error != ErrorCode::None;
        let current = Watermarks {
            // So the partition is in the next response without an error.
            high_watermark: if has_error { Offset(-1) } else { response.high_watermark },
            log_start_offset: response.log_start_offset,
        };
        if current != known {
            changes.known.push((position, current));
        }
        if !response.records.is_empty() {
            changes.last_read = Some(position);
        }
        let is_complete = !matches!(self.kind, SessionKind::Open { .. });
        let has_data = !response.records.is_empty() || response.preferred_read_replica.is_some();
        let read_committed = response.aborted_transactions.is_some();
        let end = if read_committed { response.last_stable_offset } else { response.high_watermark };
        if offset < end && !has_data && !has_error && position != self.first {
            changes.passed_over.get_or_insert(position);
        }
        is_complete || has_data || has_error || current != known
    }
}

impl FetchSessions {
    fn lock(&self) -> MutexGuard<'_, Sessions> {
        self.0.lock().expect("no holder panics")
    }

    /// Returns the partitions to fetch. In a session, they take turns at being first ([`SessionChanges::next_first`]).
    ///
    /// # Errors
    /// FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH or FETCH_SESSION_TOPIC_ID_ERROR. The client then sends a
    /// complete request.
    pub fn begin(&self, request: SessionRequest) -> Result<SessionFetch, ErrorCode> {
        let SessionRequest { id, epoch, uses_topic_ids, partitions, forgotten } = request;
        let has_long_name = partitions.topics.iter().any(is_too_long);
        if epoch == FINAL_EPOCH || epoch == INITIAL_EPOCH {
            if id != NO_SESSION {
                self.lock().close(id);
            }
            let is_new = epoch == INITIAL_EPOCH && !partitions.partitions.is_empty() && !has_long_name;
            let kind = if is_new { SessionKind::New { uses_topic_ids } } else { SessionKind::None };
            return Ok(SessionFetch::complete(partitions, kind));
        }
        let mut sessions = self.lock();
        let Sessions { by_id, cost, .. } = &mut *sessions;
        let session = by_id.get_mut(&id).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if session.epoch != epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if session.uses_topic_ids != uses_topic_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        if has_long_name {
            sessions.close(id);
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        let cost_before = session.cost();
        if !partitions.partitions.is_empty() || !forgotten.is_empty() {
            let all = Arc::make_mut(&mut session.partitions);
            all.merge(&partitions);
            forgotten.iter().for_each(|(topic, index)| all.remove(topic, *index));
            // Otherwise a client could have ever more partitions watched.
            session.watch.take_if(|watch| {
                watch.forgotten += forgotten.len();
                watch.forgotten > all.partitions.len()
            });
        }
        session.epoch = next_epoch(epoch);
        session.last_used = Instant::now();
        let count = session.partitions.partitions.len();
        *cost = *cost - cost_before + session.cost();
        if count == 0 {
            sessions.close(id);
            return Ok(SessionFetch::complete(partitions, SessionKind::None));
        }
        let kind = SessionKind::Open { id, next_epoch: session.epoch };
        let fetch = SessionFetch {
            partitions: session.partitions.clone(),
            first: session.first % count,
            kind,
            watch: session.watch.take(),
        };
        if *cost > PARTITIONS_MAX && session.cost() > cost_before {
            sessions.close(id);
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        Ok(fetch)
    }

    /// Returns the session id for the response; 0 if there is no session.
    ///
    /// # Errors
    /// INVALID_FETCH_SESSION_EPOCH if the client has sent another request in the meantime.
    pub fn end(&self, fetch: SessionFetch, changes: SessionChanges) -> Result<i32, ErrorCode> {
        let SessionFetch { mut partitions, kind, watch, .. } = fetch;
        match kind {
            SessionKind::None => Ok(NO_SESSION),
            SessionKind::New { uses_topic_ids } => {
                changes.apply(&mut partitions);
                let first = changes.next_first().unwrap_or(0);
                let epoch = next_epoch(INITIAL_EPOCH);
                let last_used = Instant::now();
                let session = Session { epoch, uses_topic_ids, partitions, first, last_used, watch };
                Ok(self.lock().open(session))
            }
            SessionKind::Open { id, next_epoch } => {
                // Otherwise the change below would copy the partitions.
                drop(partitions);
                let mut sessions = self.lock();
                // The client may have closed the session.
                let session = sessions.by_id.get_mut(&id).ok_or(ErrorCode::InvalidFetchSessionEpoch)?;
                if session.epoch != next_epoch {
                    return Err(ErrorCode::InvalidFetchSessionEpoch);
                }
                changes.apply(&mut session.partitions);
                session.first = changes.next_first().unwrap_or(session.first);
                session.watch = watch;
                Ok(id)
            }
        }
    }
}

impl SessionChanges {
    /// Where the next request begins. Only the first partition with records may exceed the byte limits, so one that was passed
    /// over must get that place.
    fn next_first(&self) -> Option<usize> {
        self.passed_over.or(self.last_read.map(|last| last + 1))
    }

    fn apply(&self, partitions: &mut Arc<PartitionSet>) {
        if self.known.is_empty() && self.idle.is_empty() {
            return;
        }
        let partitions = Arc::make_mut(partitions);
        for (position, known) in &self.known {
            partitions.partitions[*position].known = *known;
        }
        for (position, is_idle) in &self.idle {
            partitions.partitions[*position].is_idle = *is_idle;
        }
    }
}

impl Session {
    fn cost(&self) -> usize {
        SESSION_COST + TOPIC_COST * self.partitions.topics.len() + self.partitions.partitions.len()
    }
}

impl Sessions {
    /// Returns the id of the new session; 0 if there are too many.
    fn open(&mut self, session: Session) -> i32 {
        self.close_idle();
        if self.cost + session.cost() > PARTITIONS_MAX {
            return NO_SESSION;
        }
        loop {
            let id = rand::random_range(1..=i32::MAX);
            if let Entry::Vacant(entry) = self.by_id.entry(id) {
                self.cost += session.cost();
                entry.insert(session);
                return id;
            }
        }
    }

    fn close(&mut self, id: i32) {
        if let Some(session) = self.by_id.remove(&id) {
            self.cost -= session.cost();
        }
    }

    fn close_idle(&mut self) {
        if self.idle_checked_at.is_some_and(|checked_at| checked_at.elapsed() < IDLE_CHECK_INTERVAL) {
            return;
        }
        self.idle_checked_at = Some(Instant::now());
        self.by_id.retain(|_, session| session.last_used.elapsed() < IDLE_TIME_MAX);
        self.cost = self.by_id.values().map(Session::cost).sum();
    }
}

fn is_too_long(topic: &TopicRef) -> bool {
    matches!(topic, TopicRef::Name(name) if name.len() > TOPIC_NAME_BYTES_MAX)
}

fn next_epoch(epoch: i32) -> i32 {
    if epoch == i32::MAX { 1 } else { epoch + 1 }
}

#[cfg(test)]
#[path = "session_test.rs"]
mod tests;
