//! Metrics of shards and brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use milepost_raft::{Divergence, NodeId, RaftGroup, StateMachine};
use milepost_types::ShardId;
use prometheus_client::encoding::DescriptorEncoder;

use crate::console::metrics::{MetricSources, encode_gauge, encode_gauge_family};
use crate::status::zone_loss::{Cause, zone_dependencies};

/// A voter without contact for longer is not counted as caught up.
const CONTACT_MAX: Duration = Duration::from_secs(2);

/// The state of a replica on this broker.
struct ReplicaStatus {
    shard: ShardId,
    term: u64,
    voters: usize,
    /// `None` if another broker leads the shard, because only the leader has this information.
    caught_up: Option<usize>,
    divergences: Vec<Divergence>,
}

impl ReplicaStatus {
    fn new<S: StateMachine>(group: &RaftGroup<S>) -> ReplicaStatus {
        let voters = group.voters();
        let is_leader = group.leadership().borrow().is_ready;
        let caught_up = is_leader.then(|| {
            let acknowledged = group.acknowledged_within(CONTACT_MAX);
            let is_caught_up = |node: &&NodeId| group.is_caught_up(**node) && acknowledged.get(node) == Some(&true);
            voters.iter().filter(is_caught_up).count()
        });
        let term = group.leadership().borrow().term;
        ReplicaStatus { shard: group.id(), term, voters: voters.len(), caught_up, divergences: group.divergences() }
    }
}

impl MetricSources {
    pub(super) fn encode_shards(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let mut replicas = vec![ReplicaStatus::new(self.cluster.root())];
        replicas.extend(self.shards.all().iter().map(|shard| ReplicaStatus::new(&shard.group)));
        let sample = |shard: ShardId, value: usize| ([("shard", shard.to_string())], value as f64);
        let leaders = replicas.iter().map(|replica| sample(replica.shard, replica.caught_up.is_some().into()));
        encode_gauge_family(encoder, "shard_leader", "1 if this broker leads the shard", leaders)?;
        let terms = replicas.iter().map(|replica| sample(replica.shard, replica.term as usize));
        encode_gauge_family(encoder, "shard_term", "The Raft term of each replica; every election raises it", terms)?;
        // Also the shards of other brokers: an alert must know a shard whose replicas are all down.
        let view = self.cluster.view();
        let mut voters: BTreeMap<ShardId, usize> = view.shards().map(|shard| (shard.id, shard.voters.len())).collect();
        voters.extend(replicas.iter().map(|replica| (replica.shard, replica.voters)));
        let voters = voters.into_iter().map(|(shard, voters)| sample(shard, voters));
        encode_gauge_family(encoder, "shard_voters", "Voters of each shard of the cluster", voters)?;
        let caught_up = replicas.iter().filter_map(|replica| Some(sample(replica.shard, replica.caught_up?)));
        let help = "Voters that are caught up and responsive, for shards led by this broker";
        encode_gauge_family(encoder, "shard_voters_caught_up", help, caught_up)?;
        let diverged = replicas.iter().flat_map(|replica| {
            replica.divergences.iter().map(|Divergence { node, index, checksum, expected }| {
                let labels = [
                    ("shard", replica.shard.to_string()),
                    ("node", node.to_string()),
                    ("broker", view.broker_by_node(*node).map(|broker| broker.id.to_string()).unwrap_or_default()),
                    ("index", index.to_string()),
                    ("checksum", format!("{checksum:08x}")),
                    ("expected", format!("{expected:08x}")),
                ];
                (labels, 1.0)
            })
        });
        let help = "1 for each replica with applied entries that differ from the rest of its shard";
        encode_gauge_family(encoder, "replica_diverged", help, diverged)
    }

    pub(super) fn encode_cluster(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let view = self.cluster.view();
        encode_gauge(encoder, "format_level", "The format level of the cluster", view.format_level().0.into())?;
        // A broker that is down exports nothing, so the others report it.
        let brokers = view.brokers().map(|broker| {
            ([("broker", broker.id.to_string()), ("broker_zone", broker.zone.clone())], broker.alive.into())
        });
        let help =
            "1 if a registered broker is ready and responds to the controller, according to the cluster metadata";
        encode_gauge_family(encoder, "broker_alive", help, brokers)?;
        self.encode_zone_dependencies(encoder)
    }

    /// Counts all brokers as up: those that are down have their own alerts.
    fn encode_zone_dependencies(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let view = self.cluster.view();
        let dependencies = zone_dependencies(&view, &Vec::from_iter(self.cluster.root().voters()), |_| true);
        let zones: BTreeSet<&str> = view.brokers().map(|broker| broker.zone.as_str()).collect();
        let causes = [Cause::Placement, Cause::ManualAssignment, Cause::ReplicationFactor, Cause::TooFewZones];
        let samples = zones.into_iter().flat_map(|zone| causes.map(|cause| (zone, cause))).map(|(zone, cause)| {
            let found = dependencies.iter().find(|found| found.zone == zone && found.cause == cause);
            ([("broker_zone", zone), ("cause", cause.name())], found.map_or(0.0, |found| found.shards.len() as f64))
        });
        let help = "Shards that have no majority of voters outside of this zone";
        encode_gauge_family(encoder, "zone_dependent_shards", help, samples)
    }
}
