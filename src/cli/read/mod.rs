//! `milepost read`: prints or exports the records of topics. It joins no group.
//!
//! - **Promises**: the records of a partition are in offset order, and each is returned once. Records that are deleted
//!   before they are read, damaged batches and a recreated topic are errors.
//! - **Limits**: the memory of the reader, two further responses or extents, and one decompressed batch.
//!
//! ```text
//! fetcher ── chunks ──▶ blocking task: printer ──▶ stdout, or the files of an export
//! ```

pub mod args;
mod export;
mod fetcher;
mod last;
mod printer;

use std::io::{self, BufWriter, IsTerminal, Write};

use anyhow::ensure;
use milepost_base::runtime::now_ms;
use milepost_reader::{Reader, Topic};
use tokio::sync::mpsc;

use crate::any_broker::AnyBroker;
use crate::partitions::{Offsets, Partitions};
use crate::read::args::{LogPosition, OutputFormat, ReadArgs};
use crate::read::export::Export;
use crate::read::fetcher::{Fetched, fetch_all};
use crate::read::printer::Printer;
use crate::table::warn;
use crate::topic_names::TopicNames;
use crate::undated::Older;

const OUTPUT_BUFFER_BYTES: usize = 64 << 10;
/// Each has a request in flight.
const FOLLOWED_TOPICS_MAX: usize = 32;

/// The offsets to read in one topic.
struct TopicRange {
    partitions: Partitions,
    starts: Offsets,
    ends: Offsets,
}

impl TopicRange {
    async fn find(
        broker: &AnyBroker,
        partitions: Partitions,
        read: &ReadArgs,
        saved: &Offsets,
    ) -> anyhow::Result<Self> {
        let mut ends = partitions.ends(broker, read.isolation).await?;
        let starts = start_offsets(broker, &partitions, read, saved, &ends).await?;
        if let Some(time) = read.to {
            ends = partitions.at_time(broker, time, &ends).await?;
        }
        Ok(TopicRange { partitions, starts, ends })
    }

    async fn look_up(&self, reader: &Reader) -> anyhow::Result<Topic> {
        let topic = reader.topic(&self.partitions.topic).await?;
        ensure!(topic.id == self.partitions.topic_id, "the topic was deleted");
        Ok(topic)
    }
}

pub async fn run(read: ReadArgs) -> anyhow::Result<()> {
    let printer = printer(&read)?;
    warn_of_empty_range(&read);
    let broker = AnyBroker::connect(&read.args).await?;
    let reader = broker.reader(fetcher::reader_config(&read).await?);
    let selected = Partitions::select_all(&broker, &read.topic).await?;
    let count = selected.len();
    let Some(dir) = &read.output else {
        ensure!(
            !read.follow || count <= FOLLOWED_TOPICS_MAX,
            "--follow takes {FOLLOWED_TOPICS_MAX} topics, not {count}"
        );
        let mut topics = Vec::new();
        for partitions in selected {
            topics.push(TopicRange::find(&broker, partitions, &read, &Offsets::new()).await?);
        }
        return print_topics(&reader, &read, topics, printer).await;
    };
    ensure!(!read.follow || count == 1, "--follow with --output takes one topic, not {count}");
    for partitions in selected {
        if count > 1 {
            eprintln!("exporting {}", partitions.topic);
        }
        let export = Export::open(dir, &partitions, printer.format, read.isolation)?;
        let range = TopicRange::find(&broker, partitions, &read, &export.positions()).await?;
        let (sender, receiver) = mpsc::channel(1);
        let (printer, starts, ends, json) = (printer.clone(), range.starts.clone(), range.ends.clone(), read.args.json);
        let output = tokio::task::spawn_blocking(move || export.run(printer, receiver, &starts, &ends, json));
        let fetched = fetch_all(&reader, &read, &[range], sender).await;
        output.await?.and(fetched)?;
    }
    Ok(())
}

async fn print_topics(
    reader: &Reader,
    read: &ReadArgs,
    mut topics: Vec<TopicRange>,
    printer: Printer,
) -> anyhow::Result<()> {
    let mut first_lines = Vec::new();
    if let Some(count) = read.last {
        first_lines = last::lines(reader, &topics, count as usize, read.isolation.into(), &printer).await?;
        topics.iter_mut().for_each(|range| range.starts.clone_from(&range.ends));
    }
    let (sender, receiver) = mpsc::channel(1);
    let output = tokio::task::spawn_blocking(move || print(printer, first_lines, receiver).or_else(ignore_closed_pipe));
    let fetched = fetch_all(reader, read, &topics, sender).await;
    output.await?.and(fetched)
}

fn warn_of_empty_range(read: &ReadArgs) {
    let now = now_ms();
    match (read.from, read.to) {
        (LogPosition::Time(from), Some(to)) if from.timestamp(now) >= to.timestamp(now) => {
            warn("--from is not before --to, so the range is empty; durations count back, as in --from 2h --to 1h");
        }
        (LogPosition::Latest, _) if !read.follow && read.output.is_none() => {
            warn("--from latest prints nothing without --follow; --last 10 prints the newest records");
        }
        _ => {}
    }
}

fn printer(read: &ReadArgs) -> anyhow::Result<Printer> {
    let is_export = read.output.is_some();
    let format =
        read.format.unwrap_or(if read.args.json || is_export { OutputFormat::Json } else { OutputFormat::Value });
    ensure!(is_export || !read.args.json || format == OutputFormat::Json, "--json contradicts --format");
    let is_terminal = !is_export && io::stdout().is_terminal();
    if format == OutputFormat::Batches {
        ensure!(read.count.is_none(), "--count cannot split the batches of --format batches");
        ensure!(read.last.is_none(), "--last cannot split the batches of --format batches");
        ensure!(!is_terminal, "--format batches is binary: redirect it, or use --output");
    }
    let names_topic = !is_export && !TopicNames::parse(&read.topic.topic)?.is_single();
    Ok(Printer { format, is_terminal, names_topic, records: 0, records_max: read.count.unwrap_or(u64::MAX) })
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
        let offset = if offset < 0 { end.saturating_add(offset).max(*start) } else { offset };
        ensure!(
            offset >= *start,
            "{topic}:{index} starts at offset {start}: the records from {offset} on were deleted"
        );
        ensure!(offset <= end, "{topic}:{index} ends at offset {end}, before {offset}");
        *start = offset;
    }
    Ok(starts)
}

fn print(
    mut printer: Printer,
    first_lines: Vec<Vec<u8>>,
    mut responses: mpsc::Receiver<Fetched>,
) -> anyhow::Result<()> {
    let mut out = BufWriter::with_capacity(OUTPUT_BUFFER_BYTES, io::stdout().lock());
    for line in first_lines.into_iter().take(printer.records_max as usize) {
        out.write_all(&line)?;
        printer.records += 1;
    }
    out.flush()?;
    while !printer.is_done()
        && let Some(Fetched { topic, chunks }) = responses.blocking_recv()
    {
        chunks.iter().try_for_each(|chunk| printer.print(&topic, chunk, &mut out))?;
        out.flush()?;
    }
    Ok(())
}

/// A reader that stops early, such as `head`, is no error.
fn ignore_closed_pipe(error: anyhow::Error) -> anyhow::Result<()> {
    let is_closed = error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe);
    if is_closed { Ok(()) } else { Err(error) }
}
