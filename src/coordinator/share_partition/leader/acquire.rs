//! Acquiring records, and the requests that wait for some.

use std::sync::Arc;

use milepost_cluster::dynamic_config::ShareDeliveryConfig;
use milepost_cluster::replica::ReaderLocation;
use milepost_shard::PartitionState;
use milepost_types::{Offset, Partition};
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::group::share::GROUP_ID_BYTES_MAX;
use crate::share_partition::leader::{SharePartitionKey, SharePartitionLeader, WAITING_MAX, WaitingRequest};
use crate::share_partition::pointers::select_pointers;
use crate::share_partition::wire::{AcquiredPartition, ShareLeaderRequest, ShareLeaderResponse, ShareOperation};

/// Larger batches are acquired in parts.
const BATCH_RECORDS_MAX: i64 = 20_000;

/// Records of a partition that a group can acquire now.
struct AvailableRecords {
    key: SharePartitionKey,
    ranges: Vec<(Offset, Offset)>,
    state: Arc<PartitionState>,
}

impl SharePartitionLeader {
    /// Responds to the request, or keeps it until there are records or its deadline has passed.
    pub(super) fn serve_or_wait(&mut self, waiting: WaitingRequest) {
        if waiting.respond_to.is_closed() {
            return;
        }
        let now = Instant::now();
        let can_wait = waiting.deadline > now && self.waiting.len() < WAITING_MAX;
        if can_wait {
            let partitions = partitions_of(&waiting.request);
            // Registered before reading the state. Otherwise a record that is appended in between would not end the
            // wait.
            for slot in partitions.iter().filter_map(|partition| self.slot_of(partition).ok()) {
                self.shard.replica().wake_on_change(&[slot], &self.waiter, ReaderLocation::Remote);
            }
        }
        let response = self.serve(&waiting.request, now);
        let is_complete = match &response {
            ShareLeaderResponse::Acquired(all) => {
                all.iter().any(|acquired| acquired.error_code != 0 || !acquired.ranges.is_empty())
            }
            ShareLeaderResponse::Ready(is_ready) => *is_ready,
            ShareLeaderResponse::ErrorCodes(_) | ShareLeaderResponse::Offsets(_) | ShareLeaderResponse::Lags(_) => true,
        };
        if is_complete || !can_wait {
            let _ = waiting.respond_to.send(response);
        } else {
            self.waiting.push(waiting);
        }
    }

    /// Retries all waiting requests, oldest first.
    pub(super) fn retry_waiting(&mut self) {
        for waiting in std::mem::take(&mut self.waiting) {
            self.serve_or_wait(waiting);
        }
    }

    /// Drops the waiting requests of a member that has left.
    pub(super) fn cancel_waiting(&mut self, group_id: &str, left_member_id: &str) {
        let is_cancelled = |request: &ShareLeaderRequest| match &request.operation {
            ShareOperation::Acquire { member_id, .. } => member_id == left_member_id && request.group_id == group_id,
            _ => false,
        };
        self.waiting.retain(|waiting| !is_cancelled(&waiting.request));
    }

    fn serve(&mut self, request: &ShareLeaderRequest, now: Instant) -> ShareLeaderResponse {
        let group_id: Arc<str> = request.group_id.as_str().into();
        let config = self.group_config(&group_id);
        match &request.operation {
            ShareOperation::Acquire { member_id, records_max, bytes_max, partitions, whole_batches, .. } => {
                let member_id: Arc<str> = member_id.as_str().into();
                let mut records_left = u64::from(*records_max);
                let mut bytes_left = *bytes_max;
                let mut all: Vec<AcquiredPartition> = Vec::with_capacity(partitions.len());
                for partition in partitions {
                    let mut acquired = AcquiredPartition::empty(*partition);
                    match self.available_records(&group_id, &config, partition, records_left) {
                        Ok(Some(AvailableRecords { key, ranges, state })) => {
                            let is_first = all.iter().all(|acquired| acquired.ranges.is_empty());
                            let mut selected = select_pointers(&state, &ranges, bytes_left, is_first);
                            bytes_left = bytes_left.saturating_sub(selected.bytes);
                            let loaded = self.partitions.get_mut(&key).and_then(|loaded| loaded.partition.as_mut());
                            let Some(loaded) = loaded else { continue };
                            if *whole_batches
                                && let Some(((_, last), pointer)) =
                                    selected.ranges.last_mut().zip(selected.pointers.last())
                            {
                                acquired.needed_until = Some(*last);
                                let until = pointer.last_offset.min(*last + BATCH_RECORDS_MAX);
                                *last = loaded.available_until(*last, until, config.delivery_count_max);
                            }
                            acquired.ranges = loaded.acquire(&member_id, now + config.lock_duration, &selected.ranges);
                            acquired.set_pointers(selected.pointers, &state, config.read_committed);
                            records_left = records_left.saturating_sub(acquired.record_count());
                            self.update_lock_deadline(&key);
                        }
                        Ok(None) => {}
                        Err(error) => acquired.error_code = error.code(),
                    }
                    all.push(acquired);
                }
                ShareLeaderResponse::Acquired(all)
            }
            ShareOperation::AwaitRecords { partitions, .. } => {
                let mut is_ready = false;
                for partition in partitions {
                    is_ready |= !matches!(self.available_records(&group_id, &config, partition, 1), Ok(None));
                }
                ShareLeaderResponse::Ready(is_ready)
            }
            _ => ShareLeaderResponse::ErrorCodes(Vec::new()),
        }
    }

    /// The records that the group can acquire now, or `None`. If the group has no state in the partition yet, this
    /// initializes it, and there are no records until that is committed.
    fn available_records(
        &mut self,
        group_id: &Arc<str>,
        config: &ShareDeliveryConfig,
        partition: &Partition,
        records_max: u64,
    ) -> Result<Option<AvailableRecords>, ErrorCode> {
        let state = self.shard.replica().read(|state| state.partition(partition).cloned());
        let state = state.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let key = SharePartitionKey { slot: state.slot, group_id: group_id.clone() };
        self.load(&key)?;
        let Some(loaded) = self.partitions.get_mut(&key) else {
            // A fetch needs no membership, so the coordinator of the group may not have checked the id.
            if group_id.len() > GROUP_ID_BYTES_MAX {
                return Err(ErrorCode::InvalidGroupId);
            }
            // Java's `poll()` would throw for the error. The budget logs the refusal.
            if self.admit(&key).is_ok() {
                self.initialize(key, config, &state);
            }
            return Ok(None);
        };
        let Some(loaded) = &mut loaded.partition else { return Ok(None) };
        loaded.update_log_start(state.log_start_offset);
        let limit = if config.read_committed { state.last_stable_offset() } else { state.high_watermark };
        let window_max = config.record_locks_max as u64;
        let waiting =
            self.shard.replica().read(|of| of.share_partitions().dead_letters().range_count(key.slot, group_id));
        if waiting >= config.record_locks_max {
            return Ok(None);
        }
        let ranges = loaded.available_ranges(limit, records_max, window_max, config.delivery_count_max);
        Ok((!ranges.is_empty()).then_some(AvailableRecords { key, ranges, state }))
    }

    /// Responds with an error to the requests that wait for a partition whose initialization has failed. Otherwise each
    /// retry of these requests would try to initialize it again.
    pub(super) fn fail_waiting(&mut self, key: &SharePartitionKey, error: ErrorCode) {
        let partition =
            self.shard.replica().read(|state| state.partition_in_slot(key.slot).map(|partition| partition.id));
        let is_affected = |waiting: &WaitingRequest| {
            waiting.request.group_id == *key.group_id
                && partition.is_some_and(|partition| partitions_of(&waiting.request).contains(&partition))
        };
        for waiting in std::mem::take(&mut self.waiting) {
            if !is_affected(&waiting) {
                self.waiting.push(waiting);
                continue;
            }
            let response = match waiting.request.operation {
                ShareOperation::Acquire { partitions, .. } => {
                    let acquired = partitions.into_iter().map(|requested| {
                        let error_code = if Some(requested) == partition { error.code() } else { 0 };
                        AcquiredPartition { error_code, ..AcquiredPartition::empty(requested) }
                    });
                    ShareLeaderResponse::Acquired(acquired.collect())
                }
                _ => ShareLeaderResponse::Ready(true),
            };
            let _ = waiting.respond_to.send(response);
        }
    }
}

/// The partitions of a request that can wait for records; empty for other requests.
fn partitions_of(request: &ShareLeaderRequest) -> &[Partition] {
    match &request.operation {
        ShareOperation::Acquire { partitions, .. } | ShareOperation::AwaitRecords { partitions, .. } => partitions,
        _ => &[],
    }
}
