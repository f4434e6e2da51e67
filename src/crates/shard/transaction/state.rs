use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::memory::{key_bytes, shared_entry_bytes, tree_bytes};
use crate::transaction::{TransactionChange, TransactionEntry};
use milepost_types::{Partition, Producer, ShardId, Slot, Timestamp, TopicId, arc_map};

/// Marks an id that has not changed since a restore. In any other case, a producer id that has just changed has epoch 0.
const RESTORED_EPOCH: i16 = 1;
/// The topic of [`input_partition`]. No real topic has this id.
const INPUT_TOPIC: TopicId = TopicId::from_bytes([0xff; 16]);

/// Stands for a shard from which a transaction has read. Among the transaction's partitions, it makes the commit wait until
/// the archive has that shard. It gets no marker.
pub fn input_partition(shard: ShardId) -> Partition {
    Partition { topic: INPUT_TOPIC, index: shard.0 as i32 }
}

/// The reverse of [`input_partition`]. `None` for a real partition.
pub fn input_shard(partition: &Partition) -> Option<ShardId> {
    (partition.topic == INPUT_TOPIC).then_some(ShardId(partition.index as _))
}

/// The memory of a transactional id without an open transaction.
pub fn transactional_id_bytes(id: &str) -> usize {
    key_bytes(id) + shared_entry_bytes::<String, TransactionMetadata>()
}

/// All transactional ids of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionalIds {
    #[serde(with = "arc_map")]
    slots: BTreeMap<Slot, Arc<SlotTransactions>>,
}

/// The transactional ids of one partition of `__transaction_state`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SlotTransactions {
    #[serde(with = "arc_map")]
    by_id: OrdMap<String, Arc<TransactionMetadata>>,
}

/// See [`TransactionalIds::search`].
pub struct SearchResult {
    /// The ids that match.
    pub found: Vec<(Slot, String, Arc<TransactionMetadata>)>,
    /// The last id that was checked. `None` if there are no more.
    pub last: Option<(Slot, String)>,
}

/// A transactional id with its producer and its latest transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionMetadata {
    /// Counts the changes of the id.
    pub revision: u64,
    pub producer_id: i64,
    pub epoch: i16,
    /// The previous epoch, if this producer requested the current one itself; otherwise -1 (KIP-360).
    pub last_epoch: i16,
    /// The producer id before the last change. A retry may still use it.
    pub previous_producer_id: i64,
    /// The producer id after this transaction, if the epochs of the current one are exhausted (KIP-890).
    pub next_producer_id: Option<i64>,
    pub timeout_ms: u32,
    pub state: TransactionState,
    /// Number of the latest transaction of the id. Batches and markers contain it, so that a delayed one never affects
    /// a later transaction.
    pub txn_no: u64,
    /// The partitions of the transaction with their shards. A partition never changes its shard, so the coordinator
    /// needs no cluster metadata to write the markers. Partitions of `__consumer_offsets` stand for groups. See also
    /// [`input_partition`].
    pub partitions: BTreeMap<Partition, ShardId>,
    /// When the transaction began, on the shard's clock.
    pub started_ms: u64,
    /// When the transaction began, for display only; -1 before the first transaction.
    pub started_at: Timestamp,
    /// When the id was last changed, on the shard's clock.
    pub changed_ms: u64,
}

/// Kafka's `TransactionState` without Dead and PrepareEpochFence: one entry removes an id, and fencing a producer
/// prepares the abort of its transaction in the same entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionState {
    #[serde(rename = "e")]
    Empty,
    #[serde(rename = "o")]
    Ongoing,
    #[serde(rename = "pc")]
    PrepareCommit,
    #[serde(rename = "pa")]
    PrepareAbort,
    #[serde(rename = "cc")]
    CompleteCommit,
    #[serde(rename = "ca")]
    CompleteAbort,
}

impl TransactionState {
    /// The name that Kafka uses.
    pub fn name(self) -> &'static str {
        match self {
            TransactionState::Empty => "Empty",
            TransactionState::Ongoing => "Ongoing",
            TransactionState::PrepareCommit => "PrepareCommit",
            TransactionState::PrepareAbort => "PrepareAbort",
            TransactionState::CompleteCommit => "CompleteCommit",
            TransactionState::CompleteAbort => "CompleteAbort",
        }
    }

    /// The transaction will be committed or aborted, but some partitions may not have their markers yet.
    pub fn is_prepared(self) -> bool {
        matches!(self, TransactionState::PrepareCommit | TransactionState::PrepareAbort)
    }

    fn prepared(commit: bool) -> TransactionState {
        if commit { TransactionState::PrepareCommit } else { TransactionState::PrepareAbort }
    }
}

impl TransactionMetadata {
    pub fn producer(&self) -> Producer {
        Producer { id: self.producer_id, epoch: self.epoch }
    }

    /// The transaction number for a partition that is added now.
    pub fn txn_no_for_new_partition(&self) -> u64 {
        if self.state == TransactionState::Ongoing { self.txn_no } else { self.txn_no + 1 }
    }

    /// The producer whose commit a restore has kept, until the next change of the id.
    pub fn restored_commit(&self) -> Option<Producer> {
        self.restored_producer().filter(|_| self.state == TransactionState::CompleteCommit)
    }

    /// What [`TransactionMetadata::settled_producer`] was in a restore, until the next change of the id.
    fn restored_producer(&self) -> Option<Producer> {
        let is_restored = self.epoch == RESTORED_EPOCH && self.previous_producer_id != self.producer_id;
        is_restored.then_some(Producer { id: self.previous_producer_id, epoch: self.last_epoch })
    }

    /// Whether a restore has aborted or lost the transaction of this producer from before it. False once a new producer has
    /// taken the id, which fences the old one in Kafka too.
    pub fn is_lost_in_restore(&self, producer: Producer) -> bool {
        self.restored_producer().is_some_and(|settled| producer.id != settled.id || producer.epoch > settled.epoch)
    }

    fn is_committed(&self, commits: &BTreeSet<(i64, u64)>) -> bool {
        self.state == TransactionState::CompleteCommit
            || self.state == TransactionState::PrepareCommit && commits.contains(&(self.producer_id, self.txn_no))
    }

    /// The producer with the latest epoch that a restore leaves as it was: it has committed, or a later one has replaced it.
    fn settled_producer(&self, commits: &BTreeSet<(i64, u64)>) -> Producer {
        let is_commit = matches!(self.state, TransactionState::PrepareCommit | TransactionState::CompleteCommit);
        let has_ended_epoch = is_commit && self.epoch > 0 && self.last_epoch == self.epoch - 1;
        let latest = if has_ended_epoch { self.last_epoch } else { self.epoch };
        let epoch = if self.is_committed(commits) { latest } else { latest - 1 };
        // With the last epoch, the producer could take over the new id.
        self.restored_producer().unwrap_or(Producer { id: self.producer_id, epoch: epoch.min(i16::MAX - 2) })
    }

    /// Whether the latest transaction is committed in a restore and has ended its epoch (KIP-890).
    /// With one epoch for many transactions, the same EndTxn may be for a later one that the restore has lost.
    fn keeps_commit(&self, commits: &BTreeSet<(i64, u64)>) -> bool {
        let has_ended_epoch = (1..i16::MAX).contains(&self.epoch) && self.last_epoch == self.epoch - 1;
        self.restored_commit().is_some() || self.is_committed(commits) && has_ended_epoch
    }

    fn new(producer: Producer) -> TransactionMetadata {
        TransactionMetadata {
            revision: 0,
            producer_id: producer.id,
            epoch: producer.epoch,
            last_epoch: -1,
            previous_producer_id: -1,
            next_producer_id: None,
            timeout_ms: 0,
            state: TransactionState::Empty,
            txn_no: 0,
            partitions: BTreeMap::new(),
            started_ms: 0,
            started_at: -1,
            changed_ms: 0,
        }
    }

    fn apply(&mut self, change: TransactionChange, now_ms: u64) {
        self.revision += 1;
        self.changed_ms = now_ms;
        let previous_producer_id = self.producer_id;
        match change {
            TransactionChange::Init { producer, last_epoch, timeout_ms } => {
                self.producer_id = producer.id;
                self.epoch = producer.epoch;
                self.last_epoch = last_epoch;
                self.timeout_ms = timeout_ms;
                self.state = TransactionState::Empty;
                self.next_producer_id = None;
                self.started_at = -1;
                self.partitions.clear();
            }
            TransactionChange::AddPartitions { partitions, started_at } => {
                self.begin_unless_ongoing(now_ms, started_at);
                self.state = TransactionState::Ongoing;
                self.partitions.extend(partitions);
            }
            TransactionChange::Prepare { commit, epoch, last_epoch, next_producer_id, prepared_at } => {
                self.begin_unless_ongoing(now_ms, prepared_at);
                self.state = TransactionState::prepared(commit);
                self.epoch = epoch;
                self.last_epoch = last_epoch;
                self.next_producer_id = next_producer_id;
            }
            TransactionChange::Complete => {
                self.state = match self.state {
                    TransactionState::PrepareCommit => TransactionState::CompleteCommit,
                    _ => TransactionState::CompleteAbort,
                };
                if let Some(next) = self.next_producer_id.take() {
                    self.producer_id = next;
                    self.epoch = 0;
                }
                self.partitions.clear();
            }
            TransactionChange::Remove => {}
        }
        self.previous_producer_id = previous_producer_id;
    }

    fn begin_unless_ongoing(&mut self, now_ms: u64, started_at: Timestamp) {
        if self.state != TransactionState::Ongoing {
            self.txn_no += 1;
            self.started_ms = now_ms;
            self.started_at = started_at;
        }
    }
}

impl TransactionalIds {
    pub fn get(&self, slot: Slot, id: &str) -> Option<&Arc<TransactionMetadata>> {
        self.slots.get(&slot)?.by_id.get(id)
    }

    pub fn all(&self) -> impl Iterator<Item = (Slot, &String, &Arc<TransactionMetadata>)> {
        self.slots.iter().flat_map(|(slot, ids)| ids.by_id.iter().map(|(id, metadata)| (*slot, id, metadata)))
    }

    /// Checks the next ids after this one, or the first ones, ordered by slot and id. At most `count_max`.
    pub fn search(
        &self,
        after: Option<(Slot, &str)>,
        count_max: usize,
        matches: impl Fn(&TransactionMetadata) -> bool,
    ) -> SearchResult {
        let first_slot = after.map_or(Slot(0), |(slot, _)| slot);
        let next = self.slots.range(first_slot..).flat_map(|(slot, ids)| {
            let start = match after {
                Some((after_slot, id)) if after_slot == *slot => Bound::Excluded(id),
                _ => Bound::Unbounded,
            };
            ids.by_id.range::<_, str>((start, Bound::Unbounded)).map(|(id, metadata)| (*slot, id, metadata))
        });
        let mut found = Vec::new();
        let mut last = None;
        for (slot, id, metadata) in next.take(count_max) {
            last = Some((slot, id));
            if matches(metadata) {
                found.push((slot, id.clone(), metadata.clone()));
            }
        }
        SearchResult { found, last: last.map(|(slot, id)| (slot, id.clone())) }
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(crate) fn memory(&self) -> usize {
        let all = self.all();
        all.map(|(_, id, of)| transactional_id_bytes(id) + tree_bytes::<Partition, ShardId>(of.partitions.len())).sum()
    }

    /// Returns false, and changes nothing, if the entry is for another revision of its id.
    #[must_use]
    pub(crate) fn apply(&mut self, entry: TransactionEntry, now_ms: u64) -> bool {
        let revision = self.get(entry.slot, &entry.transactional_id).map_or(0, |metadata| metadata.revision);
        let is_init = matches!(entry.change, TransactionChange::Init { .. });
        if revision != entry.revision || (revision == 0 && !is_init) {
            return false;
        }
        let ids = &mut Arc::make_mut(self.slots.entry(entry.slot).or_default()).by_id;
        match entry.change {
            TransactionChange::Init { producer, .. } if revision == 0 => {
                let mut metadata = TransactionMetadata::new(producer);
                metadata.apply(entry.change, now_ms);
                metadata.previous_producer_id = -1;
                ids.insert(entry.transactional_id, Arc::new(metadata));
            }
            TransactionChange::Remove => drop(ids.remove(&entry.transactional_id)),
            change => {
                if let Some(metadata) = ids.get_mut(&entry.transactional_id) {
                    Arc::make_mut(metadata).apply(change, now_ms);
                }
            }
        }
        if ids.is_empty() {
            self.slots.remove(&entry.slot);
        }
        true
    }

    /// Fences all producers in a restore. The next epoch would not do: a producer may have it from a lost entry.
    pub(crate) fn replace_producers(
        &mut self,
        now_ms: u64,
        commits: &BTreeSet<(i64, u64)>,
        mut new_producer_id: impl FnMut() -> i64,
    ) {
        for (_, metadata) in self.slots.values_mut().flat_map(|ids| Arc::make_mut(ids).by_id.iter_mut()) {
            let mut new = TransactionMetadata::new(Producer { id: new_producer_id(), epoch: RESTORED_EPOCH });
            let settled = metadata.settled_producer(commits);
            new.previous_producer_id = settled.id;
            new.last_epoch = settled.epoch;
            if metadata.keeps_commit(commits) {
                new.state = TransactionState::CompleteCommit;
            }
            let TransactionMetadata { revision, timeout_ms, .. } = **metadata;
            *metadata = Arc::new(TransactionMetadata { revision, timeout_ms, changed_ms: now_ms, ..new });
        }
    }

    pub(crate) fn remove_slot(&mut self, slot: Slot) {
        self.slots.remove(&slot);
    }
}

#[cfg(test)]
mod tests {
    use super::TransactionState::{CompleteAbort, CompleteCommit, Empty, Ongoing, PrepareCommit};
    use super::*;

    #[test]
    fn restores_remember_the_first_epoch_that_they_have_lost() {
        for (state, txn_no, epoch, last_epoch, first_lost) in [
            (Empty, 0, 0, -1, 0),
            (Ongoing, 2, 5, 4, 5),
            (CompleteCommit, 2, 0, -1, 1),
            (CompleteCommit, 2, 5, 4, 5),
            (PrepareCommit, 1, 5, 4, 5),
            (PrepareCommit, 2, 5, 4, 4),
            (PrepareCommit, 2, 5, -1, 5),
            (CompleteCommit, 2, i16::MAX - 1, -1, i16::MAX - 1),
        ] {
            let new = TransactionMetadata::new(Producer { id: 7, epoch });
            let metadata = TransactionMetadata { state, txn_no, last_epoch, previous_producer_id: 7, ..new };
            let by_id = OrdMap::unit("x".to_owned(), Arc::new(metadata));
            let mut ids = TransactionalIds { slots: [(Slot(0), Arc::new(SlotTransactions { by_id }))].into() };
            for next_id in [8, 9] {
                ids.replace_producers(0, &[(7, 1)].into(), || next_id);
                let is_lost = |id, epoch| ids.get(Slot(0), "x").unwrap().is_lost_in_restore(Producer { id, epoch });
                assert!(is_lost(7, first_lost) && !is_lost(7, first_lost - 1), "{state:?} {txn_no} {epoch}");
                assert!(is_lost(6, 0));
            }
        }
    }

    #[test]
    fn restores_keep_only_a_commit_that_its_epoch_identifies() {
        for (state, txn_no, epoch, last_epoch, is_kept) in [
            (CompleteCommit, 2, 1, 0, true),
            (PrepareCommit, 1, 5, 4, true),
            (PrepareCommit, 2, 5, 4, false),
            (CompleteAbort, 2, 5, 4, false),
            (Ongoing, 2, 5, 4, false),
            (CompleteCommit, 1, 0, -1, false),
            (PrepareCommit, 1, i16::MAX, i16::MAX - 1, false),
        ] {
            let new = TransactionMetadata::new(Producer { id: 7, epoch });
            let metadata = TransactionMetadata { state, txn_no, last_epoch, previous_producer_id: 7, ..new };
            let by_id = OrdMap::unit("x".to_owned(), Arc::new(metadata));
            let mut ids = TransactionalIds { slots: [(Slot(0), Arc::new(SlotTransactions { by_id }))].into() };
            for next_id in [8, 9] {
                ids.replace_producers(0, &[(7, 1)].into(), || next_id);
                let kept = ids.get(Slot(0), "x").unwrap().restored_commit();
                assert_eq!(kept, is_kept.then_some(Producer { id: 7, epoch: last_epoch }), "{state:?} {epoch}");
            }
        }
    }
}
