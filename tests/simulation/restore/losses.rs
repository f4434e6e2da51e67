//! R13 and R14: what restores report about journals, compared with the segments that the bucket had.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use milepost_admin::restore::{PartitionGap, RestoreReport};

use super::history::Log;
use super::{Run, STRICT_TOPIC};

/// Offsets by partition.
type Ranges = BTreeMap<i32, Vec<Range<i64>>>;

/// From the reports of all executed restores.
#[derive(Default)]
pub struct ReportedLosses {
    lost: Ranges,
    uncertain: Ranges,
}

impl ReportedLosses {
    pub fn add(&mut self, run: &Run, report: &RestoreReport) {
        let setup = run.cluster.setup;
        for (ranges, gaps) in [(&mut self.lost, &report.lost), (&mut self.uncertain, &report.uncertain)] {
            for gap in gaps.iter().filter(|gap| setup.topics.contains(&gap.topic.as_str())) {
                let partition = setup.first_partition(&gap.topic) + gap.partition;
                ranges.entry(partition).or_default().push(gap.first_offset..gap.end_offset);
            }
        }
        run.cluster.history.without_producers.borrow_mut().extend(self.uncertain.keys());
    }

    pub fn is_lost(&self, partition: i32, offset: i64) -> bool {
        contains(&self.lost, partition, offset)
    }

    /// Whether the partition has lost the sequence numbers of its producers.
    pub fn was_uncertain(&self, partition: i32) -> bool {
        self.uncertain.contains_key(&partition)
    }

    /// Checks a record that was seen at this offset, and is not in the final log.
    pub fn check_missing(&self, run: &Run, partition: i32, offset: i64, value: &str) -> Result<(), String> {
        if self.is_lost(partition, offset) {
            run.count("missing records at lost offsets", 1);
        } else if contains(&self.uncertain, partition, offset) {
            run.count("missing records at uncertain offsets", 1);
        } else {
            return Err(format!("R1: {value} is lost, and no report has its offset {offset}"));
        }
        Ok(())
    }

    pub fn check_absent(&self, partition: i32, log: &Log) -> Result<(), String> {
        let present = log.iter().find(|(offset, _)| self.is_lost(partition, **offset));
        present.map_or(Ok(()), |record| Err(format!("R13: {record:?} was reported as lost")))
    }
}

fn contains(ranges: &Ranges, partition: i32, offset: i64) -> bool {
    ranges.get(&partition).is_some_and(|ranges| ranges.iter().any(|range| range.contains(&offset)))
}

/// Checks the report of a restore that has listed the bucket at `listed_from` or later.
pub fn check_report(run: &Run, report: &RestoreReport, listed_from: Duration) -> Result<(), String> {
    let cluster = &run.cluster;
    if let Some(gap) = report.uncertain.iter().find(|gap| cluster.setup.class.is_none() || gap.topic == STRICT_TOPIC) {
        return Err(format!("R14: {gap:?} is uncertain, but has never used a journal"));
    }
    // `accept_loss` must not hide a loss of another kind.
    if let Some(loss) = report.losses.iter().find(|loss| !loss.contains("journal")) {
        return Err(format!("R14: {loss}"));
    }
    for gap @ PartitionGap { topic, partition, .. } in &report.lost {
        for offset in gap.first_offset..gap.end_offset {
            let segment = cluster.journals.borrow().segment_at((topic, *partition), offset);
            if segment.is_none_or(|id| cluster.store.segment(id).is_some_and(|stored| stored.at < listed_from)) {
                return Err(format!("R13: offset {offset} of {gap:?} was not only in journals: {segment:?}"));
            }
        }
    }
    Ok(())
}
