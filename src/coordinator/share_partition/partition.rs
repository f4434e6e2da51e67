use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use milepost_shard::share::{DeliveryRange, SharePartitionState};
use milepost_types::Offset;
use tokio::time::Instant;

use crate::share_partition::wire::{AckBatch, AckType, AcquiredRange};

/// The delivery state of one partition for one share group, in the memory of the partition's leader (Kafka:
/// `SharePartition`). Uses no clock and no I/O.
///
/// ```text
///            start_offset ───────── ranges, without gaps ───────── end_offset
///   terminal   │  acquired │ available │ committing │ acquired │ ... │  not delivered yet
/// ```
#[derive(Debug, Default)]
pub(super) struct SharePartition {
    /// See [`SharePartitionState::state_epoch`].
    pub state_epoch: u64,
    start_offset: Offset,
    end_offset: Offset,
    /// By first offset.
    ranges: BTreeMap<Offset, RecordRange>,
    /// The (first, last) offsets of acknowledgements that are not committed yet, by transition id.
    uncommitted: HashMap<u64, Vec<(Offset, Offset)>>,
    next_transition_id: u64,
    /// Number of releases whose new state is not committed.
    uncommitted_releases: usize,
}

#[derive(Debug, Clone)]
struct RecordRange {
    last_offset: Offset,
    /// Includes the current delivery.
    delivery_count: u16,
    /// Number of records in the first delivery. This range may be a part of them.
    initial_size: u64,
    state: RecordState,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum RecordState {
    Available,
    Acquired(AcquisitionLock),
    /// Acknowledged, but the new state is not committed yet.
    Committing {
        lock: AcquisitionLock,
        transition_id: u64,
        is_terminal: bool,
    },
    /// Acknowledged or archived: never delivered again.
    Terminal,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct AcquisitionLock {
    member_id: Arc<str>,
    expires_at: Instant,
}

/// A change of state that must be committed to the log. [`SharePartition::complete_transition`] finishes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StateTransition {
    pub id: u64,
    pub ranges: Vec<DeliveryRange>,
}

/// The member has not acquired all of the acknowledged records (Kafka: INVALID_RECORD_STATE).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NotAcquired;

impl SharePartition {
    /// Loads the committed state. Records that were acquired from a former leader are available again.
    pub fn load(committed: &SharePartitionState) -> SharePartition {
        let mut ranges = BTreeMap::new();
        let mut end_offset = committed.start_offset;
        for range in &committed.ranges {
            if range.first_offset > end_offset {
                let last_offset = range.first_offset - 1;
                let initial_size = record_count(end_offset, last_offset);
                let undelivered =
                    RecordRange { last_offset, delivery_count: 0, initial_size, state: RecordState::Available };
                ranges.insert(end_offset, undelivered);
            }
            let loaded = RecordRange {
                last_offset: range.last_offset,
                delivery_count: range.delivery_count,
                initial_size: record_count(range.first_offset, range.last_offset),
                state: if range.is_terminal { RecordState::Terminal } else { RecordState::Available },
            };
            ranges.insert(range.first_offset, loaded);
            end_offset = range.last_offset + 1;
        }
        SharePartition {
            state_epoch: committed.state_epoch,
            start_offset: committed.start_offset,
            end_offset,
            ranges,
            ..SharePartition::default()
        }
    }

    pub fn start_offset(&self) -> Offset {
        self.start_offset
    }

    /// Returns the (first, last) offsets of up to `records_max` available records below `limit`, oldest first. All of
    /// them are less than `window_max` records after the start offset, which limits the number of ranges while a record
    /// stays unacknowledged.
    ///
    /// Records that have reached half of the allowed deliveries are suspect: one of them may crash its consumers. They
    /// are returned separately from other records, in parts that become smaller with each delivery. For the last
    /// delivery they are returned one by one. So a bad record affects few others (Kafka:
    /// `shouldThrottleRecordsDelivery`).
    pub fn available_ranges(
        &self,
        limit: Offset,
        records_max: u64,
        window_max: u64,
        delivery_count_max: u16,
    ) -> Vec<(Offset, Offset)> {
        let throttled_from = throttled_from(delivery_count_max);
        let mut is_throttled = false;
        let mut records_left = records_max;
        let mut available: Vec<(Offset, Offset)> = Vec::new();
        let undelivered_end = limit.min(Offset(self.start_offset.0.saturating_add(window_max as i64)));
        let delivered = self.ranges.iter().filter(|(_, range)| range.state == RecordState::Available);
        // First offset, last offset, delivery count, initial size.
        let delivered = delivered
            .map(|(first, range)| (*first, range.last_offset.min(limit - 1), range.delivery_count, range.initial_size));
        let undelivered = (self.end_offset, undelivered_end - 1, 0, 0);
        for (first, last, delivery_count, initial_size) in delivered.chain([undelivered]) {
            if records_left == 0 {
                break;
            }
            if first > last {
                continue;
            }
            let is_suspect = delivery_count >= throttled_from;
            let is_last_delivery = delivery_count.saturating_add(1) >= delivery_count_max;
            if let Some((_, previous_last)) = available.last() {
                let can_join = if is_throttled {
                    is_suspect && !is_last_delivery && *previous_last + 1 == first
                } else {
                    !is_suspect
                };
                if !can_join {
                    break;
                }
            } else if is_suspect {
                is_throttled = true;
                let halvings = u32::from(delivery_count - throttled_from) + 1;
                let part = initial_size.checked_shr(halvings).unwrap_or(0).max(1);
                records_left = records_left.min(if is_last_delivery { 1 } else { part });
            }
            let last = last.min(Offset(first.0.saturating_add(records_left.min(i64::MAX as u64) as i64 - 1)));
            records_left -= (last - first + 1) as u64;
            match available.last_mut().filter(|previous| previous.1 + 1 == first) {
                Some(previous) => previous.1 = last,
                None => available.push((first, last)),
            }
        }
        available
    }

    /// The last offset up to `until` such that all records from `offset` on are available, and none is suspect. At least
    /// `offset`.
    pub fn available_until(&self, offset: Offset, until: Offset, delivery_count_max: u16) -> Offset {
        let from = self.ranges.range(..=offset).next_back().map_or(offset, |(first, _)| *first);
        let mut ranges = self.ranges.range(from..=until).filter(|(_, range)| range.last_offset >= offset);
        let is_free = |of: &RecordRange| {
            of.state == RecordState::Available && of.delivery_count < throttled_from(delivery_count_max)
        };
        ranges.find(|(_, range)| !is_free(range)).map_or(until, |(first, _)| offset.max(*first - 1))
    }

    /// Records at the end that were returned without a delivery count against the window again.
    fn forget_undelivered(&mut self) {
        let is_undelivered = |range: &RecordRange| range.state == RecordState::Available && range.delivery_count == 0;
        while let Some(last) = self.ranges.last_entry().filter(|last| is_undelivered(last.get())) {
            self.end_offset = last.remove_entry().0;
            if let Some((first, range)) = self.ranges.iter_mut().next_back().filter(|(_, of)| of.delivery_count == 1) {
                range.initial_size = record_count(*first, range.last_offset);
            }
        }
    }

    /// Acquires records for a member. `ranges` are those of [`SharePartition::available_ranges`], or a prefix of them.
    pub fn acquire(
        &mut self,
        member_id: &Arc<str>,
        expires_at: Instant,
        ranges: &[(Offset, Offset)],
    ) -> Vec<AcquiredRange> {
        let mut acquired: Vec<AcquiredRange> = Vec::new();
        for (first, last) in ranges.iter().copied() {
            if last >= self.end_offset {
                let undelivered = RecordRange {
                    last_offset: last,
                    delivery_count: 0,
                    initial_size: record_count(self.end_offset, last),
                    state: RecordState::Available,
                };
                self.ranges.insert(self.end_offset, undelivered);
                self.end_offset = last + 1;
            }
            let available = self.split_ranges(first, last).filter(|(_, range)| range.state == RecordState::Available);
            for (first_offset, range) in available {
                range.delivery_count = range.delivery_count.saturating_add(1);
                range.state = RecordState::Acquired(AcquisitionLock { member_id: member_id.clone(), expires_at });
                let RecordRange { last_offset, delivery_count, .. } = *range;
                let range = AcquiredRange { first_offset, last_offset, delivery_count };
                AcquiredRange::push_merged(&mut acquired, range);
            }
        }
        acquired
    }

    /// Applies all acknowledgements or none, as in Kafka. Offsets below the start offset are ignored. Released records
    /// are archived after `delivery_count_max` deliveries. Renewed locks expire at `expires_at`. Returns `None` if
    /// nothing has to be committed.
    ///
    /// # Errors
    /// The member has not acquired all of the records.
    pub fn acknowledge(
        &mut self,
        member_id: &str,
        acks: &[AckBatch],
        delivery_count_max: u16,
        expires_at: Instant,
    ) -> Result<Option<StateTransition>, NotAcquired> {
        let is_acquired =
            |ack: &AckBatch| self.is_acquired(member_id, ack.first_offset.max(self.start_offset), ack.last_offset);
        if !acks.iter().filter(|ack| ack.types != [AckType::OffsetGap]).all(is_acquired) {
            return Err(NotAcquired);
        }
        let transition_id = self.next_transition_id;
        let mut changed: Vec<DeliveryRange> = Vec::new();
        for (first, last, ack_type) in acks.iter().flat_map(AckBatch::by_type) {
            // After a reset of the offsets, there may be undelivered records before the gap.
            if ack_type == AckType::OffsetGap && first <= self.end_offset {
                self.acquire(&Arc::from(member_id), expires_at, &[(first, last)]);
            }
            for (first_offset, range) in self.split_ranges(first, last) {
                let RecordState::Acquired(lock) = &mut range.state else { continue };
                let is_terminal = match ack_type {
                    AckType::Renew => {
                        lock.expires_at = expires_at;
                        continue;
                    }
                    AckType::NotDelivered => {
                        range.delivery_count = range.delivery_count.saturating_sub(1);
                        range.state = RecordState::Available;
                        continue;
                    }
                    AckType::Release => range.delivery_count >= delivery_count_max,
                    AckType::OffsetGap if &*lock.member_id != member_id => continue,
                    AckType::Accept | AckType::Reject | AckType::Gap | AckType::OffsetGap => true,
                };
                range.state = RecordState::Committing { lock: lock.clone(), transition_id, is_terminal };
                let RecordRange { last_offset, delivery_count, .. } = *range;
                push_merged(&mut changed, DeliveryRange { first_offset, last_offset, delivery_count, is_terminal });
            }
        }
        self.forget_undelivered();
        if changed.is_empty() {
            return Ok(None);
        }
        self.next_transition_id += 1;
        let offsets = changed.iter().map(|range| (range.first_offset, range.last_offset)).collect();
        self.uncommitted.insert(transition_id, offsets);
        Ok(Some(StateTransition { id: transition_id, ranges: changed }))
    }

    /// Finishes a transition. If it was not committed, the member still has the records acquired.
    pub fn complete_transition(&mut self, id: u64, is_committed: bool) {
        for (first, last) in self.uncommitted.remove(&id).unwrap_or_default() {
            for (_, range) in self.split_ranges(first, last) {
                let RecordState::Committing { lock, transition_id, is_terminal } = &range.state else { continue };
                if *transition_id == id {
                    range.state = if !is_committed {
                        RecordState::Acquired(lock.clone())
                    } else if *is_terminal {
                        RecordState::Terminal
                    } else {
                        RecordState::Available
                    };
                }
            }
        }
        self.advance_start();
    }

    /// Releases records with an expired acquisition lock and returns their new state. If there is any, the caller
    /// commits it and then calls [`SharePartition::complete_release`]. The records are available before that, even if
    /// the commit fails (Kafka: `releaseAcquisitionLockOnTimeout`).
    pub fn release_expired_locks(&mut self, now: Instant, delivery_count_max: u16) -> Vec<DeliveryRange> {
        self.release_where(delivery_count_max, |lock| lock.expires_at <= now)
    }

    /// Releases all records of a member that has left. See [`SharePartition::release_expired_locks`].
    pub fn release_member(&mut self, member_id: &str, delivery_count_max: u16) -> Vec<DeliveryRange> {
        self.release_where(delivery_count_max, |lock| &*lock.member_id == member_id)
    }

    fn release_where(
        &mut self,
        delivery_count_max: u16,
        is_released: impl Fn(&AcquisitionLock) -> bool,
    ) -> Vec<DeliveryRange> {
        let mut released = Vec::new();
        for (first_offset, range) in &mut self.ranges {
            if let RecordState::Acquired(lock) = &range.state
                && is_released(lock)
            {
                let is_terminal = range.delivery_count >= delivery_count_max;
                range.state = if is_terminal { RecordState::Terminal } else { RecordState::Available };
                let released_range = DeliveryRange {
                    first_offset: *first_offset,
                    last_offset: range.last_offset,
                    delivery_count: range.delivery_count,
                    is_terminal,
                };
                push_merged(&mut released, released_range);
            }
        }
        self.advance_start();
        if !released.is_empty() {
            self.uncommitted_releases += 1;
        }
        released
    }

    /// Call when the new state of released records is committed. If the commit fails, the partition never becomes idle.
    pub fn complete_release(&mut self) {
        // The partition may have been loaded again since the release.
        self.uncommitted_releases = self.uncommitted_releases.saturating_sub(1);
    }

    pub fn next_lock_expiry(&self) -> Option<Instant> {
        let expiries = self.ranges.values().filter_map(|range| match &range.state {
            RecordState::Acquired(lock) => Some(lock.expires_at),
            RecordState::Available | RecordState::Committing { .. } | RecordState::Terminal => None,
        });
        expiries.min()
    }

    /// Returns whether the state in memory is the same as the committed state, so that it can be removed and loaded
    /// again.
    pub fn is_idle(&self) -> bool {
        self.uncommitted.is_empty() && self.uncommitted_releases == 0 && self.next_lock_expiry().is_none()
    }

    /// Sets the partition's log start offset. Records below it are removed, even if a member has acquired them.
    pub fn update_log_start(&mut self, log_start_offset: Offset) {
        if log_start_offset <= self.start_offset {
            return;
        }
        self.split_at(log_start_offset);
        self.ranges = self.ranges.split_off(&log_start_offset);
        self.start_offset = log_start_offset;
        self.end_offset = self.end_offset.max(log_start_offset);
        self.advance_start();
    }

    fn advance_start(&mut self) {
        while let Some(first) = self.ranges.first_entry().filter(|first| first.get().state == RecordState::Terminal) {
            self.start_offset = first.remove().last_offset + 1;
        }
    }

    fn is_acquired(&self, member_id: &str, first: Offset, last: Offset) -> bool {
        if first > last {
            return true;
        }
        let from = self.ranges.range(..=first).next_back().map_or(first, |(from, _)| *from);
        let is_acquired =
            |range: &RecordRange| matches!(&range.state, RecordState::Acquired(lock) if &*lock.member_id == member_id);
        let is_in_bounds = first >= self.start_offset && last < self.end_offset;
        is_in_bounds && self.ranges.range(from..=last).all(|(_, range)| is_acquired(range))
    }

    /// The ranges from `first` to `last`. Ranges that extend beyond these offsets are split.
    fn split_ranges(&mut self, first: Offset, last: Offset) -> impl Iterator<Item = (Offset, &mut RecordRange)> {
        self.split_at(first);
        self.split_at(last + 1);
        let last = last.max(first);
        self.ranges.range_mut(first..=last).map(|(first, range)| (*first, range))
    }

    /// Splits the range that contains this offset, so that a range begins there.
    fn split_at(&mut self, offset: Offset) {
        let range = self.ranges.range_mut(..offset).next_back().filter(|(_, range)| range.last_offset >= offset);
        if let Some((_, range)) = range {
            let rest = range.clone();
            range.last_offset = offset - 1;
            self.ranges.insert(offset, rest);
        }
    }
}

fn throttled_from(delivery_count_max: u16) -> u16 {
    delivery_count_max.div_ceil(2).max(2)
}

fn record_count(first: Offset, last: Offset) -> u64 {
    (last - first + 1).try_into().unwrap_or(0)
}

/// Appends a range, or extends the last one if they are adjacent and have the same state.
fn push_merged(ranges: &mut Vec<DeliveryRange>, range: DeliveryRange) {
    let is_adjacent = |previous: &&mut DeliveryRange| {
        previous.last_offset + 1 == range.first_offset
            && previous.is_terminal == range.is_terminal
            && previous.delivery_count == range.delivery_count
    };
    match ranges.last_mut().filter(is_adjacent) {
        Some(previous) => previous.last_offset = range.last_offset,
        None => ranges.push(range),
    }
}
