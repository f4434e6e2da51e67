use std::hint::black_box;

use milepost_types::Offset;
use siphasher::sip128::SipHasher24;

use super::CleaningPlan;

/// The default memory of a map: 2.5 million keys.
pub const MAP_BYTES_DEFAULT: usize = 64 * 1024 * 1024;

/// The map accepts keys until this share of its slots is used. Searches take longer in a fuller one.
const LOAD_PERCENT_MAX: usize = 90;

/// Slots for each record of a small dirty part.
const SLOTS_PER_RECORD: usize = 2;

/// Keys that are prefetched together.
const PREFETCH_GROUP: usize = 32;

/// The map has no space for another key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the key map is full")]
pub struct MapFull;

/// The newest offset of each key, in a fixed amount of memory: 24 B per slot.
///
/// Keys are represented by a hash of 128 bits (SipHash-2-4). Its secret must be random and new for each pass.
/// Otherwise clients could write keys with the same hash, and lose each other's records.
#[derive(Debug)]
pub struct KeyOffsetMap {
    hasher: SipHasher24,
    slots: Vec<Entry>,
    len: usize,
    len_max: usize,
}

#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    hash: [u64; 2],
    /// The offset plus 1; 0 in an empty slot.
    next_offset: u64,
}

impl KeyOffsetMap {
    /// A map for one pass. It takes less than `bytes_max` if the dirty part has few records: searches in a small map are
    /// faster.
    pub fn for_plan(plan: &CleaningPlan, bytes_max: usize, secret: [u8; 16]) -> KeyOffsetMap {
        let record_count = usize::try_from(plan.end - plan.first_dirty).unwrap_or(0);
        let bytes = record_count.saturating_mul(SLOTS_PER_RECORD * size_of::<Entry>());
        KeyOffsetMap::new(bytes.min(bytes_max), secret)
    }

    /// Memory is only used for pages that contain keys. The map accepts at least one key.
    pub fn new(bytes: usize, secret: [u8; 16]) -> KeyOffsetMap {
        let slot_count = (bytes / size_of::<Entry>()).max(2);
        KeyOffsetMap {
            hasher: SipHasher24::new_with_key(&secret),
            slots: vec![Entry::default(); slot_count],
            len: 0,
            len_max: (slot_count * LOAD_PERCENT_MAX / 100).max(1),
        }
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Sets the newest offset of a key. An offset below the present one is ignored.
    ///
    /// # Errors
    /// The key is new and the map is full. The map is unchanged.
    pub fn insert(&mut self, key: &[u8], offset: Offset) -> Result<(), MapFull> {
        let hash = self.hash(key);
        let slot = self.find(hash);
        let next_offset = offset.0 as u64 + 1;
        if self.slots[slot].next_offset == 0 {
            if self.len == self.len_max {
                return Err(MapFull);
            }
            self.len += 1;
            self.slots[slot] = Entry { hash, next_offset };
        } else if self.slots[slot].next_offset < next_offset {
            self.slots[slot].next_offset = next_offset;
        }
        Ok(())
    }

    /// The newest offset of a key.
    pub fn get(&self, key: &[u8]) -> Option<Offset> {
        let next_offset = self.slots[self.find(self.hash(key))].next_offset;
        next_offset.checked_sub(1).map(|offset| Offset(offset as i64))
    }

    /// Loads the slots of several keys into the CPU cache. A search mostly waits for memory; these loads wait together.
    pub fn prefetch<'a>(&self, mut keys: impl Iterator<Item = &'a [u8]>) {
        let mut slots = [0; PREFETCH_GROUP];
        loop {
            let mut len = 0;
            for key in keys.by_ref().take(PREFETCH_GROUP) {
                slots[len] = self.first_slot(self.hash(key));
                len += 1;
            }
            if len == 0 {
                return;
            }
            black_box(slots[..len].iter().fold(0, |all, &slot| all | self.slots[slot].next_offset));
        }
    }

    fn hash(&self, key: &[u8]) -> [u64; 2] {
        let hash = self.hasher.hash(key);
        [hash.h1, hash.h2]
    }

    fn first_slot(&self, hash: [u64; 2]) -> usize {
        ((u128::from(hash[0]) * self.slots.len() as u128) >> 64) as usize
    }

    /// The slot of a hash, or the empty slot where it belongs. There are always empty slots.
    fn find(&self, hash: [u64; 2]) -> usize {
        let mut slot = self.first_slot(hash);
        while self.slots[slot].next_offset != 0 && self.slots[slot].hash != hash {
            slot += 1;
            if slot == self.slots.len() {
                slot = 0;
            }
        }
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: [u8; 16] = [7; 16];

    #[test]
    fn a_full_map_rejects_new_keys_and_still_updates_known_ones() {
        let mut map = KeyOffsetMap::new(24 * 100, SECRET);
        for key in 0..90u32 {
            assert_eq!(map.insert(&key.to_be_bytes(), Offset(key.into())), Ok(()));
        }
        assert_eq!(map.insert(b"another", Offset(90)), Err(MapFull));
        assert_eq!(map.get(b"another"), None);
        assert_eq!(map.insert(&3u32.to_be_bytes(), Offset(91)), Ok(()));
        assert_eq!(map.get(&3u32.to_be_bytes()), Some(Offset(91)));
        assert_eq!(map.len(), 90);
        assert!((4..90u32).all(|key| map.get(&key.to_be_bytes()) == Some(Offset(key.into()))));
    }

    #[test]
    fn a_map_of_any_size_accepts_a_key_and_finds_missing_ones() {
        for bytes in 0..100 {
            let mut map = KeyOffsetMap::new(bytes, SECRET);
            assert!(map.is_empty());
            assert_eq!(map.insert(b"", Offset(0)), Ok(()));
            assert_eq!((map.get(b""), map.get(b"x")), (Some(Offset(0)), None));
        }
    }

    #[test]
    fn a_map_for_few_records_is_small_and_holds_all_their_keys() {
        let slots = |first_dirty, end| {
            let plan = CleaningPlan { first_dirty: Offset(first_dirty), end: Offset(end), dirty_ratio: 1.0 };
            let map = KeyOffsetMap::for_plan(&plan, 24_000, SECRET);
            assert!(map.len_max >= ((end - first_dirty) as usize).min(900));
            map.slots.len()
        };
        assert_eq!([slots(7, 7), slots(7, 8), slots(0, 100), slots(0, i64::MAX)], [2, 2, 200, 1000]);
    }

    #[test]
    fn older_offsets_are_ignored() {
        let mut map = KeyOffsetMap::new(1000, SECRET);
        for offset in [5, 9, 7] {
            map.insert(b"k", Offset(offset)).unwrap();
        }
        assert_eq!(map.get(b"k"), Some(Offset(9)));
    }

    #[test]
    fn slots_take_24_bytes_and_the_default_holds_2_5_million_keys() {
        let map = KeyOffsetMap::new(MAP_BYTES_DEFAULT, SECRET);
        assert_eq!(size_of::<Entry>(), 24);
        assert!((2_500_000..2_600_000).contains(&map.len_max));
    }

    #[test]
    fn the_secret_changes_the_hashes() {
        let hashes = [1, 2].map(|byte| KeyOffsetMap::new(100, [byte; 16]).hash(b"key"));
        assert_ne!(hashes[0], hashes[1]);
    }
}
