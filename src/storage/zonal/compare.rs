use std::collections::HashMap;

use crate::{ObjectKey, crc32c};

/// One bucket's copy of an object, from its listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedCopy {
    pub bucket: usize,
    /// Whether the copy is older than the time limit of all writers.
    pub is_settled: bool,
}

/// Finds missing copies by comparing the listings of all buckets for one range, page by page.
///
/// A key is dropped once every bucket has listed it, so ordered listings of any length need little memory. For
/// unordered listings the range can be compared in several parts, selected by the hash of the key.
#[derive(Debug)]
pub struct ListingComparison {
    finished: Vec<bool>,
    part: u32,
    parts: u32,
    incomplete: HashMap<ObjectKey, ListedBuckets>,
}

#[derive(Debug, Default)]
struct ListedBuckets {
    /// One bit per bucket that has listed the key.
    bits: u64,
    is_settled: bool,
}

impl ListingComparison {
    /// Compares the keys of one part out of `parts`.
    pub fn new(buckets: usize, part: u32, parts: u32) -> ListingComparison {
        assert!(buckets < 64 && part < parts, "one bit per bucket; parts are counted from 0");
        ListingComparison { finished: vec![false; buckets], part, parts, incomplete: HashMap::new() }
    }

    pub fn add(&mut self, key: ObjectKey, copy: ListedCopy) {
        if crc32c(key.as_str().as_bytes()) % self.parts != self.part {
            return;
        }
        let all = (1 << self.finished.len()) - 1;
        let listed = self.incomplete.entry(key.clone()).or_default();
        listed.bits |= 1 << copy.bucket;
        listed.is_settled |= copy.is_settled;
        if listed.bits == all {
            self.incomplete.remove(&key);
        }
    }

    /// The listing of the bucket is complete.
    pub fn finish_bucket(&mut self, bucket: usize) {
        self.finished[bucket] = true;
    }

    /// Number of keys that not every bucket has listed yet.
    pub fn len(&self) -> usize {
        self.incomplete.len()
    }

    /// Removes the keys that are certainly missing in some bucket. Returns the settled ones with the buckets that lack
    /// them.
    pub fn take_missing(&mut self) -> Vec<(ObjectKey, Vec<usize>)> {
        let finished: u64 = self.finished.iter().enumerate().map(|(bucket, done)| u64::from(*done) << bucket).sum();
        let all = (1 << self.finished.len()) - 1;
        // The listings of all buckets without the key are complete.
        let decided = self.incomplete.extract_if(|_, listed| all & !listed.bits & !finished == 0);
        let lacking = |listed: &ListedBuckets| (0..self.finished.len()).filter(|b| listed.bits & 1 << b == 0).collect();
        decided.filter(|(_, listed)| listed.is_settled).map(|(key, listed)| (key, lacking(&listed))).collect()
    }
}
