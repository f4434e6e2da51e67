//! The restores during a history, as JSON objects in one file:
//!
//! ```text
//! {"wall_ns": 1, "is_strict": false, "had_unavailable_shard": false, "report": <output of `milepost restore --json`>}
//! ```
//! `wall_ns` is a time after the last response of the old cluster and before the start of the new one.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

use crate::defaults;
use crate::event::{Event, EventKind, Key};

#[derive(Default)]
pub struct Restore {
    /// As `Event::t`.
    pub t: u64,
    /// The offsets that the old cluster may have assigned to the tail.
    pub gaps: BTreeMap<Key, Range<i64>>,
    /// All topics have `milepost.archive.strict`.
    pub is_strict: bool,
    /// The old cluster continued without a shard that was then lost.
    pub had_unavailable_shard: bool,
}

#[derive(Deserialize)]
struct Entry {
    wall_ns: u64,
    is_strict: bool,
    had_unavailable_shard: bool,
    report: Report,
}

#[derive(Deserialize)]
struct Report {
    gaps: Vec<Gap>,
}

#[derive(Deserialize)]
struct Gap {
    topic: String,
    partition: u32,
    first_offset: i64,
    end_offset: i64,
}

/// Skips the gaps of topics that are not part of the history.
pub fn load(path: &str, events: &[Event]) -> Result<Vec<Restore>> {
    let Some(EventKind::Began { run, wall_ns, partitions }) = events.first().map(|event| &event.kind) else {
        bail!("the history has no first line");
    };
    let prefix = format!("history-{run}-");
    let with_key = |gap: &Gap| {
        if let Some(topic) = defaults::TOPICS.iter().find(|topic| topic.name(*run) == gap.topic) {
            return Some((topic.first_key + gap.partition, gap.first_offset..gap.end_offset));
        }
        let topic: u32 = gap.topic.strip_prefix(&prefix)?.parse().ok()?;
        Some((topic * partitions + gap.partition, gap.first_offset..gap.end_offset))
    };
    let text = std::fs::read_to_string(path).with_context(|| path.to_owned())?;
    let mut restores = Vec::new();
    for entry in serde_json::Deserializer::from_str(&text).into_iter() {
        let entry: Entry = entry.with_context(|| path.to_owned())?;
        restores.push(Restore {
            t: entry.wall_ns.saturating_sub(*wall_ns),
            gaps: entry.report.gaps.iter().filter_map(with_key).collect(),
            is_strict: entry.is_strict,
            had_unavailable_shard: entry.had_unavailable_shard,
        });
    }
    Ok(restores)
}
