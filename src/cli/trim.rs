//! `milepost topics trim`: deletes the oldest records of partitions.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{ArgGroup, Args, value_parser};
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use milepost_base::config::PointInTime;
use serde_json::{Value, json};

use crate::any_broker::AnyBroker;
use crate::args::{ChangeArgs, Isolation, TopicSelection};
use crate::kafka_client::{NO_RESULT, REQUEST_TIMEOUT_MS, check_error, string};
use crate::partitions::{Offsets, Partitions};
use crate::table::{print_report, table};
use crate::topic_names::TopicNames;
use crate::undated::Older;
use crate::undo::UndoPoint;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").required(true))]
pub struct TrimArgs {
    /// A topic, several as in a,b or 'shop-.*', or partitions as in orders:0,3
    #[arg(value_name = "TOPIC[:PARTITIONS]")]
    pub topic: TopicSelection,
    /// Keep the records from this offset on
    #[arg(long, group = "target", value_name = "OFFSET", value_parser = value_parser!(i64).range(0..))]
    pub to_offset: Option<i64>,
    /// Keep the records from a time (2026-03-01T08:00:00Z) or a duration before now (90min) on
    #[arg(long, group = "target", value_name = "TIME")]
    pub to_time: Option<PointInTime>,
    /// Keep no record
    #[arg(long, group = "target")]
    pub to_latest: bool,
    /// Delete the records
    #[arg(long)]
    pub execute: bool,
    #[command(flatten)]
    pub args: ChangeArgs,
}

/// What is deleted from one topic.
struct Plan {
    topic: String,
    targets: Offsets,
    report: Value,
    table: String,
}

pub async fn run(trim: TrimArgs) -> anyhow::Result<()> {
    // As a timestamp, 0 would keep all records. As a duration, it deletes them all.
    let is_zero = trim.to_time == Some(PointInTime::BeforeNow(Duration::ZERO));
    ensure!(!is_zero, "--to-time 0 is ambiguous: --to-latest deletes all records");
    let names = TopicNames::parse(&trim.topic.topic)?;
    if trim.execute {
        names.refuse_empty_prefix()?;
    }
    let broker = AnyBroker::connect(&trim.args).await?;
    let mut plans = Vec::new();
    for selected in Partitions::select_all(&broker, &trim.topic).await? {
        plans.push(plan(&broker, &trim, &selected).await?);
    }
    if trim.execute {
        let point = UndoPoint::before_change(&broker).await;
        for Plan { topic, targets, .. } in &plans {
            broker.retry(|| delete(&broker, topic, targets)).await?;
            if !names.is_single() {
                eprintln!("topic {topic} trimmed");
            }
            point.hint_at_topic(topic);
        }
    }
    let result =
        if trim.execute { "the records are deleted" } else { "nothing was changed: --execute deletes the records" };
    let (report, tables) = if names.is_single() {
        (plans[0].report.clone(), plans[0].table.clone())
    } else {
        let reports: Vec<_> = plans.iter().map(|plan| &plan.report).collect();
        let tables: Vec<_> = plans.iter().map(|plan| format!("topic {}\n{}", plan.topic, plan.table)).collect();
        (json!({ "topics": reports }), tables.join("\n"))
    };
    print_report(&report, trim.args.json, |_| format!("{tables}\n{result}\n"))
}

async fn plan(broker: &AnyBroker, trim: &TrimArgs, selected: &Partitions) -> anyhow::Result<Plan> {
    let topic = &selected.topic;
    let starts = selected.starts(broker).await?;
    let ends = selected.ends(broker, Isolation::ReadUncommitted).await?;
    let targets = match trim.to_time {
        Some(time) => selected.after_older(broker, time, &ends, Older::Delete).await?,
        None => ends.iter().map(|(index, end)| (*index, trim.to_offset.unwrap_or(*end))).collect(),
    };
    let (mut partitions, mut rows) = (Vec::new(), Vec::new());
    for (index, &start) in &starts {
        let (new, end) = (targets[index].max(start), ends[index]);
        ensure!(new <= end, "{topic}:{index} ends at offset {end}: select other partitions, or use --to-latest");
        partitions.push(json!({ "partition": index, "log_start_offset": start, "new_log_start_offset": new, "high_watermark": end }));
        rows.push([(*index).into(), start, new, end, new - start].map(|number| number.to_string()).into());
    }
    Ok(Plan {
        topic: topic.clone(),
        targets,
        report: json!({ "topic": topic, "executed": trim.execute, "partitions": partitions }),
        table: table(&["PARTITION", "START", "NEW START", "END", "TO DELETE"], &rows),
    })
}

async fn delete(broker: &AnyBroker, name: &str, targets: &Offsets) -> anyhow::Result<()> {
    let partition = |(index, offset): (&i32, &i64)| {
        DeleteRecordsPartition::default().with_partition_index(*index).with_offset(*offset)
    };
    let topic = DeleteRecordsTopic::default()
        .with_name(string(name).into())
        .with_partitions(targets.iter().map(partition).collect());
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(REQUEST_TIMEOUT_MS);
    for result in broker.send(&request).await?.topics.pop().context(NO_RESULT)?.partitions {
        check_error(result.error_code, None)
            .with_context(|| format!("cannot trim {name}:{}", result.partition_index))?;
    }
    Ok(())
}
