//! Decides when a response waits for partitions that are not in the cache.
//!
//! A response with enough bytes usually **defers** them: their GETs continue, and the next request finds the bytes. That is
//! not enough for a consumer that pauses between requests, because there are newer objects by then, and the loaded ones may be
//! evicted. Nor does a read with several steps end that way. So a request waits if one of its partitions is overdue.

use std::collections::BTreeMap;
use std::time::Duration;

use milepost_types::Partition;
use milepost_wire::server::DeferredReads;
use tokio::time::Instant;

/// Longer than most GETs, so that a consumer without pauses rarely waits.
const OVERDUE_AFTER: Duration = Duration::from_millis(200);

/// The partitions of one request that have records, and have not returned them yet.
pub(super) struct Deferrals<'a> {
    of_connection: &'a DeferredReads,
    /// By the position in the response, with the time since which earlier responses have deferred it.
    pending: BTreeMap<usize, (Partition, Option<Instant>)>,
    pub is_overdue: bool,
}

impl<'a> Deferrals<'a> {
    pub fn new(of_connection: &'a DeferredReads) -> Self {
        Deferrals { of_connection, pending: BTreeMap::new(), is_overdue: false }
    }

    pub fn add(&mut self, position: usize, partition: Partition) {
        let since = self.of_connection.take(partition);
        self.is_overdue |= since.is_some_and(|since| since.elapsed() >= OVERDUE_AFTER);
        self.pending.insert(position, (partition, since));
    }

    /// The read has ended with records.
    pub fn remove(&mut self, position: usize) {
        self.pending.remove(&position);
    }

    /// Defers the remaining partitions. Their time begins again after some records, and after a wait: a store that hangs must
    /// not delay every response.
    pub fn finish(self, has_records: impl Fn(usize) -> bool) {
        for (position, (partition, since)) in self.pending {
            let since = since.filter(|_| !self.is_overdue && !has_records(position));
            self.of_connection.insert(partition, since.unwrap_or_else(Instant::now));
        }
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_partition_is_overdue_once_in_each_period_without_records() {
        let of_connection = DeferredReads::default();
        let mut waits = Vec::new();
        for request in 0..9 {
            let mut deferrals = Deferrals::new(&of_connection);
            deferrals.add(0, Partition { topic: TopicId::ZERO, index: 0 });
            waits.extend(deferrals.is_overdue.then_some(request));
            deferrals.finish(|_| request >= 5);
            tokio::time::advance(OVERDUE_AFTER / 2).await;
        }
        assert_eq!(waits, [2, 4]);
    }
}
