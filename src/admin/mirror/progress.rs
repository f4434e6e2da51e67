//! Compares the offsets of copies with those of their sources.

use std::collections::BTreeMap;
use std::time::Duration;

use milepost_base::runtime::now_ms;
use milepost_cluster::dynamic_config::{CleanupPolicy, ConfigResolver};
use milepost_cluster::metadata::{MirrorChange, MirrorTopic, Topic};
use milepost_records::fetch::timestamp_search::{EARLIEST, LATEST};
use milepost_types::{Offset, Timestamp};
use tokio::time::Instant;

use super::local_offsets::LocalOffsets;
use super::poll::Poller;
use super::source::{SourceMetadata, text};
use super::stale::is_kept_stale;
use super::{LateWrite, TopicProgress};

/// A topic that is further behind has a backlog. Group offsets do not wait for it.
pub(super) const BEHIND_MS: Timestamp = 60_000;
const SAVE_INTERVAL_MS: Timestamp = 600_000;
/// The time left is estimated from about this much of the past.
const ESTIMATE_TIME: Duration = Duration::from_secs(60);

/// For how long the copy of a compacted topic may be behind. The source removes a tombstone or a marker no earlier than
/// `delete.retention.ms` after it was written. Half of that is a margin.
pub(super) fn stale_after_ms(topic: &Topic, resolver: ConfigResolver<'_>) -> Option<Timestamp> {
    let is_compacted = CleanupPolicy::of(&topic.configs, resolver).compacts;
    is_compacted.then(|| resolver.topic_number(&topic.configs, "delete.retention.ms") / 2)
}

/// The offsets of one poll. The local ones are read last, and may lack new partitions.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Sample {
    pub source_ends: Vec<Offset>,
    pub local: Vec<LocalOffsets>,
}

#[derive(Debug)]
pub(super) struct Progress {
    /// `None` if the latest poll has failed.
    pub sample: Option<Sample>,
    /// The latest high watermarks that are known, also without the source.
    pub local_ends: Vec<Offset>,
    /// The source's end offsets, and since when it has had them.
    pub unchanged: (Vec<Offset>, Instant),
    /// Earlier end offsets that the copy has not reached, and their time.
    awaited: Option<(Vec<Offset>, Timestamp)>,
    /// At first the time of the first sample.
    caught_up_at: Timestamp,
    has_caught_up: bool,
    /// The lag at two earlier times, the older one first.
    lags: [(i64, Instant); 2],
}

impl Sample {
    pub fn has_reached(&self, ends: &[Offset], offset: impl Fn(&LocalOffsets) -> Offset) -> bool {
        (0..).zip(ends).all(|(index, end)| self.local.get(index).map_or(Offset(0), &offset) >= *end)
    }
}

impl Progress {
    fn new() -> Progress {
        let now = Instant::now();
        let (unchanged, lags) = ((Vec::new(), now), [(0, now); 2]);
        Progress {
            sample: None,
            local_ends: Vec::new(),
            unchanged,
            awaited: None,
            caught_up_at: now_ms(),
            has_caught_up: false,
            lags,
        }
    }

    pub fn is_behind(&self) -> bool {
        now_ms() - self.caught_up_at > BEHIND_MS
    }

    /// `time` is before the source's offsets were read.
    fn add(&mut self, sample: Sample, source_starts: &[Offset], time: Timestamp) -> TopicProgress {
        let now = Instant::now();
        if self.unchanged.0 != sample.source_ends {
            self.unchanged = (sample.source_ends.clone(), now);
        }
        let latest = (sample.source_ends.clone(), time);
        let mut awaited = self.awaited.take().into_iter().chain([latest]).peekable();
        while let Some((_, time)) = awaited.next_if(|(ends, _)| sample.has_reached(ends, |local| local.end)) {
            (self.caught_up_at, self.has_caught_up) = (time, true);
        }
        self.awaited = awaited.next();
        let (mut records, mut lag_records) = (0i64, 0i64);
        for (index, (&start, &end)) in source_starts.iter().zip(&sample.source_ends).enumerate() {
            let copied = sample.local.get(index).map_or(start, |local| local.end.max(start));
            records = records.saturating_add((end - start).max(0));
            lag_records = lag_records.saturating_add((end - copied).max(0));
        }
        if self.lags[0].0 < lag_records {
            self.lags = [(lag_records, now); 2];
        } else if now - self.lags[1].1 > ESTIMATE_TIME / 2 {
            self.lags = [self.lags[1], (lag_records, now)];
        }
        let (earlier_lag, since) = self.lags[0];
        let seconds_left = (self.has_backlog() && lag_records > 0 && earlier_lag > lag_records).then(|| {
            ((now - since).as_secs_f64() * lag_records as f64 / (earlier_lag - lag_records) as f64).ceil() as u64
        });
        self.sample = Some(sample);
        TopicProgress { records, lag_records, seconds_left }
    }

    fn has_backlog(&self) -> bool {
        !self.has_caught_up || self.is_behind()
    }
}

impl Poller<'_> {
    pub async fn measure_progress(&mut self, metadata: &SourceMetadata) {
        let (copies, time) = (self.copies(MirrorTopic::is_copying), now_ms());
        let names: Vec<&str> = copies.iter().map(|(topic, _)| topic.name.as_str()).collect();
        let offsets = |timestamp| self.source.topic_offsets(metadata, &names, timestamp);
        let (mut starts, mut ends) = tokio::join!(offsets(EARLIEST), offsets(LATEST));
        let topics: Vec<&Topic> = copies.iter().map(|(topic, _)| &**topic).collect();
        let local = self.context.logs.offsets_of_topics(&topics).await;
        let view = self.context.local.cluster.view();
        let (mut previous, mut caught_up) = (std::mem::take(&mut self.progress), Vec::new());
        for ((topic, copy), local) in copies.iter().zip(local) {
            let mut progress = previous.remove(&topic.id).unwrap_or_else(Progress::new);
            progress.sample = None;
            if let Ok(local) = &local {
                progress.local_ends = local.iter().map(|offsets| offsets.end).collect();
            }
            let findings = self.findings.of(topic.id);
            let read = || {
                if metadata.topic(&topic.name)?.id != copy.source_id {
                    return Err("the source has another topic with this name".to_owned());
                }
                let source_ends = ends.remove(&topic.name).expect("requested above")?;
                let sample = Sample { source_ends, local: local.map_err(|e| text(&e))? };
                Ok((sample, starts.remove(&topic.name).expect("requested above")?))
            };
            match read() {
                Ok((sample, starts)) => findings.progress = Some(progress.add(sample, &starts, time)),
                Err(problem) => findings.problems.push(problem),
            }
            // A new controller knows only the saved time. It may be too early, but does not hide a lag.
            let caught_up_at = if progress.has_caught_up { progress.caught_up_at } else { copy.caught_up_at };
            (findings.caught_up_at, findings.has_backlog) = (Some(caught_up_at), progress.has_backlog());
            let interval =
                stale_after_ms(topic, self.context.local.resolver(&view)).map(|ms| SAVE_INTERVAL_MS.min(ms / 4));
            let interval = if is_kept_stale(copy) { Some(0) } else { interval };
            // A topic may become compacted, and must not be stale then.
            if progress.has_caught_up
                && progress.caught_up_at - copy.caught_up_at > interval.unwrap_or(6 * SAVE_INTERVAL_MS)
            {
                caught_up.push((topic.id, progress.caught_up_at));
            }
            self.progress.insert(topic.id, progress);
        }
        if !caught_up.is_empty() {
            let saved = self.context.local.change(MirrorChange::CaughtUp(caught_up)).await;
            self.note(saved);
        }
    }

    /// Records and group offsets that the source has received for promoted topics.
    pub async fn find_late_writes(&mut self, metadata: &SourceMetadata) -> anyhow::Result<()> {
        let mut copies = self.copies(MirrorTopic::is_writable);
        copies.retain(|(topic, copy)| metadata.topic(&topic.name).is_ok_and(|source| source.id == copy.source_id));
        let names: Vec<&str> = copies.iter().map(|(topic, _)| topic.name.as_str()).collect();
        let ends = self.source.topic_offsets(metadata, &names, LATEST).await;
        let mut commits = self.late_commits(metadata, &copies).await;
        let mut late = BTreeMap::new();
        for (topic, copy) in &copies {
            let problems = &mut self.findings.of(topic.id).problems;
            let ends = ends[&topic.name].as_deref().inspect_err(|problem| problems.push((*problem).clone()));
            let writes = (0..).zip(ends.unwrap_or_default()).map(|(partition, &end_offset)| {
                let first_offset = copy.end_offsets.get(partition as usize).copied().unwrap_or_default();
                LateWrite { partition, first_offset, end_offset }
            });
            let writes: Vec<LateWrite> = writes.filter(|write| write.end_offset > write.first_offset).collect();
            let groups = commits.remove(&topic.id).unwrap_or_default();
            late.extend((writes.len() + groups.len() > 0).then(|| (topic.name.clone(), (topic.id, writes, groups))));
        }
        let origins = self.source.origins(metadata, late.keys().cloned().collect()).await;
        for (name, (id, writes, groups)) in late {
            // The source has adopted the topic, and copies it from here.
            let origin = origins.as_ref().ok().and_then(|origins| origins.get(&name));
            if !origin.is_some_and(|origin| origin.is_copying && origin.source_topic_id == id.to_string()) {
                let findings = self.findings.of(id);
                (findings.late_writes, findings.late_commits) = (writes, groups);
            }
        }
        origins.map(drop)
    }
}
