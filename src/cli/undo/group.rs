//! `milepost groups restore`: a reset to the offsets of a restore point.

use anyhow::{Context, ensure};
use clap::Args;
use milepost_admin::mirror::undo::{PastGroup, PastOffset, UndoRequest};
use milepost_admin::restore::format_time;
use milepost_base::runtime::now_ms;

use super::load;
use crate::any_broker::AnyBroker;
use crate::args::{Isolation, TopicSelection};
use crate::partitions::Partitions;
use crate::reset_offsets::{Group, PartitionReset, apply, read_group};
use crate::table::warn;
use crate::topic_names::TopicNames;
use crate::undo::UndoArgs;

#[derive(Debug, Args)]
pub struct RestoreGroupArgs {
    group: String,
    /// Only topics as in a,b or 'shop-.*', or partitions as in orders:0,3. May be repeated [default: all partitions for
    /// which the group had an offset]
    #[arg(long = "topic", value_name = "TOPIC[:PARTITIONS]")]
    topics: Vec<TopicSelection>,
    #[command(flatten)]
    undo: UndoArgs,
}

pub(crate) async fn restore_group(
    RestoreGroupArgs { group: id, topics, undo }: RestoreGroupArgs,
) -> anyhow::Result<()> {
    let request = UndoRequest::Group { group: id.clone(), time: undo.to.timestamp(now_ms()) };
    let broker = AnyBroker::connect(&undo.args).await?;
    let mut past: PastGroup = load(&broker, request).await.with_context(|| format!("cannot restore group {id:?}"))?;
    eprintln!("restore point: {}", format_time(past.time_ms));
    past.warnings.iter().for_each(warn);
    let selected = select(&broker, &topics, &past, undo.execute).await?;
    let is_selected = |topic: &str, index: i32| {
        topics.is_empty() || selected.iter().any(|of| of.topic == topic && of.indexes.contains(&index))
    };
    past.offsets.retain(|of| is_selected(&of.topic, of.partition));
    for topic in past.deleted_topics.iter().filter(|_| topics.is_empty()) {
        warn(format!("topic {topic} is left out, because it was deleted since"));
    }
    ensure!(!past.offsets.is_empty(), "all topics of group {id:?} were deleted since");
    let mut group =
        broker.retry(|| read_group(&broker, &id)).await.with_context(|| format!("cannot read group {id:?}"))?;
    let has_same_type = group.state.is_none() || group.is_share_group == past.is_share_group;
    ensure!(has_same_type, "a group of another type has the id {id:?} now: delete it first");
    group.is_share_group = past.is_share_group;
    let mut resets = Vec::new();
    for of_topic in past.offsets.chunk_by(|a, b| a.topic == b.topic) {
        resets.extend(plan(&broker, of_topic, &group).await?);
    }
    let replaced = resets.iter().filter(|reset| reset.committed_offset.is_some()).count();
    let later = group.partitions().filter(|(topic, index)| is_selected(topic, *index)).count() - replaced;
    if later > 0 {
        warn(format!(
            "{later} partitions had no offset at that time, and keep theirs: see `milepost groups delete --topic`"
        ));
    }
    apply(&broker, &id, group, resets, undo.execute, undo.args.json).await
}

/// # Errors
/// The group had no offset for a selection.
async fn select(
    broker: &AnyBroker,
    selections: &[TopicSelection],
    past: &PastGroup,
    execute: bool,
) -> anyhow::Result<Vec<Partitions>> {
    let mut all = Vec::new();
    for selection in selections {
        let names = TopicNames::parse(&selection.topic)?;
        if execute {
            names.refuse_empty_prefix()?;
        }
        let selected = Partitions::select_all(broker, selection).await?;
        let had_offset = |of: &&Partitions| {
            past.offsets.iter().any(|offset| offset.topic == of.topic && of.indexes.contains(&offset.partition))
        };
        // A pattern may also match topics that the group has never read.
        let needed = if names.is_pattern() { 1 } else { selected.len() };
        ensure!(
            selected.iter().filter(had_offset).count() >= needed,
            "--topic {:?} selects a topic in which the group had no offset at that time",
            selection.topic
        );
        all.extend(selected);
    }
    Ok(all)
}

async fn plan(broker: &AnyBroker, past: &[PastOffset], group: &Group) -> anyhow::Result<Vec<PartitionReset>> {
    let topic = &past[0].topic;
    let indexes = Some(past.iter().map(|of| of.partition).collect());
    let partitions = Partitions::select(broker, &TopicSelection { topic: topic.clone(), partitions: indexes }).await?;
    let starts = partitions.starts(broker).await?;
    let ends = partitions.ends(broker, Isolation::ReadUncommitted).await?;
    let deleted: i64 = past.iter().map(|of| (starts[&of.partition] - of.offset.0).max(0)).sum();
    if deleted > 0 {
        warn(format!(
            "up to {deleted} unread records of {topic} are deleted, and will be skipped: see `milepost topics restore`"
        ));
    }
    let resets = past.iter().map(|of| {
        // Below the log start, a consumer with default settings would jump to the end.
        let new_offset = of.offset.0.max(starts[&of.partition]);
        PartitionReset {
            topic: topic.clone(),
            partition: of.partition,
            committed_offset: group.offsets.get(topic).and_then(|offsets| offsets.get(&of.partition)).copied(),
            new_offset,
            new_lag: (ends[&of.partition] - new_offset).max(0),
            metadata: of.metadata.clone(),
        }
    });
    Ok(resets.collect())
}
