//! Validates and recompresses batches on blocking threads, so that other requests are not delayed.

use std::sync::Arc;

use bytes::Bytes;
use milepost_base::metrics::MemoryUsage;
use milepost_base::runtime;
use milepost_wire::batch::{BatchError, BatchHeader, BatchRules, Codec, Compression, ValidBatch, validate};
use milepost_wire::protocol::ErrorCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::produce::error_codes;

/// Partitions that are recompressed concurrently. Each may need hundreds of megabytes for a short time.
const CONCURRENT_MAX: usize = 2;
/// The memory budget for recompressed batches is the request memory divided by this number.
const MEMORY_DIVISOR: usize = 4;
/// The most bytes of a batch that are decompressed on a thread that serves requests.
const INLINE_SCAN_BYTES_MAX: usize = 128 * 1024;

/// Recompresses batches within a memory budget of its own, because recompressed batches may be larger than the request
/// frame, for which the connection has reserved memory.
pub struct Recompressor {
    concurrency: Arc<Semaphore>,
    /// One for each core.
    scans: Arc<Semaphore>,
    memory: Arc<Semaphore>,
    memory_bytes_max: usize,
    request_bytes_max: usize,
}

/// The memory of one request's recompressed batches, held until their commit results are known.
#[derive(Default)]
pub(super) struct RecompressionMemory {
    bytes: usize,
    pub permit: Option<OwnedSemaphorePermit>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RecompressError {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("the recompressed batches exceed the largest request size")]
    RequestTooLarge,
    #[error("no memory for recompressed batches")]
    NoMemory,
}

impl RecompressError {
    pub fn code(&self) -> ErrorCode {
        match self {
            RecompressError::Batch(e) => error_codes::batch_error_code(e),
            RecompressError::RequestTooLarge => ErrorCode::RecordListTooLarge,
            // Retriable: memory is free again when earlier batches are committed.
            RecompressError::NoMemory => ErrorCode::NotEnoughReplicas,
        }
    }
}

async fn compute_with<T: Send + 'static>(threads: &Arc<Semaphore>, work: impl FnOnce() -> T + Send + 'static) -> T {
    let permit = threads.clone().acquire_owned();
    let task = runtime::in_own_task(async move {
        let permit = permit.await.expect("the semaphore is never closed");
        // The work continues with its permit if the client disconnects.
        runtime::spawn_blocking(move || {
            let _permit = permit;
            work()
        })
        .await
    });
    task.await.expect("the codecs do not panic")
}

impl Recompressor {
    pub fn new(memory_bytes_max: usize, request_bytes_max: usize) -> Recompressor {
        let memory = (memory_bytes_max / MEMORY_DIVISOR).max(request_bytes_max).min(Semaphore::MAX_PERMITS);
        Recompressor {
            concurrency: Arc::new(Semaphore::new(CONCURRENT_MAX)),
            scans: Arc::new(Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from))),
            memory: Arc::new(Semaphore::new(memory)),
            memory_bytes_max: memory,
            request_bytes_max,
        }
    }

    pub fn memory_usage(&self) -> MemoryUsage {
        let limit_bytes = self.memory_bytes_max;
        MemoryUsage { budget: "recompression", bytes: limit_bytes - self.memory.available_permits(), limit_bytes }
    }

    /// Runs work that decompresses batches, on one of a few threads that serve no requests.
    pub(super) async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        compute_with(&self.concurrency, work).await
    }

    /// [`validate`], on another thread if it has to decode many records.
    pub(super) async fn validate(&self, records: Bytes, rules: BatchRules) -> Result<Vec<ValidBatch>, BatchError> {
        let inflated_bytes_max = match BatchHeader::peek(&records) {
            // The limit applies to each batch.
            Ok(header) if header.total_len < records.len() => 0,
            // Only the first bytes of each record are read.
            Ok(header) if header.attributes.codec() == Ok(Codec::None) => rules.inflated_bytes_max,
            _ => rules.inflated_bytes_max.min(INLINE_SCAN_BYTES_MAX),
        };
        match validate(records.clone(), &BatchRules { inflated_bytes_max, ..rules }) {
            Err(BatchError::InflatesTooLarge { .. }) => {
                compute_with(&self.scans, move || validate(records, &rules)).await
            }
            result => result,
        }
    }

    /// Compresses the batches with `compression` and adds their memory to that of the request.
    ///
    /// # Errors
    /// A batch cannot be decompressed, or is now larger than `max.message.bytes`; or the batches exceed the largest
    /// request size or the memory budget.
    pub(super) async fn recompress(
        &self,
        batches: Vec<ValidBatch>,
        compression: Compression,
        rules: &BatchRules,
        request_memory: &mut RecompressionMemory,
    ) -> Result<Vec<ValidBatch>, RecompressError> {
        let inflated_bytes_max = rules.inflated_bytes_max;
        let message_bytes_max = rules.message_bytes_max;
        let bytes_max = self.request_bytes_max - request_memory.bytes;
        let memory = self.memory.clone();
        let recompress = move || {
            let mut recompressed = Vec::with_capacity(batches.len());
            let mut total = 0;
            for batch in batches {
                let batch = batch.recompress(compression, inflated_bytes_max)?;
                let bytes = batch.bytes().len();
                // Like Kafka, check the size again: a recompressed batch may be larger than the received one.
                if bytes > message_bytes_max {
                    return Err(BatchError::TooLarge { bytes, max: message_bytes_max }.into());
                }
                total += bytes;
                if total > bytes_max {
                    return Err(RecompressError::RequestTooLarge);
                }
                recompressed.push(batch);
            }
            // Charged here, because the connection may take the result much later. Never waits for memory: requests
            // that have some of it and wait for more could block each other.
            let permits = u32::try_from(total).map_err(|_| RecompressError::RequestTooLarge)?;
            let acquired = memory.try_acquire_many_owned(permits).map_err(|_| RecompressError::NoMemory)?;
            Ok((recompressed, acquired))
        };
        let (batches, acquired) = self.compute(recompress).await?;
        request_memory.bytes += acquired.num_permits();
        match &mut request_memory.permit {
            Some(permit) => permit.merge(acquired),
            None => request_memory.permit = Some(acquired),
        }
        Ok(batches)
    }
}

#[cfg(test)]
mod tests {
    use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};

    use super::*;

    const UNCOMPRESSED: Compression = Compression { codec: Codec::None, level: 0 };

    /// Batches of a hundred kilobytes of zeros, compressed to a few hundred bytes.
    fn zeros(count: usize) -> Vec<ValidBatch> {
        let value = vec![0; 100_000];
        let options = BatchOptions { codec: Codec::Zstd, ..BatchOptions::default() };
        let one = batch(&[NewRecord::value(&value, 5)], &options);
        let batches = validate(vec![one; count].concat().into(), &BatchRules::default()).unwrap();
        assert!(batches.iter().all(|batch| batch.bytes().len() < 1000));
        batches
    }

    #[tokio::test]
    async fn only_long_scans_leave_the_thread_and_their_results_stay_the_same() {
        let recompressor = Recompressor::new(1_600_000, 300_000);
        let rules = BatchRules { keys_required: true, inflated_bytes_max: 1_000_000, ..BatchRules::default() };
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            for (bytes, count, is_inline) in
                [(100, 1, true), (100, 2, false), (500_000, 1, codec == Codec::None), (1_000_001, 1, false)]
            {
                let value = vec![0; bytes];
                for last in [NewRecord::new(b"k", b"v", 5), NewRecord::value(b"v", 5)] {
                    let options = BatchOptions { codec, ..BatchOptions::default() };
                    let one = batch(&[NewRecord::new(b"k", &value, 5), last], &options);
                    let records = Bytes::from(vec![one; count].concat());
                    let at_once = futures::FutureExt::now_or_never(recompressor.validate(records.clone(), rules));
                    assert_eq!(at_once.is_some(), is_inline, "{codec:?}, {count} of {bytes} bytes");
                    let result = recompressor.validate(records.clone(), rules).await;
                    assert_eq!(result.map(|valid| valid.len()), validate(records, &rules).map(|valid| valid.len()));
                }
            }
        }
    }

    #[tokio::test]
    async fn recompressed_bytes_are_limited_per_request_and_in_total() {
        let recompressor = Recompressor::new(1_600_000, 300_000);
        let rules = BatchRules::default();
        let recompress = async |count, request: &mut RecompressionMemory| {
            recompressor.recompress(zeros(count), UNCOMPRESSED, &rules, request).await.map(|batches| batches.len())
        };
        let mut first = RecompressionMemory::default();
        assert_eq!(recompress(2, &mut first).await.unwrap(), 2);
        assert!((200_000..201_000).contains(&first.bytes));
        assert!(
            matches!(recompress(1, &mut first).await, Err(RecompressError::RequestTooLarge)),
            "the limit counts all partitions of the request"
        );
        assert!(matches!(
            recompress(4, &mut RecompressionMemory::default()).await,
            Err(RecompressError::RequestTooLarge)
        ));
        let mut second = RecompressionMemory::default();
        assert_eq!(recompress(1, &mut second).await.unwrap(), 1);
        let error = recompress(1, &mut second).await.unwrap_err();
        assert_eq!((error.code(), second.bytes / 1000), (ErrorCode::NotEnoughReplicas, 100));
        drop(first);
        assert_eq!(recompress(1, &mut second).await.unwrap(), 1, "committed batches release their memory");
        drop(second);
        assert_eq!(recompressor.memory.available_permits(), 400_000);
    }
}
