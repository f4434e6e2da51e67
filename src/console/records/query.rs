//! Which records a request is for.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use serde::{Serialize, Serializer};

use super::partition::Bounds;
use crate::config::PointInTime;
use crate::console::screens::{Failure, Params, ROWS_PER_PAGE};
use crate::runtime::now_ms;
use crate::types::{Timestamp, input};

/// Of each key and value in a list.
const PREVIEW_BYTES: usize = 256;
/// The latest offsets of each of many partitions. The very last ones may be transaction markers.
const LATEST_MIN: usize = 5;

#[derive(Clone, Default)]
pub struct Query {
    pub topic: String,
    /// `None` for all, one after the other.
    pub partition: Option<i32>,
    pub offset: Option<i64>,
    pub time: Option<Timestamp>,
    /// The text of the key, and its bytes if the text is hexadecimal. Empty for all records.
    pub keys: Vec<Vec<u8>>,
    /// Where the previous request has stopped.
    pub from: Option<Position>,
    /// Only the record at `offset`.
    pub is_single: bool,
    /// Longer keys and values are cut.
    pub field_bytes_max: usize,
}

/// Written as `PARTITION:OFFSET`.
#[derive(Clone, Copy)]
pub struct Position {
    pub partition: i32,
    pub offset: i64,
}

impl Query {
    pub fn list(params: &Params) -> Result<Query, Failure> {
        let key = Some(params.get("key")).filter(|key| !key.is_empty());
        let times = "a time (2026-03-01T08:00Z), a date, milliseconds (13 digits), or a duration before now (90min)";
        let query = Query {
            topic: params.get("name").to_owned(),
            partition: optional(params, "partition", "a number from 0 on", natural)?,
            // Pages show offsets with commas.
            offset: optional(params, "offset", "a number from 0 on", |text| natural(&text.replace(',', "")))?,
            time: optional(params, "time", times, timestamp)?,
            keys: key.map(Vec::from).into_iter().chain(key.and_then(hex_bytes)).collect(),
            from: optional(params, "from", "the field next of a response", Position::parse)?,
            is_single: false,
            field_bytes_max: PREVIEW_BYTES,
        };
        if query.offset.is_some() && query.time.is_some() {
            return Err(Params::invalid("time", "either an offset or a time"));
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
        if self.from.is_some_and(|from| !partitions.contains(&from.partition)) {
            return Err(Params::invalid("from", "the field next of a response"));
        }
        Ok(partitions)
    }

    /// What to read in one of `partitions`. By default, a key is searched from the beginning, and a list has the end.
    pub(super) fn offsets(&self, bounds: &Bounds, partitions: usize) -> Range<i64> {
        let end = bounds.last_stable_offset;
        let latest = self.keys.is_empty().then(|| end - (ROWS_PER_PAGE / partitions).max(LATEST_MIN) as i64);
        let continued = self.from.filter(|from| from.partition == bounds.partition).map(|from| from.offset);
        let start = continued.or(self.offset).or(bounds.offset_of_time).or(latest).unwrap_or(0);
        start.max(bounds.log_start_offset)..if self.is_single { end.min(start.saturating_add(1)) } else { end }
    }

    pub(super) fn matches(&self, key: Option<&[u8]>) -> bool {
        self.keys.is_empty() || self.keys.iter().any(|wanted| Some(wanted.as_slice()) == key)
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

fn hex_bytes(text: &str) -> Option<Vec<u8>> {
    let (pairs, []) = text.strip_prefix("0x")?.as_bytes().as_chunks() else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    pairs.iter().map(|&[high, low]: &[u8; 2]| Some((digit(high)? * 16 + digit(low)?) as u8)).collect()
}

impl Position {
    fn parse(text: &str) -> Option<Position> {
        let (partition, offset) = text.split_once(':')?;
        Some(Position { partition: natural(partition)?, offset: natural(offset)? })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.partition, self.offset)
    }
}

impl Serialize for Position {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
