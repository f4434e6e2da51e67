//! `milepost read`: prints or exports the records of a topic. It joins no group.
//!
//! - **Promises**: the records of a partition are in offset order, and each is returned once. Records that are deleted
//!   before they are read, damaged batches and a recreated topic are errors.
//! - **Limits**: the memory of the reader, two further responses or extents, and one decompressed batch.
//!
//! ```text
//! fetcher ── chunks ──▶ blocking task: printer ──▶ stdout, or the files of an export
//! ```

mod export;
mod fetcher;
mod printer;

use std::io::{self, BufWriter, IsTerminal, Write};

use anyhow::ensure;
use milepost_reader::Chunk;
use tokio::sync::mpsc;

use crate::cli::any_broker::AnyBroker;
use crate::cli::partitions::{Offsets, Partitions};
use crate::cli::read::export::Export;
use crate::cli::read::printer::Printer;
use crate::cli::undated::Older;
use crate::config::record_args::{LogPosition, OutputFormat, ReadArgs};

const OUTPUT_BUFFER_BYTES: usize = 64 << 10;

pub(crate) async fn run(read: ReadArgs) -> anyhow::Result<()> {
    let printer = printer(&read)?;
    let broker = AnyBroker::connect(&read.args).await?;
    let reader = broker.reader(fetcher::reader_config(&read).await?);
    let partitions = Partitions::select(&broker, &read.topic).await?;
    let export = read.output.as_ref().map(|dir| Export::open(dir, &partitions, printer.format, read.isolation));
    let export = export.transpose()?;
    let mut ends = partitions.ends(&broker, read.isolation).await?;
    let saved = export.as_ref().map(Export::positions).unwrap_or_default();
    let starts = start_offsets(&broker, &partitions, &read, &saved, &ends).await?;
    if let Some(time) = read.to {
        ends = partitions.at_time(&broker, time, &ends).await?;
    }
    let ranges = starts.iter().map(|(index, start)| (*index, *start..if read.follow { i64::MAX } else { ends[index] }));
    let ranges = ranges.collect();
    let (sender, receiver) = mpsc::channel(1);
    let json = read.args.json;
    let output = tokio::task::spawn_blocking(move || match export {
        Some(export) => export.run(printer, receiver, &starts, &ends, json),
        None => print(printer, receiver).or_else(ignore_closed_pipe),
    });
    let fetched = tokio::select! {
        result = fetcher::fetch(&reader, &read, partitions.topic_id, ranges, &sender) => result,
        () = sender.closed() => Ok(()),
    };
    drop(sender);
    output.await?.and(fetched)
}

fn printer(read: &ReadArgs) -> anyhow::Result<Printer> {
    let is_export = read.output.is_some();
    let format =
        read.format.unwrap_or(if read.args.json || is_export { OutputFormat::Json } else { OutputFormat::Value });
    ensure!(is_export || !read.args.json || format == OutputFormat::Json, "--json contradicts --format");
    let is_terminal = !is_export && io::stdout().is_terminal();
    if format == OutputFormat::Batches {
        ensure!(read.count.is_none(), "--count cannot split the batches of --format batches");
        ensure!(!is_terminal, "--format batches is binary: redirect it, or use --output");
    }
    Ok(Printer { format, is_terminal, records: 0, records_max: read.count.unwrap_or(u64::MAX) })
}

async fn start_offsets(
    broker: &AnyBroker,
    partitions: &Partitions,
    read: &ReadArgs,
    saved: &Offsets,
    ends: &Offsets,
) -> anyhow::Result<Offsets> {
    match read.from {
        LogPosition::Latest if saved.is_empty() => return Ok(ends.clone()),
        LogPosition::Time(time) if saved.is_empty() => {
            return partitions.after_older(broker, time, ends, Older::Skip).await;
        }
        _ => {}
    }
    let mut starts = partitions.starts(broker).await?;
    for (index, start) in &mut starts {
        let Some(offset) = (if saved.is_empty() { read.from_offset } else { saved.get(index).copied() }) else {
            continue;
        };
        let (topic, end) = (&partitions.topic, ends[index]);
        ensure!(
            offset >= *start,
            "{topic}:{index} starts at offset {start}: the records from {offset} on were deleted"
        );
        ensure!(offset <= end, "{topic}:{index} ends at offset {end}, before {offset}");
        *start = offset;
    }
    Ok(starts)
}

fn print(mut printer: Printer, mut responses: mpsc::Receiver<Vec<Chunk>>) -> anyhow::Result<()> {
    let mut out = BufWriter::with_capacity(OUTPUT_BUFFER_BYTES, io::stdout().lock());
    while !printer.is_done()
        && let Some(chunks) = responses.blocking_recv()
    {
        chunks.iter().try_for_each(|chunk| printer.print(chunk, &mut out))?;
        out.flush()?;
    }
    Ok(())
}

/// A reader that stops early, such as `head`, is no error.
fn ignore_closed_pipe(error: anyhow::Error) -> anyhow::Result<()> {
    let is_closed = error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe);
    if is_closed { Ok(()) } else { Err(error) }
}
