//! Converts times on the shard's clock to wall times. That clock loses time in each election, so each coordinator stores
//! its own difference between the two.

use std::collections::BTreeMap;
use std::sync::Arc;

use milepost_types::{Slot, Timestamp, arc_map};
use serde::Serialize;

use super::{SlotGroups, StoredGroups};

/// Terms whose difference is kept. Earlier times get the oldest one.
const CLOCK_STARTS_MAX: usize = 1024;

impl StoredGroups {
    /// `None` before the first [`ShardEntry::SetWallTime`](crate::ShardEntry::SetWallTime).
    pub fn wall_time(&self, clock_ms: u64) -> Option<Timestamp> {
        let (_, start) = self.clock_starts.range(..=clock_ms).next_back().or(self.clock_starts.first_key_value())?;
        Some(start.saturating_add_unsigned(clock_ms))
    }

    pub(crate) fn set_wall_time(&mut self, clock_ms: u64, time: Timestamp) {
        // The current time of the clock belongs to the previous term.
        let first_ms = self.clock_ms.saturating_add(1);
        self.clock_starts.insert(first_ms, time.saturating_sub_unsigned(clock_ms));
        if self.clock_starts.len() > CLOCK_STARTS_MAX {
            self.clock_starts.pop_first();
        }
        self.advance_clock(clock_ms.max(first_ms));
    }
}

/// The fields of [`StoredGroups`] in a snapshot. They are stored by position, so only the last ones can be left out.
#[derive(Serialize)]
pub(super) struct SnapshotFields {
    clock_ms: u64,
    #[serde(with = "arc_map")]
    slots: BTreeMap<Slot, Arc<SlotGroups>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    copy_rounds: Option<BTreeMap<String, (u64, u64)>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    clock_starts: BTreeMap<u64, Timestamp>,
}

impl From<StoredGroups> for SnapshotFields {
    fn from(StoredGroups { clock_ms, slots, copy_rounds, clock_starts }: StoredGroups) -> SnapshotFields {
        let copy_rounds = Some(copy_rounds).filter(|rounds| !rounds.is_empty() || !clock_starts.is_empty());
        SnapshotFields { clock_ms, slots, copy_rounds, clock_starts }
    }
}

#[cfg(test)]
mod tests {
    use milepost_test_support::golden;

    use super::CLOCK_STARTS_MAX;
    use crate::{EntryOutcome, ShardEntry, ShardState};

    #[test]
    fn each_term_keeps_its_wall_times() {
        let mut state = ShardState::default();
        assert_eq!(state.groups().wall_time(0), None);
        let set = |term, clock_ms, time| ShardEntry::SetWallTime { term, clock_ms, time }.encode();
        golden::check("shard/set_wall_time", &set(1, 10, 1010));
        state.apply(1, &set(1, 10, 1010)).unwrap();
        state.apply(1, &ShardEntry::AdvanceClock { term: 1, clock_ms: 50 }.encode()).unwrap();
        state.apply(2, &set(2, 50, 9050)).unwrap();
        assert_eq!(state.apply(2, &set(1, 60, 0)).unwrap().outcome, Some(EntryOutcome::Fenced));
        let mut state = ShardState::from_snapshot(&state.to_snapshot()).unwrap();
        assert_eq!([0, 50, 51].map(|clock_ms| state.groups().wall_time(clock_ms).unwrap()), [1000, 1050, 9051]);
        assert_eq!(state.groups().clock_ms(), 51);

        for term in 3..=CLOCK_STARTS_MAX as u64 {
            state.apply(term, &set(term, 0, 20_000)).unwrap();
        }
        assert_eq!(state.groups().wall_time(50), Some(1050));
        state.apply(5000, &set(5000, 0, 20_000)).unwrap();
        assert_eq!(state.groups().wall_time(50), Some(9050));
    }
}
