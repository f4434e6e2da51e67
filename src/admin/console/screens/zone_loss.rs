//! Can the cluster lose a zone?

use std::collections::BTreeSet;

use milepost_base::config::StoreScope;
use milepost_cluster::cost::UNKNOWN_ZONE;

use super::Severity::{Info, Warning};
use super::problems::Problems;
use super::shards::names_of;
use crate::console::html::units::named;
use crate::status::zone_loss::{Cause, ZoneDependency};

fn zone_name(dependency: &ZoneDependency) -> &str {
    if dependency.zone.is_empty() { UNKNOWN_ZONE } else { &dependency.zone }
}

/// The answer in one sentence. `None` stands for a root shard without a leader.
pub fn zone_loss_answer(dependencies: Option<&[ZoneDependency]>, store: StoreScope) -> String {
    let Some(dependencies) = dependencies else {
        return "The root shard has no leader, so no further zone may fail.".to_owned();
    };
    let zones = Vec::from_iter(dependencies.iter().map(zone_name).collect::<BTreeSet<_>>());
    let has_too_few = dependencies.iter().any(|dependency| dependency.cause == Cause::TooFewZones);
    match zones.len() {
        0 if store <= StoreScope::Zone => "The cluster needs the zone of its store.".to_owned(),
        0 if store == StoreScope::Unknown => {
            "Any one zone may fail, if the store survives that: its redundancy is unknown.".to_owned()
        }
        0 => "Any one zone may fail.".to_owned(),
        _ if has_too_few => format!("The cluster needs {}: it has fewer than three zones.", named("zone", &zones)),
        _ if store <= StoreScope::Zone => {
            format!("The cluster needs {}, and the zone of its store.", named("zone", &zones))
        }
        _ => format!("The cluster needs {}.", named("zone", &zones)),
    }
}

impl Problems {
    pub fn check_zones(&mut self, dependencies: &[ZoneDependency], is_rebalancing_paused: bool) {
        for dependency in dependencies {
            let (severity, advice) = match dependency.cause {
                Cause::Placement if is_rebalancing_paused => (
                    Warning,
                    "Too many voters are in this zone, and rebalancing is paused. Delete the broker config \
                     milepost.rebalance.enable.",
                ),
                Cause::Placement => (
                    Warning,
                    "Too many voters are in this zone. They move when brokers of the other zones are alive and not \
                     draining. If you have reassigned a shard, reassign it to three zones.",
                ),
                Cause::ManualAssignment => (Info, "The replicas were assigned manually. Reassign them to three zones."),
                Cause::ReplicationFactor => (Info, "Topics that must stay available need replication factor 3."),
                // The first is a problem of its own, the second is the design of the cluster.
                Cause::BrokersDown | Cause::TooFewZones => continue,
            };
            let title = format!("A failure of zone {} stops {}.", zone_name(dependency), names_of(&dependency.shards));
            self.add(severity, title, advice, Some("cluster"));
        }
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::{ROOT_SHARD, ShardId};

    use super::*;

    #[test]
    fn only_a_placement_that_nobody_chose_is_a_warning() {
        let dependencies = [Cause::Placement, Cause::ManualAssignment, Cause::ReplicationFactor, Cause::TooFewZones]
            .map(|cause| ZoneDependency { zone: "az1".into(), cause, shards: vec![ROOT_SHARD, ShardId(2)] });
        let mut problems = Problems { found: Vec::new(), bootstrap: String::new() };
        problems.check_zones(&dependencies, false);
        assert_eq!(Vec::from_iter(problems.found.iter().map(|problem| problem.severity)), [Warning, Info, Info]);
        assert_eq!(problems.found[0].title, "A failure of zone az1 stops the root shard and shard 2.");
        assert_eq!(zone_loss_answer(Some(&dependencies[..2]), StoreScope::Region), "The cluster needs zone az1.");
    }
}
