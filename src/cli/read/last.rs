//! `milepost read --last`: the newest records of several partitions.
//!
//! Markers, aborted transactions and log cleaning leave offsets without a record. So a search reads backwards in growing
//! steps, and keeps only positions. The records that it has selected are then read again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::ensure;
use milepost_reader::{Isolation, Reader, Reading, Record};
use milepost_types::Timestamp;

use crate::read::TopicRange;
use crate::read::printer::Printer;
use crate::table::bytes;

const GROWTH: usize = 4;
/// For all partitions together.
const STEP_OFFSETS_MAX: usize = 1 << 20;
/// The lines are sorted in memory.
const LINES_BYTES_MAX: usize = 256 << 20;

/// The position of a record in the output.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Never above that of a later record of the partition, so that its records stay in order.
    timestamp: Timestamp,
    /// A position in the list of topics.
    topic: usize,
    partition: i32,
    offset: i64,
}

struct Search<'a> {
    reader: &'a Reader,
    isolation: Isolation,
    count: usize,
    /// At most `count`.
    newest: BTreeSet<Rank>,
}

/// The lines of the newest `count` records, oldest first.
pub(super) async fn lines(
    reader: &Reader,
    topics: &[TopicRange],
    count: usize,
    isolation: Isolation,
    printer: &Printer,
) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut search = Search { reader, isolation, count, newest: BTreeSet::new() };
    for (position, range) in topics.iter().enumerate() {
        search.add_topic(position, range).await?;
    }
    let mut lines = vec![Vec::new(); search.newest.len()];
    let mut total = 0;
    let mut json = Vec::new();
    for (position, range) in topics.iter().enumerate() {
        let mut line_numbers = BTreeMap::new();
        let mut offsets: BTreeMap<i32, Range<i64>> = BTreeMap::new();
        for (number, rank) in search.newest.iter().enumerate().filter(|(_, rank)| rank.topic == position) {
            line_numbers.insert((rank.partition, rank.offset), number);
            offsets.entry(rank.partition).or_insert(rank.offset..rank.offset).end = rank.offset + 1;
        }
        let topic = range.look_up(reader).await?;
        let printing = for_each(reader.read(&topic, offsets, isolation), |partition, record| {
            let Some(&number) = line_numbers.get(&(partition, record.offset)) else { return Ok(()) };
            printer.write_line(&topic.name, partition, &record, &mut json, &mut lines[number])?;
            total += lines[number].len();
            ensure!(
                total <= LINES_BYTES_MAX,
                "--last sorts at most {}: use a lower number, --from or --from-offset -N",
                bytes(LINES_BYTES_MAX as u64)
            );
            Ok(())
        });
        printing.await?;
    }
    Ok(lines)
}

impl Search<'_> {
    async fn add_topic(&mut self, position: usize, range: &TopicRange) -> anyhow::Result<()> {
        let topic = range.look_up(self.reader).await?;
        // For each partition, a rank above those of its unread records.
        let bound = |(&partition, &offset): (&i32, &i64)| Rank {
            timestamp: Timestamp::MAX,
            topic: position,
            partition,
            offset,
        };
        let mut bounds: Vec<Rank> = range.ends.iter().map(bound).collect();
        let mut step = self.count / bounds.len() + 1;
        loop {
            let oldest = self.newest.first().filter(|_| self.newest.len() == self.count);
            bounds.retain(|bound| bound.offset > range.starts[&bound.partition] && Some(bound) > oldest);
            if bounds.is_empty() {
                return Ok(());
            }
            step = step.min(STEP_OFFSETS_MAX.div_ceil(bounds.len()));
            let start = |bound: &Rank| range.starts[&bound.partition].max(bound.offset - step as i64);
            let offsets: Vec<_> = bounds.iter().map(|bound| (bound.partition, start(bound)..bound.offset)).collect();
            let mut found: BTreeMap<i32, Vec<(i64, Timestamp)>> = BTreeMap::new();
            let reading = for_each(self.reader.read(&topic, offsets, self.isolation), |partition, record| {
                found.entry(partition).or_default().push((record.offset, record.timestamp));
                Ok(())
            });
            reading.await?;
            for bound in &mut bounds {
                bound.offset = start(bound);
                for (offset, timestamp) in found.remove(&bound.partition).unwrap_or_default().into_iter().rev() {
                    bound.timestamp = bound.timestamp.min(timestamp);
                    self.newest.insert(Rank { offset, ..*bound });
                    if self.newest.len() > self.count {
                        self.newest.pop_first();
                    }
                }
            }
            step *= GROWTH;
        }
    }
}

async fn for_each(
    mut reading: Reading<'_>,
    mut visit: impl FnMut(i32, Record) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    while let Some(chunks) = reading.next().await? {
        for chunk in &chunks {
            chunk.records().try_for_each(|record| visit(chunk.partition, record?))?;
        }
    }
    Ok(())
}
