//! Estimates the memory of replicated state, for the budget of a broker. No entry depends on these numbers, so they are no format.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milepost_types::{Offset, Partition, TopicId};
use serde_bytes::ByteBuf;

/// The bytes of a shard's state, by kind. They lack [`PARTITION_BYTES`] for each partition, which follows from the root shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardMemory {
    /// With leader epochs and the index of aborted transactions.
    pub pointers: usize,
    pub producers: usize,
    /// With their committed offsets.
    pub groups: usize,
    pub members: usize,
    pub transactional_ids: usize,
    pub share_partitions: usize,
}

/// A partition without records.
pub const PARTITION_BYTES: usize = shared_entry_bytes::<milepost_types::Slot, crate::PartitionState>() + 16;

/// The first node of an `OrdMap<K, Arc<V>>` that is not empty. It has room for 16 entries.
pub const fn first_node_bytes<K>() -> usize {
    allocation_bytes(32 + 16 * size_of::<(K, Arc<()>)>())
}

/// What an allocation takes: jemalloc has four sizes for each power of two.
pub const fn allocation_bytes(len: usize) -> usize {
    let step = len.next_power_of_two() / 8;
    len.next_multiple_of(if step < 16 { 16 } else { step })
}

/// An entry of an `OrdMap<K, Arc<V>>`, whose nodes are half full if the keys were inserted in order.
pub const fn shared_entry_bytes<K, V>() -> usize {
    2 * size_of::<(K, Arc<V>)>() + allocation_bytes(ARC_COUNTERS_BYTES + size_of::<V>())
}

/// The text of a key of an `OrdMap`. Inner nodes have a copy of about every eighth key.
pub const fn key_bytes(key: &str) -> usize {
    allocation_bytes(key.len()) / 8 * 9
}

/// The nodes of a `BTreeMap`. Each has room for 11 entries, and keeps 6 when it is split.
pub const fn tree_bytes<K, V>(len: usize) -> usize {
    let nodes = if len < 6 { len.div_ceil(6) } else { len / 6 };
    nodes * allocation_bytes(16 + 11 * (size_of::<K>() + size_of::<V>()))
}

const ARC_COUNTERS_BYTES: usize = 2 * size_of::<usize>();

/// The allocations that a value owns.
pub trait HeapBytes {
    /// The type has none, so a collection need not visit its items.
    const IS_FLAT: bool = false;

    fn heap_bytes(&self) -> usize;
}

/// Implements [`HeapBytes`] for a struct as the sum of these fields. Without fields the type is flat.
macro_rules! heap_bytes {
    ($type:ty) => {
        impl $crate::memory::HeapBytes for $type {
            const IS_FLAT: bool = true;

            fn heap_bytes(&self) -> usize {
                0
            }
        }
    };
    ($type:ty: $($field:tt),+) => {
        impl $crate::memory::HeapBytes for $type {
            fn heap_bytes(&self) -> usize {
                0 $(+ $crate::memory::HeapBytes::heap_bytes(&self.$field))+
            }
        }
    };
}
pub(crate) use heap_bytes;

heap_bytes!(u8);
heap_bytes!(u16);
heap_bytes!(i32);
heap_bytes!(Offset);
heap_bytes!(Partition);
heap_bytes!(TopicId);

fn sum<'a, T: HeapBytes + 'a>(items: impl Iterator<Item = &'a T>) -> usize {
    if T::IS_FLAT { 0 } else { items.map(T::heap_bytes).sum() }
}

impl HeapBytes for String {
    fn heap_bytes(&self) -> usize {
        allocation_bytes(self.capacity())
    }
}

impl HeapBytes for ByteBuf {
    fn heap_bytes(&self) -> usize {
        allocation_bytes(self.capacity())
    }
}

impl<T: HeapBytes> HeapBytes for Option<T> {
    fn heap_bytes(&self) -> usize {
        sum(self.iter())
    }
}

impl<A: HeapBytes, B: HeapBytes> HeapBytes for (A, B) {
    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes() + self.1.heap_bytes()
    }
}

impl<T: HeapBytes> HeapBytes for Box<T> {
    fn heap_bytes(&self) -> usize {
        allocation_bytes(size_of::<T>()) + T::heap_bytes(self)
    }
}

impl<T: HeapBytes> HeapBytes for Arc<T> {
    fn heap_bytes(&self) -> usize {
        allocation_bytes(ARC_COUNTERS_BYTES + size_of::<T>()) + T::heap_bytes(self)
    }
}

impl<T: HeapBytes> HeapBytes for Vec<T> {
    fn heap_bytes(&self) -> usize {
        allocation_bytes(self.capacity() * size_of::<T>()) + sum(self.iter())
    }
}

impl<T: HeapBytes> HeapBytes for BTreeSet<T> {
    fn heap_bytes(&self) -> usize {
        tree_bytes::<T, ()>(self.len()) + sum(self.iter())
    }
}

impl<K: HeapBytes, V: HeapBytes> HeapBytes for BTreeMap<K, V> {
    fn heap_bytes(&self) -> usize {
        tree_bytes::<K, V>(self.len()) + sum(self.keys()) + sum(self.values())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_are_rounded_up_to_the_sizes_of_the_allocator() {
        assert_eq!([0, 1, 16, 17, 129, 1025, 30_000].map(allocation_bytes), [0, 16, 16, 32, 160, 1280, 32_768]);
    }

    #[test]
    fn a_tree_has_a_whole_node_from_its_first_entry_on() {
        assert_eq!([0, 1, 11, 12, 600].map(tree_bytes::<u64, u64>), [0, 192, 192, 384, 19_200]);
        let nested = BTreeMap::from([("k".to_owned(), vec![0u8; 100])]);
        assert_eq!(nested.heap_bytes(), tree_bytes::<String, Vec<u8>>(1) + 16 + 112);
    }
}
