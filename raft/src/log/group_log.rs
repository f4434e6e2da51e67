//! The log of one group: implements openraft's log storage and serves it from memory.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use tokio::sync::{oneshot, watch};

use super::record::LogRecord;
use super::recovery::GroupLogState;
use super::writer::{LogChange, LogWrite, SharedLog};
use crate::apply::ErasedStateMachine;
use crate::codec::payload_bytes;
use crate::sync::lock;
use crate::types::position;
use crate::types::{EntryPayload, LogEntry, LogId, TypeConfig, Vote};
use crate::{GroupId, LogPosition};

/// An append request to a follower contains about this many payload bytes, or a single larger entry.
const READ_BYTES_MAX: u64 = 1 << 20;

/// The log of one group. Clones share its state.
#[derive(Clone)]
pub(crate) struct GroupLog {
    group: GroupId,
    log: SharedLog,
    state: Arc<Mutex<GroupLogInner>>,
    /// Payload bytes appended since the group was opened. The snapshot scheduler uses the growth since the last
    /// snapshot.
    appended_bytes: Arc<AtomicU64>,
    /// See [`GroupLog::voted_term`].
    voted_term: watch::Sender<u64>,
    /// Notified of every appended entry.
    machine: Option<Arc<dyn ErasedStateMachine>>,
    #[cfg(test)]
    pub(crate) reader_gate: crate::testing::ThreadGate,
}

#[derive(Default)]
struct GroupLogInner {
    vote: Option<Vote>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    /// The last commit position that is on disk or in the queue of the writer.
    queued_commit: Option<LogId>,
    /// The last entry before the log was retired.
    vote_floor: Option<LogId>,
    /// See [`crate::RaftNode::expect_committed`]. Not stored.
    known_commit: Option<u64>,
    /// See [`GroupLog::blocks_replica`].
    blocks_replica: bool,
    entries: VecDeque<LogEntry>,
}

impl GroupLog {
    pub(crate) fn new(group: GroupId, log: SharedLog, recovered: GroupLogState) -> Self {
        let entries: VecDeque<LogEntry> = recovered.entries.into();
        let appended = entries.iter().map(payload_bytes).sum();
        let state = GroupLogInner {
            vote: recovered.vote,
            purged: recovered.purged,
            committed: recovered.committed,
            queued_commit: recovered.committed,
            vote_floor: recovered.vote_floor,
            known_commit: None,
            blocks_replica: false,
            entries,
        };
        let state = Arc::new(Mutex::new(state));
        let appended_bytes = Arc::new(AtomicU64::new(appended));
        GroupLog {
            group,
            log,
            state,
            appended_bytes,
            voted_term: watch::Sender::default(),
            machine: None,
            #[cfg(test)]
            reader_gate: Default::default(),
        }
    }

    /// See [`crate::RaftNode::sync_allowance`].
    pub(crate) fn sync_allowance(&self) -> Duration {
        self.log.stats().sync_timer.allowance()
    }

    /// Whether openraft waits for the sync of a vote or a truncation. It processes no message in this time.
    pub(crate) fn blocks_replica(&self) -> bool {
        self.state().blocks_replica
    }

    /// The term of the latest vote since the start, also while its sync is pending.
    pub(crate) fn voted_term(&self) -> watch::Receiver<u64> {
        self.voted_term.subscribe()
    }

    /// Notifies `machine` of every appended entry.
    pub(crate) fn with_state_machine(self, machine: Arc<dyn ErasedStateMachine>) -> Self {
        GroupLog { machine: Some(machine), ..self }
    }

    pub(crate) fn appended_bytes(&self) -> u64 {
        self.appended_bytes.load(Ordering::Relaxed)
    }

    /// The last index to purge so that at most `bytes_max` of payload are kept up to `snapshot_index`. `None` if
    /// nothing has to be purged.
    pub(crate) fn last_index_to_purge(&self, snapshot_index: u64, bytes_max: u64) -> Option<u64> {
        let state = self.state();
        let snapshot_end = state.offset(snapshot_index.saturating_add(1));
        let mut bytes = 0;
        let exceeds_limit = |entry: &&LogEntry| {
            bytes += payload_bytes(entry);
            bytes > bytes_max
        };
        state.entries.range(..snapshot_end).rev().find(exceeds_limit).map(|entry| entry.log_id.index)
    }

    /// See [`crate::RaftGroup::applied_entries`].
    pub(crate) fn payloads(&self, after: u64, upto: u64, bytes_max: usize) -> Option<(Vec<(LogPosition, Bytes)>, u64)> {
        let state = self.state();
        let is_missing =
            state.purged.is_some_and(|id| id.index > after) || state.last().is_none_or(|id| id.index < upto);
        if after < upto && is_missing {
            return None;
        }
        let (mut payloads, mut bytes, mut end) = (Vec::new(), 0, after);
        for entry in state.entries.range(state.offset(after.saturating_add(1))..) {
            if entry.log_id.index > upto || bytes >= bytes_max {
                break;
            }
            end = entry.log_id.index;
            if let EntryPayload::Normal(payload) = &entry.payload {
                bytes += payload.0.len();
                payloads.push((position(&entry.log_id), payload.0.clone()));
            }
        }
        Some((payloads, end))
    }

    pub(crate) fn purged(&self) -> Option<LogId> {
        self.state().purged
    }

    /// A copy of the state, to open the group again later.
    pub(crate) fn to_log_state(&self) -> GroupLogState {
        let state = self.state();
        let entries = state.entries.iter().cloned().collect();
        GroupLogState {
            vote: state.vote,
            purged: state.purged,
            committed: state.committed,
            vote_floor: state.vote_floor,
            entries,
        }
    }

    /// The last entry that this replica had before it was retired, until the log reaches it again. Until then, the
    /// replica must not campaign, or vote for a candidate whose log ends earlier. So it behaves as if it still had its
    /// old log, and former members cannot elect a leader without the entries that were committed since they left.
    pub(crate) fn vote_floor(&self) -> Option<LogId> {
        let state = self.state();
        state.vote_floor.filter(|floor| state.last() < Some(*floor))
    }

    pub(crate) fn set_known_commit(&self, index: Option<u64>) {
        self.state().known_commit = index;
    }

    /// The index of a committed entry, until the log reaches it.
    pub(crate) fn missing_commit(&self) -> Option<u64> {
        let state = self.state();
        state.known_commit.filter(|index| state.last().map_or(0, |last| last.index) < *index)
    }

    pub(crate) fn may_campaign(&self) -> bool {
        self.vote_floor().is_none() && self.missing_commit().is_none()
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.state().vote
    }

    /// Returns when everything written so far is durable, including the commit position, from which a clean restart
    /// continues.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        let mut encoded = Vec::new();
        let commit_bytes = self.state().encode_commit(self.group, &mut encoded);
        self.submit_and_wait(LogChange::CommitOnly, commit_bytes, encoded).await
    }

    /// Deletes the group from the log.
    pub(crate) async fn remove(&self) -> io::Result<()> {
        *self.state() = GroupLogInner::default();
        self.write_and_wait(LogChange::Remove, LogRecord::Remove).await
    }

    /// Deletes all entries of a former member of the group, but keeps its vote and the id of its last entry. See
    /// [`GroupLog::vote_floor`].
    pub(crate) async fn retire(&self) -> io::Result<()> {
        let (vote, last) = {
            let state = self.state();
            (state.vote, state.last().max(state.vote_floor))
        };
        // Without a vote, this replica has never acknowledged anything.
        let (Some(vote), Some(last)) = (vote, last) else { return self.remove().await };
        self.write_and_wait(LogChange::Retire, LogRecord::Retired { vote, last }).await?;
        *self.state() = GroupLogInner { vote: Some(vote), vote_floor: Some(last), ..GroupLogInner::default() };
        Ok(())
    }

    /// Does nothing if the log has or had an entry.
    pub(crate) async fn write_first(&self, entry: LogEntry) -> io::Result<()> {
        if self.vote_floor().is_some() || self.state().last().is_some() {
            return Ok(());
        }
        let mut encoded = Vec::new();
        let len = LogRecord::Entry(entry.clone()).encode(self.group, &mut encoded);
        self.submit_and_wait(LogChange::Entries(vec![(entry.log_id.index, len)]), None, encoded).await?;
        self.state().entries.push_back(entry);
        Ok(())
    }

    async fn write_and_wait(&self, change: LogChange, record: LogRecord) -> io::Result<()> {
        let mut encoded = Vec::new();
        record.encode(self.group, &mut encoded);
        self.submit_and_wait(change, None, encoded).await
    }

    async fn write_blocking_replica(&self, change: LogChange, record: LogRecord) -> io::Result<()> {
        self.state().blocks_replica = true;
        let result = self.write_and_wait(change, record).await;
        self.state().blocks_replica = false;
        result
    }

    /// The record becomes durable with the next sync, and before all later records.
    fn write_without_sync(&self, change: LogChange, record: LogRecord) {
        let mut encoded = Vec::new();
        record.encode(self.group, &mut encoded);
        self.log.submit_now(LogWrite { group: self.group, change, commit_bytes: None, encoded, on_synced: None });
    }

    async fn submit_and_wait(&self, change: LogChange, commit_bytes: Option<u64>, encoded: Vec<u8>) -> io::Result<()> {
        let (sender, synced) = oneshot::channel();
        // The record is durable even if the caller no longer waits.
        let on_synced = Box::new(move |result| drop(sender.send(result)));
        self.log
            .submit(LogWrite { group: self.group, change, commit_bytes, encoded, on_synced: Some(on_synced) })
            .await;
        synced.await.map_err(|_| io::Error::other("log writer has stopped"))?
    }

    fn state(&self) -> MutexGuard<'_, GroupLogInner> {
        lock(&self.state)
    }
}

impl GroupLogInner {
    fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id).or(self.purged)
    }

    /// Position in `entries` of the first entry with at least `index`.
    fn offset(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(0, |entry| entry.log_id.index);
        usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX).min(self.entries.len())
    }

    /// Encodes a changed commit position together with other records, so that it needs no sync of its own.
    fn encode_commit(&mut self, group: GroupId, out: &mut Vec<u8>) -> Option<u64> {
        let committed = self.committed.filter(|_| self.committed != self.queued_commit)?;
        self.queued_commit = self.committed;
        Some(LogRecord::Committed(committed).encode(group, out))
    }
}

impl RaftLogReader<TypeConfig> for GroupLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<LogEntry>> {
        let state = self.state();
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let from = state.offset(start);
        let to = state.offset(end.max(start));
        Ok(state.entries.range(from..to).cloned().collect())
    }

    /// Returns nothing if `start` is purged. openraft would send the remaining entries as if they began at `start`.
    /// For an empty result it sends a heartbeat.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        #[cfg(test)]
        self.reader_gate.pass();
        let state = self.state();
        if state.entries.front().is_none_or(|first| first.log_id.index > start) {
            return Ok(Vec::new());
        }
        let from = state.offset(start);
        let to = state.offset(end.max(start));
        let mut bytes = 0;
        let fits = |entry: &&LogEntry| {
            let is_first = bytes == 0;
            bytes += payload_bytes(entry) + 1;
            is_first || bytes <= READ_BYTES_MAX
        };
        Ok(state.entries.range(from..to).take_while(fits).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state().vote)
    }
}

impl RaftLogStorage<TypeConfig> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.state();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    /// That the candidate of the stored vote has won needs no sync: Raft requires only the term and the candidate to be
    /// durable. With a sync, a new leader on a slow disk would be silent for longer than its voters wait.
    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let stored = self.state().vote.replace(*vote);
        if stored.is_some_and(|stored| stored.leader_id == vote.leader_id) {
            self.write_without_sync(LogChange::Vote, LogRecord::Vote(*vote));
            return Ok(());
        }
        self.voted_term.send_replace(vote.leader_id.term);
        self.write_blocking_replica(LogChange::Vote, LogRecord::Vote(*vote)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.state().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.state().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut encoded = Vec::new();
        let mut lengths = Vec::new();
        let mut payloads = Vec::new();
        let commit_bytes = {
            let mut state = self.state();
            for entry in entries {
                let index = entry.log_id.index;
                if state.last().is_some_and(|last| index > last.index + 1) {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidInput,
                        format!("append leaves a gap before entry {index}"),
                    ));
                }
                let keep = state.offset(index);
                state.entries.truncate(keep);
                self.appended_bytes.fetch_add(payload_bytes(&entry), Ordering::Relaxed);
                let record = LogRecord::Entry(entry);
                lengths.push((index, record.encode(self.group, &mut encoded)));
                if let LogRecord::Entry(entry) = record {
                    if let EntryPayload::Normal(payload) = &entry.payload {
                        payloads.push(payload.0.clone());
                    }
                    state.entries.push_back(entry);
                }
            }
            state.encode_commit(self.group, &mut encoded)
        };
        let on_synced = Box::new(move |result| callback.io_completed(result));
        self.log
            .submit(LogWrite {
                group: self.group,
                change: LogChange::Entries(lengths),
                commit_bytes,
                encoded,
                on_synced: Some(on_synced),
            })
            .await;
        // The entries are already queued for the disk, so the state machine does not delay them.
        if let Some(machine) = &self.machine {
            payloads.iter().for_each(|payload| machine.appended(payload));
        }
        Ok(())
    }

    /// Returns only after the sync, because openraft may install a snapshot next that conflicts with the truncated
    /// entries.
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |id| id.index + 1);
        {
            let mut state = self.state();
            let keep = state.offset(from);
            state.entries.truncate(keep);
        }
        self.write_blocking_replica(LogChange::TruncateFrom(from), LogRecord::TruncateAfter(last)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        {
            let mut state = self.state();
            let drop = state.offset(upto.index + 1);
            state.entries.drain(..drop);
            state.purged = Some(upto);
        }
        self.write_without_sync(LogChange::Purge(upto.index), LogRecord::Purge(upto));
        Ok(())
    }
}
