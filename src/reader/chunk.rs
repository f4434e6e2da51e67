//! Selects the batches that a consumer returns, from a Fetch response or from an extent.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::ops::Range;

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::PartitionData;

use crate::extent::Extent;
use crate::lookup::Location;
use crate::{Batch, Damage, Isolation, Record};

/// All records of a partition in a range of offsets.
#[derive(Debug)]
#[non_exhaustive]
pub struct Chunk {
    pub partition: i32,
    /// A later read continues at the end of this range.
    pub offsets: Range<i64>,
    /// The first and the last one may also have records outside of the range.
    pub batches: Vec<Batch>,
}

impl Chunk {
    /// The records within [`Chunk::offsets`].
    pub fn records(&self) -> impl Iterator<Item = Result<Record, Damage>> {
        let all = self.batches.iter().flat_map(Batch::records);
        all.filter(|record| !record.as_ref().is_ok_and(|record| !self.offsets.contains(&record.offset)))
    }

    /// The beginning of `wanted`, without the aborted transactions that `data` lists.
    #[doc(hidden)]
    pub fn of_response(data: PartitionData, wanted: &Range<i64>) -> Result<Chunk, Damage> {
        let mut upcoming = data.aborted_transactions.unwrap_or_default();
        upcoming.sort_by_key(|transaction| Reverse(transaction.first_offset));
        let mut aborted_producers = HashSet::new();
        // A copy, so that records which the caller keeps do not use up the client's memory for responses.
        let mut rest = Bytes::copy_from_slice(&data.records.unwrap_or_default());
        let (mut batches, mut end) = (Vec::new(), 0);
        // The size limit of a response may cut its last batch.
        while end < wanted.end
            && let Some(batch) = Batch::split_from(&mut rest)?
        {
            if batch.offsets().start < end {
                return Err(Damage("the offsets do not ascend"));
            }
            end = batch.offsets().end;
            while let Some(transaction) = upcoming.pop_if(|transaction| transaction.first_offset < end) {
                aborted_producers.insert(transaction.producer_id.0);
            }
            match batch.transactional_producer().filter(|producer| aborted_producers.contains(producer)) {
                Some(producer) if batch.is_abort_marker()? => drop(aborted_producers.remove(&producer)),
                Some(_) => {}
                None => batches.push(batch),
            }
        }
        Ok(Chunk::new(data.partition_index, wanted.start..end.min(wanted.end).max(wanted.start), batches))
    }

    /// `offsets` begin at the extent or in a gap before it.
    #[doc(hidden)]
    pub fn of_extent(
        location: &Location,
        bytes: Bytes,
        offsets: Range<i64>,
        isolation: Isolation,
    ) -> Result<Chunk, Damage> {
        let Extent { mut batches, aborted } = Extent::decode(location, bytes)?;
        batches.retain(|batch| isolation == Isolation::ReadUncommitted || !aborted.contains(batch));
        Ok(Chunk::new(location.partition, offsets, batches))
    }

    fn new(partition: i32, offsets: Range<i64>, mut batches: Vec<Batch>) -> Chunk {
        let overlaps = |other: Range<i64>| other.end > offsets.start && other.start < offsets.end;
        batches.retain(|batch| !batch.is_control() && batch.record_count() > 0 && overlaps(batch.offsets()));
        Chunk { partition, offsets, batches }
    }
}
