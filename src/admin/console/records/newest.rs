//! Lists records newest first: reads partitions backward, and merges them by timestamp.
//!
//! Batch pointers have the time of each partition's last record. So a page reads only about as many partitions as it
//! has rows, and the tail of an idle topic reads none.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use futures::future::try_join_all;
use kafka_protocol::messages::fetch_response::PartitionData;
use milepost_base::runtime::spawn_blocking;
use milepost_types::Timestamp;
use milepost_wire::batch::{BatchError, StoredBatch};

use super::backward::Unread;
use super::cursors::Cursors;
use super::partition::{Bounds, TopicReader};
use super::row::RecordRow;
use super::scan::{Found, Scan, batches};
use super::unavailable;
use crate::console::screens::{Failure, ROWS_PER_PAGE};

const PARALLEL_FETCHES: usize = 8;
const FETCHES_MAX: usize = 256;
/// Rows that wait for their place in the order. Each has up to 7 kB.
const CANDIDATES_MAX: usize = 4096;
const LIST_DURATION_MAX: Duration = Duration::from_secs(3);
/// A browser shows the progress after each request.
const SEARCH_DURATION_MAX: Duration = Duration::from_secs(1);

pub(super) async fn read(reader: &TopicReader<'_>, cursors: &Cursors, mut scan: Scan) -> Result<Found, Failure> {
    let query = scan.query.clone();
    let scope = (reader.topic.id, query.partition);
    let bounds = reader.bounds(query.partitions(reader.topic.live_partitions)?).await?;
    let mut unread: Vec<Unread> = bounds.iter().map(Bounds::unread).collect();
    if let Some(id) = &query.before {
        unread = cursors.load(scope, id)?;
        for (own, bounds) in unread.iter_mut().zip(&bounds) {
            own.offsets.start = own.offsets.start.max(bounds.log_start_offset);
        }
    } else {
        let seen = query.after.as_ref().map(|id| cursors.load(scope, id)).transpose()?.unwrap_or_default();
        scan.found.tail = Some(cursors.save(scope, unread.as_slice().into()));
        for (own, seen) in unread.iter_mut().zip(seen) {
            own.offsets.start = own.offsets.start.max(seen.offsets.end);
        }
        reader.estimate(&mut unread, query.filter.is_set()).await;
    }
    scan.found.partitions = bounds;
    let of_key = query.filter.partitions_of_key(reader.topic.live_partitions);
    let source =
        |unread: Unread| Source { is_of_key: of_key.contains(&unread.partition), unread, rows: VecDeque::new() };
    let mut merge = Merge { scan, sources: unread.into_iter().map(source).collect(), fetches: 0, candidates: 0 };
    loop {
        let positions = merge.next_reads();
        if positions.is_empty() {
            break;
        }
        let mut fetches = Vec::new();
        for position in &positions {
            let unread = &merge.sources[*position].unread;
            fetches.push(reader.fetch(unread.partition, unread.fetch_offset()));
        }
        let responses = try_join_all(fetches).await?;
        let decoded = spawn_blocking(move || merge.add_responses(positions, responses).map(|()| merge));
        merge = decoded.await.map_err(unavailable)?.map_err(unavailable)?;
    }
    let (found, unread) = merge.finish();
    let left = unread.iter().map(|own| (own.offsets.end - own.offsets.start).max(0)).fold(0, i64::saturating_add);
    Ok(Found { unread_offsets: Some(left), next: (left > 0).then(|| cursors.save(scope, unread)), ..found })
}

struct Merge {
    scan: Scan,
    sources: Vec<Source>,
    fetches: usize,
    candidates: usize,
}

/// A partition.
struct Source {
    unread: Unread,
    /// A default partitioner puts the searched key here.
    is_of_key: bool,
    /// Matches that are not on the page yet, highest offset first.
    rows: VecDeque<RecordRow>,
}

impl Merge {
    /// Adds the rows whose place is known to the page. Returns the positions of the sources to read, or none at the end.
    fn next_reads(&mut self) -> Vec<usize> {
        self.fill_page();
        if self.is_exhausted() {
            return Vec::new();
        }
        let sources = &self.sources;
        let mut positions: Vec<usize> = (0..sources.len()).filter(|at| sources[*at].needs_read()).collect();
        if positions.iter().any(|at| sources[*at].is_of_key) {
            positions.retain(|at| sources[*at].is_of_key);
        }
        positions.sort_by_key(|at| Reverse(sources[*at].unread.time));
        positions.truncate(PARALLEL_FETCHES);
        positions
    }

    fn fill_page(&mut self) {
        while self.scan.found.records.len() < ROWS_PER_PAGE {
            let first = self.sources.iter_mut().max_by_key(|source| source.rank());
            let Some(row) = first.and_then(|source| source.rows.pop_front()) else { return };
            self.scan.found.records.push(row);
        }
    }

    fn is_exhausted(&self) -> bool {
        let duration_max = if self.scan.query.filter.is_set() { SEARCH_DURATION_MAX } else { LIST_DURATION_MAX };
        let is_late = self.fetches > 0 && self.scan.started.elapsed() >= duration_max;
        is_late || self.scan.is_full() || self.fetches >= FETCHES_MAX || self.candidates >= CANDIDATES_MAX
    }

    /// Blocks.
    fn add_responses(&mut self, positions: Vec<usize>, responses: Vec<PartitionData>) -> Result<(), BatchError> {
        self.fetches += positions.len();
        for (position, data) in positions.into_iter().zip(responses) {
            if !self.scan.is_full() {
                self.sources[position].add_response(data, &mut self.scan)?;
                self.candidates += self.sources[position].rows.len();
            }
        }
        Ok(())
    }

    fn finish(mut self) -> (Found, Box<[Unread]>) {
        // A search shows what it has, although another partition may have a newer match.
        if self.scan.query.filter.is_set() {
            let page = &mut self.scan.found.records;
            for _ in page.len()..ROWS_PER_PAGE {
                let first = self.sources.iter_mut().max_by_key(|source| source.rows.front().map(|row| row.timestamp));
                page.extend(first.and_then(|source| source.rows.pop_front()));
            }
            page.sort_by_key(|row| Reverse(row.timestamp));
        }
        (self.scan.found, self.sources.into_iter().map(Source::into_unread).collect())
    }
}

impl Source {
    fn needs_read(&self) -> bool {
        self.rows.is_empty() && !self.unread.offsets.is_empty()
    }

    /// The largest is next. At equal times a row comes first, because it needs no fetch.
    fn rank(&self) -> Option<(bool, Timestamp, bool)> {
        let of_row = self.rows.front().map(|row| (self.is_of_key, row.timestamp, true));
        of_row.or(self.needs_read().then_some((self.is_of_key, self.unread.time, false)))
    }

    fn add_response(&mut self, data: PartitionData, scan: &mut Scan) -> Result<(), BatchError> {
        let (start, end) = (self.unread.fetch_offset(), self.unread.offsets.end);
        let mut batches = batches(data, end)?;
        let reached = batches.last().map_or(start, |(batch, _)| batch.last_offset().0 + 1);
        if reached < end {
            self.unread.shrink(reached);
            return Ok(());
        }
        batches.retain(|(batch, _)| batch.header().base_offset.0 < end && batch.header().count > 0);
        let Some((last, _)) = batches.last() else {
            self.unread.skip_window();
            return Ok(());
        };
        let mut read = end..end.min(last.last_offset().0 + 1);
        let mut bytes = 0;
        for (batch, is_visible) in batches.iter().rev() {
            bytes += batch.bytes().len();
            read.start = batch.header().base_offset.0;
            if *is_visible && let Err(error) = self.add_batch(batch, scan) {
                scan.skip(self.unread.partition, batch, &error);
            }
            if let Some(oldest) = self.rows.get(ROWS_PER_PAGE - 1) {
                (read.start, self.unread.time) = (oldest.offset, oldest.timestamp);
                break;
            }
            if scan.is_full() {
                break;
            }
        }
        self.unread.advance(read, bytes);
        Ok(())
    }

    /// Keeps the last matches, up to a page.
    fn add_batch(&mut self, batch: &StoredBatch, scan: &mut Scan) -> Result<(), BatchError> {
        let records = scan.decompress(batch)?;
        let (mut matches, mut first_time) = (VecDeque::new(), None);
        for record in records.iter() {
            let record = record?;
            first_time = first_time.or(Some(record.timestamp));
            if self.unread.offsets.contains(&record.offset.0) && scan.matches(&record) {
                matches.push_front(record);
                matches.truncate(ROWS_PER_PAGE - self.rows.len());
            }
        }
        let rows: Result<Vec<_>, _> = matches.iter().map(|record| scan.row(self.unread.partition, record)).collect();
        self.rows.extend(rows?);
        self.unread.time = first_time.unwrap_or(self.unread.time);
        Ok(())
    }

    /// The next request reads the remaining rows again, so that a cursor has no record.
    fn into_unread(mut self) -> Unread {
        if let Some(row) = self.rows.front() {
            self.unread.rewind(row.offset, row.timestamp);
        }
        self.unread
    }
}
