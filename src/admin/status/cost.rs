//! The cost of the whole cluster, and its misaligned clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use milepost_base::rpc;
use milepost_cluster::cost::{CostReport, Dollars, MisalignedClient, Usage};
use milepost_types::BrokerId;
use serde::Serialize;

use crate::status::ClusterSnapshot;

/// The reports of the brokers that responded.
pub type CostReports = BTreeMap<BrokerId, CostReport>;

/// The cost of a month at the measured rate.
#[derive(Debug, Clone, Serialize)]
pub struct ClusterCost {
    /// The longest time that a broker was measured.
    pub seconds: f64,
    /// Live brokers whose part is missing.
    pub missing_brokers: Vec<BrokerId>,
    pub dollars_per_month: f64,
    pub plan_dollars_per_month: Option<f64>,
    /// The most expensive one first.
    pub topics: Vec<TopicCost>,
    pub misaligned_clients: Vec<MisalignedClient>,
}

#[derive(Debug, Clone, Default, Serialize)]
pub struct TopicCost {
    /// A topic name, `(cluster)` or `(other)`.
    pub topic: String,
    pub dollars_per_month: Dollars,
    pub received_bytes_per_second: f64,
    pub sent_bytes_per_second: f64,
    pub stored_bytes: u64,
}

/// Requests the reports of all brokers of the snapshot in parallel.
pub async fn cost_reports(snapshot: &ClusterSnapshot) -> CostReports {
    let brokers: Vec<_> = snapshot.statuses.keys().filter_map(|id| snapshot.root.broker(*id)).collect();
    let requests: Vec<_> = brokers.iter().map(|to| snapshot.client.call(to, rpc::COST_REPORT, Bytes::new())).collect();
    let responses = brokers.iter().zip(join_all(requests).await);
    responses.filter_map(|(broker, response)| Some((broker.id, response.ok()?))).collect()
}

/// The misaligned clients of all brokers, the most expensive one first. A client has one entry for each broker zone.
pub fn misaligned_clients(reports: &CostReports) -> Vec<MisalignedClient> {
    let mut merged: BTreeMap<_, MisalignedClient> = BTreeMap::new();
    for client in reports.values().flat_map(|report| &report.misaligned_clients) {
        let add = |sum: &mut MisalignedClient| {
            sum.bytes = sum.bytes.saturating_add(client.bytes);
            sum.bytes_per_second += client.bytes_per_second;
            sum.dollars_per_month += client.dollars_per_month;
        };
        let key = (client.address, &client.client_id, &client.broker_zone);
        merged.entry(key).and_modify(add).or_insert_with(|| client.clone());
    }
    let mut clients: Vec<MisalignedClient> = merged.into_values().collect();
    clients.sort_by(|a, b| {
        b.dollars_per_month.total_cmp(&a.dollars_per_month).then(b.bytes_per_second.total_cmp(&a.bytes_per_second))
    });
    clients
}

/// The cost between two reports of each broker. A broker without an earlier report is measured since its start.
pub fn cluster_cost(live: &[BrokerId], earlier: &CostReports, reports: &CostReports) -> ClusterCost {
    let mut topics: BTreeMap<String, TopicCost> = BTreeMap::new();
    let mut seconds: f64 = 0.0;
    for (broker, report) in reports {
        let usage = report.usage.since(earlier.get(broker).map_or(&Usage::default(), |earlier| &earlier.usage));
        seconds = seconds.max(usage.seconds);
        let month = usage.per_month();
        for (name, usage) in month.topics {
            let topic = topics.entry(name).or_default();
            topic.dollars_per_month.add(&usage.priced(&report.prices));
            topic.received_bytes_per_second += usage.received_bytes / month.seconds;
            topic.sent_bytes_per_second += usage.sent_bytes / month.seconds;
        }
        for (name, bytes) in &report.stored_bytes {
            let topic = topics.entry(name.clone()).or_default();
            topic.stored_bytes = topic.stored_bytes.saturating_add(*bytes);
        }
    }
    let mut topics: Vec<TopicCost> = topics.into_iter().map(|(topic, cost)| TopicCost { topic, ..cost }).collect();
    topics.sort_by(|a, b| b.dollars_per_month.total().total_cmp(&a.dollars_per_month.total()));
    ClusterCost {
        seconds,
        missing_brokers: live.iter().copied().filter(|broker| !reports.contains_key(broker)).collect(),
        dollars_per_month: topics.iter().fold(0.0, |sum, topic| sum + topic.dollars_per_month.total()),
        plan_dollars_per_month: reports.values().find_map(|report| report.plan_dollars_per_month),
        topics,
        misaligned_clients: misaligned_clients(reports),
    }
}
