//! `milepost topics`.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use clap::Subcommand;
use milepost_admin::reports::{DeletedTopics, ReportRequest};
use milepost_admin::status::{PartitionStatus, TopicList, TopicReport};
use milepost_cluster::metadata::Configs;
use milepost_types::Timestamp;
use serde_json::json;
use uuid::Uuid;

use crate::args::{ChangeArgs, ClusterArgs, ReportArgs};
use crate::report_client::{check_available, read_report};
use crate::table::{bytes, optional, print_report, table, warn};
use crate::topic_changes::{AlterTopicArgs, CreateTopicArgs};
use crate::topic_names::TopicNames;
use crate::trim::TrimArgs;
use crate::undo::RestoreTopicArgs;
use crate::{topic_changes, trim, undo};

#[derive(Debug, Subcommand)]
pub enum TopicsCommand {
    /// Show all topics, with their records and bytes
    List {
        /// Only these, as in a,b or 'shop-.*'
        topics: Option<String>,
        /// Include __consumer_offsets and __transaction_state
        #[arg(long)]
        all: bool,
        /// Show the deleted topics that can be undeleted instead
        #[arg(long, conflicts_with = "all")]
        deleted: bool,
        #[command(flatten)]
        args: ReportArgs,
    },
    /// Show the configs and partitions of a topic, with their pointers, objects and bytes
    Describe {
        /// A topic, several as in a,b, or a regular expression as in 'shop-.*'
        name: String,
        #[command(flatten)]
        args: ReportArgs,
    },
    /// Create a topic
    Create(CreateTopicArgs),
    /// Add partitions to a topic, or change its configs or its replication factor
    Alter(AlterTopicArgs),
    /// Delete a topic, with its records and the offsets that groups have committed for it
    Delete {
        /// A topic, several as in a,b, or a regular expression as in 'shop-.*'
        name: String,
        /// Succeed if there is no such topic
        #[arg(long)]
        if_exists: bool,
        /// Remove the topic now, also if it is deleted already. It cannot be undeleted then
        #[arg(long)]
        purge: bool,
        /// The id of the topic to purge, if several have this name
        #[arg(long, requires = "purge")]
        id: Option<Uuid>,
        /// Change the topics that a regular expression matches. Topics that are named need no --execute
        #[arg(long)]
        execute: bool,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Bring back a deleted topic, with its records, configs and the offsets of groups
    Undelete {
        /// A topic, or several as in a,b
        name: String,
        /// A new name for the topic [default: its former name]
        #[arg(long = "as", value_name = "NEW")]
        new_name: Option<String>,
        /// The id of the topic, if several deleted ones have this name
        #[arg(long)]
        id: Option<Uuid>,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Show the records before an offset or a time; delete them with --execute
    Trim(TrimArgs),
    /// Show a topic as it was at an earlier time; copy it to a new, read-only topic with --execute
    Restore(RestoreTopicArgs),
}

pub async fn run(command: TopicsCommand) -> anyhow::Result<()> {
    match command {
        TopicsCommand::List { deleted: true, topics, args, .. } => list_deleted(topics.as_deref(), &args).await,
        TopicsCommand::List { topics, all, args, .. } => list(topics.as_deref(), all, &args).await,
        TopicsCommand::Describe { name, args } => describe(&name, args.cluster, args.json).await,
        TopicsCommand::Create(args) => topic_changes::create(args).await,
        TopicsCommand::Alter(args) => topic_changes::alter(args).await,
        TopicsCommand::Undelete { name, new_name, id, args } => {
            topic_changes::undelete(&name, id, new_name.as_deref(), &args).await
        }
        TopicsCommand::Delete { purge: true, name, id, if_exists, args, .. } => {
            topic_changes::purge(&name, id, if_exists, &args).await
        }
        TopicsCommand::Delete { name, if_exists, execute, args, .. } => {
            topic_changes::delete(&name, if_exists, execute, &args).await
        }
        TopicsCommand::Trim(args) => trim::run(args).await,
        TopicsCommand::Restore(args) => undo::restore_topic(args).await,
    }
}

fn keep_listed<T>(topics: &mut Vec<T>, listed: Option<&str>, name: fn(&T) -> &str) -> anyhow::Result<()> {
    let Some(text) = listed else { return Ok(()) };
    let names = TopicNames::parse(text)?;
    topics.retain(|topic| names.matches(name(topic)));
    if topics.is_empty() {
        warn(format!("no topic matches {text:?}"));
    }
    Ok(())
}

async fn list(listed: Option<&str>, with_internal: bool, args: &ReportArgs) -> anyhow::Result<()> {
    let mut list: TopicList = read_report(&args.cluster, ReportRequest::Topics).await?;
    list.topics.retain(|topic| with_internal || !topic.internal);
    keep_listed(&mut list.topics, listed, |topic| &topic.topic)?;
    print_report(&list, args.json, format_list)?;
    check_available(&list.unavailable_shards)
}

async fn list_deleted(listed: Option<&str>, args: &ReportArgs) -> anyhow::Result<()> {
    let mut list: DeletedTopics = read_report(&args.cluster, ReportRequest::DeletedTopics).await?;
    keep_listed(&mut list.topics, listed, |topic| &topic.topic)?;
    let time = |ms: Timestamp| {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.max(0) as u64)).to_string()
    };
    let rows = list.topics.iter().map(|topic| {
        vec![
            topic.topic.clone(),
            topic.id.clone(),
            topic.partitions.to_string(),
            time(topic.deleted_ms),
            time(topic.kept_until_ms),
        ]
    });
    let header = ["TOPIC", "ID", "PARTITIONS", "DELETED", "KEPT UNTIL"];
    print_report(&list, args.json, |_| table(&header, &rows.collect::<Vec<_>>()))
}

async fn describe(name: &str, cluster: ClusterArgs, json: bool) -> anyhow::Result<()> {
    let names = TopicNames::parse(name)?;
    let selected = if names.is_pattern() {
        let list: TopicList = read_report(&cluster, ReportRequest::Topics).await?;
        names.among(list.topics.into_iter().map(|topic| topic.topic))?
    } else {
        names.named()?
    };
    let mut reports = Vec::new();
    let mut unavailable = BTreeSet::new();
    for name in &selected {
        let (report, live_partitions) = read_topic(name, &cluster).await?;
        let live = report.partitions.iter().take(live_partitions);
        unavailable.extend(live.filter(|partition| partition.status.is_none()).map(|partition| partition.shard));
        reports.push(report);
    }
    if names.is_single() {
        print_report(&reports[0], json, format_tables)?;
    } else {
        let tables: Vec<_> = reports.iter().map(format_tables).collect();
        print_report(&json!({ "topics": reports }), json, |_| tables.join("\n"))?;
    }
    check_available(&unavailable)
}

/// Also returns the number of live partitions.
async fn read_topic(name: &str, cluster: &ClusterArgs) -> anyhow::Result<(TopicReport, usize)> {
    let reading = read_report(cluster, ReportRequest::Topic { name: name.to_owned() });
    let found: Option<(TopicReport, usize)> = reading.await.with_context(|| format!("topic {name:?}"))?;
    found.with_context(|| format!("topic {name:?} does not exist"))
}

fn format_list(list: &TopicList) -> String {
    let rows = list.topics.iter().map(|topic| {
        vec![
            topic.topic.clone(),
            topic.partitions.to_string(),
            topic.replication_factor.to_string(),
            optional(topic.totals.map(|totals| totals.records())),
            optional(topic.totals.map(|totals| bytes(totals.bytes))),
            format_configs(&topic.configs),
        ]
    });
    table(&["TOPIC", "PARTITIONS", "REPLICAS", "RECORDS", "BYTES", "CONFIGS"], &rows.collect::<Vec<_>>())
}

fn format_configs(configs: &Configs) -> String {
    configs.iter().map(|(key, value)| format!("{key}={}", value.escape_debug())).collect::<Vec<_>>().join(" ")
}

fn format_tables(topic: &TopicReport) -> String {
    let rows = topic.partitions.iter().map(|partition| {
        let status = |of: fn(&PartitionStatus) -> String| partition.status.as_ref().map_or("-".to_owned(), of);
        let replicas: Vec<String> = partition.replicas.iter().map(ToString::to_string).collect();
        vec![
            partition.partition.to_string(),
            partition.shard.to_string(),
            partition.leader.map_or("-".to_owned(), |leader| leader.to_string()),
            replicas.join(","),
            status(|status| status.log_start_offset.to_string()),
            status(|status| status.high_watermark.to_string()),
            status(|status| status.pointers.to_string()),
            status(|status| status.levels.iter().map(u64::to_string).collect::<Vec<_>>().join("/")),
            status(|status| status.objects.to_string()),
            status(|status| bytes(status.bytes)),
        ]
    });
    let zones = topic.zones.iter();
    let zones = zones.map(|zone| vec![zone.zone.clone(), zone.store_gets.to_string(), bytes(zone.store_get_bytes)]);
    let header =
        ["PARTITION", "SHARD", "LEADER", "REPLICAS", "START", "END", "POINTERS", "BY LEVEL", "OBJECTS", "BYTES"];
    let store = topic.store.map_or("not measured yet".to_owned(), |store| {
        format!("{} stored, {} unreferenced", bytes(store.bytes), bytes(store.unreferenced_bytes))
    });
    let configs =
        if topic.configs.is_empty() { String::new() } else { format!("configs {}\n", format_configs(&topic.configs)) };
    let zones = table(&["ZONE", "GETS (ALL TOPICS)", "FETCHED"], &zones.collect::<Vec<_>>());
    let all_topics = format!("\n{zones}\nall topics at the last garbage collection: {store}\n");
    format!(
        "topic {}  id {}  {} pointers  {}\n{configs}\n{}{}",
        topic.topic,
        topic.id,
        topic.pointers,
        bytes(topic.bytes),
        table(&header, &rows.collect::<Vec<_>>()),
        // Empty without a permission on the cluster.
        if topic.zones.is_empty() { "" } else { &all_topics },
    )
}
