//! What the tasks of this broker have found about each mirror. It is only in memory.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use milepost_types::{Timestamp, TopicId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::warn;

use super::{GroupState, LateWrite, TopicProgress};

/// A problem that is not found again ends after this time. It is above the timeout of a request to the source.
const PROBLEM_AGE_MAX: Duration = Duration::from_secs(45);
/// Of the fetchers of a mirror. A missing permission affects every partition, so a topic has only one.
const PROBLEMS_MAX: usize = 1000;

#[derive(Default)]
pub(super) struct Findings(Mutex<BTreeMap<String, OfMirror>>);

#[derive(Default)]
struct OfMirror {
    /// By topic and subject.
    problems: BTreeMap<(Option<TopicId>, String), (String, Instant)>,
    skipped_records: BTreeMap<TopicId, u64>,
    poll: Option<PollFindings>,
}

/// Of one broker. Other releases may have other fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct MirrorFindings {
    pub problems: Vec<(Option<TopicId>, String)>,
    pub skipped_records: BTreeMap<TopicId, u64>,
    pub poll: Option<PollFindings>,
}

/// Of the controller.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PollFindings {
    pub term: u64,
    pub polled_at: Timestamp,
    pub groups_read_at: Timestamp,
    pub problems: Vec<String>,
    pub notes: Vec<String>,
    pub topics: BTreeMap<TopicId, TopicFindings>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TopicFindings {
    pub problems: Vec<String>,
    pub progress: Option<TopicProgress>,
    pub caught_up_at: Option<Timestamp>,
    pub has_backlog: bool,
    pub groups: BTreeMap<String, GroupState>,
    pub waiting_for: Vec<String>,
    pub late_writes: Vec<LateWrite>,
    pub late_commits: Vec<String>,
}

impl PollFindings {
    pub fn of(&mut self, topic: TopicId) -> &mut TopicFindings {
        self.topics.entry(topic).or_default()
    }

    pub fn all_problems(&self) -> impl Iterator<Item = (Option<TopicId>, &String)> {
        let of_topics =
            self.topics.iter().flat_map(|(id, topic)| topic.problems.iter().map(|problem| (Some(*id), problem)));
        self.problems.iter().map(|problem| (None, problem)).chain(of_topics)
    }
}

impl Findings {
    fn with<T>(&self, mirror: &str, access: impl FnOnce(&mut OfMirror) -> T) -> T {
        access(self.0.lock().expect("no holder panics").entry(mirror.to_owned()).or_default())
    }

    /// Logs a new problem. `None` ends the problem with this subject.
    pub fn set_problem(&self, mirror: &str, topic: Option<TopicId>, subject: &str, problem: Option<String>) {
        let key = (topic, subject.to_owned());
        self.with(mirror, |OfMirror { problems, .. }| {
            let Some(problem) = problem else { return drop(problems.remove(&key)) };
            if !problems.contains_key(&key) {
                problems.retain(|_, (_, at)| at.elapsed() < PROBLEM_AGE_MAX);
                let has_other = topic.is_some() && problems.keys().any(|(other, _)| *other == topic);
                if has_other || problems.len() >= PROBLEMS_MAX {
                    return;
                }
                warn!(mirror, ?topic, problem, "copying records failed");
            }
            problems.insert(key, (problem, Instant::now()));
        });
    }

    pub fn add_skipped(&self, mirror: &str, topic: TopicId, records: u64) {
        self.with(mirror, |of| *of.skipped_records.entry(topic).or_default() += records);
    }

    pub fn set_poll(&self, mirror: &str, poll: Option<PollFindings>) {
        self.with(mirror, |of| of.poll = poll);
    }

    pub fn remove(&self, mirror: &str) {
        self.0.lock().expect("no holder panics").remove(mirror);
    }

    pub fn all(&self) -> BTreeMap<String, MirrorFindings> {
        let mirrors = self.0.lock().expect("no holder panics");
        let current = |of: &OfMirror| {
            let problems = of.problems.iter().filter(|(_, (_, at))| at.elapsed() < PROBLEM_AGE_MAX);
            let problems = problems.map(|((topic, _), (problem, _))| (*topic, problem.clone())).collect();
            MirrorFindings { problems, skipped_records: of.skipped_records.clone(), poll: of.poll.clone() }
        };
        mirrors.iter().map(|(name, of)| (name.clone(), current(of))).collect()
    }
}
