//! Share partitions in memory: loaded from the applied state, with updates that go to the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use milepost_cluster::dynamic_config::{ShareDeliveryConfig, dead_letters};
use milepost_cluster::metadata::{Admission, StateKind};
use milepost_shard::Slot;
use milepost_shard::share::{
    DeadRange, DeliveryRange, SharePartitionChange, SharePartitionUpdate, share_partition_bytes,
};
use milepost_types::{Offset, Partition};
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::share_partition::leader::{
    LoadedPartition, PARTITIONS_MAX, PendingCode, SharePartitionKey, SharePartitionLeader, ShareUpdateContext,
    ShareUpdateKind,
};
use crate::share_partition::offsets::no_offset;
use crate::share_partition::partition::SharePartition;
use crate::share_partition::wire::SharePartitionOffset;

impl SharePartitionLeader {
    /// The partition's state in memory, loaded if necessary.
    ///
    /// # Errors
    /// INVALID_RECORD_STATE if the group has no state in the partition, so that no record can be acquired. Otherwise
    /// see [`SharePartitionLeader::load`].
    pub(super) fn loaded_partition(
        &mut self,
        group_id: &Arc<str>,
        partition: &Partition,
    ) -> Result<(SharePartitionKey, &mut SharePartition), ErrorCode> {
        let state = self.shard.replica().read(|state| state.partition(partition).cloned());
        let state = state.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let key = SharePartitionKey { slot: state.slot, group_id: group_id.clone() };
        self.load(&key)?;
        let loaded = self.partitions.get_mut(&key).and_then(|loaded| loaded.partition.as_mut());
        let loaded = loaded.ok_or(ErrorCode::InvalidRecordState)?;
        loaded.update_log_start(state.log_start_offset);
        Ok((key, loaded))
    }

    /// Loads the partition from the applied state, if the group has any there.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS if there are too many partitions that are not idle. Retriable.
    pub(super) fn load(&mut self, key: &SharePartitionKey) -> Result<(), ErrorCode> {
        if self.partitions.contains_key(key) {
            return Ok(());
        }
        if self.partitions.len() >= PARTITIONS_MAX {
            self.partitions.retain(|_, loaded| loaded.partition.as_ref().is_none_or(|partition| !partition.is_idle()));
            if self.partitions.len() >= PARTITIONS_MAX {
                return Err(ErrorCode::CoordinatorLoadInProgress);
            }
        }
        let replica = self.shard.replica();
        let partition =
            replica.read(|state| state.share_partitions().get(key.slot, &key.group_id).map(SharePartition::load));
        if partition.is_some() {
            self.partitions.insert(key.clone(), LoadedPartition { partition, lock_deadline: None });
        }
        Ok(())
    }

    /// Call before a group may get its first state in a partition.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE if there is no memory for it.
    pub(super) fn admit(&self, key: &SharePartitionKey) -> Result<(), ErrorCode> {
        let exists = self.shard.replica().read(|state| state.share_partitions().get(key.slot, &key.group_id).is_some());
        let bytes = if exists { 0 } else { share_partition_bytes(&key.group_id) };
        let admitted = self.cluster.state_budget().admit(StateKind::SharePartitions, bytes, Admission::New);
        admitted.map_err(|_| ErrorCode::CoordinatorNotAvailable)
    }

    /// Restarts delivery at an offset. Suspends the partition until the reset is committed.
    pub(super) fn reset_partition(
        &mut self,
        key: &SharePartitionKey,
        start_offset: Offset,
        pending_code: Option<PendingCode>,
    ) {
        self.suspend_partition(key);
        let state_epoch = self.shard.replica().read(|state| {
            state.share_partitions().get(key.slot, &key.group_id).map_or(0, |committed| committed.state_epoch)
        });
        let change = SharePartitionChange::Initialize { state_epoch: state_epoch + 1, start_offset };
        self.queue_update(key.clone(), change, ShareUpdateKind::Reset, pending_code);
    }

    /// Delivers no records until the pending reset or deletion is committed.
    pub(super) fn suspend_partition(&mut self, key: &SharePartitionKey) {
        let previous = self.partitions.insert(key.clone(), LoadedPartition::default());
        if let Some(deadline) = previous.and_then(|loaded| loaded.lock_deadline) {
            self.lock_deadlines.remove(&(deadline, key.clone()));
        }
    }

    pub(super) fn release_expired_locks(&mut self) {
        let now = Instant::now();
        while let Some((deadline, key)) = self.lock_deadlines.pop_first() {
            if deadline > now {
                self.lock_deadlines.insert((deadline, key));
                return;
            }
            let delivery_count_max = self.group_config(&key.group_id).delivery_count_max;
            let Some(loaded) = self.partitions.get_mut(&key) else { continue };
            loaded.lock_deadline = None;
            let Some(partition) = &mut loaded.partition else { continue };
            let released = partition.release_expired_locks(now, delivery_count_max);
            self.queue_released(key, released);
        }
    }

    /// Queues the new state of released records.
    pub(super) fn queue_released(&mut self, key: SharePartitionKey, released: Vec<DeliveryRange>) {
        self.must_retry_waiting = true;
        if released.is_empty() {
            self.update_lock_deadline(&key);
        } else {
            let given_up = released.iter().filter(|records| records.is_terminal);
            let letters = given_up.map(|&records| DeadRange { records, is_rejected: false }).collect();
            self.queue_ranges(key, released, letters, ShareUpdateKind::Release, None);
        }
    }

    /// Queues the new state of some records of a partition.
    pub(super) fn queue_ranges(
        &mut self,
        key: SharePartitionKey,
        ranges: Vec<DeliveryRange>,
        letters: Vec<DeadRange>,
        kind: ShareUpdateKind,
        pending_code: Option<PendingCode>,
    ) {
        self.update_lock_deadline(&key);
        if let Some(partition) = self.partitions.get(&key).and_then(|loaded| loaded.partition.as_ref()) {
            let has_letters = dead_letters::are_enabled(&key.group_id, &self.cluster.view());
            let change = SharePartitionChange::Update {
                state_epoch: partition.state_epoch,
                // That in memory may have passed records whose letters are not committed. The shard advances its own.
                start_offset: if has_letters { Offset(0) } else { partition.start_offset() },
                ranges,
            };
            self.queue_update(key, change, kind, pending_code);
            if let Some((_, context)) = self.updates.last_mut().filter(|_| has_letters) {
                context.letters = letters;
            }
        }
    }

    pub(super) fn queue_update(
        &mut self,
        key: SharePartitionKey,
        change: SharePartitionChange,
        kind: ShareUpdateKind,
        pending_code: Option<PendingCode>,
    ) {
        let update = SharePartitionUpdate { slot: key.slot, group_id: key.group_id.to_string(), change };
        self.updates.push((update, ShareUpdateContext { key, kind, letters: Vec::new(), pending_code }));
    }

    pub(super) fn update_lock_deadline(&mut self, key: &SharePartitionKey) {
        let Some(loaded) = self.partitions.get_mut(key) else { return };
        let deadline = loaded.partition.as_ref().and_then(SharePartition::next_lock_expiry);
        if deadline != loaded.lock_deadline {
            if let Some(previous) = loaded.lock_deadline {
                self.lock_deadlines.remove(&(previous, key.clone()));
            }
            self.lock_deadlines.extend(deadline.map(|deadline| (deadline, key.clone())));
            loaded.lock_deadline = deadline;
        }
    }

    /// The start offsets of these partitions, or of all that the group has state for.
    pub(super) fn describe(&self, group_id: &str, partitions: Option<&[Partition]>) -> Vec<SharePartitionOffset> {
        let term = self.term;
        self.shard.replica().read(|state| {
            let describe_partition = |partition: Partition| {
                let none = no_offset(partition);
                let Some(found) = state.partition(&partition) else {
                    return SharePartitionOffset { error_code: ErrorCode::UnknownTopicOrPartition.code(), ..none };
                };
                match state.share_partitions().get(found.slot, group_id) {
                    Some(committed) => SharePartitionOffset {
                        start_offset: committed.start_offset,
                        leader_epoch: found.leader_epoch(term),
                        ..none
                    },
                    None => none,
                }
            };
            match partitions {
                Some(partitions) => partitions.iter().copied().map(describe_partition).collect(),
                None => {
                    let slots = state.share_partitions().of_group(group_id);
                    let partitions = slots.filter_map(|(slot, _)| state.partition_in_slot(slot));
                    partitions.map(|partition| describe_partition(partition.id)).collect()
                }
            }
        })
    }

    pub(super) fn lags(&self, group_id: &str) -> Vec<(Partition, i64)> {
        self.shard.replica().read(|state| {
            let lags = state.share_partitions().of_group(group_id).filter_map(|(slot, delivery)| {
                let partition = state.partition_in_slot(slot)?;
                Some((partition.id, delivery.lag(partition.high_watermark).max(0)))
            });
            lags.collect()
        })
    }

    /// The slots in which the group has state, including uncommitted state.
    pub(super) fn slots_of_group(&self, group_id: &str) -> BTreeSet<Slot> {
        let loaded = self.partitions.keys().filter(|key| *key.group_id == *group_id).map(|key| key.slot);
        let mut slots: BTreeSet<Slot> = loaded.collect();
        self.shard.replica().read(|state| {
            slots.extend(state.share_partitions().of_group(group_id).map(|(slot, _)| slot));
        });
        slots
    }

    pub(super) fn slot_of(&self, partition: &Partition) -> Result<Slot, ErrorCode> {
        let slot = self.shard.replica().read(|state| state.partition(partition).map(|partition| partition.slot));
        slot.ok_or(ErrorCode::UnknownTopicOrPartition)
    }

    pub(super) fn group_config(&self, group_id: &str) -> ShareDeliveryConfig {
        let view = self.cluster.view();
        ShareDeliveryConfig::of(group_id, &view, self.defaults.resolver(&view, self.cluster.broker_id()))
    }
}
