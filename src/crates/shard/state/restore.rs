//! Turns an archived state of a shard into its first state after a restore.
//!
//! ```text
//! | archived records | gap                                 | markers of open transactions | tail |
//!                      ▲ offsets that the lost cluster may have assigned
//! ```

use std::collections::{BTreeMap, BTreeSet};

use milepost_types::{BrokerEpoch, BrokerId, ByteRange, LeaderEpoch, ObjectId, Offset, Partition, Producer, Timestamp};

use super::ShardState;
use crate::{BatchMetadata, BrokerFence, CreatePartitions, WriteTxnMarkers};

/// A stored batch that has no offset in the archive.
#[derive(Debug, Clone, Copy)]
pub struct TailBatch {
    pub object: ObjectId,
    pub start: u64,
    pub metadata: BatchMetadata,
    pub crc: u32,
    pub is_transactional: bool,
    /// Of its object. `None` below format level 5.
    pub stamp: Option<u64>,
}

/// Stored batches without records, which take this many offsets.
#[derive(Debug, Clone, Copy)]
pub struct OffsetGap {
    pub object: ObjectId,
    pub range: ByteRange,
    pub offsets: i64,
}

/// A partition as the cluster metadata describes it.
#[derive(Debug, Clone, Copy)]
pub struct RestoredPartition {
    pub log_append_time: bool,
    pub timestamp_type_revision: u64,
}

pub struct ShardRestore<'a> {
    pub time: Timestamp,
    pub epoch_base: LeaderEpoch,
    /// Above the epochs of all existing objects.
    pub broker_epoch: BrokerEpoch,
    /// Producer ids and numbers of the transactions to commit. All other open ones are aborted.
    pub commits: &'a BTreeSet<(i64, u64)>,
    /// Nothing that was acknowledged is missing. Otherwise producers are removed, because their next sequences are unknown.
    pub is_exact: bool,
    /// These are not exact in any case, because journals may have had further records.
    pub uncertain: BTreeSet<Partition>,
    /// Replacements for the pointers with these base offsets, whose segments are lost.
    pub lost: BTreeMap<Partition, BTreeMap<Offset, OffsetGap>>,
    pub gaps: BTreeMap<Partition, OffsetGap>,
    /// In the order in which their objects were sealed.
    pub tails: BTreeMap<Partition, Vec<TailBatch>>,
}

impl ShardRestore<'_> {
    pub(crate) fn marker(&self, producer: Producer, txn_no: u64, epoch: Option<LeaderEpoch>) -> WriteTxnMarkers {
        let commit = self.commits.contains(&(producer.id, txn_no));
        let coordinator_epoch = epoch.unwrap_or_default();
        WriteTxnMarkers { append_time: self.time, producer, txn_no, commit, coordinator_epoch, targets: Vec::new() }
    }
}

impl ShardState {
    /// Whether a later entry may have appended this write-ahead object.
    pub fn may_append(&self, object: ObjectId) -> bool {
        self.fences.get(&object.broker).is_none_or(|settled| (object.epoch, object.sequence) >= *settled)
            && self
                .last_position(object.broker, object.epoch, object.stream())
                .is_some_and(|last| object.position() > last)
    }

    /// Producer ids and numbers of the open transactions, with repetitions.
    pub fn open_transactions(&self) -> impl Iterator<Item = (i64, u64)> {
        let producers = self.partitions().flat_map(|partition| partition.producers());
        let of_groups = self.groups.open_transactions().map(|(_, producer, txn_no, _)| (producer.id, txn_no));
        producers.filter_map(|(id, state)| Some((*id, state.open_transaction?.number))).chain(of_groups)
    }

    /// Leaves exactly these partitions. The root shard and this one are archived at different moments.
    pub fn set_partitions(&mut self, partitions: &BTreeMap<Partition, RestoredPartition>) {
        let others = self.partitions().filter(|partition| !partitions.contains_key(&partition.id));
        for slot in others.map(|partition| partition.slot).collect::<Vec<_>>() {
            self.partitions.remove(&slot);
            self.groups.remove_slot(slot);
            self.transactions.remove_slot(slot);
            self.share_partitions.remove_slot(slot);
        }
        self.rebuild_slots();
        let missing: Vec<&Partition> = partitions.keys().filter(|id| self.partition(id).is_none()).collect();
        for ids in missing.chunk_by(|a, b| a.topic == b.topic) {
            let partitions = ids.iter().map(|id| id.index).collect();
            self.create_partitions(&CreatePartitions { topic: ids[0].topic, partitions, ..Default::default() });
        }
        for (id, restored) in partitions {
            let partition = self.slots.get(id).and_then(|slot| self.partition_mut(slot)).expect("created above");
            partition.log_append_time = restored.log_append_time;
            partition.timestamp_type_revision = restored.timestamp_type_revision;
        }
    }

    /// Returns the number of appended records for each partition that has any.
    pub fn restore(&mut self, restore: &ShardRestore<'_>, new_producer_id: impl FnMut() -> i64) -> Vec<u64> {
        let mut appended = Vec::new();
        // The indexes of the root shard begin again.
        let stamp_fence = std::mem::take(&mut self.stamp_fence);
        for slot in self.partitions.keys().copied().collect::<Vec<_>>() {
            let partition = self.partition_mut(slot).expect("listed above");
            appended.extend(Some(partition.restore(restore, stamp_fence)).filter(|records| *records > 0));
        }
        for (slot, producer, txn_no, epoch) in self.groups.open_transactions().collect::<Vec<_>>() {
            let marker = restore.marker(producer, txn_no, epoch);
            self.groups.end_transaction(slot, &marker).expect("the marker has the epochs of the state");
        }
        self.groups.remove_members();
        self.groups.restore_streams_and_records(restore.time);
        self.transactions.replace_producers(self.groups.clock_ms(), restore.commits, new_producer_id);
        self.rejects_new_producers = false;

        let mut brokers: BTreeSet<BrokerId> = self.fences.keys().chain(self.chains.keys()).copied().collect();
        brokers.extend(restore.tails.values().flatten().map(|batch| batch.object.broker));
        brokers.extend(
            restore.gaps.values().chain(restore.lost.values().flat_map(BTreeMap::values)).map(|gap| gap.object.broker),
        );
        let settle = |broker| BrokerFence { broker, epoch: restore.broker_epoch, sequence: 0 };
        self.fence_brokers(&brokers.into_iter().map(settle).collect::<Vec<_>>());
        appended
    }
}
