//! Metrics of what may fail now.

use std::fmt;
use std::sync::Arc;

use milepost_cluster::metadata::Quorum;
use milepost_raft::{RaftGroup, StateMachine};
use milepost_types::{NodeId, ShardId};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::{encode_gauge, encode_gauge_family};
use crate::console::SelfChecker;
use crate::console::self_check::fragile_internal_topics;
use crate::status::tolerance::Tolerance;

pub(super) struct Tolerances(pub Arc<SelfChecker>);

impl fmt::Debug for Tolerances {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tolerances")
    }
}

impl Collector for Tolerances {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let SelfChecker { cluster, shards, impairment, .. } = &*self.0;
        let (view, vitals, node) = (cluster.view(), impairment.known_vitals(), cluster.node_id());
        let label = |shard: ShardId| [("shard", shard.to_string())];
        let led =
            shards.all().into_iter().map(|shard| quorum(node, &shard.group)).chain([quorum(node, cluster.root())]);
        let spare = led.flatten().map(|(shard, quorum)| {
            (label(shard), Tolerance::new(&view, shard, Some(&quorum), &vitals).spare_voters() as f64)
        });
        let help = "How many more voters may fail, for shards led by this broker";
        encode_gauge_family(&mut encoder, "shard_spare_voters", help, spare)?;
        let lost = view.shards().filter(|shard| Tolerance::new(&view, shard.id, None, &vitals).is_lost);
        let help = "1 for each shard that has lost the data directories of a majority of its voters";
        encode_gauge_family(&mut encoder, "shard_lost", help, lost.map(|shard| (label(shard.id), 1.0)))?;
        let help = "Internal topics with fewer than three voters, in a cluster of three or more brokers";
        encode_gauge(&mut encoder, "fragile_internal_topics", help, fragile_internal_topics(&view).len() as f64)
    }
}

fn quorum<S: StateMachine>(node: NodeId, group: &RaftGroup<S>) -> Option<(ShardId, Quorum)> {
    let is_leader = group.leadership().borrow().is_ready;
    group.progress().filter(|_| is_leader).map(|progress| (group.id(), Quorum::new(node, progress)))
}
