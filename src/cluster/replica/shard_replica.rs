use std::collections::{BTreeMap, VecDeque};
use std::io::Read;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use bytes::Bytes;
use milepost_raft::{LogPosition, StateMachine, StateMachineError, WriteSnapshot};
use milepost_shard::{EntryOutcome, ShardEntry, ShardState, Slot};
use milepost_types::{ByteRange, ObjectId, Partition, TopicId};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use crate::replica::waiters::{ChangedPartitions, Waiter, Waiters};

/// A reader that waits for a change in one of several partitions.
pub type ChangeWaiter = Arc<Notify>;

/// The broker that a waiting reader is connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReaderLocation {
    Local,
    Remote,
}

/// An entry that was added to the log while readers wait. Another task decodes it, so that Raft does not wait for that.
pub struct IncomingEntry {
    waiters: Waiters,
    payload: Bytes,
}

impl IncomingEntry {
    /// The part of the entry's object that waiting readers need. It is a single range, because most objects are fetched
    /// whole. The object is durable, because pointers are proposed only after the upload.
    pub fn awaited_range(&self) -> Option<(ObjectId, ByteRange)> {
        // An entry that can't be decoded is reported when it is applied.
        let Ok(ShardEntry::Append { append, .. }) = ShardEntry::decode(&self.payload) else { return None };
        let (first, last) = self.waiters.outermost(&append.parts, |part| part.slot)?;
        let len: u64 = last.batches.iter().map(|batch| u64::from(batch.len)).sum();
        Some((append.object.stored(), (first.start..last.start.saturating_add(len)).into()))
    }
}

/// Memory for the entries that subscribers may request. Slower ones copy the whole state again.
const RECENT_BYTES_MAX: usize = 4 << 20;
/// Entries are no longer kept if no subscriber requested them for this time.
const RECENT_IDLE_MAX: Duration = Duration::from_secs(60);

/// The latest applied entries, for subscriptions of other brokers.
struct RecentEntries {
    /// Index of the last entry before these.
    previous: u64,
    entries: VecDeque<(LogPosition, Bytes)>,
    bytes: usize,
    last_request: Instant,
}

impl RecentEntries {
    fn push(&mut self, at: LogPosition, payload: &Bytes) {
        // Copied, because the payload may be a part of a much larger buffer.
        self.entries.push_back((at, Bytes::copy_from_slice(payload)));
        self.bytes += payload.len();
        while self.bytes > RECENT_BYTES_MAX
            && let Some((position, payload)) = self.entries.pop_front()
        {
            self.previous = position.index;
            self.bytes -= payload.len();
        }
    }
}

#[derive(Default)]
struct Applied {
    state: ShardState,
    index: u64,
    /// See [`ShardReplica::take_entries_by_topic`]. `None` before its first call.
    entries_by_topic: Option<BTreeMap<TopicId, f64>>,
}

impl Applied {
    fn count_entry(&mut self, changed: &[Slot]) {
        let Some(entries) = &mut self.entries_by_topic else { return };
        if changed.is_empty() {
            *entries.entry(TopicId::ZERO).or_default() += 1.0;
        }
        for partition in changed.iter().filter_map(|slot| self.state.partition_in_slot(*slot)) {
            *entries.entry(partition.id.topic).or_default() += 1.0 / changed.len() as f64;
        }
    }
}

/// This broker's replica of a shard: the state machine that Raft applies entries to and fetches read from.
#[derive(Default)]
pub struct ShardReplica {
    state: RwLock<Applied>,
    /// Readers on this broker.
    waiters: Waiters,
    /// Readers on other brokers, which don't need the object's bytes here.
    remote_waiters: Waiters,
    /// `None` without subscribers. Locked after `state`.
    recent: Mutex<Option<RecentEntries>>,
    incoming: Option<mpsc::Sender<IncomingEntry>>,
}

impl ShardReplica {
    /// Entries that arrive while readers wait are sent to `incoming`, before they are committed.
    pub fn with_incoming(incoming: mpsc::Sender<IncomingEntry>) -> ShardReplica {
        ShardReplica { incoming: Some(incoming), ..ShardReplica::default() }
    }

    /// Reads the applied state. `read` must be short, because it blocks apply.
    pub fn read<T>(&self, read: impl FnOnce(&ShardState) -> T) -> T {
        read(&self.state.read().expect("no writer panics").state)
    }

    /// Index of the last entry that was applied to the state. Raft has more entries, which do not change it.
    pub(super) fn applied_index(&self) -> u64 {
        self.state.read().expect("no writer panics").index
    }

    /// The number of entries that were applied since the previous call. Each is divided among the partitions that it has
    /// changed. Entries without one, such as offset commits, are counted for [`TopicId::ZERO`].
    pub fn take_entries_by_topic(&self) -> BTreeMap<TopicId, f64> {
        self.state.write().expect("no writer panics").entries_by_topic.replace(BTreeMap::new()).unwrap_or_default()
    }

    /// The applied index and a copy of the state at this index.
    pub fn applied(&self) -> (u64, ShardState) {
        let applied = self.state.read().expect("no writer panics");
        (applied.index, applied.state.clone())
    }

    /// The entries after this index, up to `bytes_max`, and whether there are more. `None` if they are no longer in
    /// memory. They are kept from the first request on.
    pub(super) fn entries_after(&self, index: u64, bytes_max: usize) -> Option<(Vec<(LogPosition, Bytes)>, bool)> {
        let applied = self.state.read().expect("no writer panics");
        let mut recent = self.recent.lock().expect("no holder panics");
        let recent = recent.get_or_insert_with(|| RecentEntries {
            previous: applied.index,
            entries: VecDeque::new(),
            bytes: 0,
            last_request: Instant::now(),
        });
        recent.last_request = Instant::now();
        if index < recent.previous {
            return None;
        }
        let first = recent.entries.partition_point(|(position, _)| position.index <= index);
        let mut bytes = 0;
        let fits = |(_, payload): &&(LogPosition, Bytes)| {
            let fits = bytes < bytes_max;
            bytes += payload.len();
            fits
        };
        let entries: Vec<_> = recent.entries.range(first..).take_while(fits).cloned().collect();
        let has_more = first + entries.len() < recent.entries.len();
        Some((entries, has_more))
    }

    /// Wakes `waiter` when one of the partitions changes. To miss no change: register, read, then wait.
    pub fn wake_on_change(&self, slots: &[Slot], waiter: &ChangeWaiter, reader: ReaderLocation) {
        let waiters = match reader {
            ReaderLocation::Local => &self.waiters,
            ReaderLocation::Remote => &self.remote_waiters,
        };
        waiters.add(slots.iter().map(|slot| (*slot, Waiter::from(waiter))));
    }

    /// Like [`ShardReplica::wake_on_change`]. Returns false if this replica does not have all partitions.
    pub(super) fn report_changes(&self, partitions: &[Partition], changed: &ChangedPartitions) -> bool {
        // With the lock of the state, so that no partition is removed between the lookup of its slot and the registration.
        self.read(|state| {
            let slots =
                partitions.iter().map(|partition| Some((state.slot_of(partition)?, changed.waiter_for(*partition))));
            slots.collect::<Option<Vec<_>>>().map(|waiters| self.waiters.add(waiters.into_iter())).is_some()
        })
    }
}

impl StateMachine for ShardReplica {
    /// The commit results of an append; `None` for other entries.
    type Response = Option<EntryOutcome>;

    fn apply(&self, at: LogPosition, payload: Bytes) -> Result<Option<EntryOutcome>, StateMachineError> {
        let mut applied = self.state.write().expect("no writer panics");
        let effect = applied.state.apply(at.term, &payload).map_err(|e| StateMachineError(e.to_string()))?;
        applied.index = at.index;
        applied.count_entry(&effect.changed_slots);
        let mut recent = self.recent.lock().expect("no holder panics");
        if let Some(entries) = &mut *recent {
            if entries.last_request.elapsed() < RECENT_IDLE_MAX {
                entries.push(at, &payload);
            } else {
                *recent = None;
            }
        }
        // With the lock, so that a session knows of every change that a read can see.
        self.waiters.wake(&effect.changed_slots);
        drop((applied, recent));
        self.remote_waiters.wake(&effect.changed_slots);
        Ok(effect.outcome)
    }

    fn appended(&self, payload: &Bytes) {
        if let Some(incoming) = &self.incoming
            && !self.waiters.is_empty()
        {
            // If the queue is full, the object is fetched when the readers need it.
            let _ = incoming.try_send(IncomingEntry { waiters: self.waiters.clone(), payload: payload.clone() });
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let state = self.read(ShardState::clone);
        Box::new(move |out| state.write_snapshot(out))
    }

    fn restore(&self, at: LogPosition, snapshot: &mut dyn Read) -> Result<(), StateMachineError> {
        let state = ShardState::read_snapshot(snapshot).map_err(|e| StateMachineError(e.to_string()))?;
        let restored = Applied { state, index: at.index, entries_by_topic: None };
        let previous = {
            let mut applied = self.state.write().expect("no writer panics");
            *self.recent.lock().expect("no holder panics") = None;
            // Also readers of partitions that no longer exist.
            self.waiters.wake_all();
            std::mem::replace(&mut *applied, restored)
        };
        self.remote_waiters.wake_all();
        // Freeing a large state takes time, so readers do not wait for it.
        drop(previous);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use milepost_shard::{BatchMetadata, ObjectAppend, PartitionBatches};
    use milepost_types::{BrokerEpoch, BrokerId};

    use super::*;

    /// An entry with ten bytes for each slot, in this order.
    fn append<const N: usize>(slots: [u32; N]) -> Bytes {
        let batch = BatchMetadata { len: 10, offset_count: 1, max_timestamp: 0, sequence: None };
        let part = |(i, slot): (u64, u32)| PartitionBatches { slot: Slot(slot), start: 10 * i, batches: vec![batch] };
        let object =
            ObjectId { broker: BrokerId(1), epoch: BrokerEpoch(1), sequence: 7, attempt: 1, ..ObjectId::default() };
        let append = ObjectAppend { object, previous_sequence: 6, parts: (0..).zip(slots).map(part).collect() };
        ShardEntry::Append { append_time: 0, append }.encode()
    }

    #[test]
    fn only_awaited_bytes_are_reported() {
        let (sender, mut incoming) = mpsc::channel(4);
        let replica = ShardReplica::with_incoming(sender);
        replica.appended(&append([1, 2, 3]));
        assert!(incoming.try_recv().is_err(), "no reader waits");
        let waiter = ChangeWaiter::default();
        replica.wake_on_change(&[Slot(1)], &waiter, ReaderLocation::Remote);
        replica.appended(&append([1]));
        assert!(incoming.try_recv().is_err(), "remote readers get the bytes from their own broker");
        for slot in [2, 4] {
            replica.wake_on_change(&[Slot(slot)], &waiter, ReaderLocation::Local);
        }
        let mut awaited_after = |entry: Bytes| {
            replica.appended(&entry);
            Some(incoming.try_recv().unwrap().awaited_range()?.1)
        };
        assert_eq!(awaited_after(append([1, 3])), None);
        assert_eq!(awaited_after(append([1, 2, 3, 4, 5])), Some(ByteRange::new(10, 30)));
        assert_eq!(awaited_after(append([1, 2, 3])), Some(ByteRange::new(10, 10)));
        drop(waiter);
        assert_eq!(awaited_after(append([2])), None);
    }

    #[test]
    fn subscribers_get_all_entries_since_their_first_request() {
        let replica = ShardReplica::default();
        let apply = |index| drop(replica.apply(LogPosition { index, term: 1 }, append([1])).unwrap());
        let indexes_after = |index, bytes_max| {
            let (entries, has_more) = replica.entries_after(index, bytes_max)?;
            Some((entries.iter().map(|(position, _)| position.index).collect::<Vec<_>>(), has_more))
        };
        apply(5);
        assert_eq!(indexes_after(4, 1 << 20), None, "not kept yet");
        // Raft's own entries are not applied to the state.
        [7, 8, 10].into_iter().for_each(apply);
        assert_eq!(indexes_after(4, 1 << 20), None);
        assert_eq!(indexes_after(5, 1 << 20), Some((vec![7, 8, 10], false)));
        assert_eq!(indexes_after(7, 1), Some((vec![8], true)));
        assert_eq!(indexes_after(10, 1), Some((vec![], false)));
        let mut snapshot = Vec::new();
        replica.snapshot()(&mut snapshot).unwrap();
        replica.restore(LogPosition { index: 20, term: 1 }, &mut &snapshot[..]).unwrap();
        assert_eq!(indexes_after(10, 1), None, "the entries before the snapshot were not applied here");
    }

    #[test]
    fn a_full_queue_does_not_block_the_log() {
        let (sender, incoming) = mpsc::channel(1);
        let replica = ShardReplica::with_incoming(sender);
        let waiter = ChangeWaiter::default();
        replica.wake_on_change(&[Slot(2)], &waiter, ReaderLocation::Local);
        (0..5).for_each(|_| replica.appended(&append([2])));
        assert_eq!(incoming.len(), 1);
    }
}
