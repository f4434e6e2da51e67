//! Applies the entries of mirrors.

use super::{ApplyEffect, ShardState};
use crate::mirror_entry::{CopiedPart, MirrorEntry, SetWriter};
use crate::object_chain::ChainPosition;
use crate::{CommitResult, EntryOutcome, Rejection};
use milepost_types::ObjectId;

impl ShardState {
    pub(super) fn apply_mirror_entry(&mut self, entry: MirrorEntry, term: u64, effect: &mut ApplyEffect) {
        effect.outcome = match entry {
            MirrorEntry::Append { object, parts } => Some(self.append_copies(object, &parts, effect)),
            MirrorEntry::SetWriter(change) => Some(self.set_writer(&change, term, effect)),
            MirrorEntry::CopyOffsets(mut copy) => {
                copy.groups.retain(|group| self.partitions.contains_key(&group.slot));
                (!self.groups.copy_offsets(copy)).then_some(EntryOutcome::Fenced)
            }
        };
    }

    fn append_copies(&mut self, object: ObjectId, parts: &[CopiedPart], effect: &mut ApplyEffect) -> EntryOutcome {
        // The chain makes the broker one of `writers`, whose objects the controller settles.
        let position = self.chains.entry(object.broker).or_default().position_of(object, 0);
        // Garbage collection may have deleted a settled object.
        let is_settled = self.fences.get(&object.broker).is_some_and(|fence| (object.epoch, object.sequence) < *fence);
        if is_settled || position == ChainPosition::Fenced {
            return EntryOutcome::Fenced;
        }
        let append = |part: &CopiedPart| {
            let partition = self.partition_mut(part.slot).ok_or(Rejection::UnknownPartition)?;
            partition.append_copies(object, part)?;
            let log_start = part.log_start_offset.min(partition.high_watermark);
            self.move_log_start(part.slot, log_start);
            effect.changed_slots.push(part.slot);
            Ok(())
        };
        EntryOutcome::PartitionResults(parts.iter().map(append).collect())
    }

    fn set_writer(&mut self, change: &SetWriter, term: u64, effect: &mut ApplyEffect) -> EntryOutcome {
        let slots = self.slots.of_topic(change.topic);
        let results = slots.iter().map(|slot| {
            let partition = self.partition_mut(*slot).expect("the slot of a partition");
            let base_offset = partition.set_writer(change, term, &mut effect.released);
            CommitResult::Appended { base_offset, append_time: None }
        });
        let outcome = EntryOutcome::Applied(results.collect());
        effect.changed_slots = slots;
        if change.adopts {
            self.groups.mark_as_copied(change.topic);
        }
        outcome
    }
}
