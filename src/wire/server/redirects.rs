//! Detects a client that ignores its preferred read replicas (KIP-392): it keeps returning with the same offset.

use std::collections::BTreeMap;
use std::time::Duration;

use milepost_types::{Offset, Partition};
use tokio::time::Instant;

/// Time for a client to update its metadata.
const IGNORED_MAX: Duration = Duration::from_secs(2);
/// By default clients return after five minutes in any case, with the same offset if the partition is idle.
const REMEMBERED_FOR: Duration = Duration::from_secs(240);
const PARTITIONS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Redirects {
    /// The first redirect of each partition at its latest offset.
    first: BTreeMap<Partition, Redirect>,
    are_ignored: bool,
}

#[derive(Debug)]
struct Redirect {
    offset: Offset,
    since: Instant,
    /// The last response was an error. A client may pause for longer than [`IGNORED_MAX`] after it: Sarama does.
    was_stuck: bool,
}

/// What a client does with its redirects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedirectUse {
    Follows,
    /// It has ignored one. Also for partitions beyond the limit.
    Ignores,
    /// It has just returned without progress for [`IGNORED_MAX`], perhaps because its metadata is outdated. Never twice in a row.
    IsStuck,
}

impl Redirects {
    pub fn record(&mut self, partition: Partition, offset: Offset) -> RedirectUse {
        let is_full = self.first.len() >= PARTITIONS_MAX;
        match self.first.get_mut(&partition) {
            Some(first) if first.offset == offset && first.since.elapsed() < REMEMBERED_FOR && !first.was_stuck => {
                if first.since.elapsed() >= IGNORED_MAX {
                    (first.was_stuck, self.are_ignored) = (true, true);
                    return RedirectUse::IsStuck;
                }
            }
            None if is_full => return RedirectUse::Ignores,
            _ => drop(self.first.insert(partition, Redirect { offset, since: Instant::now(), was_stuck: false })),
        }
        if self.are_ignored { RedirectUse::Ignores } else { RedirectUse::Follows }
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::TopicId;

    use super::RedirectUse::{Follows, Ignores, IsStuck};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_returns_without_progress_ignores_redirects_from_then_on() {
        let (mut redirects, partition) = (Redirects::default(), |index| Partition { topic: TopicId::ZERO, index });
        let followed = (0..2000).filter(|index| redirects.record(partition(*index), Offset(0)) == Follows);
        assert_eq!(followed.count(), PARTITIONS_MAX);
        let steps = [
            (1, 0, Follows),
            (300, 0, Follows),
            (9, 1, Follows),
            (2, 1, IsStuck),
            (1, 1, Ignores),
            (1, 1, Ignores),
            (1, 1, IsStuck),
            (2, 1, Ignores),
            (300, 2, Ignores),
        ];
        for (seconds, offset, expected) in steps {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(redirects.record(partition(0), Offset(offset)), expected, "{seconds} s later at {offset}");
        }
    }
}
