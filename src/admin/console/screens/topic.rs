//! What does a topic contain?

use maud::{Markup, html};
use milepost_cluster::cost::{Dollars, SECONDS_PER_MONTH};
use milepost_cluster::dynamic_config::{self, ConfigSource, LATENCY, STORAGE_CLASS};
use milepost_cluster::metadata::{Configs, RootState, is_internal};
use milepost_security::{Operation, Resource};
use milepost_wire::protocol::ApiKey;
use serde::Serialize;

use super::commands::Commands;
use super::topics::{cost_stats, largest_kind};
use super::{Answer, Coverage, Failure, Paging, Params, Screen, Severity, query};
use crate::console::access::Viewer;
use crate::console::collector::Collector;
use crate::console::history::HistoryRequest;
use crate::console::html::chart::bar;
use crate::console::html::parts::{group_link, pager, table, window_picker};
use crate::console::html::units::{byte_rate, bytes, count, duration, number, quoted, round_dollars, shortened};
use crate::status::{GroupList, PartitionReport, PartitionStatus, TopicReport};

/// These are shown even if they have their default.
const MAIN_CONFIGS: [&str; 5] = ["cleanup.policy", "retention.bytes", "retention.ms", LATENCY, STORAGE_CLASS];
const LINKS: [(Operation, (&str, &str)); 2] =
    [(Operation::Read, ("Browse records", "records")), (Operation::DescribeConfigs, ("All configs", "configs"))];
const READERS_MAX: usize = 20;

#[derive(Serialize)]
pub struct TopicDetail {
    answer: Answer,
    topic: String,
    id: String,
    coverage: Coverage,
    received_bytes_per_second: f64,
    sent_bytes_per_second: f64,
    dollars_per_month: Dollars,
    groups: Vec<Reader>,
    configs: Vec<TopicConfig>,
    partitions: Vec<PartitionReport>,
    paging: Paging,
    /// Labels and paths of the further screens that the viewer may open.
    #[serde(skip)]
    links: Vec<(&'static str, &'static str)>,
    #[serde(skip)]
    commands: Commands,
}

/// A group with committed offsets in the topic.
#[derive(Serialize)]
struct Reader {
    group: String,
    lag: Option<i64>,
    lag_seconds: Option<f64>,
}

#[derive(Serialize)]
pub(super) struct TopicConfig {
    pub name: &'static str,
    pub value: String,
    pub source: &'static str,
}

impl Screen for TopicDetail {
    const PATH: &'static str = "topic";
    const SECTION: &'static str = "Topics";
    const QUESTION: &'static str = "What does this topic contain?";

    fn authorize(viewer: &Viewer, params: &Params) -> Result<(), Failure> {
        viewer.require(ApiKey::Metadata, Operation::Describe, Resource::Topic(params.get("name")))
    }

    async fn collect(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<TopicDetail, Failure> {
        let state = collector.state().await?;
        let root = &state.snapshot.root;
        let name = params.get("name");
        let topic = root.topic_by_name(name).ok_or_else(|| Failure::not_found("topic", name))?;
        let (report, histories, groups) = tokio::join!(
            collector.topic(&state, topic.clone()),
            collector.histories(&state, HistoryRequest { with_topics: true, ..params.history() }),
            collector.group_list(&state),
        );
        let report = report?;
        let _turn = collector.large_tasks.acquire().await;
        let rate = histories.topic_rates().get(name).copied();
        let month = rate.unwrap_or_default().scaled(SECONDS_PER_MONTH).dollars;
        let detail = match rate {
            Some(rate) if month.total() > 0.0 => format!(
                "Producers write {} and consumers read {}. It costs {} a month; {}.",
                byte_rate(rate.received_bytes),
                byte_rate(rate.sent_bytes),
                round_dollars(month.total()),
                largest_kind(&month),
            ),
            _ => "It has caused no cost, or too little to be counted separately.".to_owned(),
        };
        let (partitions, paging) = params.page_of(&report.partitions);
        let sees_configs = viewer.permissions.includes(Operation::DescribeConfigs, Resource::Topic(name));
        let mut configs = configs(collector, root, &topic.configs);
        configs.retain(|config| sees_configs && (config.source != "default" || MAIN_CONFIGS.contains(&config.name)));
        let links = LINKS.into_iter().filter(|(operation, _)| viewer.sees_private(*operation, Resource::Topic(name)));
        let commands = Commands::new(Resource::Topic(name), &collector.bootstrap(&state), viewer);
        Ok(TopicDetail {
            answer: answer(&report, detail),
            topic: report.topic.clone(),
            id: report.id.clone(),
            coverage: Coverage::new(params.window, &state, &histories),
            received_bytes_per_second: rate.unwrap_or_default().received_bytes,
            sent_bytes_per_second: rate.unwrap_or_default().sent_bytes,
            dollars_per_month: month,
            groups: groups.map(|groups| readers(&groups, name, viewer)).unwrap_or_default(),
            configs,
            links: links.map(|(_, link)| link).collect(),
            commands: if is_internal(name) { Commands::default() } else { commands },
            partitions: partitions.to_vec(),
            paging,
        })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let groups = html! {
            @for reader in &self.groups {
                tr {
                    th scope="row" { (group_link(&reader.group)) }
                    (super::groups::lag_cells(reader.lag, reader.lag_seconds))
                }
            }
        };
        let configs = html! {
            @for config in &self.configs {
                tr {
                    th scope="row" { (config.name) }
                    td.value { (config.readable_value()) }
                    td.muted.wide { (config.source) }
                }
            }
        };
        html! {
            div.controls {
                @for (label, path) in &self.links { a.button href=(query(path, [("name", &*self.topic)])) { (label) } }
            }
            (window_picker(params, &self.coverage.remark()))
            (cost_stats(&self.dollars_per_month))
            div.columns {
                @if !self.configs.is_empty() {
                    (table("Configs", html! {}, html! { th { "Name" } th { "Value" } th.wide { "Set by" } }, configs))
                }
                (table("Groups", html! {}, html! { th { "Group" } th.n { "Lag in records" } th.n { "Behind" } },
                    groups))
            }
            (self.commands.card("Change this topic", "A time is 7d or 2026-03-01T08:00Z."))
            (self.partition_table())
            (pager(params, &self.paging))
        }
    }
}

impl TopicDetail {
    fn partition_table(&self) -> Markup {
        let largest = self.partitions.iter().filter_map(|p| Some(p.status.as_ref()?.bytes)).max().unwrap_or(0);
        let head = html! {
            th { "Partition" }
            th.n.wide { "Shard" }
            th.n.wide { "Leader" }
            th.n.wide { "First offset" }
            th.n { "Next offset" }
            th.n.wide { "Objects" } th.n { "Stored" } td.wide {}
        };
        let rows = html! {
            @for partition in &self.partitions {
                @let cell = |text: fn(&PartitionStatus) -> String| {
                    partition.status.as_ref().map_or("–".to_owned(), text)
                };
                tr {
                    th scope="row" { (partition.partition) }
                    td.n.wide { (partition.shard) }
                    td.n.wide { (partition.leader.map_or("none".to_owned(), |leader| format!("broker {leader}"))) }
                    td.n.wide { (cell(|status| number(status.log_start_offset.0 as u64))) }
                    td.n { (cell(|status| number(status.high_watermark.0 as u64))) }
                    td.n.wide { (cell(|status| number(status.objects))) }
                    td.n { (cell(|status| bytes(status.bytes as f64))) }
                    td.share.wide {
                        (bar(&[partition.status.as_ref().map_or(0.0, |s| s.bytes as f64)], largest as f64))
                    }
                }
            }
        };
        table("Partitions", html! {}, head, rows)
    }
}

impl TopicConfig {
    fn readable_value(&self) -> String {
        match self.value.trim().parse::<i64>() {
            Ok(-1) if self.name.starts_with("retention.") => "unlimited".to_owned(),
            Ok(ms @ 0..) if self.name.ends_with(".ms") => duration(ms as f64 / 1000.0),
            Ok(size @ 0..) if self.name.ends_with(".bytes") => bytes(size as f64),
            _ => shortened(&self.value),
        }
    }
}

fn answer(report: &TopicReport, detail: String) -> Answer {
    let statuses = || report.partitions.iter().filter_map(|partition| partition.status.as_ref());
    let offsets: i64 = statuses().map(|status| status.high_watermark.0 - status.log_start_offset.0).sum();
    let name = quoted(&report.topic);
    let partitions = count(report.partitions.len(), "partition");
    let leaderless = report.partitions.iter().filter(|partition| partition.leader.is_none()).count();
    if leaderless > 0 {
        let headline = format!("{name} has no leader for {leaderless} of {partitions}.");
        return Answer::new(
            Severity::Critical,
            headline,
            "The figures below may be incomplete. The overview shows the cause.",
        );
    }
    // Offsets also count transaction markers, and records that log cleaning has removed.
    let headline = format!(
        "{name} has {} in {partitions}: up to {}.",
        bytes(report.bytes as f64),
        count(offsets as usize, "record")
    );
    Answer::new(Severity::Info, headline, detail)
}

fn readers(list: &GroupList, topic: &str, viewer: &Viewer) -> Vec<Reader> {
    let readers = list.groups.iter().filter_map(|group| {
        let lag = group.topics.iter().find(|lag| lag.topic == topic)?;
        Some(Reader { group: group.group.clone(), lag: lag.lag, lag_seconds: lag.lag_seconds })
    });
    readers.filter(|reader| viewer.sees_group(&reader.group)).take(READERS_MAX).collect()
}

pub(super) fn configs(collector: &Collector, root: &RootState, own: &Configs) -> Vec<TopicConfig> {
    let resolver = collector.static_configs.resolver(root, collector.cluster.broker_id());
    let configs = dynamic_config::TOPIC_CONFIGS.iter().filter_map(|config| {
        let (_, value, source) = resolver.synonyms(Some((own, ConfigSource::DynamicTopic)), config).next()?;
        let source = match source {
            ConfigSource::DynamicTopic => "topic",
            ConfigSource::DynamicBroker | ConfigSource::StaticBroker => "broker",
            ConfigSource::DynamicDefaultBroker => "cluster",
            _ => "default",
        };
        Some(TopicConfig { name: config.name, value: value.to_owned(), source })
    });
    configs.collect()
}
