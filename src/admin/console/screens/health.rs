//! The problems of the overview, for `milepost health`.

use std::cmp::Reverse;

use milepost_base::config::StoreScope;
use milepost_security::{Operation, Permissions, Resource};
use serde::Serialize;

use super::overview::answer;
use super::problems::{Problem, Problems};
use super::recovery::Recovery;
use super::shards::ShardHealth;
use super::{Answer, Severity};
use crate::console::collector::Histories;
use crate::mirror::MirrorsReport;
use crate::status::zone_loss::ZoneDependency;
use crate::status::{ClusterSnapshot, cluster_report};

#[derive(Serialize)]
pub(crate) struct Health {
    /// No problem is a warning or worse.
    pub healthy: bool,
    pub answer: Answer,
    pub problems: Vec<Problem>,
    zone_dependencies: Option<Vec<ZoneDependency>>,
    store_scope: StoreScope,
}

impl Health {
    /// Leaves out the notices about consumers, which need the lag of all groups.
    pub async fn collect(snapshot: &ClusterSnapshot, permissions: &Permissions) -> Health {
        let report = cluster_report(snapshot);
        let zone_dependencies = snapshot.zone_dependencies();
        let (histories, recovery, tolerances, mut mirrors) = tokio::join!(
            Histories::read(snapshot),
            Recovery::read(snapshot),
            snapshot.tolerances(),
            MirrorsReport::read(snapshot)
        );
        let shards = ShardHealth::of_all(&report, &tolerances);
        let mut problems = Problems { found: Vec::new(), bootstrap: String::new() };
        problems.check_lost_shards(&shards, &snapshot.root, &histories, |resource| {
            permissions.includes(Operation::Describe, resource)
        });
        problems.check_brokers(&report);
        problems.check_shards(&shards, None);
        problems.check_voters(&shards, &snapshot.root);
        problems.check_zones(zone_dependencies.as_deref().unwrap_or_default(), report.rebalancing_paused);
        let sees_topic = |topic: &str| permissions.includes(Operation::Describe, Resource::Topic(topic));
        problems.check_reports(snapshot, &histories, sees_topic);
        problems.check_recovery(&recovery);
        mirrors.retain_visible(permissions);
        // They must not stop a rolling restart.
        problems.check_mirrors(&mirrors, Severity::Info, None);
        problems.check_producers(&histories, sees_topic);
        let mut problems = problems.found;
        problems.sort_by_key(|problem| Reverse(problem.severity));
        let store_scope = histories.store_scope();
        let answer = answer(&problems, &shards, zone_dependencies.as_deref(), store_scope);
        Health { healthy: answer.severity < Severity::Warning, answer, problems, zone_dependencies, store_scope }
    }
}
