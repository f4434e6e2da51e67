//! Which records a request is for.

use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use milepost_base::config::PointInTime;
use milepost_base::runtime::now_ms;
use milepost_types::{Timestamp, input};

use super::filter::Filter;
use super::partition::Bounds;
use crate::console::screens::{Failure, Params, ROWS_PER_PAGE};

/// Of each key and value in a list.
const PREVIEW_BYTES: usize = 256;
/// The latest offsets of each of many partitions. The very last ones may be transaction markers.
const LATEST_MIN: usize = 5;

#[derive(Clone, Default)]
pub struct Query {
    pub topic: String,
    /// `None` for all.
    pub partition: Option<i32>,
    pub offset: Option<i64>,
    pub time: Option<Timestamp>,
    pub filter: Filter,
    /// Otherwise partition by partition.
    pub is_newest_first: bool,
    /// Where the previous request has stopped, partition by partition.
    pub from: Option<Continuation>,
    /// The same for the order newest first, as the id of a cursor.
    pub before: Option<String>,
    /// Only records that have arrived since the request that returned this cursor.
    pub after: Option<String>,
    /// Only the record at `offset`.
    pub is_single: bool,
    /// Longer keys and values are cut.
    pub field_bytes_max: usize,
}

/// Written as `PARTITION:OFFSET[:FIRST_PARTITION]`.
#[derive(Clone, Copy)]
pub struct Continuation {
    pub partition: i32,
    pub offset: i64,
    /// The list has begun here. Partition 0 follows the last one.
    pub first_partition: i32,
}

#[derive(Clone, Copy)]
pub struct Position {
    pub partition: i32,
    pub offset: i64,
}

impl Query {
    pub fn list(params: &Params) -> Result<Query, Failure> {
        let is_newest_first = match params.get("order") {
            "newest" => true,
            "" | "partition" => false,
            _ => return Err(Params::invalid("order", "newest or partition")),
        };
        let cursor = |name: &str| Some(params.get(name).to_owned()).filter(|id| !id.is_empty());
        let (from, before) = if is_newest_first {
            (None, cursor("from"))
        } else {
            (optional(params, "from", "the field next of a response", Continuation::parse)?, None)
        };
        let times = "a time (2026-03-01T08:00Z), a date, milliseconds (13 digits), or a duration before now (90min)";
        let query = Query {
            topic: params.get("name").to_owned(),
            partition: optional(params, "partition", "a number from 0 on", natural)?,
            // Pages show offsets with commas.
            offset: optional(params, "offset", "a number from 0 on", |text| natural(&text.replace(',', "")))?,
            time: optional(params, "time", times, timestamp)?,
            filter: Filter::new(params.get("key"), input::trim(params.get("text"))),
            is_newest_first,
            from,
            before,
            after: cursor("after"),
            is_single: false,
            field_bytes_max: PREVIEW_BYTES,
        };
        if query.offset.is_some() && query.time.is_some() {
            return Err(Params::invalid("time", "either an offset or a time"));
        }
        if is_newest_first && query.offset.or(query.time).is_some() {
            return Err(Params::invalid("order", "order=partition with an offset or a time"));
        }
        if !is_newest_first && query.after.is_some() {
            return Err(Params::invalid("after", "it with order=newest"));
        }
        Ok(query)
    }

    pub fn single(params: &Params, field_bytes_max: usize) -> Result<Query, Failure> {
        let Query { topic, partition, offset, .. } = Query::list(params)?;
        partition.zip(offset).ok_or_else(|| Params::invalid("offset", "both partition and offset"))?;
        Ok(Query { topic, partition, offset, is_single: true, field_bytes_max, ..Query::default() })
    }

    /// For a topic with `count` partitions.
    pub(super) fn partitions(&self, count: i32) -> Result<Range<i32>, Failure> {
        let partitions = match self.partition {
            None => 0..count,
            Some(partition) if partition < count => partition..partition + 1,
            Some(_) => return Err(Params::invalid("partition", &format!("a number below {count}"))),
        };
        if self.from.is_some_and(|from| !partitions.contains(&from.partition) || from.first_partition >= count) {
            return Err(Params::invalid("from", "the field next of a response"));
        }
        Ok(partitions)
    }

    /// What to read in one of `partitions`. By default, a search begins at the start, and a list has the end.
    pub(super) fn offsets(&self, bounds: &Bounds, partitions: usize) -> Range<i64> {
        let end = bounds.last_stable_offset;
        let latest = (!self.filter.is_set()).then(|| end - (ROWS_PER_PAGE / partitions).max(LATEST_MIN) as i64);
        let continued = self.from.filter(|from| from.partition == bounds.partition).map(|from| from.offset);
        let start = continued.or(self.offset).or(bounds.offset_of_time).or(latest).unwrap_or(0);
        start.max(bounds.log_start_offset)..if self.is_single { end.min(start.saturating_add(1)) } else { end }
    }
}

fn optional<T>(
    params: &Params,
    name: &str,
    expected: &str,
    parse: fn(&str) -> Option<T>,
) -> Result<Option<T>, Failure> {
    let text = Some(input::trim(params.get(name))).filter(|text| !text.is_empty());
    text.map(|text| parse(text).ok_or_else(|| Params::invalid(name, expected))).transpose()
}

fn natural<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok().filter(|_| !text.starts_with('-'))
}

/// Pages show times with "UTC". 0 is ambiguous: it may mean 1970 or now.
fn timestamp(text: &str) -> Option<Timestamp> {
    let time: PointInTime = text.trim_end_matches("UTC").parse().ok()?;
    (time != PointInTime::BeforeNow(Duration::ZERO)).then(|| time.timestamp(now_ms()))
}

impl Continuation {
    fn parse(text: &str) -> Option<Continuation> {
        let (partition, rest) = text.split_once(':')?;
        let (offset, first) = rest.split_once(':').unwrap_or((rest, "0"));
        Some(Continuation {
            partition: natural(partition)?,
            offset: natural(offset)?,
            first_partition: natural(first)?,
        })
    }
}
