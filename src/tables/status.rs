//! The command `status`. It changes nothing.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context, Result, ensure};
use milepost_connection::Connection;
use milepost_reader::{Isolation, Position};
use serde::Serialize;

use crate::args::TableArgs;
use crate::one_line;
use crate::rows::ErrorKind;
use crate::source::Source;
use crate::table::{Progress, Table, live_files};

#[derive(Serialize)]
struct Status {
    topic: String,
    location: String,
    offsets: Vec<i64>,
    /// `None` if the brokers do not respond.
    lag: Option<i64>,
    rows: u64,
    error_rows: BTreeMap<&'static str, u64>,
    files: u32,
    manifests: usize,
    snapshots: usize,
}

/// Returns whether the report is complete.
pub async fn print(args: &TableArgs, is_json: bool) -> Result<bool> {
    let connection = args.connection()?;
    let mut all = Vec::new();
    let mut is_complete = true;
    args.check_catalog()?;
    for topic in &args.topics {
        if let Err(e) = add_status(&connection, topic, args, &mut all).await {
            eprintln!("error: {topic}: {}", one_line(&e));
            is_complete = false;
        }
    }
    let mut out = std::io::stdout();
    if is_json {
        writeln!(out, "{}", serde_json::to_string_pretty(&all)?)?;
        return Ok(is_complete);
    }
    for Status { topic, location, lag, rows, error_rows, files, manifests, snapshots, .. } in all {
        let errors: Vec<_> = error_rows.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        writeln!(out, "{topic}: {}", location.escape_debug())?;
        writeln!(out, "  lag        {}", lag.map_or("unknown".to_owned(), |lag| lag.to_string()))?;
        writeln!(out, "  rows       {rows} ({})", errors.join(", "))?;
        writeln!(out, "  files      {files}\n  manifests  {manifests}\n  snapshots  {snapshots}")?;
    }
    Ok(is_complete)
}

async fn add_status(connection: &Connection, topic: &str, args: &TableArgs, all: &mut Vec<Status>) -> Result<()> {
    let table = Table::open(args.catalog(topic).await?)
        .await?
        .context("the table does not exist: check --namespace and --table")?;
    let progress = table.progress()?;
    let manifests = table.manifests().await?;
    let status = all.push_mut(Status {
        topic: topic.to_owned(),
        location: table.metadata().location().to_owned(),
        lag: None,
        rows: progress.rows,
        error_rows: ErrorKind::ALL.iter().map(|kind| (kind.name(), progress.errors_of(*kind))).collect(),
        offsets: progress.offsets,
        files: manifests.iter().map(live_files).sum(),
        manifests: manifests.len(),
        snapshots: table.metadata().snapshots().len(),
    });
    let source = Source::open(connection, topic).await?;
    table.check_topic(source.topic_id)?;
    let ends = source.offsets(Position::End(Isolation::ReadCommitted)).await?;
    let is_within = status.offsets.iter().zip(&ends).all(|(offset, end)| offset <= end);
    ensure!(is_within, "the table has offsets after the end of the topic");
    status.lag = Some(Progress::lag(&status.offsets, &ends));
    Ok(())
}
