//! `milepost topics restore`. The controller copies the records, so the command only starts and follows that.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use milepost_admin::mirror::undo::{PastPartition, PastTopic, Progress, UndoRequest};
use milepost_admin::restore::format_time;
use milepost_base::config::command_values::name;
use milepost_base::runtime::now_ms;
use milepost_types::Offset;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::hint::command;
use super::load;
use crate::any_broker::AnyBroker;
use crate::table::{bytes, escaped, print_report, table, warn};
use crate::undo::UndoArgs;

#[derive(Debug, Args)]
pub struct RestoreTopicArgs {
    /// Its name at that time
    #[arg(value_parser = name)]
    topic: String,
    /// The name of the new topic
    #[arg(long = "as", value_name = "NEW", value_parser = name)]
    new_name: String,
    #[command(flatten)]
    undo: UndoArgs,
}

const POLL_PAUSE: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// After a retry, another broker responds, which may not know the new topic yet.
const UNKNOWN_TIME_MAX: Duration = Duration::from_secs(10);

pub(crate) async fn restore_topic(RestoreTopicArgs { topic, new_name, undo }: RestoreTopicArgs) -> anyhow::Result<()> {
    let UndoArgs { to, execute, args } = undo;
    let time = to.timestamp(now_ms());
    let broker = AnyBroker::connect(&args).await?;
    let request = UndoRequest::Topic { topic: topic.clone(), time, new_name: new_name.clone(), execute };
    let past: PastTopic = load(&broker, request).await.with_context(|| format!("cannot restore topic {topic:?}"))?;
    past.warnings.iter().for_each(warn);
    if past.partitions.iter().all(|of| of.log_start_offset == of.high_watermark) {
        warn(format!("{topic} had no records at that time: choose one before the mistake"));
    }
    let result = if execute {
        eprintln!("copying to {new_name}; that continues if this command ends");
        follow(&broker, &new_name, &past.partitions).await?;
        // A leading `-` would be taken for a flag, and in a pattern a dot would match other topics too.
        let pattern =
            new_name.strip_prefix('-').map_or(new_name.clone(), |rest| format!("[-]{rest}")).replace('.', "[.]");
        let promote = command("mirror promote --force --topics", &pattern, &[]);
        format!(
            "{new_name} has these records. It is read-only, keeps them until it is deleted, and has the ACLs of its own name.\n\
             This makes it writable; retention and log cleaning then apply at once, so check its configs first:\n  {promote}"
        )
    } else {
        format!("nothing was changed: --execute copies these records to the new topic {new_name}")
    };
    let report = json!({ "topic": topic, "new_topic": new_name, "time_ms": past.time_ms, "executed": execute, "partitions": past.partitions, "warnings": past.warnings });
    print_report(&report, args.json, |_| {
        let rows = Vec::from_iter(past.partitions.iter().enumerate().map(|(index, of)| {
            vec![index.to_string(), of.log_start_offset.to_string(), of.high_watermark.to_string(), bytes(of.bytes)]
        }));
        let rows = table(&["PARTITION", "START", "END", "STORED"], &rows);
        format!(
            "{topic} at the restore point {}; open transactions count as aborted\n\n{rows}\n{result}\n",
            format_time(past.time_ms)
        )
    })
}

async fn follow(broker: &AnyBroker, name: &str, partitions: &[PastPartition]) -> anyhow::Result<()> {
    let total = bytes(partitions.iter().map(|of| of.bytes).sum());
    let mut printed_at = Instant::now();
    let mut unknown_since = None;
    loop {
        sleep(POLL_PAUSE).await;
        let progress = load(broker, UndoRequest::Progress { topic: name.to_owned() }).await;
        match progress.context("the restore may still run: see `milepost mirror describe`")? {
            Progress::Complete => return Ok(()),
            Progress::Failed(reason) => bail!("{name} is incomplete: {reason}. Delete it before you try another time"),
            Progress::Unknown => {
                ensure!(
                    unknown_since.get_or_insert_with(Instant::now).elapsed() < UNKNOWN_TIME_MAX,
                    "{name} was deleted"
                );
            }
            Progress::Copying { ends, problems } => {
                unknown_since = None;
                if printed_at.elapsed() >= PROGRESS_INTERVAL {
                    printed_at = Instant::now();
                    let copied = if ends.is_empty() {
                        "an unknown part".into()
                    } else {
                        bytes(partitions.iter().zip(ends).map(copied_bytes).sum())
                    };
                    let problem = problems.first().map(|problem| format!("; retrying: {}", escaped(problem)));
                    eprintln!("{copied} of {total} copied{}", problem.unwrap_or_default());
                }
            }
        }
    }
}

/// Assumes records of equal size.
fn copied_bytes((of, end): (&PastPartition, Offset)) -> u64 {
    let share = (end - of.log_start_offset) as f64 / (of.high_watermark - of.log_start_offset).max(1) as f64;
    (of.bytes as f64 * share.clamp(0.0, 1.0)) as u64
}
