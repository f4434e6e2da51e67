//! `milepost groups delete`.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use clap::Args;
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::{DeleteGroupsRequest, OffsetDeleteRequest};
use milepost_wire::protocol::ErrorCode;
use serde_json::json;

use crate::any_broker::{AnyBroker, Coordinator};
use crate::args::{ChangeArgs, TopicSelection};
use crate::kafka_client::{NO_RESULT, check_error, string};
use crate::partitions::Partitions;
use crate::reset_offsets::read_group;
use crate::table::{print_report, shortened};
use crate::topic_names::TopicNames;
use crate::undo::UndoPoint;

#[derive(Debug, Args)]
pub struct DeleteGroupArgs {
    group: String,
    /// Delete only the offsets of topics as in a,b, or of partitions as in orders:0,3
    #[arg(long, value_name = "TOPIC[:PARTITIONS]")]
    topic: Option<TopicSelection>,
    /// Succeed if there is no such group
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    args: ChangeArgs,
}

pub async fn run(DeleteGroupArgs { group, topic, if_exists, args }: DeleteGroupArgs) -> anyhow::Result<()> {
    let broker = AnyBroker::connect(&args).await?;
    let (partitions, subject) = match &topic {
        Some(selection) => {
            // There is no preview for a pattern.
            TopicNames::parse(&selection.topic)?.named()?;
            let subject = format!("offsets of group {} for {}", shortened(&group), selection.topic);
            (Some(Partitions::select_all(&broker, selection).await?), subject)
        }
        None => (None, format!("group {}", shortened(&group))),
    };
    let undo_flags = match &partitions {
        Some(partitions) => undo_flags(&broker, &group, partitions).await?,
        None => Some(Vec::new()),
    };
    let point = UndoPoint::before_change(&broker).await;
    let deleting = broker.retry(|| delete(&broker, &group, partitions.as_deref()));
    let existed = deleting.await.with_context(|| format!("cannot delete {subject}"))?;
    let text = if existed { format!("{subject} deleted") } else { format!("group {group:?} does not exist") };
    ensure!(existed || if_exists, text);
    if let Some(flags) = undo_flags.filter(|_| existed) {
        point.hint_at_group(&group, &flags);
    }
    print_report(&json!({ "group": group, "changed": existed }), args.json, |_| text + "\n")
}

/// `None` if the group has no offset for these partitions.
async fn undo_flags(broker: &AnyBroker, id: &str, selected: &[Partitions]) -> anyhow::Result<Option<Vec<String>>> {
    let group = broker.retry(|| read_group(broker, id)).await.with_context(|| format!("cannot read group {id:?}"))?;
    let deleted = selected.iter().flat_map(|of| of.indexes.iter().map(|index| (of.topic.as_str(), *index)));
    let deleted = BTreeSet::from_iter(deleted);
    let has_offset = group.partitions().any(|partition| deleted.contains(&partition));
    Ok(has_offset.then(|| group.restore_flags(&deleted)))
}

/// Returns whether the group existed.
async fn delete(broker: &AnyBroker, group: &str, partitions: Option<&[Partitions]>) -> anyhow::Result<bool> {
    let coordinator = broker.coordinator(Coordinator::Group, group).await?;
    let code = if let Some(partitions) = partitions {
        let topics = Vec::from_iter(partitions.iter().map(|Partitions { topic, indexes, .. }| {
            let indexes =
                indexes.iter().map(|index| OffsetDeleteRequestPartition::default().with_partition_index(*index));
            OffsetDeleteRequestTopic::default().with_name(string(topic).into()).with_partitions(indexes.collect())
        }));
        let request = OffsetDeleteRequest::default().with_group_id(string(group).into()).with_topics(topics);
        let response = broker.client.send(&coordinator, &request).await?;
        let mut codes = response.topics.iter().flat_map(|topic| &topic.partitions).map(|result| result.error_code);
        codes.find(|code| *code != 0).unwrap_or(response.error_code)
    } else {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![string(group).into()]);
        broker.client.send(&coordinator, &request).await?.results.pop().context(NO_RESULT)?.error_code
    };
    if code == ErrorCode::GroupIdNotFound.code() {
        return Ok(false);
    }
    let has_members =
        [ErrorCode::NonEmptyGroup, ErrorCode::GroupSubscribedToTopic].map(ErrorCode::code).contains(&code);
    check_error(code, has_members.then_some("the group has members: stop its consumers first")).map(|()| true)
}
