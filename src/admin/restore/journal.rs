//! Finds the records that were lost with the journals of the former brokers.

use std::collections::BTreeSet;

use milepost_cluster::dynamic_config::topic_class::may_use_journal;
use milepost_cluster::metadata::RootState;
use milepost_shard::{BatchPointer, ShardState};
use milepost_types::Partition;

use crate::restore::gaps::EmptyRanges;
use crate::restore::objects::Listing;
use crate::restore::tail::Tail;
use crate::restore::{LossKind, PartitionGap, RestoreReport};

pub(super) struct JournalLosses {
    /// A range for each pointer into a segment that was never stored.
    pub lost: EmptyRanges,
    /// Neither the archive nor the bucket may know their last records.
    pub uncertain: BTreeSet<Partition>,
}

pub(super) fn is_lost(state: &ShardState, listing: &Listing, pointer: &BatchPointer) -> bool {
    state.may_be_in_journal(pointer.object) && !listing.contains_key(&pointer.object)
}

impl JournalLosses {
    /// Also adds the lost offsets to the report.
    pub fn find(
        root: &RootState,
        state: &ShardState,
        listing: &Listing,
        tail: &Tail,
        report: &mut RestoreReport,
    ) -> JournalLosses {
        let mut losses = JournalLosses { lost: EmptyRanges::new(), uncertain: tail.in_lost_segments.clone() };
        for partition in state.partitions() {
            let Some(topic) = root.topic(partition.id.topic) else { continue };
            let pointers = || partition.pointers.from_write_ahead().filter(|of| of.object.is_segment());
            let lost: Vec<_> = pointers()
                .filter(|of| of.last_offset >= partition.log_start_offset && is_lost(state, listing, of))
                .collect();
            for adjacent in lost.chunk_by(|a, b| a.last_offset + 1 == b.base_offset) {
                let (first_offset, end_offset) =
                    (adjacent[0].base_offset.0, adjacent[adjacent.len() - 1].last_offset.0 + 1);
                report.lost.push(PartitionGap {
                    topic: topic.name.clone(),
                    partition: partition.id.index,
                    first_offset,
                    end_offset,
                });
                losses
                    .lost
                    .entry(partition.id)
                    .or_default()
                    .extend(adjacent.iter().map(|of| of.base_offset..of.last_offset + 1));
            }
            if lost.iter().any(|pointer| state.is_settled(pointer)) {
                report
                    .add_loss(LossKind::Journal, "the bucket lacks journal segments of brokers that have ended".into());
            }
            if (may_use_journal(root, topic) || root.is_changing_class(topic, report.time_ms)) && !topic.deleting
                || pointers().any(|pointer| !state.is_settled(&pointer))
                || tail
                    .batches
                    .get(&partition.id)
                    .is_some_and(|tail| tail.iter().any(|batch| batch.object.is_segment()))
            {
                losses.uncertain.insert(partition.id);
            }
        }
        losses
    }
}

/// A running cluster always has records in its journals, so a mere check only warns of them.
pub(super) fn summarize(report: &mut RestoreReport, is_executed: bool) {
    let (offsets, partitions) =
        (report.lost.iter().map(|gap| gap.end_offset - gap.first_offset).sum::<i64>(), report.uncertain.len());
    if offsets == 0 && partitions == 0 {
        return;
    }
    let text = format!(
        "{offsets} known records are only in journals, and {partitions} partitions may have later ones there: start each broker that still has its journal_dir first"
    );
    if is_executed {
        report.add_loss(LossKind::Journal, text)
    } else {
        report.warnings.push(format!("{text}; --execute needs --accept-loss=journal"))
    }
}
