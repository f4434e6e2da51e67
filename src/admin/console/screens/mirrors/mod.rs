//! Are the copies of mirrors up to date? Names and problems may come from another cluster.

mod answer;
mod tables;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Markup, html};
use milepost_base::runtime::spawn_blocking;
use milepost_types::Timestamp;
use serde::Serialize;

use super::overview::problem_list;
use super::problems::{Problem, Problems};
use super::{Answer, Failure, Paging, Params, Screen, Severity};
use crate::console::access::Viewer;
use crate::console::collector::Collector;
use crate::console::html::parts::pager;
use crate::console::mirror_totals::{STATES, Totals, position};
use crate::mirror::{GroupState, LateWrite, MirrorReport, MirrorsReport, TopicReport, TopicState};

/// Three times the longest pause between two polls.
const UNREACHABLE_SECONDS: u64 = 60;
/// Of each list in the row of a topic.
const ITEMS_MAX: usize = 20;

#[derive(Serialize)]
pub struct MirrorList {
    answer: Answer,
    problems: Vec<Problem>,
    mirrors: Vec<MirrorRow>,
    topics: Vec<TopicRow>,
    paging: Paging,
}

#[derive(Serialize)]
struct MirrorRow {
    mirror: String,
    state: MirrorStatus,
    source_cluster_id: Option<String>,
    bytes_per_second_max: Option<u64>,
    /// By state.
    topics: BTreeMap<&'static str, usize>,
    progress: Progress,
    poll_age_seconds: Option<u64>,
    group_offsets_age_seconds: Option<u64>,
    problems: Vec<String>,
    notes: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
enum MirrorStatus {
    Running,
    Paused,
    Unreachable,
    /// The controller has not responded.
    Unknown,
    /// Only its topics remain.
    Deleted,
}

#[derive(Serialize)]
struct TopicRow {
    topic: String,
    /// Empty for a demoted topic that no mirror has written.
    mirror: String,
    state: TopicState,
    progress: Progress,
    groups: GroupCounts,
    groups_behind: Vec<String>,
    problems: Vec<String>,
    waiting_for: Vec<String>,
    skipped_records: u64,
    promoted_at_ms: Option<Timestamp>,
    late_records: u64,
    late_writes: Vec<LateWrite>,
    late_commits: Vec<String>,
}

/// Each value is `None` while it is not known.
#[derive(Serialize)]
struct Progress {
    records: Option<u64>,
    lag_records: Option<u64>,
    lag_seconds: Option<u64>,
    seconds_left: Option<u64>,
}

#[derive(Serialize)]
struct GroupCounts {
    equal: usize,
    behind: usize,
    local: usize,
}

impl Screen for MirrorList {
    const PATH: &'static str = "mirrors";
    const SECTION: &'static str = "Mirrors";
    const QUESTION: &'static str = "Are the copies up to date?";

    async fn collect(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<MirrorList, Failure> {
        let (state, report) = tokio::join!(collector.state(), collector.mirrors());
        let (state, report) = (state?, report.ok_or_else(Failure::collecting)?);
        let (params, viewer, bootstrap) = (params.clone(), viewer.clone(), collector.bootstrap(&state));
        let permit = collector.large_tasks.clone().acquire_owned().await;
        let task = spawn_blocking(move || {
            let _permit = permit;
            MirrorList::new(&viewer.mirrors(&report), &params, bootstrap)
        });
        task.await.map_err(|_| Failure::collecting())
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        if self.mirrors.is_empty() && self.topics.is_empty() && params.get("search").is_empty() {
            return tables::first_steps();
        }
        html! {
            (problem_list(&self.problems))
            (tables::mirrors(&self.mirrors))
            (tables::topics(&self.topics, self.mirrors.len() > 1, params))
            (pager(params, &self.paging))
            p.note {
                "A copy is read-only until it is promoted. The offsets of a group are equal to those at the source, \
                 behind them, or local: a client has committed here, so the mirror no longer replaces them."
            }
        }
    }
}

impl MirrorList {
    fn new(report: &MirrorsReport, params: &Params, bootstrap: String) -> MirrorList {
        let mut problems = Problems { found: Vec::new(), bootstrap };
        problems.check_mirrors(report, Severity::Warning, None);
        problems.check_mirror_details(report);
        problems.found.sort_by_key(|problem| Reverse(problem.severity));
        let matches = params.search();
        let all = report.mirrors.iter().flat_map(|mirror| mirror.topics.iter().map(move |topic| (mirror, topic)));
        let mut topics: Vec<_> = all.filter(|(mirror, topic)| matches(&topic.name) || matches(&mirror.name)).collect();
        topics.sort_by_cached_key(|(_, topic)| {
            let is_fine = topic.problems.is_empty()
                && topic.late_writes.is_empty()
                && topic.late_commits.is_empty()
                && topic.skipped_records == 0;
            (is_fine, position(topic.state))
        });
        let (page, paging) = params.page_of(&topics);
        MirrorList {
            answer: answer::answer(report, &problems.found),
            problems: problems.found,
            mirrors: report.mirrors.iter().filter(|mirror| !mirror.name.is_empty()).map(MirrorRow::new).collect(),
            topics: page.iter().map(|(mirror, topic)| TopicRow::new(&mirror.name, topic)).collect(),
            paging,
        }
    }
}

impl MirrorStatus {
    fn of(mirror: &MirrorReport) -> MirrorStatus {
        match (&mirror.options, mirror.poll_age_seconds) {
            (None, _) => MirrorStatus::Deleted,
            (Some(options), _) if options.is_paused == Some(true) => MirrorStatus::Paused,
            (_, None) => MirrorStatus::Unknown,
            (_, Some(UNREACHABLE_SECONDS..)) => MirrorStatus::Unreachable,
            (_, Some(_)) => MirrorStatus::Running,
        }
    }
}

impl MirrorRow {
    fn new(mirror: &MirrorReport) -> MirrorRow {
        let totals = Totals::of(&mirror.topics);
        MirrorRow {
            mirror: mirror.name.clone(),
            state: MirrorStatus::of(mirror),
            source_cluster_id: mirror.source_cluster_id.clone(),
            bytes_per_second_max: mirror.options.as_ref().and_then(|options| options.bytes_per_second),
            topics: STATES.map(|(state, name)| (name, totals.topics(state))).into(),
            progress: Progress::new(&totals),
            poll_age_seconds: mirror.poll_age_seconds,
            group_offsets_age_seconds: mirror.group_offsets_age_seconds,
            problems: mirror.problems.clone(),
            notes: mirror.notes.clone(),
        }
    }
}

impl TopicRow {
    fn new(mirror: &str, topic: &TopicReport) -> TopicRow {
        let totals = Totals::of([topic]);
        let groups = |wanted: GroupState| topic.groups.iter().filter(move |(_, state)| **state == wanted);
        TopicRow {
            topic: topic.name.clone(),
            mirror: mirror.to_owned(),
            state: topic.state,
            progress: Progress::new(&totals),
            groups: GroupCounts {
                equal: groups(GroupState::Equal).count(),
                behind: groups(GroupState::Behind).count(),
                local: groups(GroupState::Local).count(),
            },
            groups_behind: groups(GroupState::Behind).take(ITEMS_MAX).map(|(group, _)| group.clone()).collect(),
            problems: topic.problems.iter().take(ITEMS_MAX).cloned().collect(),
            waiting_for: topic.waiting_for.iter().take(ITEMS_MAX).cloned().collect(),
            skipped_records: topic.skipped_records,
            promoted_at_ms: topic.promoted_at,
            late_records: totals.late_records,
            late_commits: topic.late_commits.iter().take(ITEMS_MAX).cloned().collect(),
            late_writes: topic.late_writes.iter().take(ITEMS_MAX).copied().collect(),
        }
    }
}

impl Progress {
    fn new(totals: &Totals) -> Progress {
        let (records, lag) = (totals.records, totals.lag());
        let lag_records = records.map(|_| lag.records);
        Progress { records, lag_records, lag_seconds: lag.seconds, seconds_left: totals.seconds_left() }
    }

    /// Rounded down with a backlog, so that 100 means that it has ended.
    fn percent(&self, has_backlog: bool) -> Option<f64> {
        let percent = 100.0 - 100.0 * self.lag_records? as f64 / self.records?.max(1) as f64;
        Some(if has_backlog { percent.floor().min(99.0) } else { percent.round() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::{MirrorOptions, TopicProgress};

    fn copying(name: String) -> TopicReport {
        let progress = Some(TopicProgress { records: 1000, lag_records: 390, seconds_left: Some(3120) });
        TopicReport { name, progress, ..TopicReport::default() }
    }

    fn screen(topics: Vec<TopicReport>, poll_age_seconds: Option<u64>) -> MirrorList {
        let options = Some(MirrorOptions::default());
        let mirror = MirrorReport { name: "old".into(), options, poll_age_seconds, topics, ..MirrorReport::default() };
        let report = MirrorsReport { mirrors: vec![mirror], problems: Vec::new() };
        MirrorList::new(&report, &Params::default(), String::new())
    }

    #[test]
    fn the_first_line_has_the_progress_only_while_it_is_current() {
        let headline = |age| screen(vec![copying("a".into())], age).answer.headline.replace('\u{a0}', " ");
        assert_eq!(headline(Some(1)), "Not yet: 61 % is copied, about 52 min left.");
        assert_eq!(headline(Some(600)), "Mirror “old” has not reached its source for 10 min.");
        assert_eq!(headline(None), "The progress of mirror “old” is not known.");
    }

    #[test]
    fn a_failed_topic_among_ten_thousand_comes_first_and_its_reason_stays_text() {
        let mut topics: Vec<_> = (0..10_000).map(|index| copying(format!("topic-{index}"))).collect();
        (topics[9000].state, topics[9000].problems) = (TopicState::Failed, vec!["<b>\u{202e}".repeat(10_000)]);
        let screen = screen(topics, Some(1));
        assert_eq!((screen.topics[0].topic.as_str(), screen.paging.pages), ("topic-9000", 200));
        let page = screen.evidence(&Params::default()).into_string();
        assert!(page.contains("&lt;b&gt;\u{fffd}") && page.len() < 50_000);
    }
}
