//! Offsets that were committed in transactions that have not ended yet.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::commit_result::Rejection;
use crate::group::{CommittedOffset, PartitionOffsets};
use crate::memory::{HeapBytes, ShardMemory, shared_entry_bytes};
use crate::producer::ProducerMemory;
use crate::txn_markers::{EndedTransactions, WriteTxnMarkers};
use milepost_types::{LeaderEpoch, Partition, Producer, Timestamp, TopicId, arc_map};

const PRODUCER_BYTES: usize = shared_entry_bytes::<i64, PendingTransaction>();

/// The pending offsets of one slot, by producer id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingOffsets {
    #[serde(with = "arc_map")]
    producers: OrdMap<i64, Arc<PendingTransaction>>,
}

/// A group id, and a partition for which the group has an offset.
type GroupPartition = (String, Partition);

/// The transactions of one producer that commit offsets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PendingTransaction {
    /// The latest epoch of the producer.
    epoch: i16,
    /// Number of the open transaction.
    open: Option<u64>,
    ended_transactions: EndedTransactions,
    /// Append time of the last marker.
    last_timestamp: Timestamp,
    offsets: Vec<(GroupPartition, CommittedOffset)>,
}

impl PendingTransaction {
    fn is_idle(&self, before: Timestamp) -> bool {
        self.open.is_none() && self.last_timestamp < before
    }
}

impl PendingOffsets {
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    /// The partitions for which the group has a pending offset.
    pub fn partitions(&self, group_id: &str) -> impl Iterator<Item = &Partition> {
        let offsets = self.producers.values().flat_map(|state| &state.offsets);
        offsets.filter(move |((id, _), _)| id == group_id).map(|((_, partition), _)| partition)
    }

    /// The partitions for which each of these groups has a pending offset. Scans the pending offsets only once.
    pub fn of_groups<'a>(&self, group_ids: impl Iterator<Item = &'a str>) -> HashMap<&'a str, HashSet<Partition>> {
        let mut groups: HashMap<&str, HashSet<Partition>> = group_ids.map(|id| (id, HashSet::new())).collect();
        for ((id, partition), _) in self.producers.values().flat_map(|state| &state.offsets) {
            if let Some(partitions) = groups.get_mut(id.as_str()) {
                partitions.insert(*partition);
            }
        }
        groups
    }

    /// # Errors
    /// The transaction has ended, another one is open, or the producer epoch is stale.
    pub fn add(
        &mut self,
        producer: Producer,
        txn_no: u64,
        group_id: &str,
        offsets: PartitionOffsets,
    ) -> Result<(), Rejection> {
        let state = self.producers.get(&producer.id);
        if state.is_some_and(|state| producer.epoch < state.epoch) {
            return Err(Rejection::StaleProducerEpoch);
        }
        let last_ended = state.map_or(0, |state| state.ended_transactions.last_ended);
        let open = state.and_then(|state| state.open).unwrap_or(txn_no);
        if txn_no <= last_ended || txn_no != open {
            return Err(Rejection::InvalidTxnState);
        }
        let state = Arc::make_mut(self.producers.entry(producer.id).or_default());
        state.epoch = producer.epoch;
        state.open = Some(txn_no);
        state.ended_transactions.last_ended = txn_no - 1;
        // A request may contain a partition several times; the last offset counts. This code delays all other entries
        // of the shard, so it scans the pending offsets only once, not for each partition.
        let mut partitions = HashSet::with_capacity(offsets.len());
        let mut added: Vec<_> = offsets.into_iter().rev().filter(|(at, _)| partitions.insert(*at)).collect();
        added.reverse();
        state.offsets.retain(|((id, partition), _)| id != group_id || !partitions.contains(partition));
        state.offsets.extend(added.into_iter().map(|(at, committed)| ((group_id.to_owned(), at), committed)));
        Ok(())
    }

    /// Ends the transaction and returns the offsets that are committed by it.
    ///
    /// # Errors
    /// See [`EndedTransactions::check_marker`].
    pub fn end(&mut self, marker: &WriteTxnMarkers) -> Result<Vec<(GroupPartition, CommittedOffset)>, Rejection> {
        let state = self.producers.get(&marker.producer.id);
        let check = |state: &Arc<PendingTransaction>| state.ended_transactions.check_marker(Some(state.epoch), marker);
        let ends_transaction = state.map_or(Ok(true), check)?;
        if !ends_transaction {
            return Ok(Vec::new());
        }
        let state = Arc::make_mut(self.producers.entry(marker.producer.id).or_default());
        let open = state.open.take();
        state.ended_transactions.record_marker(marker, open);
        state.epoch = marker.producer.epoch;
        state.last_timestamp = state.last_timestamp.max(marker.append_time);
        let offsets = std::mem::take(&mut state.offsets);
        Ok(if marker.commit { offsets } else { Vec::new() })
    }

    /// Producer, number and last coordinator epoch of each open transaction.
    pub fn open(&self) -> impl Iterator<Item = (Producer, u64, Option<LeaderEpoch>)> {
        self.producers.iter().filter_map(|(id, state)| {
            Some((Producer { id: *id, epoch: state.epoch }, state.open?, state.ended_transactions.coordinator_epoch))
        })
    }

    pub fn remove_group(&mut self, group_id: &str) {
        self.retain(|(id, _)| id != group_id);
    }

    pub fn remove_topic(&mut self, topic: TopicId) {
        self.retain(|(_, partition)| partition.topic != topic);
    }

    pub fn remove_offsets(&mut self, group_id: &str, partitions: &[Partition]) {
        let removed: HashSet<&Partition> = partitions.iter().collect();
        self.retain(|(id, partition)| id != group_id || !removed.contains(partition));
    }

    fn retain(&mut self, keep: impl Fn(&GroupPartition) -> bool) {
        for (_, state) in self.producers.iter_mut().filter(|(_, state)| !state.offsets.is_empty()) {
            Arc::make_mut(state).offsets.retain(|(group_partition, _)| keep(group_partition));
        }
    }

    pub fn add_memory(&self, memory: &mut ShardMemory) {
        memory.producers += self.producers.len() * PRODUCER_BYTES;
        memory.groups += self.producers.values().map(|state| state.offsets.heap_bytes()).sum::<usize>();
    }

    pub fn producers(&self) -> impl Iterator<Item = ProducerMemory> {
        self.producers.values().map(|state| ProducerMemory {
            bytes: PRODUCER_BYTES,
            last_timestamp: state.last_timestamp,
            is_in_transaction: state.open.is_some(),
        })
    }

    /// Removes producers that have no open transaction and whose last one ended before that time.
    pub fn expire_producers(&mut self, before: Timestamp) {
        let idle = self.producers.iter().filter(|(_, state)| state.is_idle(before));
        for id in Vec::from_iter(idle.map(|(id, _)| *id)) {
            self.producers.remove(&id);
        }
    }
}
