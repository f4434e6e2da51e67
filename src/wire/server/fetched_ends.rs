//! Protects librdkafka from a truncation that has not happened.
//!
//! At a new leader epoch, librdkafka requests the end of the epoch of its position (KIP-320). A Fetch that is in flight may move the
//! position into a later epoch, and the next Metadata response makes that the position to validate. It is then compared with the end
//! of the earlier epoch, and the consumer fails or reads records again. In Kafka the partition normally moves to another broker, and
//! the response to the Fetch is dropped. Here the serving broker stays.
//!
//! Epochs above the base of the topic were never truncated, so librdkafka gets no end for them (`api/offset_for_leader_epoch.rs`).
//! Earlier ones, such as those from before a restore, need their real end. For these the client has to repeat its request.

use std::collections::BTreeMap;
use std::sync::Mutex;

use milepost_types::{LeaderEpoch, Offset, Partition};

/// With more partitions, only those of the latest response are kept.
const PARTITIONS_MAX: usize = 4096;
/// librdkafka requests the same epoch every 500 ms until it has new metadata, which can take more than a second. Clients that
/// have dropped the response to their Fetch never request another one.
const REFUSALS_MAX: u8 = 3;

/// The latest Fetch that returned records of a partition.
#[derive(Debug, Clone, Copy)]
pub struct FetchedEnd {
    pub client_epoch: LeaderEpoch,
    pub high_watermark: Offset,
}

/// How far the consumer on one connection may have read, and how often it was refused since then.
#[derive(Debug, Default)]
pub struct FetchedEnds(Mutex<BTreeMap<Partition, (FetchedEnd, u8)>>);

impl FetchedEnds {
    /// Records the partitions with records of one response.
    pub fn record(&self, fetched: impl Iterator<Item = (Partition, FetchedEnd)>) {
        let mut fetched = fetched.filter(|(_, end)| end.client_epoch.0 >= 0).peekable();
        if fetched.peek().is_none() {
            return;
        }
        let mut ends = self.0.lock().expect("no holder panics");
        if ends.len() > PARTITIONS_MAX {
            ends.clear();
        }
        ends.extend(fetched.map(|(partition, end)| (partition, (end, 0))));
    }

    /// Whether to withhold `epoch_end`, because a Fetch from before the client knew `client_epoch` may have returned later records.
    pub fn refuse(&self, partition: Partition, client_epoch: LeaderEpoch, epoch_end: Offset) -> bool {
        let mut ends = self.0.lock().expect("no holder panics");
        let Some((end, refusals)) = ends.get_mut(&partition) else { return false };
        // Not for equal epochs: a client that fetches before each request would always be refused.
        let is_refused = end.client_epoch < client_epoch && end.high_watermark > epoch_end && *refusals < REFUSALS_MAX;
        *refusals += u8::from(is_refused);
        is_refused
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    fn partition(index: usize) -> Partition {
        Partition { topic: TopicId::default(), index: index as i32 }
    }

    fn fetch(ends: &FetchedEnds, indexes: std::ops::Range<usize>, epoch: i32) {
        let end = FetchedEnd { client_epoch: LeaderEpoch(epoch), high_watermark: Offset(10) };
        ends.record(indexes.map(|index| (partition(index), end)));
    }

    #[test]
    fn only_a_fetch_with_an_older_epoch_and_later_records_needs_a_retry() {
        for (fetch_epoch, epoch_end, expected) in [(1, 9, true), (1, 10, false), (2, 9, false), (-1, 9, false)] {
            let ends = FetchedEnds::default();
            fetch(&ends, 0..1, fetch_epoch);
            let answers = [(); 4].map(|()| ends.refuse(partition(0), LeaderEpoch(2), Offset(epoch_end)));
            assert_eq!(answers, [expected, expected, expected, false], "{fetch_epoch} {epoch_end}");
        }
    }

    #[test]
    fn above_the_limit_the_latest_response_with_records_is_kept() {
        let ends = FetchedEnds::default();
        fetch(&ends, 0..PARTITIONS_MAX + 1, 1);
        fetch(&ends, 1..PARTITIONS_MAX + 2, 1);
        fetch(&ends, 0..0, 1);
        let is_kept = |index| ends.refuse(partition(index), LeaderEpoch(2), Offset(0));
        assert_eq!([0, 1, PARTITIONS_MAX + 1].map(is_kept), [false, true, true]);
    }
}
