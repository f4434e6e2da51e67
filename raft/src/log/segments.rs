//! Tracks the live records and the segments that contain them.

use std::collections::{BTreeMap, HashMap, VecDeque};

use crate::GroupId;

/// File name of a segment. File names sort in segment order.
pub(crate) fn segment_file_name(sequence: u64) -> String {
    format!("{sequence:016x}.log")
}

pub(super) fn parse_segment_file_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log")?;
    if digits.len() == 16 { u64::from_str_radix(digits, 16).ok() } else { None }
}

/// The location of a live record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordLocation {
    pub(super) sequence: u64,
    pub(super) bytes: u64,
}

#[derive(Default)]
struct LiveRecords {
    first_index: u64,
    entries: VecDeque<RecordLocation>,
    vote: Option<RecordLocation>,
    purge: Option<RecordLocation>,
    committed: Option<RecordLocation>,
    vote_floor: Option<RecordLocation>,
}

#[derive(Default)]
struct Segment {
    bytes: u64,
    live_bytes: u64,
    live_records: u64,
}

/// Size and live records of all segments. The newest segment is still written to.
#[derive(Default)]
pub(super) struct SegmentUsage {
    segments: BTreeMap<u64, Segment>,
    groups: HashMap<GroupId, LiveRecords>,
}

impl SegmentUsage {
    pub(super) fn add_segment(&mut self, sequence: u64, bytes: u64) {
        self.segments.insert(sequence, Segment { bytes, ..Segment::default() });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(super) fn add_bytes(&mut self, sequence: u64, bytes: u64) {
        self.segments.entry(sequence).or_default().bytes += bytes;
    }

    pub(super) fn bytes_of(&self, sequence: u64) -> u64 {
        self.segments.get(&sequence).map_or(0, |segment| segment.bytes)
    }

    pub(super) fn add_entry(&mut self, group: GroupId, index: u64, location: RecordLocation) {
        self.truncate_from(group, index);
        let live = self.groups.entry(group).or_default();
        if live.entries.is_empty() {
            live.first_index = index;
        }
        live.entries.push_back(location);
        self.add_live(location);
    }

    /// Changes the location of a live entry.
    pub(super) fn move_entry(&mut self, group: GroupId, index: u64, location: RecordLocation) {
        let Some(current) = self.groups.get_mut(&group).and_then(|live| live.location_mut(index)) else {
            return;
        };
        let old = std::mem::replace(current, location);
        self.remove_live(old);
        self.add_live(location);
    }

    pub(super) fn set_vote(&mut self, group: GroupId, location: RecordLocation) {
        let old = self.groups.entry(group).or_default().vote.replace(location);
        self.replace_live(old, location);
    }

    pub(super) fn set_committed(&mut self, group: GroupId, location: RecordLocation) {
        let live = self.groups.entry(group).or_default();
        let old = live.committed.replace(location);
        self.replace_live(old, location);
    }

    pub(super) fn set_vote_floor(&mut self, group: GroupId, location: RecordLocation) {
        let old = self.groups.entry(group).or_default().vote_floor.replace(location);
        self.replace_live(old, location);
    }

    /// Removes the group, except its vote and vote floor. Both are in the record at this location.
    pub(super) fn retire_group(&mut self, group: GroupId, location: RecordLocation) {
        self.remove_group(group);
        self.set_vote(group, RecordLocation { bytes: 0, ..location });
        self.set_vote_floor(group, location);
    }

    pub(super) fn truncate_from(&mut self, group: GroupId, index: u64) {
        let Some(live) = self.groups.get_mut(&group) else {
            return;
        };
        let kept = usize::try_from(index.saturating_sub(live.first_index)).unwrap_or(usize::MAX);
        let dead: Vec<RecordLocation> = live.entries.drain(kept.min(live.entries.len())..).collect();
        dead.into_iter().for_each(|location| self.remove_live(location));
    }

    pub(super) fn purge(&mut self, group: GroupId, upto: u64, location: RecordLocation) {
        let live = self.groups.entry(group).or_default();
        let purged = usize::try_from((upto + 1).saturating_sub(live.first_index)).unwrap_or(usize::MAX);
        let dead: Vec<RecordLocation> = live.entries.drain(..purged.min(live.entries.len())).collect();
        live.first_index = live.first_index.max(upto + 1);
        let old = live.purge.replace(location);
        dead.into_iter().for_each(|location| self.remove_live(location));
        self.replace_live(old, location);
    }

    pub(super) fn remove_group(&mut self, group: GroupId) {
        let Some(live) = self.groups.remove(&group) else {
            return;
        };
        live.entries
            .into_iter()
            .chain(live.vote)
            .chain(live.purge)
            .chain(live.committed)
            .chain(live.vote_floor)
            .for_each(|location| self.remove_live(location));
    }

    /// The oldest segment, if it contains no live record and is not the one being written.
    pub(super) fn oldest_if_unused(&self) -> Option<u64> {
        let (sequence, segment) = self.segments.first_key_value()?;
        (self.segments.len() > 1 && segment.live_records == 0).then_some(*sequence)
    }

    /// The oldest segment, if there are so many dead bytes that it pays to copy its live records forward. Between two
    /// copies at least twice as many bytes die as are copied, so each byte is copied a limited number of times.
    pub(super) fn oldest_if_mostly_unused(&self, segment_bytes: u64) -> Option<u64> {
        let (sequence, _) = self.segments.first_key_value()?;
        // Every start begins a segment. With a minimum size, many tiny ones are removed too.
        let total: u64 = self.segments.values().map(|segment| segment.bytes.max(segment_bytes / 16)).sum();
        let live: u64 = self.segments.values().map(|segment| segment.live_bytes).sum();
        (self.segments.len() > 2 && total > 2 * live + 2 * segment_bytes).then_some(*sequence)
    }

    pub(super) fn remove_segment(&mut self, sequence: u64) {
        self.segments.remove(&sequence);
    }

    pub(super) fn entry_is_in(&self, group: GroupId, index: u64, sequence: u64) -> bool {
        let Some(live) = self.groups.get(&group) else {
            return false;
        };
        let Some(at) = index.checked_sub(live.first_index) else {
            return false;
        };
        let location = usize::try_from(at).ok().and_then(|at| live.entries.get(at));
        location.is_some_and(|location| location.sequence == sequence)
    }

    pub(super) fn vote_is_in(&self, group: GroupId, sequence: u64) -> bool {
        self.groups.get(&group).and_then(|live| live.vote).is_some_and(|location| location.sequence == sequence)
    }

    pub(super) fn purge_is_in(&self, group: GroupId, sequence: u64) -> bool {
        self.groups.get(&group).and_then(|live| live.purge).is_some_and(|location| location.sequence == sequence)
    }

    pub(super) fn committed_is_in(&self, group: GroupId, sequence: u64) -> bool {
        self.groups.get(&group).and_then(|live| live.committed).is_some_and(|location| location.sequence == sequence)
    }

    pub(super) fn vote_floor_is_in(&self, group: GroupId, sequence: u64) -> bool {
        self.groups.get(&group).and_then(|live| live.vote_floor).is_some_and(|location| location.sequence == sequence)
    }

    fn replace_live(&mut self, old: Option<RecordLocation>, new: RecordLocation) {
        if let Some(old) = old {
            self.remove_live(old);
        }
        self.add_live(new);
    }

    fn add_live(&mut self, location: RecordLocation) {
        let segment = self.segments.entry(location.sequence).or_default();
        segment.live_bytes += location.bytes;
        segment.live_records += 1;
    }

    fn remove_live(&mut self, location: RecordLocation) {
        if let Some(segment) = self.segments.get_mut(&location.sequence) {
            segment.live_bytes -= location.bytes;
            segment.live_records -= 1;
        }
    }
}

impl LiveRecords {
    fn location_mut(&mut self, index: u64) -> Option<&mut RecordLocation> {
        let at = usize::try_from(index.checked_sub(self.first_index)?).ok()?;
        self.entries.get_mut(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tiny_segments_of_many_starts_are_cleaned() {
        let mut usage = SegmentUsage::default();
        let cleaned_at = (1..1000).find(|sequence| {
            usage.add_segment(*sequence, 100);
            usage.oldest_if_mostly_unused(64 << 20).is_some()
        });
        assert_eq!(cleaned_at, Some(33));
    }
}
