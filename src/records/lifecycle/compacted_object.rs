use futures::stream::{self, StreamExt};
use milepost_base::simulated;
use milepost_cluster::cache::{Cache, join_ranges};
use milepost_cluster::cost::ObjectAccess;
use milepost_cluster::metadata::slice_of;
use milepost_shard::{AbortedTxn, BatchPointer, Extent, ShardState};
use milepost_storage::ChunkedBytes;
use milepost_storage::layout::{LayoutError, ObjectBuilder, Section};
use milepost_types::{ByteRange, FormatLevel, Partition, ShardId};
use tracing::error;

use crate::fetch::{Block, LoadError, check_block, load_batches, load_error, load_index, read_index};
use crate::lifecycle::compaction_planner::CompactionInput;
use crate::lifecycle::extent_builder::{LoadedBlock, build_extent};

/// Objects that a job reads at the same time.
const OBJECT_READS_MAX: usize = 16;

/// A new extent, and the number of pointers that it replaces.
pub type BuiltExtent = (Extent, usize);

/// The input of a new extent before its batches are loaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobInput {
    pub partition: Partition,
    pub input: CompactionInput,
    /// Those in the state of the shard. Extents have others in their indexes.
    pub aborted: Vec<AbortedTxn>,
}

/// The input of a new extent with its batches.
pub struct LoadedInput {
    pub partition: Partition,
    pub input: CompactionInput,
    /// In the order of their offsets.
    pub blocks: Vec<LoadedBlock>,
    /// The aborted transactions with records in these batches, in the order of their markers.
    pub aborted: Vec<AbortedTxn>,
}

/// The inputs, which were planned from `state`, with all that another broker needs to load their batches.
pub(super) fn describe_inputs(state: &ShardState, inputs: Vec<CompactionInput>) -> Vec<JobInput> {
    let describe = |input: CompactionInput| {
        let partition = state.partition_in_slot(input.slot)?;
        let aborted = partition.transactions.aborted_between(input.base_offset(), input.last_offset() + 1);
        Some(JobInput { partition: partition.id, input, aborted })
    };
    inputs.into_iter().filter_map(describe).collect()
}

/// See [`load_job`].
pub async fn load_inputs(
    cache: &Cache,
    access: &ObjectAccess,
    state: &ShardState,
    inputs: Vec<CompactionInput>,
) -> Vec<LoadedInput> {
    load_job(cache, access, describe_inputs(state, inputs)).await
}

/// Loads the batches of all inputs. Reads them by source object, because an object has batches of many partitions.
/// An input with damaged or missing bytes is left out: its pointers keep naming the object that an operator may restore.
pub(super) async fn load_job(cache: &Cache, access: &ObjectAccess, inputs: Vec<JobInput>) -> Vec<LoadedInput> {
    let mut reads: Vec<(usize, BatchPointer)> = Vec::new();
    for (index, JobInput { input, .. }) in inputs.iter().enumerate() {
        reads.extend(input.pointers.iter().map(|pointer| (index, *pointer)));
    }
    reads.sort_unstable_by_key(|(_, pointer)| (pointer.control.is_some(), pointer.object, pointer.start));
    let by_object = reads.chunk_by(|(_, a), (_, b)| a.object == b.object && a.control.is_some() == b.control.is_some());
    let loads: Vec<_> = by_object.map(|reads| load_object(cache, reads)).collect();
    let reads_max = simulated::limit("compaction_object_reads", OBJECT_READS_MAX, 1..=2);
    let mut results = stream::iter(loads).buffer_unordered(reads_max).flat_map(stream::iter);
    let empty =
        |JobInput { partition, input, aborted }| Some(LoadedInput { partition, input, blocks: Vec::new(), aborted });
    let mut loaded: Vec<Option<LoadedInput>> = inputs.into_iter().map(empty).collect();
    let mut first_failure = None;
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
                first_failure.get_or_insert((pointer, e));
                loaded[index] = None;
            }
        }
    }
    if let Some((pointer, error)) = first_failure {
        let partitions = loaded.iter().filter(|input| input.is_none()).count();
        error!(partitions, ?pointer, ?error, "partitions left out of a compaction job: their batches cannot be read");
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

/// The blocks of a pointer, and the aborted transactions in its index.
type LoadedPointer = (Vec<LoadedBlock>, Vec<AbortedTxn>);

/// Loads the batches that a job needs from one source object. Returns each read with its result.
async fn load_object(
    cache: &Cache,
    reads: &[(usize, BatchPointer)],
) -> Vec<(usize, BatchPointer, Result<LoadedPointer, LoadError>)> {
    let BatchPointer { object, control, .. } = reads[0].1;
    // The cache does not store failures, so each further read of the object would wait for its own timeout.
    let mut object_error = None;
    let mut results = Vec::with_capacity(reads.len());
    for range in join_ranges(reads.iter().map(|(_, pointer)| pointer.byte_range())) {
        let mut bytes = ChunkedBytes::default();
        if object_error.is_none() && control.is_none() {
            match cache.read_once(object, range).await.map_err(|e| load_error(cache, object, range, e)) {
                Ok(read) => bytes = read,
                // The ranges of some pointers may be intact.
                Err(LoadError::Corrupt) => {}
                Err(error) => object_error = Some(error),
            }
        }
        let unread = &reads[results.len()..];
        for &(index, pointer) in unread.iter().take_while(|(_, pointer)| range.contains(&pointer.byte_range())) {
            let result = match (copy_intact(&bytes, range, &pointer), object_error) {
                (Some(intact), _) => Ok(intact),
                (None, Some(error)) => Err(error),
                (None, None) => copy_pointer(cache, &pointer).await,
            };
            if let Err(error @ (LoadError::Unavailable | LoadError::NotFound | LoadError::Refused)) = result {
                object_error = Some(error);
            }
            results.push((index, pointer, result));
        }
    }
    assert_eq!(results.len(), reads.len(), "each pointer is in a range");
    results
}

/// Takes a pointer's batches from the bytes of a range. They are copied, so that a job keeps only its own bytes in memory.
fn copy_intact(bytes: &ChunkedBytes, range: ByteRange, pointer: &BatchPointer) -> Option<LoadedPointer> {
    let start = (pointer.start - range.start) as usize;
    let own: ChunkedBytes = bytes.slices(start..start.checked_add(pointer.len as usize)?).collect();
    let own = (own.len() as u64 == pointer.len).then(|| own.copy_to_bytes())?;
    let index = read_index(pointer, &own).ok()?;
    let check = |block: Block| {
        let start = (block.pointer().start - pointer.start) as usize;
        let bytes = own.slice(start..start + block.pointer().len as usize);
        check_block(&block, &bytes).ok().map(|()| LoadedBlock { block, bytes: bytes.into() })
    };
    Some((index.blocks.into_iter().map(check).collect::<Option<_>>()?, index.aborted))
}

/// Builds a transaction marker, or reads block by block and reports damage.
async fn copy_pointer(cache: &Cache, pointer: &BatchPointer) -> Result<LoadedPointer, LoadError> {
    let mut loaded = Vec::new();
    let index = load_index(cache, pointer).await?;
    for block in index.blocks {
        loaded.push(LoadedBlock { bytes: load_batches(cache, &block).await?.copy_to_bytes().into(), block });
    }
    Ok((loaded, index.aborted))
}

/// The order of extents in an object. A broker serves adjacent slices, so one GET reads all its extents of a topic.
pub(super) fn serving_order(partition: Partition) -> impl Ord {
    (partition.topic, slice_of(&partition), partition.index)
}

/// Builds the object and the extents in it. A partition with corrupt batches is left out.
pub fn assemble(
    shard: ShardId,
    mut loaded: Vec<LoadedInput>,
    format: FormatLevel,
) -> Result<(ChunkedBytes, Vec<BuiltExtent>), LayoutError> {
    let mut builder = if format >= FormatLevel::SECOND {
        loaded.sort_unstable_by_key(|loaded| serving_order(loaded.partition));
        ObjectBuilder::for_any_order()
    } else {
        loaded.sort_unstable_by_key(|loaded| loaded.partition);
        ObjectBuilder::new()
    };
    let mut inputs = Vec::new();
    for LoadedInput { partition, input, blocks, aborted } in loaded {
        match build_extent(shard, partition, input.base_offset(), &aborted, &blocks, format) {
            Ok(contents) => {
                builder.push(contents)?;
                inputs.push(input);
            }
            Err(e) => {
                error!(?partition, error = %e, "partition left out of a compaction job: its extent cannot be built")
            }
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

    use bytes::Bytes;
    use milepost_cluster::cache::{CacheConfig, NoZonePeers};
    use milepost_shard::{CreatePartitions, ShardEntry};
    use milepost_storage::fault::{FaultyStore, StoreFault, StoreOperation};
    use milepost_storage::{HedgeConfig, InMemoryStore, ObjectPaths};
    use milepost_types::{LeaderEpoch, ObjectId, Offset, Slot};
    use tokio::time::{Instant, timeout};

    use super::*;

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

    const MIB: u64 = 1 << 20;

    /// Loads the inputs from cached objects with these bytes.
    async fn load_cached(object: &Bytes, inputs: Vec<CompactionInput>) -> Vec<LoadedInput> {
        let (cache, _) = cache_of_hanging_store().await;
        inputs[0].pointers.iter().for_each(|pointer| cache.insert(pointer.object, object.clone()));
        load_inputs(&cache, &ObjectAccess::default(), &state(), inputs).await
    }

    fn state() -> ShardState {
        let mut state = ShardState::default();
        let create = CreatePartitions { partitions: (0..100).collect(), ..CreatePartitions::default() };
        state.apply(1, &ShardEntry::CreatePartitions(create).encode()).unwrap();
        state
    }

    #[tokio::test(start_paused = true)]
    async fn each_partition_gets_its_range_of_a_shared_object_unless_the_object_ends_before_it() {
        let object: Bytes = (0..7 * MIB).map(|position| (position / MIB) as u8).collect();
        for (object_mib, partitions) in [(7, 3), (6, 2)] {
            let mut inputs = inputs(3, 1);
            for (input, start) in inputs.iter_mut().zip([MIB, 3 * MIB, 5 * MIB]) {
                input.pointers[0] = BatchPointer { start, len: 2 * MIB, ..input.pointers[0] };
            }
            let loaded = load_cached(&object.slice(..object_mib * MIB as usize), inputs).await;
            assert_eq!(loaded.len(), partitions);
            for LoadedInput { input, blocks, .. } in loaded {
                assert!(blocks[0].bytes == object[input.pointers[0].start as usize..][..2 * MIB as usize]);
            }
        }
    }

    /// Otherwise GETs of 30 ms would limit a shard to 33 objects per second.
    #[tokio::test(start_paused = true)]
    async fn several_objects_are_read_at_once_however_many_partitions_they_have() {
        let (cache, store) = cache_of_hanging_store().await;
        let state = state();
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
            load_inputs(&cache, &ObjectAccess::default(), &state(), inputs(partitions, 1)).await;
            started.elapsed()
        };
        assert!(load_time(100).await < 2 * load_time(1).await);
    }
}
