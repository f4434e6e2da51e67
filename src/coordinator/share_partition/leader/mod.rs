//! The leader of a shard's share partitions. `acquire.rs` handles requests for records, `partitions.rs` the state in
//! memory and its updates, this file everything else.

mod acquire;
mod partitions;
mod start_offset;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use milepost_cluster::dynamic_config::StaticBrokerConfigs;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::{ChangeWaiter, LocalShard};
use milepost_shard::share::DeadRange;
use milepost_shard::share::{SharePartitionChange, SharePartitionEntry, SharePartitionUpdate};
use milepost_shard::{EntryOutcome, Rejection, ShardEntry, Slot};
use milepost_types::{Offset, Partition};
use milepost_wire::protocol::ErrorCode;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::share_partition::dead_letters;
use crate::share_partition::leaders::{LateFetchService, ShareLeaderCall, SharePartitionService};
use crate::share_partition::partition::SharePartition;
use crate::share_partition::wire::{AckBatch, ShareLeaderRequest, ShareLeaderResponse, ShareOperation};
use crate::{Coordinator, PendingResponses, ProposalResult, Proposals, take_batch};

/// Entries that are proposed but not committed. Later updates wait and share the next entry.
const ENTRIES_MAX: usize = 2;
/// Updates in one entry.
const UPDATES_MAX: usize = 256;
/// Ranges in all updates of one entry.
const RANGES_MAX: usize = 16 * 1024;
/// Updates that wait for an entry. No requests are accepted while there are more.
const QUEUED_MAX: usize = 4096;
/// Requests that wait for records. Further requests get a response without waiting.
const WAITING_MAX: usize = 1024;
/// Share partitions in memory. Idle ones are removed when there are more.
const PARTITIONS_MAX: usize = 100_000;

/// A share group and one of the partitions that it reads.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct SharePartitionKey {
    slot: Slot,
    group_id: Arc<str>,
}

/// The leader of all share partitions of a shard, for one term. Starts from the applied state. Acquisition locks are
/// lost when the term ends.
pub struct SharePartitionLeader {
    shard: Arc<LocalShard>,
    cluster: Cluster,
    defaults: StaticBrokerConfigs,
    term: u64,
    partitions: HashMap<SharePartitionKey, LoadedPartition>,
    /// The earliest lock expiry of each partition.
    lock_deadlines: BTreeSet<(Instant, SharePartitionKey)>,
    waiting: Vec<WaitingRequest>,
    /// Records may have become available since the last retry of the waiting requests.
    must_retry_waiting: bool,
    waiter: ChangeWaiter,
    fetch: Option<LateFetchService>,
    /// Running searches for start offsets, and their partitions.
    searches: JoinSet<start_offset::FoundStart>,
    searched: HashSet<SharePartitionKey>,
    /// Updates for the next entries.
    updates: Vec<(SharePartitionUpdate, ShareUpdateContext)>,
    /// Responses that wait for commits.
    responses: PendingResponses<ShareLeaderResponse, PendingErrorCodes>,
}

#[derive(Default)]
struct LoadedPartition {
    /// `None` while the partition is reset or deleted. No records are delivered then.
    partition: Option<SharePartition>,
    lock_deadline: Option<Instant>,
}

/// An [`ShareOperation::Acquire`] or [`ShareOperation::AwaitRecords`] request that waits for records.
struct WaitingRequest {
    request: ShareLeaderRequest,
    deadline: Instant,
    respond_to: oneshot::Sender<ShareLeaderResponse>,
}

/// The error codes of a response. It is sent when all of them are known.
struct PendingErrorCodes {
    unknown_count: usize,
    codes: Vec<i16>,
}

/// One error code of a response.
#[derive(Debug, Clone, Copy)]
struct PendingCode {
    response_id: u64,
    index: usize,
}

/// The follow-up of an update that is committed or has failed.
pub struct ShareUpdateContext {
    key: SharePartitionKey,
    kind: ShareUpdateKind,
    letters: Vec<DeadRange>,
    pending_code: Option<PendingCode>,
}

enum ShareUpdateKind {
    /// A new start offset. The partition is then loaded again from the applied state.
    Reset,
    /// An acknowledgement, with the id of its transition.
    Transition(u64),
    /// Released records. They are available again without waiting for the commit.
    Release,
    Delete,
}

impl SharePartitionLeader {
    pub fn start(service: &SharePartitionService, shard: &Arc<LocalShard>, term: u64) -> SharePartitionLeader {
        SharePartitionLeader {
            shard: shard.clone(),
            cluster: service.cluster.clone(),
            defaults: service.defaults.clone(),
            term,
            partitions: HashMap::new(),
            lock_deadlines: BTreeSet::new(),
            waiting: Vec::new(),
            must_retry_waiting: false,
            waiter: ChangeWaiter::default(),
            fetch: service.fetch.clone(),
            searches: JoinSet::new(),
            searched: HashSet::new(),
            updates: Vec::new(),
            responses: PendingResponses::default(),
        }
    }

    fn acknowledge(
        &mut self,
        group_id: &Arc<str>,
        member_id: &str,
        partitions: &[(Partition, Vec<AckBatch>)],
        response_id: u64,
    ) {
        let config = self.group_config(group_id);
        let expires_at = Instant::now() + config.lock_duration;
        for (index, (partition, acks)) in partitions.iter().enumerate() {
            let code = PendingCode { response_id, index };
            let transition = self.loaded_partition(group_id, partition).and_then(|(key, loaded)| {
                let transition = loaded.acknowledge(member_id, acks, config.delivery_count_max, expires_at);
                Ok((key, transition.map_err(|_| ErrorCode::InvalidRecordState)?))
            });
            match transition {
                Ok((key, Some(transition))) => {
                    let letters = dead_letters::of_acknowledgements(acks, &transition.ranges);
                    self.queue_ranges(
                        key,
                        transition.ranges,
                        letters,
                        ShareUpdateKind::Transition(transition.id),
                        Some(code),
                    );
                }
                Ok((key, None)) => {
                    self.update_lock_deadline(&key);
                    self.must_retry_waiting = true;
                    self.set_error(code, ErrorCode::None);
                }
                Err(error) => self.set_error(code, error),
            }
        }
    }

    fn release(&mut self, group_id: &Arc<str>, member_id: &str, partitions: &[Partition]) {
        self.cancel_waiting(group_id, member_id);
        let delivery_count_max = self.group_config(group_id).delivery_count_max;
        for partition in partitions {
            let Ok((key, loaded)) = self.loaded_partition(group_id, partition) else { continue };
            let released = loaded.release_member(member_id, delivery_count_max);
            self.queue_released(key, released);
        }
    }

    fn reset_offsets(&mut self, group_id: &Arc<str>, start_offsets: &[(Partition, Offset)], response_id: u64) {
        for (index, (partition, start_offset)) in start_offsets.iter().enumerate() {
            let code = PendingCode { response_id, index };
            let key = self.slot_of(partition).map(|slot| SharePartitionKey { slot, group_id: group_id.clone() });
            match key.and_then(|key| self.admit(&key).map(|()| key)) {
                Ok(key) => self.reset_partition(&key, *start_offset, Some(code)),
                Err(error) => self.set_error(code, error),
            }
        }
    }

    fn delete_offsets(&mut self, group_id: &Arc<str>, slots: Vec<Result<Slot, ErrorCode>>, response_id: u64) {
        for (index, slot) in slots.into_iter().enumerate() {
            let code = PendingCode { response_id, index };
            match slot {
                Ok(slot) => {
                    let key = SharePartitionKey { slot, group_id: group_id.clone() };
                    self.suspend_partition(&key);
                    self.queue_update(key, SharePartitionChange::Delete, ShareUpdateKind::Delete, Some(code));
                }
                Err(error) => self.set_error(code, error),
            }
        }
    }

    /// Starts a response with `count` error codes and returns its id.
    fn start_response(&mut self, count: usize, respond_to: oneshot::Sender<ShareLeaderResponse>) -> u64 {
        if count == 0 {
            let _ = respond_to.send(ShareLeaderResponse::ErrorCodes(Vec::new()));
            return 0;
        }
        self.responses.add(respond_to, PendingErrorCodes { unknown_count: count, codes: vec![0; count] })
    }

    /// Sets one error code of a response, and sends the response if it is complete.
    fn set_error(&mut self, code: PendingCode, error: ErrorCode) {
        let Some(pending) = self.responses.partial_mut(code.response_id) else { return };
        pending.codes[code.index] = error.code();
        pending.unknown_count -= 1;
        if pending.unknown_count == 0 {
            let codes = std::mem::take(&mut pending.codes);
            self.responses.respond(code.response_id, ShareLeaderResponse::ErrorCodes(codes));
        }
    }
}

impl Coordinator for SharePartitionLeader {
    type Request = ShareLeaderCall;
    type Context = Vec<ShareUpdateContext>;
    const NOT_LEADER: ErrorCode = ErrorCode::NotLeaderOrFollower;

    fn handle_request(&mut self, ShareLeaderCall { request, respond_to }: ShareLeaderCall) {
        let group_id: Arc<str> = request.group_id.as_str().into();
        match &request.operation {
            ShareOperation::Acquire { wait_ms, .. } | ShareOperation::AwaitRecords { wait_ms, .. } => {
                // Requests that have waited longer acquire records first.
                if std::mem::take(&mut self.must_retry_waiting) {
                    self.retry_waiting();
                }
                let deadline = Instant::now() + Duration::from_millis(*wait_ms);
                self.serve_or_wait(WaitingRequest { request, deadline, respond_to });
            }
            ShareOperation::Acknowledge { member_id, partitions } => {
                let response_id = self.start_response(partitions.len(), respond_to);
                self.acknowledge(&group_id, member_id, partitions, response_id);
            }
            ShareOperation::Release { member_id, partitions } => {
                self.release(&group_id, member_id, partitions);
                let _ = respond_to.send(ShareLeaderResponse::ErrorCodes(vec![0; partitions.len()]));
            }
            ShareOperation::Describe { partitions } => {
                let offsets = self.describe(&group_id, partitions.as_deref());
                let _ = respond_to.send(ShareLeaderResponse::Offsets(offsets));
            }
            ShareOperation::Lag => drop(respond_to.send(ShareLeaderResponse::Lags(self.lags(&group_id)))),
            ShareOperation::ResetOffsets { start_offsets } => {
                let response_id = self.start_response(start_offsets.len(), respond_to);
                self.reset_offsets(&group_id, start_offsets, response_id);
            }
            ShareOperation::DeleteOffsets { partitions } => {
                let slots: Vec<Result<Slot, ErrorCode>> = match partitions {
                    Some(partitions) => partitions.iter().map(|partition| self.slot_of(partition)).collect(),
                    None => self.slots_of_group(&group_id).into_iter().map(Ok).collect(),
                };
                let response_id = self.start_response(slots.len(), respond_to);
                self.delete_offsets(&group_id, slots, response_id);
            }
        }
    }

    fn complete_proposal(&mut self, contexts: Vec<ShareUpdateContext>, result: ProposalResult) {
        self.must_retry_waiting = true;
        let results = match result {
            Ok(Some(EntryOutcome::PartitionResults(results))) => Ok(results),
            Ok(_) => Err(ErrorCode::UnknownServerError),
            Err(error) => Err(error),
        };
        for (index, ShareUpdateContext { key, kind, letters, pending_code }) in contexts.into_iter().enumerate() {
            let error = match &results {
                Ok(results) => results.get(index).map_or(ErrorCode::UnknownServerError, error_from_result),
                Err(error) => *error,
            };
            // The partition was reset or deleted: its state in memory is obsolete.
            let is_fenced = matches!(error, ErrorCode::FencedStateEpoch | ErrorCode::UnknownTopicOrPartition);
            match kind {
                ShareUpdateKind::Transition(id) if !is_fenced => {
                    let loaded = self.partitions.get_mut(&key).and_then(|loaded| loaded.partition.as_mut());
                    if let Some(partition) = loaded {
                        partition.complete_transition(id, error == ErrorCode::None);
                    }
                    self.update_lock_deadline(&key);
                }
                // Records whose letters were not committed must be delivered again.
                ShareUpdateKind::Release if !is_fenced && (error == ErrorCode::None || letters.is_empty()) => {
                    let loaded = self.partitions.get_mut(&key).and_then(|loaded| loaded.partition.as_mut());
                    if let Some(partition) = loaded.filter(|_| error == ErrorCode::None) {
                        partition.complete_release();
                    }
                }
                ShareUpdateKind::Reset
                | ShareUpdateKind::Delete
                | ShareUpdateKind::Transition(_)
                | ShareUpdateKind::Release => {
                    self.suspend_partition(&key);
                    self.partitions.remove(&key);
                    if error != ErrorCode::None && pending_code.is_none() {
                        self.fail_waiting(&key, error);
                    }
                }
            }
            if let Some(code) = pending_code {
                self.set_error(code, error);
            }
        }
    }

    /// Proposes the queued updates, and retries waiting requests if records have become available.
    fn flush(&mut self, proposals: &mut Proposals<Vec<ShareUpdateContext>>) {
        loop {
            while !self.updates.is_empty() && proposals.in_flight() < ENTRIES_MAX {
                let size = |(update, _): &(SharePartitionUpdate, ShareUpdateContext)| match &update.change {
                    SharePartitionChange::Update { ranges, .. } => ranges.len(),
                    SharePartitionChange::Initialize { .. } | SharePartitionChange::Delete => 0,
                };
                let batch = take_batch(&mut self.updates, UPDATES_MAX, RANGES_MAX, size);
                let (updates, contexts): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
                let entry = SharePartitionEntry { term: self.term, updates };
                if contexts.iter().all(|context| context.letters.is_empty()) {
                    proposals.propose(&ShardEntry::SharePartitions(entry), contexts);
                } else {
                    let letters = contexts.iter().map(|context| context.letters.clone()).collect();
                    proposals.propose(&ShardEntry::AddDeadLetters { entry, letters }, contexts);
                }
            }
            if !std::mem::take(&mut self.must_retry_waiting) {
                return;
            }
            self.retry_waiting();
        }
    }

    fn accepts_requests(&self, _proposals: &Proposals<Vec<ShareUpdateContext>>) -> bool {
        self.updates.len() < QUEUED_MAX
    }

    /// The first lock expiry, or the first deadline of a waiting request.
    fn next_deadline(&self) -> Option<Instant> {
        let next_lock_expiry = self.lock_deadlines.first().map(|(deadline, _)| *deadline);
        let next_timeout = self.waiting.iter().map(|waiting| waiting.deadline).min();
        next_lock_expiry.into_iter().chain(next_timeout).min()
    }

    fn handle_timeouts(&mut self, _proposals: &mut Proposals<Vec<ShareUpdateContext>>) {
        self.release_expired_locks();
        self.must_retry_waiting = true;
    }

    /// Waits for new records, or for a start offset.
    async fn handle_event(&mut self) {
        tokio::select! {
            biased;
            Some(Ok(found)) = self.searches.join_next() => self.start_at(found),
            () = self.waiter.notified() => {}
        }
        self.must_retry_waiting = true;
    }
}

fn error_from_result(result: &Result<(), Rejection>) -> ErrorCode {
    match result {
        Ok(()) => ErrorCode::None,
        Err(Rejection::UnknownPartition) => ErrorCode::UnknownTopicOrPartition,
        Err(_) => ErrorCode::FencedStateEpoch,
    }
}
