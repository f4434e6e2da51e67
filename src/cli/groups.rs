//! `milepost groups`.

use std::collections::HashMap;

use anyhow::{Context, ensure};
use clap::Subcommand;
use milepost_admin::reports::ReportRequest;
use milepost_admin::status::{GroupList, GroupReport, MemberReport, PartitionLag};

use crate::args::ReportArgs;
use crate::delete_group::DeleteGroupArgs;
use crate::report_client::{check_available, read_report};
use crate::reset_offsets::{ResetArgs, reset};
use crate::table::{optional, print_report, shortened, table};
use crate::undo::RestoreGroupArgs;
use crate::{delete_group, undo};

#[derive(Debug, Subcommand)]
pub enum GroupsCommand {
    /// Show all groups, with their lag in records and seconds
    List(ReportArgs),
    /// Show the members of a group, and its lag in each partition
    Describe {
        group: String,
        #[command(flatten)]
        args: ReportArgs,
    },
    /// Show new offsets for a group without members; commit them with --execute
    Reset(ResetArgs),
    /// Delete a group without members, or its offsets for a topic
    Delete(DeleteGroupArgs),
    /// Show the offsets that a group had at an earlier time; commit them with --execute
    Restore(RestoreGroupArgs),
}

pub async fn run(command: GroupsCommand) -> anyhow::Result<()> {
    match command {
        GroupsCommand::List(args) => list(&args).await,
        GroupsCommand::Describe { group, args } => describe(&group, &args).await,
        GroupsCommand::Reset(args) => reset(&args).await,
        GroupsCommand::Delete(args) => delete_group::run(args).await,
        GroupsCommand::Restore(args) => undo::restore_group(args).await,
    }
}

async fn list(args: &ReportArgs) -> anyhow::Result<()> {
    let list: GroupList = read_report(&args.cluster, ReportRequest::Groups).await?;
    print_report(&list, args.json, format_list)?;
    ensure!(!list.truncated, "the list is incomplete: there are too many committed offsets");
    check_available(&list.unavailable_shards)
}

async fn describe(id: &str, args: &ReportArgs) -> anyhow::Result<()> {
    let report: Option<GroupReport> = read_report(&args.cluster, ReportRequest::Group { id: id.to_owned() }).await?;
    let report = report.with_context(|| format!("group {id:?} does not exist"))?;
    print_report(&report, args.json, format_group)?;
    let mut partitions = report.topics.iter().flat_map(|topic| &topic.partitions);
    let is_complete = partitions.all(|partition| partition.high_watermark.is_some());
    ensure!(is_complete, "the report is incomplete: a shard does not respond (see `milepost cluster`)");
    Ok(())
}

fn format_list(list: &GroupList) -> String {
    let rows = list.groups.iter().map(|group| {
        vec![
            shortened(&group.group),
            group.group_type.clone(),
            group.state.clone(),
            group.member_count.to_string(),
            group.topics.len().to_string(),
            optional(group.lag),
            group_seconds(group),
        ]
    });
    table(&["GROUP", "TYPE", "STATE", "MEMBERS", "TOPICS", "LAG", "LAG (SECONDS)"], &rows.collect::<Vec<_>>())
}

fn format_group(group: &GroupReport) -> String {
    let members = group.members.as_deref().unwrap_or_default();
    let mut clients: HashMap<(&str, i32), Vec<&str>> = HashMap::new();
    for member in members {
        for (topic, partitions) in &member.assignment {
            partitions.iter().for_each(|index| clients.entry((topic, *index)).or_default().push(&member.client_id));
        }
    }
    let partitions = group.topics.iter().flat_map(|topic| topic.partitions.iter().map(|lag| (&topic.topic, lag)));
    let partitions = partitions.map(|(topic, lag)| {
        vec![
            topic.clone(),
            lag.partition.to_string(),
            optional(lag.committed_offset),
            optional(lag.high_watermark),
            optional(lag.lag),
            seconds(lag.lag_seconds, lag.interpolated),
            optional(clients.get(&(topic.as_str(), lag.partition)).map(|clients| shortened(&clients.join(",")))),
            remark(lag).to_owned(),
        ]
    });
    let header = ["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "LAG (SECONDS)", "CLIENT", ""];
    let mut text = format!(
        "group {}  type {}  state {}  coordinator {}  lag {} records, {} seconds\n\n{}",
        group.group.escape_debug(),
        group.group_type,
        group.state,
        optional(group.coordinator),
        optional(group.lag),
        group_seconds(group),
        table(&header, &partitions.collect::<Vec<_>>()),
    );
    if !members.is_empty() {
        let rows: Vec<_> = members.iter().map(member_row).collect();
        text = text + "\n" + &table(&["MEMBER", "CLIENT", "HOST", "RACK", "PARTITIONS"], &rows);
    }
    text
}

fn member_row(member: &MemberReport) -> Vec<String> {
    let partitions: usize = member.assignment.values().map(Vec::len).sum();
    let MemberReport { member, client_id, host, rack, .. } = member;
    vec![
        shortened(member),
        shortened(client_id),
        host.clone(),
        optional(rack.as_deref().map(shortened)),
        partitions.to_string(),
    ]
}

fn remark(lag: &PartitionLag) -> &'static str {
    if lag.below_log_start {
        "records were deleted before they were committed"
    } else if lag.lag.is_some_and(|records| records < 0) {
        "the offset is past the end"
    } else {
        ""
    }
}

fn group_seconds(group: &GroupReport) -> String {
    let mut partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
    seconds(group.lag_seconds, partitions.any(|lag| lag.interpolated && lag.lag_seconds == group.lag_seconds))
}

/// `12.5`, or `~3600` for an interpolated value.
fn seconds(seconds: Option<f64>, is_interpolated: bool) -> String {
    optional(seconds.map(|seconds| if is_interpolated { format!("~{seconds:.0}") } else { format!("{seconds:.1}") }))
}
