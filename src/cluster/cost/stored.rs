//! The bytes that the shards of this broker reference in the object store.

use std::collections::BTreeMap;

use milepost_shard::ShardState;
use milepost_storage::{ObjectStore, buckets};
use milepost_types::{StorageClass, TopicId};

use crate::cost::TopicUsage;
use crate::replica::LocalShards;

/// The buckets of the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct BucketLayout {
    has_regional: bool,
    zonal_copies: usize,
}

impl BucketLayout {
    pub fn of(store: &dyn ObjectStore) -> BucketLayout {
        let buckets = buckets(store);
        let zonal_copies = buckets.iter().filter(|bucket| bucket.zone.is_some()).count();
        BucketLayout { has_regional: zonal_copies < buckets.len(), zonal_copies }
    }
}

#[derive(Debug, Default)]
pub(super) struct StoredBytes {
    /// Without copies.
    pub bytes: u64,
    /// The usage of one second.
    pub rate: TopicUsage,
}

impl StoredBytes {
    pub fn add(&mut self, bytes: u64, class: StorageClass, layout: BucketLayout) {
        self.bytes = self.bytes.saturating_add(bytes);
        if class == StorageClass::Regional && layout.has_regional {
            self.rate.regional.stored_byte_seconds += bytes as f64;
        } else {
            self.rate.zonal.stored_byte_seconds += bytes as f64 * layout.zonal_copies as f64;
        }
    }
}

/// The bytes of each topic in the shards that this broker leads. Takes time in proportion to their pages of pointers.
pub(super) fn stored_by_topic(shards: &LocalShards, layout: BucketLayout) -> BTreeMap<TopicId, StoredBytes> {
    let mut topics: BTreeMap<TopicId, StoredBytes> = BTreeMap::new();
    for shard in shards.all().into_iter().filter(|shard| shard.group.leadership().borrow().is_ready) {
        let state = shard.replica().read(ShardState::clone);
        for partition in state.partitions().filter(|partition| !partition.pointers.is_empty()) {
            let pointers = &partition.pointers;
            let (_, write_ahead_bytes) = pointers.write_ahead_totals();
            // The class of a topic rarely changes, and its write-ahead objects are compacted within minutes.
            let newest = pointers.last().copied().filter(|pointer| pointer.stored_bytes() > 0);
            let newest = newest.or_else(|| pointers.newest_first().find(|pointer| pointer.stored_bytes() > 0));
            let stored = topics.entry(partition.id.topic).or_default();
            stored.add(write_ahead_bytes, newest.map(|pointer| pointer.object.class).unwrap_or_default(), layout);
            stored.add(pointers.stored_bytes().saturating_sub(write_ahead_bytes), StorageClass::Regional, layout);
        }
    }
    topics
}
