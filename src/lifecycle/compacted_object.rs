use futures::stream::{self, StreamExt};
use tracing::error;

use crate::cache::Cache;
use crate::cost::ObjectAccess;
use crate::fetch::{LoadError, load_batches, load_index};
use crate::lifecycle::compaction_planner::CompactionInput;
use crate::lifecycle::extent_builder::{LoadedBlock, build_extent};
use crate::shard::{AbortedTxn, BatchPointer, Extent, ShardState};
use crate::storage::ChunkedBytes;
use crate::storage::layout::{LayoutError, ObjectBuilder, Section};
use crate::types::{Partition, ShardId};

/// Objects that a job reads at the same time. Several ranges of one object would only wait for the same GET.
const OBJECT_READS_MAX: usize = 8;

/// A new extent, and the number of pointers that it replaces.
pub type BuiltExtent = (Extent, usize);

/// The input of a new extent with its batches.
pub(crate) struct LoadedInput {
    pub partition: Partition,
    pub input: CompactionInput,
    /// In the order of their offsets.
    pub blocks: Vec<LoadedBlock>,
    /// The aborted transactions with records in these batches, in the order of their markers.
    pub aborted: Vec<AbortedTxn>,
}

/// Loads the batches of all inputs, which were planned from `state`. Reads them in the order of the source objects, because
/// a write-ahead object has batches of many partitions. Inputs with missing or corrupt batches are left out.
pub(crate) async fn load_inputs(
    cache: &Cache,
    access: &ObjectAccess,
    state: &ShardState,
    inputs: Vec<CompactionInput>,
) -> Vec<LoadedInput> {
    let mut reads: Vec<(usize, BatchPointer)> = Vec::new();
    for (index, input) in inputs.iter().enumerate() {
        reads.extend(input.pointers.iter().map(|pointer| (index, *pointer)));
    }
    reads.sort_unstable_by_key(|(_, pointer)| (pointer.object, pointer.start));
    let by_object: Vec<Vec<_>> = reads.chunk_by(|(_, a), (_, b)| a.object == b.object).map(<[_]>::to_vec).collect();
    let load = async |of_object: Vec<(usize, BatchPointer)>| {
        let mut results = Vec::with_capacity(of_object.len());
        // The cache does not store failures, so each further read of the object would wait for its own timeout.
        let mut object_error = None;
        for (index, pointer) in of_object {
            let result = match object_error {
                Some(error) => Err(error),
                None => load_pointer(cache, &pointer).await,
            };
            if let Err(error @ (LoadError::Unavailable | LoadError::NotFound)) = result {
                object_error = Some(error);
            }
            results.push((index, pointer, result));
        }
        stream::iter(results)
    };
    let mut results = stream::iter(by_object.into_iter().map(load)).buffer_unordered(OBJECT_READS_MAX).flatten();
    let with_partition = |input: CompactionInput| {
        let partition = state.partition_in_slot(input.slot)?;
        let aborted = partition.transactions.aborted_between(input.base_offset(), input.last_offset() + 1);
        Some(LoadedInput { partition: partition.id, input, blocks: Vec::new(), aborted })
    };
    let mut loaded: Vec<Option<LoadedInput>> = inputs.into_iter().map(with_partition).collect();
    while let Some((index, pointer, result)) = results.next().await {
        match result {
            Ok((blocks, aborted)) => {
                if let Some(of_input) = &mut loaded[index] {
                    access.add_read(of_input.partition.topic, &[pointer], pointer.len);
                    of_input.blocks.extend(blocks);
                    of_input.aborted.extend(aborted);
                }
            }
            Err(e) => {
                error!(?pointer, error = ?e, "partition left out of a compaction job: its batches cannot be read");
                loaded[index] = None;
            }
        }
    }
    let in_order = |mut loaded: LoadedInput| {
        loaded.blocks.sort_unstable_by_key(|loaded| loaded.block.pointer().base_offset);
        // A transaction with records in several extents is in the index of each.
        loaded.aborted.sort_unstable_by_key(|txn| txn.last_offset);
        loaded.aborted.dedup();
        loaded
    };
    loaded.into_iter().flatten().map(in_order).collect()
}

async fn load_pointer(cache: &Cache, pointer: &BatchPointer) -> Result<(Vec<LoadedBlock>, Vec<AbortedTxn>), LoadError> {
    let mut loaded = Vec::new();
    let index = load_index(cache, pointer).await?;
    for block in index.blocks {
        // Copied, because a slice would keep up to 8 MiB of the cache in memory until the job has ended.
        let bytes = load_batches(cache, &block).await?.copy_to_bytes();
        loaded.push(LoadedBlock { bytes, block });
    }
    Ok((loaded, index.aborted))
}

/// Builds the object and the extents in it. A partition with corrupt batches is left out.
pub(crate) fn assemble(
    shard: ShardId,
    mut loaded: Vec<LoadedInput>,
) -> Result<(ChunkedBytes, Vec<BuiltExtent>), LayoutError> {
    loaded.sort_unstable_by_key(|loaded| loaded.partition);
    let mut builder = ObjectBuilder::new();
    let mut inputs = Vec::new();
    for LoadedInput { partition, input, blocks, aborted } in loaded {
        match build_extent(shard, partition, input.base_offset(), &aborted, &blocks) {
            Ok(contents) => {
                builder.push(contents)?;
                inputs.push(input);
            }
            Err(e) => error!(?partition, error = %e, "partition left out of a compaction job: a batch is corrupt"),
        }
    }
    let (bytes, sections) = builder.finish();
    let extent = |(input, section): (&CompactionInput, &Section)| {
        (Extent::replacing(input.slot, &input.pointers, section.range), input.pointers.len())
    };
    Ok((bytes, inputs.iter().zip(&sections).map(extent).collect()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::cache::{CacheConfig, NoZonePeers};
    use crate::storage::fault::{FaultyStore, StoreFault, StoreOperation};
    use crate::storage::{HedgeConfig, InMemoryStore, ObjectPaths};
    use crate::types::{LeaderEpoch, ObjectId, Offset, Slot};

    async fn cache_of_hanging_store() -> (Cache, FaultyStore) {
        let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 1);
        store.inject_at_rate(StoreOperation::Get, 1.0, StoreFault::Hang);
        let config = CacheConfig { hedging: HedgeConfig::from_percent(0.0), ..CacheConfig::default() };
        let paths = ObjectPaths::new("cluster", 1).unwrap();
        (Cache::open(Arc::new(store.clone()), paths, Arc::new(NoZonePeers), config).await.unwrap(), store)
    }

    /// Each partition has one byte in each object.
    fn inputs(partitions: u32, objects: u64) -> Vec<CompactionInput> {
        let input = |slot: u32| {
            let pointer = |sequence: u64| BatchPointer {
                base_offset: Offset(sequence as i64),
                last_offset: Offset(sequence as i64),
                leader_epoch: LeaderEpoch(0),
                object: ObjectId { sequence, ..ObjectId::default() },
                start: slot.into(),
                len: 1,
                max_timestamp: 0,
                append_time: None,
                control: None,
                level: 0,
            };
            CompactionInput { slot: Slot(slot), pointers: (0..objects).map(pointer).collect() }
        };
        (0..partitions).map(input).collect()
    }

    /// Otherwise GETs of 30 ms would limit a shard to 33 objects per second.
    #[tokio::test(start_paused = true)]
    async fn several_objects_are_read_at_once_however_many_partitions_they_have() {
        let (cache, store) = cache_of_hanging_store().await;
        let state = ShardState::default();
        let access = ObjectAccess::default();
        let load = load_inputs(&cache, &access, &state, inputs(50, 20));
        assert!(timeout(Duration::from_millis(100), load).await.is_err());
        assert_eq!(store.call_count(StoreOperation::Get), OBJECT_READS_MAX as u64);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unavailable_object_delays_a_job_once_however_many_partitions_it_has() {
        let load_time = async |partitions| {
            let (cache, _) = cache_of_hanging_store().await;
            let started = Instant::now();
            load_inputs(&cache, &ObjectAccess::default(), &ShardState::default(), inputs(partitions, 1)).await;
            started.elapsed()
        };
        assert!(load_time(100).await < 2 * load_time(1).await);
    }
}
