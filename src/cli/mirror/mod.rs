//! `milepost mirror`. The brokers do the copying, and get [`MirrorRequest`]s. Only `verify` and `copy-back` connect to the
//! source themselves.

pub mod args;
mod compare;
mod copy_back;
mod describe;
mod logs;
mod promote;
pub(super) mod requests;
mod scan;
mod verify;

use anyhow::anyhow;
use milepost_admin::mirror::{GROUPS_OF_TOPICS, MirrorOptions, MirrorRequest, Preview, TopicState};
use milepost_base::config::ByteSize;
use milepost_types::with_causes;
use requests::change;
use serde_json::json;

use crate::any_broker::AnyBroker;
use crate::args::ChangeArgs;
use crate::mirror::args::{AlterMirrorArgs, CreateMirrorArgs, MirrorCommand, MirrorTopics, NamedMirror};
use crate::table::{is_hidden, print_report};
pub(super) use requests::read_mirrors;

pub async fn run(command: MirrorCommand) -> anyhow::Result<()> {
    let paused = |is_paused| MirrorOptions { is_paused: Some(is_paused), ..MirrorOptions::default() };
    let result = match command {
        MirrorCommand::Create(args) => create(args).await,
        MirrorCommand::List(args) => describe::list(&args).await,
        MirrorCommand::Describe { name, topics, args } => describe::describe(name, topics, &args).await,
        MirrorCommand::Alter(AlterMirrorArgs { name, topics, groups, acls, rate, args }) => {
            let options = MirrorOptions { topics, groups, acls, bytes_per_second: per_second(rate), is_paused: None };
            alter(NamedMirror { name, args }, options, "changed").await
        }
        MirrorCommand::Pause(mirror) => alter(mirror, paused(true), "paused").await,
        MirrorCommand::Resume(mirror) => alter(mirror, paused(false), "resumed").await,
        MirrorCommand::Delete(mirror) => delete(mirror).await,
        MirrorCommand::Promote(args) => promote::promote(args).await,
        MirrorCommand::Demote(args) => promote::demote(args).await,
        MirrorCommand::Recopy { selected, force } => recopy(selected, force).await,
        MirrorCommand::Verify { topics, strict } => verify::verify(topics, strict).await,
        MirrorCommand::CopyBack(args) => copy_back::copy_back(args).await,
    };
    result.map_err(|e| anyhow!(plain(&with_causes(e.as_ref()))))
}

fn per_second(rate: Option<ByteSize>) -> Option<u64> {
    rate.map(|rate| rate.0 as u64)
}

async fn create(create: CreateMirrorArgs) -> anyhow::Result<()> {
    let CreateMirrorArgs { name, topics, groups, acls, rate, dry_run, args } = create;
    let bytes_per_second = per_second(rate);
    let groups = groups.or_else(|| Some(GROUPS_OF_TOPICS.to_owned()));
    let options = MirrorOptions { topics: Some(topics), groups, acls: Some(acls), bytes_per_second, is_paused: None };
    let request = MirrorRequest::Create { mirror: name.clone(), options, dry_run };
    let preview: Preview = change(&AnyBroker::connect(&args).await?, &request).await?;
    print_report(&preview, args.json, |preview| {
        let Preview { brokers, brokers_reaching_source, partitions, records, groups, acls, .. } = *preview;
        let summary = format!(
            "{brokers_reaching_source} of {brokers} brokers reach the source: {}, {}, {}, {}, {}",
            counted(preview.topics.len() as u64, "topic"),
            counted(partitions as u64, "partition"),
            counted(records.max(0) as u64, "record"),
            counted(groups as u64, "group"),
            counted(acls as u64, "ACL"),
        );
        let warnings = preview.warnings.iter().map(|warning| format!("warning: {warning}"));
        let result = if dry_run { "nothing was changed".to_owned() } else { format!("mirror {name} created") };
        lines([summary].into_iter().chain(warnings).chain([result]))
    })
}

async fn alter(NamedMirror { name, args }: NamedMirror, options: MirrorOptions, result: &str) -> anyhow::Result<()> {
    change_mirror(&name, &args, &MirrorRequest::Alter { mirror: name.clone(), options }, result).await
}

async fn change_mirror(name: &str, args: &ChangeArgs, request: &MirrorRequest, result: &str) -> anyhow::Result<()> {
    change::<Vec<String>>(&AnyBroker::connect(args).await?, request).await?;
    print_report(&json!({ "mirror": name }), args.json, |_| lines([format!("mirror {name} {result}")]))
}

async fn delete(NamedMirror { name, args }: NamedMirror) -> anyhow::Result<()> {
    let report = read_mirrors(&AnyBroker::connect(&args).await?, Some(&name)).await?;
    let request = MirrorRequest::Delete { mirror: name.clone() };
    change_mirror(&name, &args, &request, "deleted; its topics stay as they are").await?;
    let topics = report.mirrors.iter().flat_map(|mirror| &mirror.topics);
    let warnings = topics.filter_map(|topic| {
        let remark = match topic.state {
            TopicState::Promoted if !topic.late_writes.is_empty() => "has late writes, which only the source has",
            TopicState::Promoted | TopicState::ReadOnly | TopicState::Switching => return None,
            _ => "is not promoted, and gets no more records until the mirror is created again",
        };
        Some(format!("{} {remark}", topic.name))
    });
    compare::print_warnings(&warnings.collect::<Vec<_>>());
    Ok(())
}

async fn recopy(MirrorTopics { name, topics, args }: MirrorTopics, force: bool) -> anyhow::Result<()> {
    let request = MirrorRequest::Recopy { mirror: name.clone(), topics, force };
    let deleted: Vec<String> = change(&AnyBroker::connect(&args).await?, &request).await?;
    print_report(&json!({ "topics": deleted }), args.json, |_| {
        lines(deleted.iter().map(|topic| format!("{topic} deleted; mirror {name} copies it again")))
    })
}

/// For names and messages that a broker or a source has chosen.
fn plain(text: &str) -> String {
    text.replace(is_hidden, "?")
}

fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| plain(&line) + "\n").collect()
}

/// `1 topic`, `2 topics`.
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
