//! The readers that wait for a change in the partitions of a replica. Each is woken once, and must then register again.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use milepost_shard::Slot;
use milepost_types::Partition;
use tokio::sync::Notify;

use crate::replica::ChangeWaiter;

/// A reader of many partitions, which learns which of them have changed.
#[derive(Debug, Default)]
pub struct ChangedPartitions {
    waiter: ChangeWaiter,
    list: Arc<Mutex<Vec<Partition>>>,
}

impl ChangedPartitions {
    pub fn take(&self) -> Vec<Partition> {
        std::mem::take(&mut self.list.lock().expect("no holder panics"))
    }

    /// Returns when there is something to take.
    pub async fn wait(&self) {
        while self.list.lock().expect("no holder panics").is_empty() {
            self.waiter.notified().await;
        }
    }

    pub(super) fn waiter_for(&self, partition: Partition) -> Waiter {
        Waiter { note: Some((Arc::downgrade(&self.list), partition)), ..Waiter::from(&self.waiter) }
    }
}

pub(super) struct Waiter {
    reader: Weak<Notify>,
    /// A list of changed partitions, and the partition to add on a change.
    note: Option<(Weak<Mutex<Vec<Partition>>>, Partition)>,
}

impl From<&ChangeWaiter> for Waiter {
    fn from(reader: &ChangeWaiter) -> Waiter {
        Waiter { reader: Arc::downgrade(reader), note: None }
    }
}

#[derive(Clone, Default)]
pub(super) struct Waiters(Arc<Mutex<HashMap<Slot, Vec<Waiter>>>>);

impl Waiters {
    pub fn add(&self, waiters: impl Iterator<Item = (Slot, Waiter)>) {
        let mut by_slot = self.lock();
        for (slot, waiter) in waiters {
            let list = by_slot.entry(slot).or_default();
            list.retain(|other| other.reader.strong_count() > 0 && !other.reader.ptr_eq(&waiter.reader));
            list.push(waiter);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// The first and the last item with a reader that waits for its slot.
    pub fn outermost<'a, T>(&self, items: &'a [T], slot: impl Fn(&T) -> Slot) -> Option<(&'a T, &'a T)> {
        let by_slot = self.lock();
        let has_reader =
            |item: &&T| by_slot.get(&slot(item)).into_iter().flatten().any(|of| of.reader.strong_count() > 0);
        let mut awaited = items.iter().filter(has_reader);
        let first = awaited.next()?;
        Some((first, awaited.next_back().unwrap_or(first)))
    }

    pub fn wake(&self, changed: &[Slot]) {
        let mut by_slot = self.lock();
        wake(changed.iter().filter_map(|slot| by_slot.remove(slot)).flatten().collect());
    }

    pub fn wake_all(&self) {
        wake(self.lock().drain().flat_map(|(_, list)| list).collect());
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Slot, Vec<Waiter>>> {
        self.0.lock().expect("no holder panics")
    }
}

/// Completes the lists first, so that one response has all partitions of an entry.
fn wake(waiters: Vec<Waiter>) {
    for (list, partition) in waiters.iter().filter_map(|waiter| waiter.note.as_ref()) {
        if let Some(list) = list.upgrade() {
            list.lock().expect("no holder panics").push(*partition);
        }
    }
    waiters.iter().filter_map(|waiter| waiter.reader.upgrade()).for_each(|reader| reader.notify_one());
}
