//! Lists records partition by partition, each in the order of its offsets.

use std::cmp::Reverse;
use std::ops::Range;
use std::time::Duration;

use kafka_protocol::messages::fetch_response::PartitionData;
use milepost_base::runtime::spawn_blocking;
use milepost_wire::batch::{BatchError, StoredBatch};
use tokio::time::timeout;

use super::partition::{Bounds, TopicReader};
use super::query::Query;
use super::scan::{Found, Scan, batches};
use super::unavailable;
use crate::console::screens::{Failure, ROWS_PER_PAGE};

/// Partitions and fetches together.
const STEPS_MAX: usize = 64;
/// A continued search may begin with the end of a partition. It reads from the next one, however slow the cluster is.
const STEPS_MIN: usize = 3;
const DURATION_MAX: Duration = Duration::from_secs(3);

pub(super) async fn read(reader: &TopicReader<'_>, mut scan: Scan) -> Result<Found, Failure> {
    let query = scan.query.clone();
    let partitions = query.partitions(reader.topic.live_partitions)?;
    let first = first_partition(reader, &query).await.unwrap_or(0).max(partitions.start);
    let current = query.from.map_or(first, |from| from.partition);
    let order: Vec<i32> =
        (first..partitions.end).chain(partitions.start..first).skip_while(|own| *own != current).collect();
    let mut steps = 0;
    for &partition in &order {
        let bounds = reader.bounds_at(partition, query.time).await?;
        let mut unread = query.offsets(&bounds, partitions.len());
        scan.found.start_offset = unread.start.min(unread.end);
        scan.found.partitions.push(bounds);
        loop {
            steps += 1;
            let is_last = unread.is_empty() && order.last() == Some(&partition);
            let is_late = steps >= STEPS_MIN && scan.started.elapsed() >= DURATION_MAX;
            if (scan.is_full() || steps >= STEPS_MAX || is_late) && !is_last {
                let suffix = if first == partitions.start { String::new() } else { format!(":{first}") };
                return Ok(Found { next: Some(format!("{partition}:{}{suffix}", unread.start)), ..scan.found });
            }
            if unread.is_empty() {
                break;
            }
            let (data, wanted) = (reader.fetch(partition, unread.start).await?, unread.clone());
            let decoded = spawn_blocking(move || add_response(&mut scan, data, wanted).map(|next| (scan, next)));
            (scan, unread.start) = decoded.await.map_err(unavailable)?.map_err(unavailable)?;
        }
    }
    Ok(scan.found)
}

/// That of the key, or for the latest records that with the newest one.
async fn first_partition(reader: &TopicReader<'_>, query: &Query) -> Option<i32> {
    let count = reader.topic.live_partitions;
    if query.partition.is_some() || query.from.is_some() {
        return query.partition.or(query.from.map(|from| from.first_partition));
    }
    if query.filter.is_set() || query.offset.is_some() || query.time.is_some() {
        return query.filter.partitions_of_key(count).first().copied();
    }
    // The first partitions can be listed although the shard of a later one is down.
    let bounds = timeout(DURATION_MAX, reader.bounds(0..count)).await.ok()?.ok()?;
    let mut unread: Vec<_> = bounds.iter().map(Bounds::unread).collect();
    reader.estimate(&mut unread, false).await;
    unread.iter().filter(|own| !own.offsets.is_empty()).min_by_key(|own| Reverse(own.time)).map(|own| own.partition)
}

/// Returns the first offset that remains unread. Blocks.
fn add_response(scan: &mut Scan, data: PartitionData, mut unread: Range<i64>) -> Result<i64, BatchError> {
    let partition = data.partition_index;
    for (batch, is_visible) in batches(data, unread.end)? {
        if scan.is_full() {
            break;
        }
        if is_visible {
            match add_batch(scan, partition, &batch, &unread) {
                Ok(Some(next)) => return Ok(next),
                Ok(None) => {}
                Err(error) => scan.skip(partition, &batch, &error),
            }
        }
        unread.start = unread.start.max(batch.last_offset().0 + 1);
    }
    Ok(unread.start)
}

/// Returns the offset of the first record for which the page has no room.
fn add_batch(
    scan: &mut Scan,
    partition: i32,
    batch: &StoredBatch,
    wanted: &Range<i64>,
) -> Result<Option<i64>, BatchError> {
    let records = scan.decompress(batch)?;
    for record in records.iter() {
        let record = record?;
        if !wanted.contains(&record.offset.0) {
            continue;
        }
        if scan.found.records.len() == ROWS_PER_PAGE {
            return Ok(Some(record.offset.0));
        }
        if scan.matches(&record) {
            let row = scan.row(partition, &record)?;
            scan.found.records.push(row);
        }
    }
    Ok(None)
}
