//! How many failures each shard tolerates.

use crate::console::html::units::named;
use crate::status::{ClusterReport, ShardReport};
use crate::types::{BrokerId, ROOT_SHARD, ShardId};

/// As `RaftConfig::caught_up_entries`.
const LAG_MAX: u64 = 1000;
const SILENCE_MAX_MS: u64 = 3000;

pub(super) struct ShardHealth<'a> {
    pub report: &'a ShardReport,
    /// Voters that respond to this broker.
    pub responding: Vec<BrokerId>,
    /// Those of them that have caught up with a leader.
    pub healthy: Vec<BrokerId>,
}

impl<'a> ShardHealth<'a> {
    pub fn of_all(cluster: &'a ClusterReport) -> Vec<ShardHealth<'a>> {
        let responds = |id: BrokerId| cluster.brokers.iter().any(|broker| broker.broker == id && broker.responds);
        let health = |report: &'a ShardReport| {
            let voters = || report.replicas.iter().filter(|r| r.voter && r.broker.is_some_and(responds));
            let healthy = voters().filter(|replica| {
                let has_contact =
                    replica.broker == report.leader || replica.silent_ms.is_some_and(|ms| ms <= SILENCE_MAX_MS);
                has_contact && replica.lag.is_some_and(|lag| lag <= LAG_MAX)
            });
            ShardHealth {
                report,
                responding: voters().filter_map(|replica| replica.broker).collect(),
                healthy: healthy.filter_map(|replica| replica.broker).collect(),
            }
        };
        cluster.shards.iter().map(health).collect()
    }

    fn majority(&self) -> usize {
        self.report.replication_factor / 2 + 1
    }

    pub fn has_majority(&self) -> bool {
        self.responding.len() >= self.majority()
    }

    /// How many more voters may fail.
    pub fn spare_voters(&self) -> usize {
        self.healthy.len().saturating_sub(self.majority())
    }

    pub fn is_degraded(&self) -> bool {
        self.healthy.len() < self.report.replication_factor
    }

    /// Whether the shard has no majority of healthy voters without this broker, which is one of its voters.
    pub fn needs(&self, broker: BrokerId) -> bool {
        let others = self.healthy.iter().filter(|voter| **voter != broker).count();
        self.responding.contains(&broker) && others < self.majority()
    }
}

/// `the root shard`, `shards 1 and 2`, `the root shard and shard 1`.
pub(super) fn shard_names(shards: &[&ShardHealth]) -> String {
    names_of(&Vec::from_iter(shards.iter().map(|shard| shard.report.shard)))
}

pub(super) fn names_of(shards: &[ShardId]) -> String {
    let others: Vec<_> = shards.iter().copied().filter(|id| *id != ROOT_SHARD).collect();
    match others.len() {
        0 => "the root shard".to_owned(),
        count if count == shards.len() => named("shard", &others),
        _ => format!("the root shard and {}", named("shard", &others)),
    }
}
