//! What a restore has found, as text and as JSON.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use clap::ValueEnum;
use milepost_types::Timestamp;
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LossKind {
    /// The last records of journal topics
    Journal,
    /// The newest objects, in a copy of the bucket
    Copy,
    /// Users and hidden configs, because no key decrypts them
    Key,
    /// What the archive lacks because it was off or starting
    Incomplete,
    /// Missing and damaged objects
    Damage,
}

/// Of each kind.
const LOSSES_MAX: usize = 20;

#[derive(Debug, Clone, Default, Serialize)]
pub struct RestoreReport {
    pub cluster_id: String,
    /// The incarnation that was read.
    pub incarnation: u32,
    pub restored_as: Option<u32>,
    /// Another run has published that incarnation, so the other fields do not describe it.
    pub was_restored_before: bool,
    pub segment: String,
    pub time_ms: Timestamp,
    pub oldest_time_ms: Timestamp,
    pub topics: usize,
    pub groups: usize,
    pub acls: usize,
    pub users: usize,
    pub objects_referenced: usize,
    /// Also those that are too short or damaged.
    pub objects_missing: usize,
    pub tail_records: u64,
    pub tail_partitions: usize,
    pub transactions_committed: usize,
    pub transactions_aborted: usize,
    /// Shards that a broker had a later state of than the archive.
    pub shards_from_brokers: usize,
    pub gaps: Vec<PartitionGap>,
    /// The records at these offsets were only in journals.
    pub lost: Vec<PartitionGap>,
    /// Journals may have had records with these offsets, of which the bucket has no trace.
    pub uncertain: Vec<PartitionGap>,
    /// The first of the reasons why acknowledged data may be missing. Each ends with its kind in brackets.
    pub losses: Vec<String>,
    pub warnings: Vec<String>,
}

/// Offsets without records, from the first to before the end.
#[derive(Debug, Clone, Serialize)]
pub struct PartitionGap {
    pub topic: String,
    pub partition: i32,
    pub first_offset: i64,
    pub end_offset: i64,
}

impl LossKind {
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("no kind is skipped").get_name().to_owned()
    }

    /// The text of a loss in a report.
    pub(super) fn describe(self, loss: impl fmt::Display) -> String {
        format!("{loss} [{}]", self.name())
    }
}

impl RestoreReport {
    pub(super) fn add_loss(&mut self, kind: LossKind, loss: String) {
        let loss = kind.describe(loss);
        if self.count_losses(kind) < LOSSES_MAX && !self.losses.contains(&loss) {
            self.losses.push(loss);
        }
    }

    fn count_losses(&self, kind: LossKind) -> usize {
        let suffix = kind.describe("");
        self.losses.iter().filter(|loss| loss.ends_with(&suffix)).count()
    }

    pub(super) fn loss_kinds(&self) -> Vec<LossKind> {
        LossKind::value_variants().iter().copied().filter(|kind| self.count_losses(*kind) > 0).collect()
    }
}

pub fn format_time(time: Timestamp) -> String {
    /// The end of the year 9999.
    const TIME_MAX: Timestamp = 253_402_300_799_000;
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time.clamp(0, TIME_MAX) as u64)).to_string()
}

impl fmt::Display for RestoreReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RestoreReport { cluster_id, incarnation, segment, topics, groups, acls, users, .. } = self;
        if self.was_restored_before {
            writeln!(f, "cluster {cluster_id}, incarnation {incarnation}: another run has restored it already")?;
            writeln!(f, "if that run had --to, only another --to can change the time")?;
        } else {
            let verdict = if self.losses.is_empty() { "can be restored" } else { "can be restored with losses" };
            writeln!(f, "cluster {cluster_id}, incarnation {incarnation}: {verdict}")?;
            let (time, oldest) = (format_time(self.time_ms), format_time(self.oldest_time_ms));
            writeln!(f, "archive       segment {segment} of {time}; oldest restore point {oldest}")?;
            writeln!(f, "metadata      {topics} topics, {groups} groups, {acls} ACLs, {users} users")?;
            writeln!(f, "objects       {} referenced, {} missing", self.objects_referenced, self.objects_missing)?;
            writeln!(
                f,
                "tail          {} records in {} partitions get new offsets",
                self.tail_records, self.tail_partitions
            )?;
            writeln!(
                f,
                "transactions  {} to commit, {} to abort",
                self.transactions_committed, self.transactions_aborted
            )?;
            let length = |gap: &&PartitionGap| gap.end_offset - gap.first_offset;
            if let Some(gap @ PartitionGap { topic, partition, .. }) = self.gaps.iter().max_by_key(length) {
                let offsets = length(&gap);
                writeln!(
                    f,
                    "largest gap   {topic}-{partition} skips {offsets} offsets, which count as lag until a group passes them"
                )?;
            }
            if self.shards_from_brokers > 0 {
                writeln!(f, "survivors     {} shards are taken from running brokers", self.shards_from_brokers)?;
            }
            for PartitionGap { topic, partition, first_offset, end_offset } in &self.lost {
                writeln!(f, "journal       {topic}-{partition} lacks offsets {first_offset} to {}", end_offset - 1)?;
            }
            self.warnings.iter().try_for_each(|warning| writeln!(f, "warning       {warning}"))?;
            self.losses.iter().try_for_each(|loss| writeln!(f, "loss          {loss}"))?;
        }
        self.restored_as.map_or(Ok(()), |next| {
            writeln!(
                f,
                "restored as incarnation {next}: start all brokers. They move outdated data aside, so delete nothing"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_names_the_largest_gap() {
        let gap = |partition, end_offset| PartitionGap { topic: "t".into(), partition, first_offset: 10, end_offset };
        let report = RestoreReport { gaps: vec![gap(0, 30), gap(1, 510), gap(2, 11)], ..RestoreReport::default() };
        assert!(report.to_string().contains("largest gap   t-1 skips 500 offsets"), "{report}");
        assert!(!RestoreReport::default().to_string().contains("gap"));
    }
}
