//! How many failures each shard tolerates.

use std::collections::BTreeMap;
use std::ops::Deref;

use milepost_types::{ROOT_SHARD, ShardId};

use crate::console::html::units::named;
use crate::status::tolerance::Tolerance;
use crate::status::{ClusterReport, ShardReport};

pub(super) struct ShardHealth<'a> {
    pub report: &'a ShardReport,
    pub tolerance: &'a Tolerance,
}

impl<'a> ShardHealth<'a> {
    pub fn of_all(cluster: &'a ClusterReport, tolerances: &'a BTreeMap<ShardId, Tolerance>) -> Vec<ShardHealth<'a>> {
        let health = |report: &'a ShardReport| Some(ShardHealth { report, tolerance: tolerances.get(&report.shard)? });
        cluster.shards.iter().filter_map(health).collect()
    }
}

impl Deref for ShardHealth<'_> {
    type Target = Tolerance;

    fn deref(&self) -> &Tolerance {
        self.tolerance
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
