//! `milepost mirror promote` and `demote`: request a state, and wait until the topics have it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use milepost_admin::mirror::{MirrorReport, MirrorRequest, MirrorsReport, NamePattern, TopicReport, TopicState};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::compare::{compare, not_compared, print_comparison, print_warnings, warnings};
use super::describe::state_name;
use super::lines;
use super::requests::{change, read_mirrors};
use crate::any_broker::AnyBroker;
use crate::mirror::args::{PromoteArgs, SelectedTopics};
use crate::table::print_report;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After a retry, another broker reports, which may not have applied the request yet.
const STALE_TIME_MAX: Duration = Duration::from_secs(3);
/// Brokers limit the bytes of a request.
const NAMES_PER_REQUEST_MAX: usize = 20;
/// The source may be lost.
const FORCED_COMPARISON_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq)]
enum Goal {
    Promoted,
    /// Reports leave out a topic without a mirror as soon as its demotion is undone.
    PromotedOrUnlisted,
    ReadOnly,
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Reached,
    Waiting(BTreeSet<String>),
    Failed(String),
}

pub(super) async fn promote(promote: PromoteArgs) -> anyhow::Result<()> {
    let PromoteArgs { selected: SelectedTopics { name: mirror, topics, args }, force, ignored_groups, .. } = promote;
    let broker = AnyBroker::connect(&args).await?;
    if promote.cancel {
        let names: Vec<String> = change(&broker, &MirrorRequest::CancelPromotion { mirror, topics }).await?;
        return print_topics(&names, args.json, "is not being promoted");
    }
    if promote.dry_run {
        return dry_run(&broker, mirror.as_deref(), &topics, force, args.json).await;
    }
    let goal = if force && mirror.is_none() { Goal::PromotedOrUnlisted } else { Goal::Promoted };
    let quiet_ms = u64::try_from(promote.quiet.0.as_millis()).unwrap_or(u64::MAX);
    let request = MirrorRequest::Promote { mirror, topics: topics.clone(), force, quiet_ms, ignored_groups };
    let names: Vec<String> = change(&broker, &request).await?;
    let limit = promote.timeout.map_or(Duration::MAX, |limit| limit.0);
    let late = "the timeout has ended, but the promotion continues: see `milepost mirror describe`, or use --cancel";
    let mirrors = timeout(limit, wait(&broker, &names, goal, args.json)).await.ok().context(late)??;
    let warnings = find_warnings(&broker, &mirrors, &topics, force).await;
    print_warnings(&warnings);
    let copies: Vec<TopicReport> = mirrors.into_iter().flat_map(|mirror| mirror.topics).collect();
    let blocking = (!copies.is_empty()).then(|| blocking_command(&copies));
    print_report(&json!({ "topics": names, "blocking_command": blocking, "warnings": warnings }), args.json, |_| {
        let advice = blocking.map(|command| {
            format!(
                "\nRecords that still arrive at the source are not copied. To block its producers:\n  {}\
                 If the source relies on allow.everyone.if.no.acl.found, this blocks readers too, also the mirror:\n\
                 allow Read and Describe for them first.\n",
                lines([command])
            )
        });
        lines(names.iter().map(|name| format!("{name} is writable"))) + &advice.unwrap_or_default()
    })
}

async fn dry_run(
    broker: &AnyBroker,
    mirror: Option<&str>,
    topics: &str,
    force: bool,
    json: bool,
) -> anyhow::Result<()> {
    let pattern = NamePattern::parse(topics)?;
    let mirrors = with_topics(read_mirrors(broker, mirror).await?, |name| pattern.matches(name));
    let names: Vec<&String> = mirrors.iter().flat_map(|mirror| &mirror.topics).map(|topic| &topic.name).collect();
    ensure!(!names.is_empty(), "no topic matches {topics:?}: see `milepost mirror describe`");
    let mut warnings = find_warnings(broker, &mirrors, topics, force).await;
    for topic in mirrors.iter().flat_map(|mirror| &mirror.topics).filter(|topic| topic.state != TopicState::Mirroring) {
        warnings.push(format!("topic {} has the state {}", topic.name, state_name(topic.state)));
    }
    print_comparison(&warnings);
    print_report(&json!({ "topics": names, "warnings": warnings }), json, |_| "nothing was changed\n".to_owned())
}

async fn find_warnings(broker: &AnyBroker, mirrors: &[MirrorReport], topics: &str, force: bool) -> Vec<String> {
    let limit = if force { FORCED_COMPARISON_TIMEOUT } else { Duration::MAX };
    let mut all = Vec::new();
    for mirror in mirrors.iter().filter(|mirror| !mirror.name.is_empty()) {
        let comparison = timeout(limit, compare(broker, &mirror.name, topics)).await;
        let comparison = comparison.unwrap_or_else(|_| not_compared("--force does not wait for the source"));
        all.extend(warnings(comparison, &mirror.topics));
    }
    all
}

/// The mirrors that have selected topics, with only those.
fn with_topics(mut report: MirrorsReport, is_selected: impl Fn(&String) -> bool) -> Vec<MirrorReport> {
    report.mirrors.iter_mut().for_each(|mirror| mirror.topics.retain(|topic| is_selected(&topic.name)));
    report.mirrors.retain(|mirror| !mirror.topics.is_empty());
    report.mirrors
}

fn blocking_command(topics: &[TopicReport]) -> String {
    let topics: String = topics.iter().map(|topic| format!(" --topic {}", topic.name)).collect();
    format!("kafka-acls --bootstrap-server SOURCE --add --deny-principal 'User:*' --operation Write{topics}")
}

pub(super) async fn demote(SelectedTopics { name: mirror, topics, args }: SelectedTopics) -> anyhow::Result<()> {
    let broker = AnyBroker::connect(&args).await?;
    let names: Vec<String> = change(&broker, &MirrorRequest::Demote { mirror, topics }).await?;
    wait(&broker, &names, Goal::ReadOnly, args.json).await?;
    print_topics(&names, args.json, "is read-only")
}

pub(super) async fn demote_named(broker: &AnyBroker, mirror: &str, names: &[String], json: bool) -> anyhow::Result<()> {
    for names in names.chunks(NAMES_PER_REQUEST_MAX) {
        let topics = names.iter().map(|name| regex::escape(name)).collect::<Vec<_>>().join(",");
        change::<Vec<String>>(broker, &MirrorRequest::Demote { mirror: Some(mirror.to_owned()), topics }).await?;
    }
    wait(broker, names, Goal::ReadOnly, json).await.map(drop)
}

/// With `json`, stdout has only the result.
pub(super) fn print_waiting<'a>(reasons: impl IntoIterator<Item = &'a String>, json: bool) -> anyhow::Result<()> {
    let text = lines(reasons.into_iter().map(|reason| format!("waiting: {reason}")));
    if json {
        eprint!("{text}");
        return Ok(());
    }
    print_report(&(), false, |()| text)
}

fn print_topics(names: &[String], json: bool, state: &str) -> anyhow::Result<()> {
    print_report(&json!({ "topics": names }), json, |_| lines(names.iter().map(|name| format!("{name} {state}"))))
}

/// Prints each reason for waiting when it appears. Returns the reports of the topics.
async fn wait(broker: &AnyBroker, names: &[String], goal: Goal, json: bool) -> anyhow::Result<Vec<MirrorReport>> {
    let (mut printed, mut failed_at) = (BTreeSet::new(), None);
    loop {
        let report = read_mirrors(broker, None).await.context("the change continues, but its state is unknown")?;
        match outcome(&report, names, goal) {
            Outcome::Reached => {
                let names = BTreeSet::from_iter(names);
                return Ok(with_topics(report, |name| names.contains(name)));
            }
            Outcome::Waiting(reasons) => {
                print_waiting(reasons.difference(&printed), json)?;
                (printed, failed_at) = (reasons, None);
            }
            Outcome::Failed(reason) if failed_at.get_or_insert_with(Instant::now).elapsed() > STALE_TIME_MAX => {
                bail!(reason)
            }
            Outcome::Failed(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn outcome(report: &MirrorsReport, names: &[String], goal: Goal) -> Outcome {
    let topics = report.mirrors.iter().flat_map(|of| of.topics.iter().map(move |topic| (&topic.name, (of, topic))));
    let (topics, mut waiting) = (topics.collect::<BTreeMap<_, _>>(), None);
    for name in names {
        let Some((mirror, topic)) = topics.get(name) else {
            if goal == Goal::PromotedOrUnlisted {
                continue;
            }
            return Outcome::Failed(format!("{name} was deleted or changed by another command"));
        };
        match (topic.state, goal) {
            (TopicState::ReadOnly, Goal::ReadOnly) => {}
            (TopicState::Promoted, Goal::Promoted | Goal::PromotedOrUnlisted) => {}
            (TopicState::Switching, _) | (TopicState::Promoting, Goal::Promoted | Goal::PromotedOrUnlisted) => {
                let reasons: &mut BTreeSet<String> = waiting.get_or_insert_default();
                reasons.extend(topic.waiting_for.iter().cloned());
                reasons.extend(topic.problems.iter().map(|problem| format!("{name}: {problem}")));
                // For example, the source is unreachable.
                if topic.state == TopicState::Promoting {
                    reasons.extend(mirror.problems.iter().map(|problem| format!("mirror {}: {problem}", mirror.name)));
                }
            }
            (TopicState::Failed, _) => {
                let others = if names.len() > 1 { "; the promotion of the other topics is cancelled" } else { "" };
                return Outcome::Failed(format!("{name} has failed: {}{others}", topic.problems.join("; ")));
            }
            (state, _) => {
                let change = if goal == Goal::ReadOnly { "demotion" } else { "promotion" };
                return Outcome::Failed(format!("the {change} of {name} was cancelled: it is {}", state_name(state)));
            }
        }
    }
    waiting.map_or(Outcome::Reached, Outcome::Waiting)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome_of(states: &[TopicState], goal: Goal) -> Outcome {
        let names = ["a".to_owned(), "b".to_owned()];
        let topic = |(name, &state): (&String, _)| TopicReport { name: name.clone(), state, ..TopicReport::default() };
        let mirror = MirrorReport { topics: names.iter().zip(states).map(topic).collect(), ..MirrorReport::default() };
        outcome(&MirrorsReport { mirrors: vec![mirror], problems: Vec::new() }, &names, goal)
    }

    #[test]
    fn a_promotion_ends_when_all_topics_are_promoted_or_one_cannot_be() {
        use TopicState::{Failed, Mirroring, Promoted, Promoting, Switching};
        assert_eq!(outcome_of(&[Promoted, Promoted], Goal::Promoted), Outcome::Reached);
        assert_eq!(outcome_of(&[Promoted], Goal::PromotedOrUnlisted), Outcome::Reached);
        assert_eq!(outcome_of(&[Switching, Promoted], Goal::Promoted), Outcome::Waiting(BTreeSet::new()));
        for states in [&[Promoting, Failed][..], &[Mirroring, Promoted], &[Promoted]] {
            assert!(matches!(outcome_of(states, Goal::Promoted), Outcome::Failed(_)), "{states:?}");
        }
    }
}
