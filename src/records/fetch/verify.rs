//! Checks stored batches before anything uses them.
//!
//! | bytes of a batch | in a write-ahead object | in an extent |
//! |---|---|---|
//! | attributes to the last record | its CRC | its CRC |
//! | length, magic, CRC | the batches fill the block, and each has a valid CRC | the same |
//! | base offset, leader epoch | not used: the pointer has them. Of a mirror: their bounds | [`prefixes_crc32c`]; at format level 1 only their bounds |

use std::time::Duration;

use bytes::Bytes;
use milepost_cluster::cache::{Cache, CacheError, StoredCopies};
use milepost_storage::crc32c;
use milepost_types::{ByteRange, ObjectId};
use milepost_wire::batch::{BatchError, BatchPrefix, check_crc};
use tracing::warn;

use crate::fetch::assemble::split_batches;
use crate::fetch::blocks::Block;
use crate::fetch::read::{LoadError, load_error};

/// Consumers repeat a failed fetch without a pause. Damaged bytes are read from the store at most this often.
const READ_AGAIN_INTERVAL: Duration = Duration::from_secs(1);

/// The checksum of those bytes of adjacent batches that their own CRCs do not cover.
pub fn prefixes_crc32c(prefixes: &[BatchPrefix]) -> u32 {
    crc32c(prefixes.iter().map(|prefix| prefix.0).collect::<Vec<_>>().as_flattened())
}

/// # Errors
/// The bytes are not those that were stored for the block.
pub fn check_block(block: &Block, bytes: &Bytes) -> Result<(), BatchError> {
    let pointer = block.pointer();
    if bytes.len() as u64 != pointer.len {
        return Err(BatchError::Truncated);
    }
    let mut prefixes = Vec::new();
    let mut last_offset = None;
    for batch in split_batches(block, bytes.clone().into()) {
        let batch = batch?;
        check_crc(&batch.header, &batch.bytes)?;
        if batch.leader_epoch > pointer.leader_epoch {
            return Err(BatchError::Corrupt("the leader epoch is above that of its extent"));
        }
        prefixes.extend(block.prefixes_crc32c().map(|_| BatchPrefix::of(&batch.bytes)));
        last_offset = Some(batch.last_offset());
    }
    if pointer.level == 0 && last_offset != Some(pointer.last_offset) {
        return Err(BatchError::Corrupt("the batches do not have the offsets of their pointer"));
    }
    if block.prefixes_crc32c().is_some_and(|crc| crc != prefixes_crc32c(&prefixes)) {
        return Err(BatchError::Corrupt("an offset or a leader epoch has changed"));
    }
    Ok(())
}

/// Reads a range from the buckets again, after its cached bytes failed the check. Reports it if no copy is intact.
pub(super) async fn read_again(
    cache: &Cache,
    object: ObjectId,
    range: ByteRange,
    is_intact: impl Fn(&Bytes) -> bool + Send + 'static,
) -> Result<Bytes, LoadError> {
    if cache.damaged().report_age(object, range.start).is_some_and(|age| age < READ_AGAIN_INTERVAL) {
        return Err(LoadError::Corrupt);
    }
    if let Some(error) = cache.damaged().recent_failure(object, range.start) {
        return Err(if matches!(error, CacheError::Unavailable(_)) {
            LoadError::Unavailable
        } else {
            LoadError::Refused
        });
    }
    // A Fetch drops this future as soon as another partition has records.
    let (permit, cache) = (cache.damaged().searches.clone().acquire_owned().await, cache.clone());
    let search = tokio::spawn(async move {
        let _permit = permit;
        find_intact(&cache, object, range, is_intact).await
    });
    search.await.unwrap_or(Err(LoadError::Unavailable))
}

async fn find_intact(
    cache: &Cache,
    object: ObjectId,
    range: ByteRange,
    is_intact: impl Fn(&Bytes) -> bool,
) -> Result<Bytes, LoadError> {
    let failed = |error: CacheError| {
        warn!(?object, start = range.start, "damaged bytes were read, and a bucket that may have an intact copy fails");
        cache.damaged().remember_failure(object, range.start, error.clone(), READ_AGAIN_INTERVAL);
        load_error(cache, object, range, error)
    };
    match cache.read_copies(object, range, is_intact).await.map_err(failed)? {
        StoredCopies::Intact(bytes) => {
            cache.evict_damaged(object, range);
            Ok(bytes)
        }
        StoredCopies::Damaged(copies) => {
            cache.damaged().report(object, range.start, "the bytes differ from those that were written");
            Err(if copies.is_empty() { LoadError::NotFound } else { LoadError::Corrupt })
        }
    }
}
