//! The latest tombstones of a partition of `__consumer_offsets`.

use std::collections::VecDeque;

use milepost_types::Offset;
use serde::{Deserialize, Serialize};

const COUNT_MAX: usize = if cfg!(test) { 4 } else { 20_000 };
const BYTES_MAX: usize = 1 << 20;
/// Counted for each tombstone in addition to its names.
const OVERHEAD_BYTES: usize = 32;
/// Kafka's default of `delete.retention.ms`.
const RETENTION_MS: u64 = 86_400_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Tombstones(VecDeque<Tombstone>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tombstone {
    pub offset: Offset,
    pub clock_ms: u64,
    /// From format level 4 on, `None` stands for the group of the previous tombstone.
    pub group: Option<String>,
    pub partition: Option<(String, i32)>,
}

impl Tombstone {
    fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.group.as_ref().map_or(0, String::len) + self.partition.as_ref().map_or(0, |of| of.0.len())
    }
}

impl Tombstones {
    /// Adds tombstones of one group. `bytes` is the size of all, once they have a limit in bytes.
    pub fn extend(&mut self, group: &str, added: impl Iterator<Item = Tombstone>, bytes: &mut Option<usize>) {
        for (position, tombstone) in added.enumerate() {
            let tombstone =
                Tombstone { group: (position == 0 || bytes.is_none()).then(|| group.to_owned()), ..tombstone };
            bytes.iter_mut().for_each(|bytes| *bytes += tombstone.bytes());
            self.0.push_back(tombstone);
        }
        while self.0.len() > COUNT_MAX || *bytes > Some(BYTES_MAX) {
            self.remove_oldest(bytes);
        }
    }

    pub fn memory(&self) -> usize {
        self.0.capacity() * size_of::<Tombstone>() + self.0.iter().map(Tombstone::bytes).sum::<usize>()
    }

    pub fn has_expired(&self, clock_ms: u64) -> bool {
        self.0.front().is_some_and(|oldest| oldest.clock_ms.saturating_add(RETENTION_MS) <= clock_ms)
    }

    /// Begins the limit in bytes, and removes the tombstones that have expired.
    pub fn limit(&mut self, clock_ms: u64, bytes: &mut Option<usize>) {
        if bytes.is_none() {
            let mut previous = None;
            for tombstone in &mut self.0 {
                if tombstone.group == previous {
                    tombstone.group = None;
                } else {
                    previous.clone_from(&tombstone.group);
                }
            }
            *bytes = Some(self.0.iter().map(Tombstone::bytes).sum());
        }
        while self.has_expired(clock_ms) || *bytes > Some(BYTES_MAX) {
            self.remove_oldest(bytes);
        }
    }

    fn remove_oldest(&mut self, bytes: &mut Option<usize>) {
        let Some(mut oldest) = self.0.pop_front() else { return *bytes = bytes.and(Some(0)) };
        if let Some(next) = self.0.front_mut().filter(|next| next.group.is_none()) {
            next.group = oldest.group.take();
        }
        *bytes = bytes.map(|bytes| bytes.saturating_sub(oldest.bytes()));
    }

    /// Each with its group.
    pub fn iter_from(&self, first: Offset) -> impl Iterator<Item = (&str, &Tombstone)> {
        let start = self.0.partition_point(|of| of.offset < first);
        let earlier = self.0.range(..start).rev().take_while(move |_| start < self.0.len());
        let group = earlier.filter_map(|of| of.group.as_deref()).next().unwrap_or_default();
        self.0.range(start..).scan(group, |group, tombstone| {
            *group = tombstone.group.as_deref().unwrap_or(group);
            Some((*group, tombstone))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(tombstones: &mut Tombstones, group: &str, offsets: std::ops::Range<i64>, bytes: &mut Option<usize>) {
        let tombstone =
            |offset| Tombstone { offset: Offset(offset), clock_ms: offset as u64, group: None, partition: None };
        tombstones.extend(group, offsets.map(tombstone), bytes);
    }

    fn groups(tombstones: &Tombstones, first: i64) -> String {
        tombstones.iter_from(Offset(first)).map(|(group, _)| &group[..1]).collect()
    }

    #[test]
    fn each_name_is_stored_once_and_all_have_a_limit_in_bytes() {
        let [a, b, c] = ["a", "b", "c"].map(|letter| letter.repeat(400_000));
        let (mut tombstones, mut bytes) = (Tombstones::default(), None);
        add(&mut tombstones, &a, 0..3, &mut bytes);
        tombstones.limit(0, &mut bytes);
        assert_eq!(bytes, Some(400_000 + 3 * OVERHEAD_BYTES));
        add(&mut tombstones, &b, 3..5, &mut bytes);
        assert_eq!([0, 2, 4, 5].map(|first| groups(&tombstones, first)), ["aabb", "abb", "b", ""]);
        add(&mut tombstones, &c, 5..6, &mut bytes);
        assert_eq!(groups(&tombstones, 0), "bbc");
        assert_eq!(bytes, Some(800_000 + 3 * OVERHEAD_BYTES));
    }

    #[test]
    fn tombstones_expire_after_a_day() {
        let (mut tombstones, mut bytes) = (Tombstones::default(), Some(0));
        add(&mut tombstones, "a", 10..12, &mut bytes);
        assert!(!tombstones.has_expired(RETENTION_MS + 9));
        tombstones.limit(RETENTION_MS + 10, &mut bytes);
        assert_eq!(groups(&tombstones, 0), "a");
        tombstones.limit(RETENTION_MS + 11, &mut bytes);
        assert_eq!((tombstones, bytes), (Tombstones::default(), Some(0)));
    }
}
