//! The batches of a Fetch response that a consumer returns.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::ops::Range;

use kafka_protocol::messages::fetch_response::PartitionData;

use crate::batch::{BatchError, HEADER_BYTES, StoredBatch, records};

/// The type of an abort marker, which follows the version in its key.
const ABORT: [u8; 2] = [0, 0];
const MARKER_BYTES_MAX: usize = 1024;

/// All records of a partition in a range of offsets.
pub(crate) struct Chunk {
    pub partition: i32,
    pub offsets: Range<i64>,
    /// The first and the last one may also have records outside of the range.
    pub batches: Vec<StoredBatch>,
}

impl Chunk {
    /// The beginning of `wanted`, without control batches and the aborted transactions that `data` lists.
    ///
    /// # Errors
    /// A batch is damaged, or the offsets do not ascend.
    pub fn new(data: PartitionData, wanted: &Range<i64>) -> Result<Chunk, BatchError> {
        let mut upcoming = data.aborted_transactions.unwrap_or_default();
        upcoming.sort_by_key(|transaction| Reverse(transaction.first_offset));
        let mut aborted_producers = HashSet::new();
        let mut rest = data.records.unwrap_or_default();
        let (mut batches, mut end) = (Vec::new(), 0);
        while rest.len() >= HEADER_BYTES && end < wanted.end {
            let batch = match StoredBatch::split_from(&mut rest) {
                // The size limit of a response may cut its last batch.
                Err(BatchError::Truncated) => break,
                result => result?,
            };
            let header = batch.header();
            if header.base_offset.0 < end {
                return Err(BatchError::Corrupt("the offsets do not ascend"));
            }
            end = batch.last_offset().0 + 1;
            while let Some(transaction) = upcoming.pop_if(|transaction| transaction.first_offset < end) {
                aborted_producers.insert(transaction.producer_id.0);
            }
            let is_aborted = header.attributes.is_transactional() && aborted_producers.contains(&header.producer.id);
            if header.attributes.is_control() {
                if is_abort_marker(&batch)? {
                    aborted_producers.remove(&header.producer.id);
                }
            } else if !is_aborted && header.count > 0 && end > wanted.start && header.base_offset.0 < wanted.end {
                batches.push(batch);
            }
        }
        Ok(Chunk {
            partition: data.partition_index,
            offsets: wanted.start..end.min(wanted.end).max(wanted.start),
            batches,
        })
    }
}

/// Log cleaning may have removed the record of a control batch.
fn is_abort_marker(batch: &StoredBatch) -> Result<bool, BatchError> {
    let marker = records::iter(batch.bytes(), MARKER_BYTES_MAX)?.next().transpose()?;
    Ok(marker.and_then(|marker| marker.key).is_some_and(|key| key.get(2..4) == Some(&ABORT)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::build::{BatchOptions, NewRecord, batch};

    /// Batches of two records at these offsets.
    fn log(base_offsets: &[i64]) -> Vec<u8> {
        let batch = batch(&[NewRecord::value(b"v", 0); 2], &BatchOptions::default());
        base_offsets.iter().flat_map(|offset| [&offset.to_be_bytes(), &batch[8..]].concat()).collect()
    }

    fn read(log: &[u8], wanted: Range<i64>) -> Result<(Range<i64>, usize), BatchError> {
        let chunk = Chunk::new(PartitionData::default().with_records(Some(log.to_vec().into())), &wanted)?;
        Ok((chunk.offsets, chunk.batches.len()))
    }

    #[test]
    fn a_chunk_covers_gaps_and_ends_with_the_range_or_the_last_whole_batch() {
        let log = log(&[0, 2, 10]);
        assert_eq!(read(&log, 3..99), Ok((3..12, 2)));
        assert_eq!(read(&log, 0..7), Ok((0..7, 2)));
        for length in log.len() / 3 * 2..log.len() {
            assert_eq!(read(&log[..length], 0..99), Ok((0..4, 2)));
        }
    }

    #[test]
    fn damaged_and_overlapping_batches_are_errors() {
        let mut damaged = log(&[0]);
        damaged[HEADER_BYTES] ^= 1;
        assert!(read(&damaged, 0..9).is_err() && read(&log(&[0, 1]), 0..9).is_err());
    }
}
