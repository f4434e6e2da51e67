//! Compares partitions batch by batch.

use std::ops::Range;

use milepost_types::Offset;
use milepost_wire::batch::BatchError;
use milepost_wire::batch::records::{self, INFLATED_BYTES_MAX, Record};

use super::{Compared, Difference};
use crate::mirror::logs::TopicPair;
use crate::mirror::scan::{BatchScan, FetchedBatch};

pub(super) async fn compare(pair: &TopicPair<'_>, index: i32, range: Range<Offset>) -> anyhow::Result<Compared> {
    let mut source = BatchScan::new(&pair.source, index, range.clone());
    let mut copy = BatchScan::new(&pair.copy, index, range);
    let mut count = 0;
    loop {
        tokio::try_join!(source.fill(), copy.fill())?;
        let start = source.start.max(copy.start);
        let is_deleted = |scan: &&mut BatchScan| scan.first().is_some_and(|first| first.batch.last_offset() < start);
        if let Some(scan) = [&mut source, &mut copy].into_iter().find(is_deleted) {
            scan.pop();
            continue;
        }
        let (source, copy) = (source.pop(), copy.pop());
        if source.is_none() && copy.is_none() {
            return Ok(Compared { count, start });
        }
        compare_batches(source.as_ref(), copy.as_ref(), start)?;
        count += 1;
    }
}

/// `None` stands for the end of the range. Records before `start` do not count, because erasure removes them.
fn compare_batches(
    source: Option<&FetchedBatch>,
    copy: Option<&FetchedBatch>,
    start: Offset,
) -> Result<(), Difference> {
    let first = |of: Option<&FetchedBatch>| of.map_or(Offset::MAX, |of| of.batch.header().base_offset.max(start));
    let offset = first(source).min(first(copy));
    let require = |is_equal: bool, reason| if is_equal { Ok(()) } else { Err(Difference(offset, reason)) };
    let source =
        source.filter(|_| first(source) == offset).ok_or(Difference(offset, "only the copy has this batch"))?;
    let copy = copy.filter(|_| first(copy) == offset).ok_or(Difference(offset, "only the source has this batch"))?;
    let (of_source, of_copy) = (source.batch.header(), copy.batch.header());
    require(source.batch.last_offset() == copy.batch.last_offset(), "the batches end at different offsets")?;
    require(of_source.leader_epoch == of_copy.leader_epoch, "the batches have different leader epochs")?;
    require(source.is_aborted == copy.is_aborted, "the batch is aborted in only one of the clusters")?;
    // Messages of old formats have no epoch. Their conversion may compress them differently on another machine.
    let is_converted = of_source.leader_epoch.0 < 0 && of_source.attributes == of_copy.attributes;
    if is_converted || of_source.base_offset.min(of_copy.base_offset) < start {
        let is_equal = source.batch.bytes() == copy.batch.bytes()
            || records_from(source, start).is_ok_and(|records| Ok(records) == records_from(copy, start));
        return require(is_equal, "the batches have different records");
    }
    require(of_source.crc == of_copy.crc, "the batches have different CRCs")?;
    require(source.batch.bytes() == copy.batch.bytes(), "the batches have different bytes")
}

fn records_from(fetched: &FetchedBatch, start: Offset) -> Result<Vec<(i64, Record)>, BatchError> {
    let mut found = Vec::new();
    for record in records::iter(fetched.batch.bytes(), INFLATED_BYTES_MAX)? {
        let record = record?;
        let offset = fetched.batch.header().base_offset.0.saturating_add(record.offset_delta.into());
        found.extend((offset >= start.0).then_some((offset, Record { offset_delta: 0, ..record })));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use milepost_wire::batch::StoredBatch;
    use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};

    use super::*;

    /// Each byte of `values` is a record.
    fn fetched(base_offset: i64, leader_epoch: i32, values: &[u8]) -> FetchedBatch {
        let records: Vec<_> = values.chunks(1).map(|value| NewRecord::value(value, 0)).collect();
        let mut bytes = batch(&records, &BatchOptions::default()).to_vec();
        bytes[..8].copy_from_slice(&base_offset.to_be_bytes());
        bytes[12..16].copy_from_slice(&leader_epoch.to_be_bytes());
        FetchedBatch { batch: StoredBatch::split_from(&mut bytes.into()).unwrap(), is_aborted: false }
    }

    fn difference(copy: Option<FetchedBatch>, start: i64) -> Option<i64> {
        compare_batches(Some(&fetched(5, 1, b"abc")), copy.as_ref(), Offset(start)).err().map(|found| found.0.0)
    }

    #[test]
    fn each_property_of_a_batch_is_compared() {
        assert_eq!(difference(Some(fetched(5, 1, b"abc")), 0), None);
        assert_eq!(difference(Some(fetched(4, 1, b"abc")), 0), Some(4));
        assert_eq!(difference(None, 0), Some(5));
        let aborted = FetchedBatch { is_aborted: true, ..fetched(5, 1, b"abc") };
        for copy in [fetched(6, 1, b"bc"), fetched(5, 2, b"abc"), fetched(5, 1, b"ab"), fetched(5, 1, b"abd"), aborted]
        {
            assert_eq!(difference(Some(copy), 0), Some(5));
        }
    }

    #[test]
    fn only_the_records_before_the_log_start_may_be_erased() {
        assert_eq!(difference(Some(fetched(6, 1, b"bc")), 6), None);
        assert_eq!(difference(Some(fetched(6, 1, b"bd")), 6), Some(6));
        assert_eq!(difference(Some(fetched(7, 1, b"c")), 6), Some(6));
    }
}
