//! Is the cluster healthy, and what should the operator do?

use maud::{Markup, html};
use milepost_base::config::StoreScope;
use milepost_cluster::cost::SECONDS_PER_MONTH;
use milepost_cluster::metadata::is_internal;
use milepost_security::Resource;
use milepost_types::ROOT_SHARD;
use serde::Serialize;

use super::open_transactions::OpenTransactions;
use super::problems::{Problem, Problems, groups_behind};
use super::shards::ShardHealth;
use super::zone_loss::zone_loss_answer;
use super::{Answer, Coverage, Failure, Params, Screen, Severity};
use crate::console::access::Viewer;
use crate::console::collector::Collector;
use crate::console::history::{Event, HistoryRequest};
use crate::console::html::chart::{Line, TimeChart};
use crate::console::html::parts::{badge, command, stat, window_picker};
use crate::console::html::units::{byte_rate, clock, count, number, round_dollars, timestamp};
use crate::status::zone_loss::ZoneDependency;

/// More events are folded.
const EVENTS_SHOWN: usize = 6;

#[derive(Serialize)]
pub struct Overview {
    answer: Answer,
    problems: Vec<Problem>,
    brokers: usize,
    brokers_up: usize,
    zones: usize,
    topics: usize,
    partitions: usize,
    coverage: Coverage,
    received_bytes_per_second: f64,
    sent_bytes_per_second: f64,
    dollars_per_month: f64,
    throughput: Vec<Throughput>,
    events: Vec<Event>,
}

#[derive(Serialize)]
struct Throughput {
    time_ms: i64,
    received_bytes_per_second: f64,
    sent_bytes_per_second: f64,
}

impl Screen for Overview {
    const PATH: &'static str = "overview";
    const SECTION: &'static str = "Overview";
    const QUESTION: &'static str = "Is the cluster healthy?";

    async fn collect(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<Overview, Failure> {
        let state = collector.state().await?;
        let (histories, groups, recovery, mirrors) = tokio::join!(
            collector.histories(&state, HistoryRequest { with_transactions: true, ..params.history() }),
            collector.group_list(&state),
            collector.recovery(&state),
            collector.mirrors()
        );
        let _turn = collector.large_tasks.acquire().await;
        let report = &state.report;
        let shards = ShardHealth::of_all(report, &state.tolerances);
        let mut problems = Problems { found: Vec::new(), bootstrap: collector.bootstrap(&state) };
        problems.check_lost_shards(&shards, &state.snapshot.root, &histories, |resource| match resource {
            Resource::Topic(name) => viewer.sees_topic(name),
            Resource::Group(name) => viewer.sees_group(name),
            _ => false,
        });
        problems.check_brokers(report);
        problems.check_shards(&shards, Some(collector.cluster.broker_id()));
        problems.check_voters(&shards, &state.snapshot.root);
        let zones = state.snapshot.zone_dependencies();
        problems.check_zones(zones.as_deref().unwrap_or_default(), report.rebalancing_paused);
        problems.check_reports(&state.snapshot, &histories, |topic| viewer.sees_topic(topic));
        if let Some(recovery) = &recovery {
            problems.check_recovery(recovery);
        }
        if let Some(mirrors) = &mirrors {
            problems.check_mirrors(&viewer.mirrors(mirrors), Severity::Warning, Some("mirrors"));
        }
        problems.check_producers(&histories, |topic| viewer.sees_topic(topic));
        problems.check_cost(&histories);
        let groups = groups.as_deref().map(|list| viewer.groups(list)).unwrap_or_default();
        let behind = groups_behind(&groups);
        let root = &state.snapshot.root;
        let open = behind.first().map(|group| OpenTransactions::of_group(group, root, &histories, &viewer.permissions));
        problems.check_clients(&histories, &behind, &open.unwrap_or_default());
        let mut problems = problems.found;
        problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        let topics = state.snapshot.root.live_topics().filter(|topic| !is_internal(&topic.name));
        let (topics, partitions) = topics.fold((0, 0), |(n, sum), topic| (n + 1, sum + topic.live_partitions as usize));
        let rate = histories.total_rate();
        let throughput = histories.points().into_iter().map(|point| Throughput {
            time_ms: point.time_ms,
            received_bytes_per_second: point.received_bytes_per_second,
            sent_bytes_per_second: point.sent_bytes_per_second,
        });
        let mut events = collector.recorder.events();
        events.retain(|event| event.topics.iter().all(|topic| viewer.sees_topic(topic)));
        Ok(Overview {
            answer: answer(&problems, &shards, zones.as_deref(), histories.store_scope()),
            problems,
            brokers: report.brokers.len(),
            brokers_up: report.brokers.iter().filter(|broker| broker.responds).count(),
            zones: report.zones.len(),
            topics,
            partitions,
            coverage: Coverage::new(params.window, &state, &histories),
            received_bytes_per_second: rate.received_bytes,
            sent_bytes_per_second: rate.sent_bytes,
            dollars_per_month: rate.dollars.total() * SECONDS_PER_MONTH,
            throughput: throughput.collect(),
            events,
        })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let line = |label, value: fn(&Throughput) -> f64| Line {
            label,
            values: self.throughput.iter().map(|point| Some(value(point))).collect(),
        };
        let chart = TimeChart {
            title: "Throughput",
            times_ms: self.throughput.iter().map(|point| point.time_ms).collect(),
            span_ms: params.window.span_ms(),
            lines: vec![
                line("Produced", |p| p.received_bytes_per_second),
                line("Consumed", |p| p.sent_bytes_per_second),
            ],
            unit: byte_rate,
        };
        let (latest, older) = self.events.split_at(self.events.len().min(EVENTS_SHOWN));
        html! {
            (problem_list(&self.problems))
            (window_picker(params, &self.coverage.remark()))
            dl.stats {
                (stat("Brokers up", &format!("{} of {}", self.brokers_up, self.brokers), &format!("in {}",
                    count(self.zones, "zone"))))
                (stat("Topics", &number(self.topics as u64), &count(self.partitions, "partition")))
                (stat("Produced", &byte_rate(self.received_bytes_per_second), &format!("{} consumed",
                    byte_rate(self.sent_bytes_per_second))))
                (stat("Cost per month", &round_dollars(self.dollars_per_month), "without machines"))
            }
            (chart.render())
            div.card {
                div.heading { h2 { "Events" } span.note { "Seen by this broker in the last 24 hours" } }
                @if latest.is_empty() { p.empty { "Nothing has changed." } } @else { (event_list(latest)) }
                @if !older.is_empty() {
                    details { summary { (count(older.len(), "older event")) } (event_list(older)) }
                }
            }
        }
    }
}

pub(super) fn answer(
    problems: &[Problem],
    shards: &[ShardHealth],
    zones: Option<&[ZoneDependency]>,
    store: StoreScope,
) -> Answer {
    let answer = answer_for_brokers(problems, shards);
    Answer { detail: format!("{} {}", answer.detail, zone_loss_answer(zones, store)).trim_start().to_owned(), ..answer }
}

fn answer_for_brokers(problems: &[Problem], shards: &[ShardHealth]) -> Answer {
    let serious: Vec<&Problem> = problems.iter().filter(|problem| problem.severity >= Severity::Warning).collect();
    if let Some((first, others)) = serious.split_first() {
        let mut detail: Vec<&str> = others.iter().take(2).map(|problem| problem.title.as_str()).collect();
        if first.severity == Severity::Warning && shards.iter().all(|shard| shard.report.leader.is_some()) {
            detail.insert(0, "Every shard has a leader, so all partitions are available.");
        }
        return Answer::new(first.severity, &first.title, detail.join(" "));
    }
    let used = || shards.iter().filter(|shard| shard.report.partitions > 0 || shard.report.shard == ROOT_SHARD);
    let fragile = used().filter(|shard| shard.spare_voters() == 0).count();
    match used().map(|shard| shard.spare_voters()).min().unwrap_or(0) {
        0 => {
            let detail = format!(
                "{fragile} of {} cannot lose a broker: that takes three replicas.",
                count(shards.len(), "shard")
            );
            Answer::new(Severity::Ok, "Healthy, but one failure can stop partitions.", detail)
        }
        1 => Answer::new(Severity::Ok, "Healthy. Every shard tolerates the failure of one broker.", ""),
        spare => {
            Answer::new(Severity::Ok, format!("Healthy. Every shard tolerates the failure of {spare} brokers."), "")
        }
    }
}

pub(super) fn problem_list(problems: &[Problem]) -> Markup {
    html! {
        div.card hidden[problems.is_empty()] {
            div.heading { h2 { "What to do" } }
            ul.problems { @for problem in problems { (problem_item(problem)) } }
        }
    }
}

fn problem_item(problem: &Problem) -> Markup {
    let label = match problem.severity {
        Severity::Critical => "Critical",
        Severity::Warning => "Warning",
        Severity::Info | Severity::Ok => "Notice",
    };
    html! {
        li {
            (badge(problem.severity, label))
            div {
                h3 { (problem.title) }
                p { (problem.advice) @if let Some(link) = &problem.link { " " a href=(link) { "Show details" } } }
                @if let Some(text) = &problem.command { (command(text)) }
            }
        }
    }
}

fn event_list(events: &[Event]) -> Markup {
    html! {
        ol.events {
            @for event in events {
                li class=(event.severity.class()) {
                    time datetime=(timestamp(event.time_ms)) { (clock(event.time_ms)) }
                    span { (event.text) }
                }
            }
        }
    }
}
