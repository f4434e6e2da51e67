//! The problems of the overview, for `milepost health`.

use std::cmp::Reverse;

use bytes::Bytes;
use futures::future::join_all;
use serde::Serialize;

use super::overview::answer;
use super::problems::{Problem, Problems};
use super::recovery::Recovery;
use super::shards::ShardHealth;
use super::{Answer, Severity};
use crate::console::collector::Histories;
use crate::console::history::{BrokerHistory, HistoryRequest};
use crate::console::html::units::named;
use crate::rpc;
use crate::status::zone_loss::ZoneDependency;
use crate::status::{ClusterSnapshot, cluster_report};
use crate::types::BrokerId;

#[derive(Serialize)]
pub(crate) struct Health {
    /// No problem is a warning or worse.
    pub healthy: bool,
    pub answer: Answer,
    pub problems: Vec<Problem>,
    zone_dependencies: Option<Vec<ZoneDependency>>,
}

impl Health {
    /// Leaves out the notices about clients, which need the lag of all groups, and the problems of mirrors.
    pub async fn collect(snapshot: &ClusterSnapshot) -> Health {
        let report = cluster_report(snapshot);
        let shards = ShardHealth::of_all(&report);
        let zone_dependencies = snapshot.zone_dependencies();
        let (histories, recovery) = tokio::join!(histories(snapshot), Recovery::read(snapshot));
        let mut problems = Problems { found: Vec::new(), bootstrap: String::new() };
        problems.check_brokers(&report);
        problems.check_shards(&shards, None);
        problems.check_zones(zone_dependencies.as_deref().unwrap_or_default(), report.rebalancing_paused);
        problems.check_health(&histories);
        problems.check_recovery(&recovery);
        let unknown: Vec<&BrokerId> = snapshot.statuses.keys().filter(|id| !histories.0.contains_key(*id)).collect();
        if !unknown.is_empty() {
            let title = format!("Uploads, disks and certificates of {} were not checked.", named("broker", &unknown));
            problems.add(Severity::Warning, title, "The request failed or was refused. The console shows them.", None);
        }
        let mut problems = problems.found;
        problems.sort_by_key(|problem| Reverse(problem.severity));
        let answer = answer(&problems, &shards, zone_dependencies.as_deref());
        Health { healthy: answer.severity < Severity::Warning, answer, problems, zone_dependencies }
    }
}

async fn histories(snapshot: &ClusterSnapshot) -> Histories {
    let request = rmp_serde::to_vec_named(&HistoryRequest::default()).expect("writing to memory does not fail");
    let request = Bytes::from(request);
    let brokers: Vec<_> = snapshot.statuses.keys().filter_map(|id| snapshot.root.broker(*id)).collect();
    let calls =
        brokers.iter().map(|to| snapshot.client.call::<BrokerHistory>(to, rpc::CONSOLE_HISTORY, request.clone()));
    let responses = join_all(calls).await;
    Histories(brokers.iter().zip(responses).filter_map(|(broker, history)| Some((broker.id, history.ok()?))).collect())
}
