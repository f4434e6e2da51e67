//! `/metrics/cluster`: brokers, topics and groups of the whole cluster, with the names and labels of kafka_exporter.
//!
//! A value that depends on a shard without a response is left out: a partial sum would look like progress.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::fmt::{Display, Write};

use axum::Router;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use milepost_base::runtime;
use milepost_cluster::metadata::{Cluster, Shard};
use milepost_types::{BrokerId, ShardId};

use crate::console::SharedResult;
use crate::status::{
    ClusterSnapshot, GroupList, GroupReport, TopicLag, TopicList, TopicSummary, group_list, topic_list,
};

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// With more partitions in the cluster, only the sums for topics are exported.
const PARTITIONS_MAX: usize = 10_000;
/// The same for the committed offsets of all groups.
const COMMITTED_OFFSETS_MAX: usize = 25_000;
/// The topics with the most bytes are exported.
const TOPICS_MAX: usize = 10_000;
/// The groups with the largest lag in seconds are exported, until they have this many topics.
const GROUP_TOPICS_MAX: usize = 20_000;
/// Groups with longer ids are not exported.
const GROUP_ID_BYTES_MAX: usize = 255;

/// A metric name and its help text. All metrics are gauges, as in kafka_exporter.
type Family = (&'static str, &'static str);

const BROKERS: Family = ("kafka_brokers", "Brokers that are alive and respond.");
const BROKER_INFO: Family = ("kafka_broker_info", "1 for each of these brokers.");
const PARTITIONS: Family = ("kafka_topic_partitions", "Partitions of the topic.");
const CURRENT_OFFSET: Family = ("kafka_topic_partition_current_offset", "High watermark.");
const OLDEST_OFFSET: Family = ("kafka_topic_partition_oldest_offset", "Log start offset.");
const LEADER: Family =
    ("kafka_topic_partition_leader", "Broker that leads the partition's shard; -1 if there is none.");
const IS_PREFERRED: Family = ("kafka_topic_partition_leader_is_preferred", "1 if that is the preferred leader.");
const REPLICAS: Family = ("kafka_topic_partition_replicas", "Voters of the partition's shard.");
const IN_SYNC: Family = ("kafka_topic_partition_in_sync_replica", "Voters that are alive and respond.");
const UNDER_REPLICATED: Family = ("kafka_topic_partition_under_replicated_partition", "1 if a voter is not in sync.");
const TOPIC_CURRENT_OFFSET: Family = ("milepost_topic_current_offset", "Sum of the high watermarks.");
const TOPIC_OLDEST_OFFSET: Family = ("milepost_topic_oldest_offset", "Sum of the log start offsets.");
const TOPIC_UNDER_REPLICATED: Family =
    ("milepost_topic_under_replicated_partitions", "Partitions with a voter that is not in sync.");
const MEMBERS: Family = ("kafka_consumergroup_members", "Members of the group.");
const GROUP_OFFSET: Family = ("kafka_consumergroup_current_offset", "Committed offset.");
const GROUP_OFFSET_SUM: Family = ("kafka_consumergroup_current_offset_sum", "Sum of the committed offsets.");
const LAG: Family = ("kafka_consumergroup_lag", "High watermark minus committed offset.");
const LAG_SUM: Family = ("kafka_consumergroup_lag_sum", "Sum of the lag in all partitions with a committed offset.");
const LAG_SECONDS: Family =
    ("milepost_group_lag_seconds", "Age of the oldest record that the group has not committed.");
const UNAVAILABLE: Family =
    ("milepost_cluster_unavailable_shards", "Shards without a response. Their values are missing.");
const OMITTED: Family = ("milepost_cluster_omitted", "Items that have no series, because there are too many.");
const TRUNCATED: Family = ("milepost_cluster_groups_truncated", "1 if there are too many offsets to read all groups.");

pub(super) fn route(cluster: Cluster) -> Router {
    let latest = SharedResult::default();
    Router::new().route("/metrics/cluster", get(move || respond(cluster.clone(), latest.clone())))
}

async fn respond(cluster: Cluster, latest: SharedResult<Option<Bytes>>) -> Response {
    match latest.get(collect(cluster)).await {
        Ok(Some(text)) => ([(CONTENT_TYPE, PROMETHEUS_TEXT)], text).into_response(),
        Ok(None) | Err(_) => (StatusCode::INTERNAL_SERVER_ERROR, "the collection has failed\n").into_response(),
    }
}

async fn collect(cluster: Cluster) -> Option<Bytes> {
    let snapshot = ClusterSnapshot::from_broker(&cluster).await;
    let partitions: usize = snapshot.root.live_topics().map(|topic| topic.live_placement().len()).sum();
    let with_partitions = partitions <= PARTITIONS_MAX;
    let (topics, groups) = tokio::join!(topic_list(&snapshot, with_partitions), group_list(&snapshot));
    runtime::spawn_blocking(move || render(&snapshot, topics, groups, with_partitions).into()).await.ok()
}

fn render(snapshot: &ClusterSnapshot, topics: TopicList, groups: GroupList, with_partitions: bool) -> String {
    let mut out = Exposition::default();
    out.add(BROKERS, &[], snapshot.statuses.len());
    for broker in snapshot.root.brokers().filter(|broker| snapshot.statuses.contains_key(&broker.id)) {
        out.add(BROKER_INFO, &[("address", &format!("{}:{}", broker.host, broker.port)), ("id", &broker.id)], 1);
    }
    out.add(UNAVAILABLE, &[], topics.unavailable_shards.union(&groups.unavailable_shards).count());
    out.add(TRUNCATED, &[], u8::from(groups.truncated));
    add_topics(&mut out, snapshot, topics.topics, with_partitions);
    add_groups(&mut out, groups.groups);
    out.finish()
}

/// The values that all partitions of a shard have in common.
struct Replication {
    leader: Option<BrokerId>,
    is_preferred: bool,
    replicas: usize,
    in_sync: usize,
}

impl Replication {
    fn of(snapshot: &ClusterSnapshot, shard: &Shard) -> Replication {
        let leader = snapshot.leader(shard.id);
        let voters = shard.voters.iter().filter_map(|node| snapshot.root.broker_by_node(*node));
        Replication {
            leader: leader.map(|(broker, _)| broker),
            is_preferred: leader.is_some_and(|(_, quorum)| quorum.leader == shard.preferred_leader),
            replicas: shard.voters.len(),
            in_sync: voters.filter(|broker| snapshot.statuses.contains_key(&broker.id)).count(),
        }
    }

    fn is_under_replicated(&self) -> bool {
        self.in_sync < self.replicas
    }
}

fn add_topics(out: &mut Exposition, snapshot: &ClusterSnapshot, mut topics: Vec<TopicSummary>, with_partitions: bool) {
    let shards: HashMap<ShardId, Replication> =
        snapshot.root.shards().map(|shard| (shard.id, Replication::of(snapshot, shard))).collect();
    let partitions: i64 = topics.iter().map(|topic| i64::from(topic.partitions)).sum();
    out.add(OMITTED, &[("kind", &"partition")], if with_partitions { 0 } else { partitions });
    out.add(OMITTED, &[("kind", &"topic")], topics.len().saturating_sub(TOPICS_MAX));
    topics.sort_by_key(|topic| Reverse(topic.totals.map_or(0, |totals| totals.bytes)));
    for topic in topics.iter().take(TOPICS_MAX) {
        let name: Label = ("topic", &topic.topic);
        out.add(PARTITIONS, &[name], topic.partitions);
        if let Some(totals) = topic.totals {
            out.add(TOPIC_CURRENT_OFFSET, &[name], totals.high_watermarks);
            out.add(TOPIC_OLDEST_OFFSET, &[name], totals.log_start_offsets);
        }
        for offsets in &topic.offsets {
            let labels = [("partition", &offsets.partition as _), name];
            out.add(CURRENT_OFFSET, &labels, offsets.high_watermark);
            out.add(OLDEST_OFFSET, &labels, offsets.log_start_offset);
        }
        let placement = snapshot.root.topic_by_name(&topic.topic).map_or(&[][..], |topic| topic.live_placement());
        let replication = || placement.iter().enumerate().filter_map(|(index, id)| Some((index, shards.get(id)?)));
        out.add(TOPIC_UNDER_REPLICATED, &[name], replication().filter(|(_, r)| r.is_under_replicated()).count());
        for (index, shard) in replication().filter(|_| with_partitions) {
            let labels = [("partition", &index as _), name];
            out.add(LEADER, &labels, shard.leader.unwrap_or(BrokerId(-1)));
            out.add(IS_PREFERRED, &labels, u8::from(shard.is_preferred));
            out.add(REPLICAS, &labels, shard.replicas);
            out.add(IN_SYNC, &labels, shard.in_sync);
            out.add(UNDER_REPLICATED, &labels, u8::from(shard.is_under_replicated()));
        }
    }
}

fn add_groups(out: &mut Exposition, mut groups: Vec<GroupReport>) {
    let group_count = groups.len();
    let offsets: usize = groups.iter().flat_map(|group| &group.topics).map(|topic| topic.partitions.len()).sum();
    let with_partitions = offsets <= COMMITTED_OFFSETS_MAX;
    // Abandoned groups have the largest lag, and must not displace those that are in use.
    groups.sort_by_key(|group| Reverse((group.member_count > 0, group.lag_seconds.unwrap_or(0.0) as u64)));
    let mut remaining = GROUP_TOPICS_MAX;
    groups.retain(|group| {
        let rest = remaining.checked_sub(group.topics.len().max(1)).filter(|_| group.group.len() <= GROUP_ID_BYTES_MAX);
        remaining = rest.unwrap_or(remaining);
        rest.is_some()
    });
    out.add(OMITTED, &[("kind", &"committed_offset")], if with_partitions { 0 } else { offsets });
    out.add(OMITTED, &[("kind", &"group")], group_count - groups.len());
    for group in &groups {
        let id = group.group.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        out.add(MEMBERS, &[("consumergroup", &id)], group.member_count);
        group.topics.iter().for_each(|topic| add_lag(out, &id, topic, with_partitions));
    }
}

fn add_lag(out: &mut Exposition, escaped_id: &str, topic: &TopicLag, with_partitions: bool) {
    let group: Label = ("consumergroup", &escaped_id);
    let name: Label = ("topic", &topic.topic);
    let committed = topic.partitions.iter().filter_map(|partition| partition.committed_offset);
    out.add(GROUP_OFFSET_SUM, &[group, name], committed.fold(0i64, |sum, offset| sum.saturating_add(offset.0)));
    if let Some(lag) = topic.lag {
        out.add(LAG_SUM, &[group, name], lag);
    }
    if let Some(seconds) = topic.lag_seconds {
        out.add(LAG_SECONDS, &[("group", &escaped_id), name], seconds);
    }
    for partition in topic.partitions.iter().filter(|_| with_partitions) {
        let labels = [group, ("partition", &partition.partition as _), name];
        if let Some(offset) = partition.committed_offset {
            out.add(GROUP_OFFSET, &labels, offset);
        }
        if let Some(lag) = partition.lag {
            out.add(LAG, &labels, lag);
        }
    }
}

/// A name and a value that needs no escaping, or is escaped.
type Label<'a> = (&'static str, &'a dyn Display);

/// Prometheus' text format, in which the lines of a metric must be adjacent.
#[derive(Default)]
struct Exposition(BTreeMap<&'static str, String>);

impl Exposition {
    fn add(&mut self, (name, help): Family, labels: &[Label], value: impl Display) {
        let text = self.0.entry(name).or_insert_with(|| format!("# HELP {name} {help}\n# TYPE {name} gauge\n"));
        text.push_str(name);
        // Writing to a string never fails.
        for (index, (label, value)) in labels.iter().enumerate() {
            let _ = write!(text, "{}{label}=\"{value}\"", if index == 0 { '{' } else { ',' });
        }
        let _ = writeln!(text, "{} {value}", if labels.is_empty() { "" } else { "}" });
    }

    fn finish(self) -> String {
        self.0.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(id: &str, member_count: usize, seconds: f64) -> GroupReport {
        let topic = TopicLag { topic: "t".into(), lag: Some(1), lag_seconds: Some(seconds), partitions: Vec::new() };
        GroupReport {
            group: id.into(),
            group_type: "classic".into(),
            protocol_type: String::new(),
            state: "Empty".into(),
            coordinator: None,
            member_count,
            members: None,
            lag: Some(1),
            lag_seconds: Some(seconds),
            topics: vec![topic],
        }
    }

    #[test]
    fn above_the_limit_groups_with_members_come_first_and_then_those_that_lag_most() {
        let mut groups: Vec<_> = (0..GROUP_TOPICS_MAX).map(|n| group(&format!("g{n}"), 0, n as f64)).collect();
        groups.extend([group("a\"\\\n", 1, 0.5), group(&"x".repeat(256), 1, 9.0)]);
        let mut out = Exposition::default();
        add_groups(&mut out, groups);
        let text = out.finish();
        assert!(text.contains(r#"milepost_group_lag_seconds{group="a\"\\\n",topic="t"} 0.5"#));
        assert!(text.contains("\"g1\"") && !text.contains("\"g0\"") && !text.contains("xxx"));
        assert!(text.contains("milepost_cluster_omitted{kind=\"group\"} 2\n"));
    }
}
