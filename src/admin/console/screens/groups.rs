//! Which group lags?

use maud::{Markup, html};
use serde::Serialize;

use super::{Answer, Failure, Paging, Params, Screen, Severity, verb};
use crate::console::access::{Viewer, VisibleGroup};
use crate::console::collector::{BEHIND_SECONDS, Collector, Trend};
use crate::console::html::parts::{badge, group_link, pager, search, table};
use crate::console::html::units::{count, duration, list, named, number, quoted};
use crate::status::GroupList;

/// The most topics that are named for a group.
const TOPICS_MAX: usize = 20;

#[derive(Serialize)]
pub struct Groups {
    answer: Answer,
    groups: Vec<GroupRow>,
    paging: Paging,
}

/// A group without its members and partitions.
#[derive(Serialize)]
pub(super) struct GroupRow {
    pub group: String,
    #[serde(rename = "type")]
    pub group_type: String,
    pub state: String,
    pub member_count: usize,
    pub topic_count: usize,
    pub topics: Vec<String>,
    pub lag: Option<i64>,
    pub lag_seconds: Option<f64>,
    /// Only for a group that is behind, after it was watched for some seconds.
    pub trend: Option<Trend>,
}

impl Screen for Groups {
    const PATH: &'static str = "groups";
    const SECTION: &'static str = "Groups";
    const QUESTION: &'static str = "Which group lags?";

    /// The list is filtered.
    fn authorize(_: &Viewer, _: &Params) -> Result<(), Failure> {
        Ok(())
    }

    async fn collect(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<Groups, Failure> {
        let list = collector.group_list(&collector.state().await?).await?;
        let _turn = collector.large_tasks.acquire().await;
        let (visible, matches) = (viewer.groups(&list), params.search());
        let matching: Vec<_> = visible.iter().filter(|group| matches(&group.report.group)).collect();
        let (page, paging) = params.page_of(&matching);
        Ok(Groups {
            answer: answer(&list, &visible, visible.first().map(|group| GroupRow::new(group, collector))),
            groups: page.iter().map(|group| GroupRow::new(group, collector)).collect(),
            paging,
        })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let head = html! {
            th { "Group" }
            th.wide { "Status" }
            th.wide { "Topics" }
            th.n.wide { "Members" }
            th.n { "Lag in records" }
            th.n { "Behind" }
        };
        let rows = html! {
            @for group in &self.groups {
                tr {
                    th scope="row" { (group_link(&group.group)) }
                    td.wide { (group.status()) }
                    td.wide.value.muted { (group.topic_names()) }
                    td.n.wide { (group.member_count) }
                    (lag_cells(group.lag, group.lag_seconds))
                }
            }
        };
        html! {
            (table("Groups", html! { div.controls { (search(params, "Find groups")) } }, head, rows))
            (pager(params, &self.paging))
            p.note {
                "A group is behind by the age of the oldest record that it has not committed. Up to "
                (duration(BEHIND_SECONDS)) " count as keeping up."
            }
        }
    }
}

impl GroupRow {
    pub fn new(VisibleGroup { report, is_whole }: &VisibleGroup<'_>, collector: &Collector) -> GroupRow {
        GroupRow {
            group: report.group.clone(),
            group_type: report.group_type.clone(),
            state: report.state.clone(),
            member_count: report.member_count,
            topic_count: report.topics.len(),
            topics: report.topics.iter().take(TOPICS_MAX).map(|topic| topic.topic.clone()).collect(),
            lag: report.lag,
            lag_seconds: report.lag_seconds,
            trend: collector.lag_history().trend(&report.group).filter(|_| *is_whole && is_behind(report.lag_seconds)),
        }
    }

    /// A sentence about the lag.
    pub fn answer(&self, detail: String) -> Answer {
        let name = quoted(&self.group);
        let behind = duration(self.lag_seconds.unwrap_or(0.0));
        let (severity, headline) = match (self.lag, self.trend) {
            _ if is_behind(self.lag_seconds) && self.member_count == 0 => {
                (Severity::Warning, format!("{name} is {behind} behind and has no members."))
            }
            (_, Some(Trend::Growing)) => (Severity::Warning, format!("{name} is {behind} behind, and its lag grows.")),
            (_, Some(Trend::Shrinking)) => (Severity::Warning, format!("{name} is {behind} behind, but catches up.")),
            _ if is_behind(self.lag_seconds) => (Severity::Warning, format!("{name} is {behind} behind.")),
            (Some(0), _) => (Severity::Ok, format!("{name} has committed all records.")),
            (Some(_), _) if self.lag_seconds.is_some() => {
                (Severity::Ok, format!("{name} keeps up: it is {behind} behind."))
            }
            (Some(lag), _) => (Severity::Info, format!("{name} is {} behind.", count(lag as usize, "record"))),
            (None, _) => (Severity::Info, format!("The lag of {name} is not known.")),
        };
        Answer::new(severity, headline, detail)
    }

    fn status(&self) -> Markup {
        match self.trend {
            _ if self.member_count == 0 => badge(Severity::Info, "No members"),
            Some(Trend::Growing) => badge(Severity::Warning, "Falling behind"),
            Some(Trend::Shrinking) => badge(Severity::Warning, "Catching up"),
            _ if is_behind(self.lag_seconds) => badge(Severity::Warning, "Behind"),
            _ if self.state != "Stable" => badge(Severity::Info, "Rebalancing"),
            _ if self.lag.is_none() => badge(Severity::Info, "Lag not known"),
            _ => badge(Severity::Ok, "Keeping up"),
        }
    }

    fn topic_names(&self) -> String {
        if self.topic_count > 3 { count(self.topic_count, "topic") } else { list(&self.topics) }
    }
}

fn is_behind(lag_seconds: Option<f64>) -> bool {
    lag_seconds >= Some(BEHIND_SECONDS)
}

/// The cells for the lag in records and in time.
pub(super) fn lag_cells(lag: Option<i64>, lag_seconds: Option<f64>) -> Markup {
    html! {
        td.n { (lag.map_or("–".to_owned(), |lag| number(lag.max(0) as u64))) }
        td.n.late[is_behind(lag_seconds)] { (lag_seconds.map_or("–".to_owned(), duration)) }
    }
}

/// `first` is the most urgent group.
fn answer(list: &GroupList, visible: &[VisibleGroup<'_>], first: Option<GroupRow>) -> Answer {
    let total = count(visible.len(), "group");
    let behind = visible.iter().filter(|group| is_behind(group.report.lag_seconds)).count();
    if !list.unavailable_shards.is_empty() {
        let shards = Vec::from_iter(&list.unavailable_shards);
        let detail = format!("There is no response from {}. The overview shows the cause.", named("shard", &shards));
        return Answer::new(Severity::Critical, "Groups or their lag are missing below.", detail);
    }
    let cut = if list.truncated { " There are more groups than can be listed." } else { "" };
    match first {
        None => Answer::new(Severity::Info, "There are no groups to show.", ""),
        Some(first) if behind > 0 => {
            first.answer(format!("{behind} of {total} {} behind.{cut}", verb(behind, "is", "are")))
        }
        Some(_) => {
            let largest = visible.iter().filter_map(|group| group.report.lag_seconds).fold(0.0, f64::max);
            Answer::new(
                Severity::Ok,
                "No group is behind.",
                format!("The largest lag of {total} is {}.{cut}", duration(largest)),
            )
        }
    }
}
