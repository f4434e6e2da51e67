//! `milepost mirror list` and `describe`.

use std::collections::BTreeMap;

use milepost_admin::mirror::{
    GroupState, MirrorReport, MirrorRequest, MirrorsReport, NamePattern, TopicProgress, TopicReport, TopicState,
};

use super::requests::{read, read_mirrors};
use super::{counted, lines};
use crate::any_broker::AnyBroker;
use crate::args::ChangeArgs;
use crate::table::{bytes, optional, print_report, table};

const GROUP_STATES: [(GroupState, &str); 3] =
    [(GroupState::Equal, "equal"), (GroupState::Behind, "behind"), (GroupState::Local, "local")];

pub(super) async fn list(args: &ChangeArgs) -> anyhow::Result<()> {
    let report = read_mirrors(&AnyBroker::connect(args).await?, None).await?;
    print_report(&report, args.json, format_list)
}

pub(super) async fn describe(name: Option<String>, topics: Option<String>, args: &ChangeArgs) -> anyhow::Result<()> {
    let pattern = topics.as_deref().map(NamePattern::parse).transpose()?;
    let request = MirrorRequest::Describe { mirror: name.clone(), confirms_groups: true };
    let mut report: MirrorsReport = read(&AnyBroker::connect(args).await?, &request).await?;
    if let Some(pattern) = pattern {
        report.mirrors.iter_mut().for_each(|mirror| mirror.topics.retain(|topic| pattern.matches(&topic.name)));
        if report.mirrors.iter().all(|mirror| mirror.topics.is_empty()) {
            eprintln!("warning: --topics matches no topic of a mirror");
        }
    }
    print_report(&report, args.json, |report| {
        let mirrors = report.mirrors.iter().map(|mirror| {
            let title = lines(name.is_none().then(|| title(mirror)));
            title + &format_mirror(mirror)
        });
        let text = mirrors.collect::<Vec<_>>().join("\n");
        let text = if text.is_empty() { "there are no mirrors\n".to_owned() } else { text };
        text + &format_problems(&report.problems)
    })
}

fn format_list(report: &MirrorsReport) -> String {
    let rows = report.mirrors.iter().filter_map(|mirror| {
        let options = mirror.options.as_ref()?;
        let problems = mirror.problems.len() + mirror.topics.iter().map(|topic| topic.problems.len()).sum::<usize>();
        Some(vec![
            mirror.name.clone(),
            if options.is_paused == Some(true) { "paused" } else { "running" }.to_owned(),
            optional(mirror.source_cluster_id.as_ref()),
            optional(options.topics.as_ref()),
            optional(options.groups.as_ref()),
            if options.acls == Some(true) { "yes" } else { "no" }.to_owned(),
            optional(options.bytes_per_second.map(|rate| bytes(rate) + "/s")),
            mirror.topics.len().to_string(),
            problems.to_string(),
        ])
    });
    let header = ["MIRROR", "STATE", "SOURCE CLUSTER", "TOPICS", "GROUPS", "ACLS", "RATE", "COPIES", "PROBLEMS"];
    table(&header, &rows.collect::<Vec<_>>()) + &format_problems(&report.problems)
}

fn title(mirror: &MirrorReport) -> String {
    match (mirror.name.as_str(), &mirror.options) {
        ("", _) => "restored or demoted topics without a mirror".to_owned(),
        (name, None) => format!("deleted mirror {name}"),
        (name, Some(_)) => format!("mirror {name}"),
    }
}

fn format_problems(problems: &[String]) -> String {
    lines(problems.iter().map(|problem| format!("problem: {problem}")))
}

fn format_mirror(mirror: &MirrorReport) -> String {
    let rows = mirror.topics.iter().map(|topic| {
        vec![
            topic.name.clone(),
            state_name(topic.state).to_owned(),
            optional(topic.progress.map(|progress| format!("{} %", percent(progress)))),
            optional(topic.progress.map(|progress| progress.lag_records)),
            optional(topic.progress.and_then(|progress| progress.seconds_left).map(time_left)),
            optional(groups(topic)),
        ]
    });
    table(&["TOPIC", "STATE", "COPIED", "LAG", "LEFT", "GROUPS"], &rows.collect::<Vec<_>>())
        + &format_groups(&mirror.topics)
        + &format_problems(&mirror.problems)
        + &lines(mirror.notes.iter().map(|note| format!("note: {note}")))
        + &lines(mirror.topics.iter().flat_map(remarks))
}

pub(super) fn state_name(state: TopicState) -> &'static str {
    match state {
        TopicState::Copying => "copying",
        TopicState::Mirroring => "mirroring",
        TopicState::Paused => "paused",
        TopicState::Failed => "failed",
        TopicState::Promoting => "promoting",
        TopicState::Switching => "switching",
        TopicState::Promoted => "promoted",
        TopicState::ReadOnly => "read_only",
    }
}

/// Rounds down, so that 100 means no lag.
fn percent(TopicProgress { records, lag_records, .. }: TopicProgress) -> i128 {
    let (records, lag) = (i128::from(records.max(lag_records)), i128::from(lag_records));
    if lag <= 0 { 100 } else { 100 * (records - lag) / records }
}

fn time_left(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds.div_ceil(60)),
        _ => format!("{:.1} h", seconds as f64 / 3600.0),
    }
}

fn groups(topic: &TopicReport) -> Option<String> {
    let counts = GROUP_STATES.into_iter().filter_map(|(state, name)| {
        let count = topic.groups.values().filter(|found| **found == state).count();
        (count > 0).then(|| format!("{count} {name}"))
    });
    counts.reduce(|text, count| format!("{text}, {count}"))
}

/// A group is `equal` if it is in all its topics, and `behind` if it is in any.
fn format_groups(topics: &[TopicReport]) -> String {
    let mut groups = BTreeMap::new();
    for (id, &state) in topics.iter().flat_map(|topic| &topic.groups) {
        let overall = groups.entry(id).or_insert(state);
        if *overall == GroupState::Equal || state == GroupState::Behind {
            *overall = state;
        }
    }
    lines(GROUP_STATES.into_iter().flat_map(|(state, name)| {
        groups.iter().filter(move |(_, found)| **found == state).map(move |(id, _)| format!("{name}: group {id:?}"))
    }))
}

fn remarks(topic: &TopicReport) -> impl Iterator<Item = String> {
    let name = &topic.name;
    let problems = topic.problems.iter().map(move |problem| format!("problem: {name}: {problem}"));
    let waits = topic.waiting_for.iter().map(move |reason| format!("waiting: {name}: {reason}"));
    let skipped = (topic.skipped_records > 0).then(|| {
        let records = counted(topic.skipped_records, "record");
        format!("skipped: {name}: the source has deleted {records} that the copy lacks")
    });
    let late_writes = topic.late_writes.iter().map(move |late| {
        let (first, last) = (late.first_offset, late.end_offset.0.saturating_sub(1));
        format!("late writes: {name}-{}: offsets {first} to {last} are only at the source", late.partition)
    });
    let late_commits = topic.late_commits.iter().map(move |group| {
        format!("late commits: {name}: group {group:?} has committed at the source since the promotion")
    });
    problems.chain(waits).chain(skipped).chain(late_writes).chain(late_commits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_copy_without_lag_is_complete() {
        let of = |records, lag_records| percent(TopicProgress { records, lag_records, seconds_left: None });
        assert_eq!([of(0, 0), of(1000, 1), of(10, 10), of(0, 5), of(i64::MAX, 1)], [100, 99, 0, 0, 99]);
    }

    #[test]
    fn the_table_is_followed_by_problems_without_control_characters() {
        let topic = TopicReport {
            name: "orders".to_owned(),
            progress: Some(TopicProgress { records: 200, lag_records: 78, seconds_left: Some(3100) }),
            groups: [("a".to_owned(), GroupState::Local), ("b".to_owned(), GroupState::Equal)].into(),
            problems: vec!["a\x1b[2J\nb".to_owned()],
            ..TopicReport::default()
        };
        let expected = "TOPIC   STATE    COPIED  LAG  LEFT    GROUPS\n\
                        orders  copying  61 %     78  52 min  1 equal, 1 local\n\
                        equal: group \"b\"\n\
                        local: group \"a\"\n\
                        problem: orders: a?[2J?b\n";
        assert_eq!(format_mirror(&MirrorReport { topics: vec![topic], ..MirrorReport::default() }), expected);
    }
}
