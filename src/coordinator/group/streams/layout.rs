//! Derives the numbers of tasks and of the partitions of internal topics from a topology (Kafka: `InternalTopicManager`).

use std::collections::{BTreeMap, BTreeSet};

use milepost_shard::group::streams::{InternalTopic, Subtopology, Topology};

use crate::group::streams::Status;

const SUBTOPOLOGIES_MAX: usize = 1000;
const TOPICS_MAX: usize = 10_000;
const TASKS_MAX: i64 = 100_000;
/// In a message.
const NAMES_MAX: usize = 3;

type Counts<'a> = BTreeMap<&'a String, i32>;
type Problem = (Status, String);

#[derive(Debug, Default, PartialEq)]
pub struct Layout {
    /// For each subtopology. Empty while there is a problem.
    pub task_counts: Vec<i32>,
    /// With their numbers of partitions.
    pub missing: BTreeMap<String, InternalTopic>,
    pub problem: Option<Problem>,
}

/// # Errors
/// Why no topics can make this topology run.
pub fn check_topology(topology: &Topology) -> Result<(), String> {
    let all = &topology.subtopologies;
    if all.len() > SUBTOPOLOGIES_MAX || topology.topics().count() > TOPICS_MAX {
        return Err(format!("A topology has at most {SUBTOPOLOGIES_MAX} subtopologies and {TOPICS_MAX} topics."));
    }
    if let Some(pair) = all.windows(2).find(|pair| pair[0].id == pair[1].id) {
        return Err(format!("Two subtopologies have the id {}.", pair[0].id));
    }
    let counts = propagate(topology, all.iter().flat_map(|of| &of.sources).map(|name| (name, 1)).collect());
    for subtopology in all {
        if subtopology.inputs().next().is_none() {
            return Err(format!("Subtopology {} has no input topic.", subtopology.id));
        }
        if let Some(name) = subtopology.inputs().find(|name| counts.get(name).is_none_or(|count| *count < 1)) {
            return Err(format!("No number of partitions follows from the source topics for {name}."));
        }
        if let Some((name, _)) = subtopology.changelogs.iter().find(|(_, topic)| topic.partitions != 0) {
            return Err(format!("The changelog topic {name} must not have a fixed number of partitions."));
        }
    }
    Ok(())
}

impl Layout {
    /// The topology has passed [`check_topology`]. `partitions` returns `None` for a missing topic.
    pub fn of(topology: &Topology, partitions: impl Fn(&str) -> Option<i32>) -> Layout {
        Layout::derive(topology, partitions).unwrap_or_else(|of| Layout { problem: Some(of), ..Layout::default() })
    }

    fn derive(topology: &Topology, partitions: impl Fn(&str) -> Option<i32>) -> Result<Layout, Problem> {
        let all = &topology.subtopologies;
        let sources: BTreeSet<&String> = all.iter().flat_map(|of| &of.sources).collect();
        let mut counts: Counts = sources.iter().filter_map(|name| Some((*name, partitions(name)?))).collect();
        if counts.len() < sources.len() {
            let missing = names(sources.iter().copied().filter(|name| !counts.contains_key(name)));
            return Err((Status::MissingSourceTopics, format!("Source topics {missing} are missing.")));
        }
        counts = propagate(topology, counts);
        all.iter().try_for_each(|subtopology| copartition(subtopology, &mut counts))?;
        let task_counts: Vec<i32> = all.iter().map(|of| task_count(of, &counts)).collect();
        if task_counts.iter().copied().map(i64::from).sum::<i64>() > TASKS_MAX {
            return Err((Status::IncorrectlyPartitionedTopics, format!("A group has at most {TASKS_MAX} tasks.")));
        }
        let mut missing = BTreeMap::new();
        for (subtopology, tasks) in all.iter().zip(&task_counts) {
            for (name, topic) in subtopology.repartition_sources.iter().chain(&subtopology.changelogs) {
                // A source topic can be the changelog of its table.
                let needed = *counts.get(name).unwrap_or(tasks);
                match partitions(name) {
                    None => drop(missing.insert(name.clone(), InternalTopic { partitions: needed, ..topic.clone() })),
                    Some(found) if found == needed => {}
                    Some(found) => {
                        let reason =
                            format!("The topic {name} has {found} partitions, but the topology needs {needed}.");
                        return Err((Status::IncorrectlyPartitionedTopics, reason));
                    }
                }
            }
        }
        if missing.is_empty() {
            return Ok(Layout { task_counts, ..Layout::default() });
        }
        let reason = format!("Internal topics are missing: {}", names(missing.keys()));
        Ok(Layout { task_counts: Vec::new(), missing, problem: Some((Status::MissingInternalTopics, reason)) })
    }
}

fn task_count(subtopology: &Subtopology, counts: &Counts) -> i32 {
    subtopology.inputs().filter_map(|name| counts.get(name).copied()).max().unwrap_or(0)
}

/// A repartition topic without a fixed number gets a partition for each task that writes it. With a cycle, as in a join on a
/// foreign key, the inputs that are known first decide.
fn propagate<'a>(topology: &'a Topology, mut counts: Counts<'a>) -> Counts<'a> {
    let repartitioned = topology.subtopologies.iter().flat_map(|of| &of.repartition_sources);
    counts.extend(repartitioned.filter(|(_, of)| of.partitions != 0).map(|(name, of)| (name, of.partitions)));
    let mut waiting = Vec::from_iter(&topology.subtopologies);
    loop {
        let complete = waiting.iter().position(|of| of.inputs().all(|name| counts.contains_key(name)));
        let Some(next) = complete.or_else(|| waiting.iter().position(|of| task_count(of, &counts) > 0)) else {
            return counts;
        };
        let subtopology = waiting.remove(next);
        let tasks = task_count(subtopology, &counts);
        for sink in &subtopology.repartition_sinks {
            counts.entry(sink).or_insert(tasks);
        }
    }
}

fn copartition<'a>(subtopology: &'a Subtopology, counts: &mut Counts<'a>) -> Result<(), Problem> {
    for topics in &subtopology.copartitioned {
        let is_fixed = |name: &&String| subtopology.repartition_sources.get(*name).is_none_or(|of| of.partitions != 0);
        let fixed: Counts = topics.iter().filter(is_fixed).map(|name| (name, counts[name])).collect();
        if fixed.values().min() != fixed.values().max() {
            let reason = format!("Joined topics need the same number of partitions: {fixed:?}");
            return Err((Status::IncorrectlyPartitionedTopics, reason));
        }
        let count = fixed.values().next().copied().or_else(|| topics.iter().map(|name| counts[name]).max());
        counts.extend(topics.iter().filter_map(|name| Some((name, count?))));
    }
    Ok(())
}

fn names<'a>(mut all: impl Iterator<Item = &'a String>) -> String {
    let first = Vec::from_iter(all.by_ref().take(NAMES_MAX).cloned()).join(", ");
    match all.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
