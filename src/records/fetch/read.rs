use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use milepost_base::simulated;
use milepost_cluster::cache::{Cache, CacheError};
use milepost_cluster::replica::{AbortedProducer, FetchedPointers};
use milepost_shard::AbortedTxn;
use milepost_storage::ChunkedBytes;
use milepost_types::{ByteRange, ObjectId, Offset};
use milepost_wire::batch::{BatchError, BufList, build};
use milepost_wire::protocol::ErrorCode;
use tracing::{error, warn};

use crate::fetch::assemble::ResponseBatches;
use crate::fetch::blocks::{Block, ExtentIndex, locate_blocks};
use crate::fetch::locate::PartitionLocation;
use crate::fetch::verify::{check_block, read_again};

/// The reason why the bytes of a batch pointer cannot be loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadError {
    /// The store is unavailable. The response has no records for the partition, and the client retries.
    Unavailable,
    /// The object does not exist. The pointer may have changed in the meantime.
    NotFound,
    /// The stored bytes differ from those that were written.
    Corrupt,
    /// The store has refused the request. The object may be intact.
    Refused,
}

impl From<LoadError> for ErrorCode {
    fn from(error: LoadError) -> ErrorCode {
        match error {
            LoadError::Unavailable => ErrorCode::None,
            LoadError::NotFound | LoadError::Corrupt | LoadError::Refused => ErrorCode::KafkaStorageError,
        }
    }
}

/// Limits for the records of one partition in a response.
#[derive(Debug, Clone, Copy)]
pub struct ReadLimits {
    pub bytes_max: usize,
    /// Whether the first batch is returned even if it is longer than `bytes_max`, so that the client makes progress.
    pub allow_large_first_batch: bool,
    /// Whether all batches that mark lost records and offset gaps are returned.
    pub reports_missing: bool,
}

/// Batches of one partition for a response.
#[derive(Debug, Default)]
pub struct FetchedRecords {
    pub batches: BufList,
    /// The aborted transactions with records in these batches. Others may be included that begin after them.
    pub aborted: Vec<AbortedProducer>,
    /// Set if the pointers had only empty batches, and the log continues at this offset.
    pub continue_at: Option<Offset>,
    /// After the last batch.
    pub next_offset: Option<Offset>,
}

/// Loads the batches of a block from the cache, checks them, and reports damage. The end marker of a transaction is
/// not stored, but built here.
pub async fn load_batches(cache: &Cache, block: &Block) -> Result<ChunkedBytes, LoadError> {
    let pointer = block.pointer();
    if let Some(end) = pointer.control {
        let producer = end.producer();
        let marker = build::end_transaction_marker(producer, end.commit, end.coordinator_epoch, pointer.max_timestamp);
        return Ok(marker.into());
    }
    let (object, range) = (pointer.object, pointer.byte_range());
    let block = *block;
    let is_intact = move |bytes: &Bytes| check_block(&block, bytes).is_ok();
    match cache.get_checked(object, range, is_intact).await.map_err(|e| load_error(cache, object, range, e))? {
        Some(bytes) => Ok(bytes),
        // Boxed, because it is rare and would enlarge the future of every read.
        None => Ok(Box::pin(read_again(cache, object, range, is_intact)).await?.into()),
    }
}

/// Logs or reports a failed read of referenced bytes.
pub(crate) fn load_error(cache: &Cache, object: ObjectId, range: ByteRange, error: CacheError) -> LoadError {
    match error {
        CacheError::Unavailable(_) => {
            if let Some(omitted) = cache.admit_failure_line() {
                warn!(?object, %error, omitted, "object unavailable");
            }
            LoadError::Unavailable
        }
        CacheError::NotFound { .. } => {
            cache.damaged().report(object, range.start, "the object is missing");
            LoadError::NotFound
        }
        CacheError::OutOfRange { .. } => LoadError::Corrupt,
        CacheError::Store(_) => {
            if let Some(omitted) = cache.admit_failure_line() {
                error!(?object, %error, omitted, "object cannot be read");
            }
            LoadError::Refused
        }
    }
}

/// Shorter ranges are copied for readers that are far behind. No other reader uses the same part of the cache, so
/// without the copy a response of a megabyte could keep gigabytes in memory until it is sent.
const SHARED_BYTES_MIN: usize = 256 * 1024;

/// Like [`load_batches`], but short ranges do not keep the whole cached part in memory.
pub async fn load_unshared(cache: &Cache, block: &Block) -> Result<ChunkedBytes, LoadError> {
    let bytes = load_batches(cache, block).await?;
    Ok(if bytes.len() < SHARED_BYTES_MIN { bytes.copy_to_bytes().into() } else { bytes })
}

/// Limit of blocks loaded in parallel for one partition: enough to overlap GETs, few enough to limit memory.
const PARALLEL_LOADS_MAX: usize = 8;
/// The limit for catch-up reads. It is higher because a short block does not pin a whole part in memory.
const CATCH_UP_LOADS_MAX: usize = 128;

/// The aborted transactions from the shard state and from the indexes of extents that begin at `last_offset` or before, each
/// of them once, ordered by first offset.
fn merge_aborted(
    of_state: &[AbortedProducer],
    of_extents: Vec<AbortedTxn>,
    last_offset: Offset,
) -> Vec<AbortedProducer> {
    let all = of_state.iter().copied().chain(of_extents.into_iter().map(AbortedProducer::from));
    let mut aborted: Vec<AbortedProducer> = all.filter(|producer| producer.first_offset <= last_offset).collect();
    aborted.sort_unstable_by_key(|producer| (producer.first_offset, producer.producer_id));
    aborted.dedup();
    aborted
}

/// Loads the batches of the pointers' blocks, a few at a time, and patches their headers for the reader. A poll after
/// `is_due` was set returns the batches that are loaded, if there are any.
pub async fn read_records(
    cache: &Cache,
    location: &PartitionLocation,
    fetched: &FetchedPointers,
    mut offset: Offset,
    limits: ReadLimits,
    is_due: &AtomicBool,
) -> Result<FetchedRecords, LoadError> {
    let corrupt = |e: BatchError| {
        error!(partition = ?location.partition, error = %e, "stored batches are corrupt");
        LoadError::Corrupt
    };
    let mut batches = ResponseBatches::new(limits);
    let mut pointers = &fetched.pointers[..];
    let is_catching_up = fetched.is_catching_up();
    let loads_max = if is_catching_up { CATCH_UP_LOADS_MAX } else { PARALLEL_LOADS_MAX };
    // Repeats only after blocks that have no records.
    loop {
        let ExtentIndex { blocks, aborted } = locate_blocks(cache, pointers, offset, limits.bytes_max).await?;
        let last_offset = blocks.last().map_or(offset, |block| block.pointer().last_offset);
        let mut has_room = true;
        let of_extents = blocks.iter().map(Block::pointer).filter(|block| block.level > 0);
        cache.preload(of_extents.map(|block| (block.object, block.byte_range())));
        let load = |block: Block| async move {
            let loaded =
                if is_catching_up { load_unshared(cache, &block).await } else { load_batches(cache, &block).await };
            loaded.map(|bytes| (block, bytes))
        };
        let has_blocks = !blocks.is_empty();
        let mut loads = stream::iter(blocks).map(load).buffered(simulated::limit("parallel_loads", loads_max, 1..=2));
        while has_room {
            let has_batches = !batches.out.is_empty();
            let next = poll_fn(|context| match loads.poll_next_unpin(context) {
                Poll::Pending if has_batches && is_due.load(Relaxed) => Poll::Ready(Some(Err(LoadError::Unavailable))),
                polled => polled,
            });
            let Some(loaded) = next.await else { break };
            has_room = match loaded {
                Ok((block, bytes)) => batches.append_block(&block, bytes, offset).map_err(corrupt)?,
                // Return the batches before the failed one.
                Err(_) if has_batches => false,
                Err(error) => return Err(error),
            };
        }
        offset = last_offset + 1;
        pointers = &pointers[pointers.partition_point(|pointer| pointer.last_offset < offset)..];
        let found_nothing = has_room && batches.out.is_empty() && has_blocks;
        if found_nothing && !pointers.is_empty() {
            continue;
        }
        let is_at_end = has_room && pointers.is_empty() && !fetched.has_more;
        if found_nothing || is_at_end {
            batches.append_skipped().map_err(corrupt)?;
        }
        let aborted = merge_aborted(&fetched.aborted, aborted, last_offset);
        let continue_at = (found_nothing && fetched.has_more).then_some(offset);
        return Ok(FetchedRecords { batches: batches.out, aborted, continue_at, next_offset: batches.next_offset });
    }
}
