//! Segments from a disk or the bucket, and the requests of the journal.

use milepost_cluster::journal::split_request;
use milepost_storage::layout::segment;
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
use milepost_test_support::golden;

use super::unchanged;

const LIMIT: AllocationLimit = AllocationLimit { base: 4 << 10, factor: 32 };

#[test]
fn segments_and_journal_requests() {
    let mut fuzz = Fuzzer::new(11);
    fuzz.run("segment", &[golden::read("journal/segment")], LIMIT, unchanged, |bytes| {
        let sections = segment::sections(&bytes).unwrap_or_default();
        assert!(sections.iter().all(|section| section.range.end() <= bytes.len() as u64));
    });
    fuzz.run("request", &[golden::read("journal/request")], LIMIT, unchanged, |bytes| drop(split_request(bytes)));
    fuzz.finish("the journal");
}
