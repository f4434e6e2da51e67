//! How far is one group behind, and in which partitions?

use axum::http::StatusCode;
use maud::{Markup, html};
use milepost_security::{Operation, Resource};
use milepost_types::Offset;
use milepost_wire::protocol::ApiKey;
use serde::Serialize;

use super::commands::Commands;
use super::groups::{GroupRow, lag_cells};
use super::open_transactions::OpenTransactions;
use super::{Answer, Failure, Paging, Params, Screen};
use crate::console::access::Viewer;
use crate::console::collector::{BEHIND_SECONDS, Collector, LAG_SPAN_MS, LAG_STEP_MS, LagSample};
use crate::console::history::HistoryRequest;
use crate::console::html::chart::{Line, TimeChart};
use crate::console::html::parts::{pager, table, topic_link};
use crate::console::html::units::{count, duration, number, quoted, rounded, shortened};
use crate::status::{GroupReport, MemberReport, PartitionLag};

const MEMBERS_MAX: usize = 100;

#[derive(Serialize)]
pub struct GroupDetail {
    answer: Answer,
    summary: GroupRow,
    history: Vec<LagSample>,
    members: Vec<MemberReport>,
    open_transactions: OpenTransactions,
    /// Those that are behind come first.
    partitions: Vec<PartitionRow>,
    paging: Paging,
    #[serde(skip)]
    commands: Commands,
}

#[derive(Serialize)]
struct PartitionRow {
    topic: String,
    /// Of the member that it is assigned to.
    client_id: Option<String>,
    #[serde(flatten)]
    lag: PartitionLag,
}

impl Screen for GroupDetail {
    const PATH: &'static str = "group";
    const SECTION: &'static str = "Groups";
    const QUESTION: &'static str = "Does this group keep up?";

    fn authorize(viewer: &Viewer, params: &Params) -> Result<(), Failure> {
        viewer.require(ApiKey::DescribeGroups, Operation::Describe, Resource::Group(params.get("name")))
    }

    async fn collect(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<GroupDetail, Failure> {
        let name = params.get("name");
        let state = collector.state().await?;
        let request = HistoryRequest { with_transactions: true, ..HistoryRequest::default() };
        let (result, histories) = tokio::join!(collector.group(&state, name), collector.histories(&state, request));
        let result = result?;
        let report = match &*result {
            Ok(report) => report.as_ref().ok_or_else(|| Failure::not_found("group", name))?,
            Err(_) => {
                let headline = format!("The coordinator of {} does not respond.", quoted(name));
                return Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, headline, "The overview shows the cause."));
            }
        };
        let _turn = collector.large_tasks.acquire().await;
        let visible = viewer.group(report);
        let report = &*visible.report;
        let members = report.members.as_deref().unwrap_or_default();
        let mut partitions: Vec<(&String, &PartitionLag)> =
            report.topics.iter().flat_map(|topic| topic.partitions.iter().map(|lag| (&topic.topic, lag))).collect();
        // Not by the exact lag, or the rows would change places all the time.
        let large = BEHIND_SECONDS.max(report.lag_seconds.unwrap_or(0.0) / 2.0);
        partitions.sort_by_key(|(_, lag)| (lag.lag_seconds < Some(large), lag.lag_seconds < Some(BEHIND_SECONDS)));
        let (page, paging) = params.page_of(&partitions);
        let rows = page.iter().map(|(topic, lag)| {
            let is_owner =
                |member: &&MemberReport| member.assignment.get(*topic).is_some_and(|p| p.contains(&lag.partition));
            let client_id = members.iter().find(is_owner).map(|member| member.client_id.clone());
            PartitionRow { topic: (*topic).clone(), client_id, lag: (*lag).clone() }
        });
        let summary = GroupRow::new(&visible, collector);
        let history = if visible.is_whole { collector.lag_history().samples(name) } else { Vec::new() };
        let open_transactions =
            OpenTransactions::of_group(report, &state.snapshot.root, &histories, &viewer.permissions);
        let commands = Commands::new(Resource::Group(name), &collector.bootstrap(&state), viewer);
        Ok(GroupDetail {
            answer: summary.answer(detail(report) + &open_transactions.sentence()),
            open_transactions,
            summary,
            history,
            members: members.iter().take(MEMBERS_MAX).cloned().collect(),
            partitions: rows.collect(),
            paging,
            commands,
        })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let offset = |offset: Option<Offset>| offset.map_or("–".to_owned(), |offset| number(offset.0.max(0) as u64));
        let partitions = html! {
            @for PartitionRow { topic, client_id, lag } in &self.partitions {
                tr {
                    th scope="row" { (topic_link(topic)) span.muted { " / " (lag.partition) } }
                    td.wide.value.muted { bdi { (client_id.as_deref().map_or("–".to_owned(), shortened)) } }
                    td.n.wide { (offset(lag.committed_offset)) }
                    td.n.wide { (offset(lag.high_watermark)) }
                    (lag_cells(lag.lag, lag.lag_seconds))
                }
            }
        };
        let members = html! {
            @for member in &self.members {
                tr {
                    th scope="row" {
                        bdi { (shortened(&member.client_id)) } small { bdi { (shortened(&member.member)) } }
                    }
                    td.wide { (shortened(member.host.trim_start_matches('/'))) }
                    td.wide.value {
                        bdi {
                            (member.rack.as_deref().filter(|rack| !rack.is_empty()).map_or("–".to_owned(), shortened))
                        }
                    }
                    td.n { (member.assignment.values().map(Vec::len).sum::<usize>()) }
                }
            }
        };
        let partition_head = html! {
            th { "Partition" } th.wide { "Assigned to" } th.n.wide { "Committed" } th.n.wide { "Next offset" }
            th.n { "Lag in records" } th.n { "Behind" }
        };
        let member_head =
            html! { th { "Client and member id" } th.wide { "Address" } th.wide { "Rack" } th.n { "Partitions" } };
        let cut = html! { @if self.summary.member_count > MEMBERS_MAX { span.note { "The first " (MEMBERS_MAX) } } };
        html! {
            (self.commands.card("Change this group", "A time is 2h or 2026-03-01T08:00Z. Stop all members first."))
            @if !self.history.is_empty() {
                div.columns {
                    (self.age_chart())
                    (self.chart("Lag in records", rounded, |sample| sample.lag as f64))
                }
            }
            (self.open_transactions.table())
            (table("Partitions", html! {}, partition_head, partitions))
            (pager(params, &self.paging))
            (table("Members", cut, member_head, members))
            p.note {
                "The charts have values for the time in which a console of this broker was open. For compacted \
                 records, the time is a rough estimate."
            }
        }
    }
}

impl GroupDetail {
    /// In a unit in which the marks of the axis are round.
    fn age_chart(&self) -> Markup {
        let title = "Time behind";
        match self.history.iter().map(|sample| sample.lag_seconds).fold(0.0, f64::max) {
            ..100.0 => self.chart(title, duration, |sample| sample.lag_seconds),
            ..6000.0 => self.chart(title, |minutes| duration(minutes * 60.0), |sample| sample.lag_seconds / 60.0),
            _ => self.chart(title, |hours| duration(hours * 3600.0), |sample| sample.lag_seconds / 3600.0),
        }
    }

    fn chart(&self, title: &str, unit: fn(f64) -> String, value: fn(&LagSample) -> f64) -> Markup {
        let mut times_ms: Vec<i64> = Vec::new();
        let mut values = Vec::new();
        for sample in &self.history {
            if let Some(last) = times_ms.last().copied().filter(|last| sample.time_ms - last > 6 * LAG_STEP_MS) {
                times_ms.push(last + LAG_STEP_MS);
                values.push(None);
            }
            times_ms.push(sample.time_ms);
            values.push(Some(value(sample)));
        }
        TimeChart { title, times_ms, span_ms: LAG_SPAN_MS, lines: vec![Line { label: "Latest", values }], unit }
            .render()
    }
}

fn detail(report: &GroupReport) -> String {
    let partitions = || report.topics.iter().flat_map(|topic| &topic.partitions);
    let mut detail = format!(
        "It is a {} group in state {}, with {}",
        report.group_type,
        report.state,
        count(report.member_count, "member")
    );
    detail += &match report.lag {
        Some(lag) => {
            format!(" and a lag of {} in {}.", count(lag as usize, "record"), count(partitions().count(), "partition"))
        }
        None => ". It has no committed offsets, or a shard does not respond.".to_owned(),
    };
    if partitions().any(|partition| partition.below_log_start) {
        detail += " Records were deleted before it has committed them.";
    }
    detail
}
