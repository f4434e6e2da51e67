//! Detects a client that ignores its preferred read replicas (KIP-392): it keeps returning with the same offset.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::types::{Offset, Partition};

/// Time for a client to update its metadata.
const IGNORED_MAX: Duration = Duration::from_secs(2);
/// By default clients return after five minutes in any case, with the same offset if the partition is idle.
const REMEMBERED_FOR: Duration = Duration::from_secs(240);
const PARTITIONS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Redirects {
    /// The first redirect of each partition at its latest offset.
    first: BTreeMap<Partition, (Offset, Instant)>,
    are_ignored: bool,
}

impl Redirects {
    /// Returns false once the client has ignored any, and for partitions beyond the limit.
    pub fn record(&mut self, partition: Partition, offset: Offset) -> bool {
        match self.first.get(&partition) {
            Some((last, since)) if *last == offset && since.elapsed() < REMEMBERED_FOR => {
                self.are_ignored |= since.elapsed() >= IGNORED_MAX;
            }
            None if self.first.len() >= PARTITIONS_MAX => return false,
            _ => drop(self.first.insert(partition, (offset, Instant::now()))),
        }
        !self.are_ignored
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::TopicId;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_returns_without_progress_ignores_redirects_from_then_on() {
        let (mut redirects, partition) = (Redirects::default(), |index| Partition { topic: TopicId::ZERO, index });
        assert_eq!((0..2000).filter(|index| redirects.record(partition(*index), Offset(0))).count(), PARTITIONS_MAX);
        for (seconds, offset, follows) in [(1, 0, true), (300, 0, true), (9, 1, true), (2, 1, false), (300, 2, false)] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(redirects.record(partition(0), Offset(offset)), follows, "{seconds} s later at {offset}");
        }
    }
}
