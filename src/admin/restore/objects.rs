//! The objects with records that the bucket has, compared with those that shards reference.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use bytes::Bytes;
use futures::{StreamExt, stream};
use milepost_cluster::metadata::RootState;
use milepost_records::fetch::{Block, check_block, split_extent};
use milepost_shard::{BatchPointer, ShardState};
use milepost_storage::store_requests::{Scan, retried, visit_listed};
use milepost_storage::{ObjectName, StorageError, buckets_of_key};
use milepost_types::{ByteRange, ObjectId};

use crate::restore::Restore;
use crate::restore::journal::is_lost;

/// Each may be a whole compacted object.
pub(super) const CONCURRENT_READS: usize = 8;

#[derive(Debug, Clone, Copy)]
pub(super) struct StoredObject {
    pub len: u64,
    pub time: SystemTime,
    copies: usize,
}

pub(super) type Listing = BTreeMap<ObjectId, StoredObject>;

#[derive(Default)]
pub(super) struct References {
    pub all: BTreeSet<ObjectId>,
    /// Missing, too short or damaged.
    pub missing: BTreeSet<ObjectId>,
}

impl Restore<'_> {
    pub(super) async fn list_objects(&self) -> Result<Listing, StorageError> {
        let mut listing = Listing::new();
        let [regional, zonal, _snapshots] = self.paths.uncompacted_prefixes();
        for prefix in [regional, zonal, self.paths.compacted_prefix()] {
            visit_listed(&*self.bucket.store, &prefix, Scan::ByHash, |listed| {
                let Some(ObjectName::Batches(id)) = self.paths.object_name(&listed.key) else { return };
                let object =
                    listing.entry(id).or_insert(StoredObject { len: 0, time: listed.last_modified, copies: 0 });
                *object = StoredObject {
                    len: object.len.max(listed.len),
                    time: object.time.min(listed.last_modified),
                    copies: object.copies + 1,
                };
                if listing.len().is_multiple_of(1000) {
                    (self.progress)(format!("listing the bucket: {} objects", listing.len()));
                }
            })
            .await?;
        }
        Ok(listing)
    }

    /// An object of the tail may not have been acknowledged, and may then be in a minority of the zones' buckets.
    pub(super) async fn make_durable(&self, object: ObjectId, listing: &Listing) -> Result<(), StorageError> {
        let (store, key) = (&*self.bucket.store, self.paths.key(object));
        if listing.get(&object).is_none_or(|stored| stored.copies > buckets_of_key(store, &key).len() / 2) {
            return Ok(());
        }
        let bytes = retried("get", || store.get(&key)).await?;
        retried("put", || store.put_if_absent(&key, bytes.clone().into())).await
    }

    /// Reads a range from one copy after another until `parse` accepts it. `None` if all are missing or damaged.
    pub(super) async fn read_intact<T>(
        &self,
        object: ObjectId,
        range: ByteRange,
        parse: impl Fn(Bytes) -> Option<T>,
    ) -> Result<Option<T>, StorageError> {
        let (store, key) = (&*self.bucket.store, self.paths.key(object));
        let mut stores = vec![store];
        stores.extend(buckets_of_key(store, &key).iter().map(|bucket| bucket.store));
        let mut failure = Ok(None);
        for store in stores {
            match retried("get", || store.get_range(&key, range)).await {
                Ok(bytes) if bytes.len() as u64 == range.len => {
                    if let Some(parsed) = parse(bytes) {
                        return Ok(Some(parsed));
                    }
                }
                Err(error) if !error.is_damage() => failure = Err(error),
                _ => {}
            }
        }
        failure
    }

    pub(super) async fn check_references(
        &self,
        root: &RootState,
        state: &ShardState,
        listing: &Listing,
        is_deep: bool,
        references: &mut References,
    ) -> Result<(), StorageError> {
        let mut to_read: BTreeMap<ObjectId, Vec<BatchPointer>> = BTreeMap::new();
        for partition in state.partitions().filter(|partition| !root.is_purged(partition.id.topic)) {
            for pointer in partition.pointers.from_offset(partition.log_start_offset).filter(|p| p.control.is_none()) {
                references.all.insert(pointer.object);
                if is_lost(state, listing, &pointer) {
                    continue;
                }
                if listing.get(&pointer.object).is_none_or(|stored| stored.len < pointer.byte_range().end()) {
                    references.missing.insert(pointer.object);
                } else if is_deep {
                    to_read.entry(pointer.object).or_default().push(pointer);
                }
            }
        }
        let mut left = to_read.len();
        let checks = stream::iter(to_read).map(|(object, pointers)| self.find_damage(object, pointers));
        let mut checks = checks.buffered(CONCURRENT_READS);
        while let Some(damaged) = checks.next().await {
            references.missing.extend(damaged?);
            left -= 1;
            (self.progress)(format!("checking records: {left} objects left in this shard"));
        }
        Ok(())
    }

    async fn find_damage(
        &self,
        object: ObjectId,
        pointers: Vec<BatchPointer>,
    ) -> Result<Option<ObjectId>, StorageError> {
        let start = pointers.iter().map(|pointer| pointer.start).min().unwrap_or(0);
        let end = pointers.iter().map(|pointer| pointer.byte_range().end()).max().unwrap_or(0);
        let check = |bytes: Bytes| {
            pointers.iter().all(|pointer| is_intact(pointer, &slice(&bytes, start, pointer.byte_range()))).then_some(())
        };
        Ok(self.read_intact(object, (start..end).into(), check).await?.is_none().then_some(object))
    }
}

/// A range of an object, of which `bytes` begin at `start`.
pub(super) fn slice(bytes: &Bytes, start: u64, range: ByteRange) -> Bytes {
    bytes.slice((range.start - start) as usize..(range.end() - start) as usize)
}

fn is_intact(pointer: &BatchPointer, bytes: &Bytes) -> bool {
    if pointer.level == 0 {
        return check_block(&Block::of_batches(*pointer), bytes).is_ok();
    }
    split_extent(pointer, bytes)
        .is_ok_and(|blocks| blocks.iter().all(|(block, bytes)| check_block(block, bytes).is_ok()))
}
