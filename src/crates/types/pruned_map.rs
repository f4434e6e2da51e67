use std::collections::HashMap;
use std::hash::Hash;
use std::ops::{Deref, DerefMut};

/// Below this number of entries, a map is neither pruned nor shrunk.
const ENTRIES_MIN: usize = 1024;

/// A map that removes its unused entries each time it has doubled. So its memory is in proportion to the entries in use,
/// at constant cost per insertion.
#[derive(Debug)]
pub struct PrunedMap<K, V> {
    entries: HashMap<K, V>,
    prune_at: usize,
}

impl<K, V> Default for PrunedMap<K, V> {
    fn default() -> Self {
        PrunedMap { entries: HashMap::new(), prune_at: ENTRIES_MIN }
    }
}

impl<K: Eq + Hash, V> PrunedMap<K, V> {
    /// Call before an insertion. `is_used` returns false for the entries to remove.
    pub fn prune_if_grown(&mut self, is_used: impl Fn(&K, &V) -> bool) {
        if self.entries.len() >= self.prune_at {
            self.entries.retain(|key, value| is_used(key, value));
            shrink_if_sparse(&mut self.entries);
            self.prune_at = ENTRIES_MIN.max(2 * self.entries.len());
        }
    }
}

impl<K, V> Deref for PrunedMap<K, V> {
    type Target = HashMap<K, V>;

    fn deref(&self) -> &HashMap<K, V> {
        &self.entries
    }
}

impl<K, V> DerefMut for PrunedMap<K, V> {
    fn deref_mut(&mut self) -> &mut HashMap<K, V> {
        &mut self.entries
    }
}

/// Frees memory of a map that had many more entries than it has now. Call after a removal. The cost per removal is
/// constant on average.
pub fn shrink_if_sparse<K: Eq + Hash, V>(map: &mut HashMap<K, V>) {
    if map.capacity() > ENTRIES_MIN.max(8 * map.len()) {
        map.shrink_to(2 * map.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_entries_are_removed_when_the_map_has_doubled() {
        let mut map = PrunedMap::default();
        for key in 0..1_000_000 {
            map.prune_if_grown(|old: &i32, ()| key - old < 5000);
            map.insert(key, ());
            assert!(map.len() <= 10_000);
        }
        assert!((0..5000).all(|age| map.contains_key(&(999_999 - age))), "used entries remain");
    }

    #[test]
    fn a_map_shrinks_after_a_peak() {
        let mut map: HashMap<i32, ()> = (0..100_000).map(|key| (key, ())).collect();
        for key in 100..100_000 {
            map.remove(&key);
            shrink_if_sparse(&mut map);
        }
        assert!(map.len() == 100 && map.capacity() <= 2048, "{}", map.capacity());
    }
}
