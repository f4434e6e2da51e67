use std::collections::BTreeMap;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::group::GroupListing;

type Labels = [(&'static str, &'static str); 2];

/// Metrics of the groups that this broker coordinates.
#[derive(Debug, Default)]
pub struct GroupMetrics {
    commits: Counter,
    commit_entries: Counter,
    groups: Family<Labels, Gauge>,
    pub dead_letters: Counter,
    pub dead_letters_waiting: Gauge,
    pub dead_letter_stalls: Gauge,
}

impl GroupMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register("group_commits", "Offset commits proposed to the log", self.commits.clone());
        registry.register("group_commit_entries", "Log entries with offset commits", self.commit_entries.clone());
        registry.register("groups", "Groups coordinated by this broker", self.groups.clone());
        registry.register("dead_letters", "Records written to dead letter topics", self.dead_letters.clone());
        let waiting = self.dead_letters_waiting.clone();
        registry.register("dead_letters_waiting", "Records that wait for their dead letter topic", waiting);
        let stalls = self.dead_letter_stalls.clone();
        registry.register("dead_letter_stalls", "Share partitions whose dead letters cannot be written", stalls);
    }

    /// Counts the offset commits of one log entry.
    pub(super) fn record_commits(&self, commits: u64) {
        self.commits.inc_by(commits);
        self.commit_entries.inc();
    }

    pub(super) fn set_group_counts(&self, groups: &[GroupListing]) {
        let mut counts: BTreeMap<Labels, i64> = BTreeMap::new();
        for group in groups {
            *counts.entry([("type", group.group_type), ("state", group.state)]).or_default() += 1;
        }
        self.groups.clear();
        for (labels, count) in counts {
            self.groups.get_or_create(&labels).set(count);
        }
    }
}
