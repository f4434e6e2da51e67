use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use crate::ObjectKey;
use crate::zonal::compare::{ListedCopy, ListingComparison};

fn key(number: u16) -> ObjectKey {
    ObjectKey::parse(&format!("k/{number}")).unwrap()
}

/// Compares the listings in pages of two keys. Returns the missing copies and the most keys kept in memory.
fn compare(listings: &[Vec<u16>], young: &BTreeSet<u16>, parts: u32) -> (BTreeMap<u16, Vec<usize>>, usize) {
    let mut found = BTreeMap::new();
    let mut keys_max = 0;
    let by_key: BTreeMap<ObjectKey, u16> = listings.iter().flatten().map(|number| (key(*number), *number)).collect();
    for part in 0..parts {
        let mut comparison = ListingComparison::new(listings.len(), part, parts);
        let mut pages: Vec<_> = listings.iter().map(|listing| listing.chunks(2)).collect();
        let mut finished = BTreeSet::new();
        while finished.len() < listings.len() {
            for (bucket, pages) in pages.iter_mut().enumerate() {
                match pages.next() {
                    Some(page) => page.iter().for_each(|number| {
                        let is_settled = !young.contains(number);
                        comparison.add(key(*number), ListedCopy { bucket, is_settled });
                    }),
                    None => {
                        finished.insert(bucket);
                        comparison.finish_bucket(bucket);
                    }
                }
            }
            for (key, buckets) in comparison.take_missing() {
                assert!(found.insert(by_key[&key], buckets).is_none(), "{key} was found twice");
            }
            keys_max = keys_max.max(comparison.len());
        }
        assert_eq!(comparison.len(), 0);
    }
    (found, keys_max)
}

proptest! {
    #[test]
    fn every_missing_copy_is_found_once_in_any_order(
        copies in proptest::collection::btree_map(0u16..200, 1u8..8, 0..80),
        young in proptest::collection::btree_set(0u16..200, 0..20),
        seed: u64,
        parts in 1u32..4,
    ) {
        let mut listings = vec![Vec::new(); 3];
        for (number, buckets) in &copies {
            (0..3).filter(|bucket| buckets & 1 << bucket != 0).for_each(|bucket| listings[bucket].push(*number));
        }
        for (bucket, listing) in listings.iter_mut().enumerate() {
            listing.sort_by_key(|number| u64::from(*number).wrapping_mul(seed | 1).rotate_left(bucket as u32 * 7));
        }
        let lacking = copies.iter().filter(|(number, buckets)| **buckets != 7 && !young.contains(number));
        let expected: BTreeMap<u16, Vec<usize>> = lacking
            .map(|(number, buckets)| (*number, (0..3).filter(|bucket| buckets & 1 << bucket == 0).collect()))
            .collect();
        prop_assert_eq!(compare(&listings, &young, parts).0, expected);
    }
}

#[test]
fn comparing_ordered_listings_needs_little_memory() {
    let all: Vec<u16> = (0..5000).collect();
    let incomplete: Vec<u16> = all.iter().copied().filter(|number| number % 100 != 7).collect();
    let (found, keys_max) = compare(&[all.clone(), incomplete, all.clone()], &BTreeSet::new(), 1);
    assert_eq!(found.len(), 50);
    assert!(keys_max < 200, "{keys_max} keys at once");
    // An emptied bucket.
    let (found, keys_max) = compare(&[all.clone(), Vec::new(), all], &BTreeSet::new(), 1);
    assert_eq!(found.len(), 5000);
    assert!(keys_max < 10, "{keys_max} keys at once");
}
