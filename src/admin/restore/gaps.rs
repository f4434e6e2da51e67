//! Writes empty batches for the offsets that have no records after a restore, as write-ahead objects.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use milepost_base::simulated::limit;
use milepost_shard::OffsetGap;
use milepost_storage::layout::{ObjectBuilder, SectionContents};
use milepost_storage::{Durable, StorageError};
use milepost_types::{ByteRange, ObjectId, Offset, Partition, ShardId};
use milepost_wire::batch::offset_gap;
use tokio::time::Instant;

use crate::restore::Restore;

const PARTITIONS_PER_OBJECT: usize = 50_000;
const PUT_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) type EmptyRanges = BTreeMap<Partition, Vec<Range<Offset>>>;

impl Restore<'_> {
    /// Returns the place of each range by its first offset. Writes nothing unless `is_final`.
    pub(super) async fn store_gaps(
        &self,
        shard: ShardId,
        ranges: EmptyRanges,
        is_final: bool,
    ) -> Result<BTreeMap<Partition, BTreeMap<Offset, OffsetGap>>, StorageError> {
        let mut gaps: BTreeMap<Partition, BTreeMap<_, _>> = BTreeMap::new();
        for partitions in Vec::from_iter(ranges).chunks(limit("gaps per object", PARTITIONS_PER_OBJECT, 1..=3)) {
            let (epoch, sequence) = (self.next.incarnation.restore_epoch(), rand::random::<u64>() >> 16);
            let object = ObjectId { epoch, sequence, attempt: 1, ..ObjectId::default() };
            let mut builder = ObjectBuilder::new();
            for &(partition, ref ranges) in partitions {
                let (mut slices, mut range) = (Vec::new(), ByteRange::new(builder.bytes(), 0));
                for &Range { start, end } in ranges {
                    let batches = offset_gap(end - start);
                    range = ByteRange::new(range.end(), batches.iter().map(|batch| batch.len() as u64).sum());
                    gaps.entry(partition).or_default().insert(start, OffsetGap { object, range, offsets: end - start });
                    slices.extend(batches);
                }
                let batch_count = slices.len() as u32;
                let section = SectionContents {
                    shard,
                    partition,
                    slices,
                    crc32c: None,
                    batch_count,
                    record_count: 0,
                    min_timestamp: -1,
                    max_timestamp: -1,
                };
                builder.push(section).map_err(|e| StorageError::refused("restore", e))?;
            }
            if is_final {
                Durable::put(
                    &*self.bucket.store,
                    &self.paths,
                    object,
                    builder.finish().0,
                    Instant::now() + PUT_TIMEOUT,
                )
                .await?;
            }
        }
        Ok(gaps)
    }
}
