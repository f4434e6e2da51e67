use bytes::Bytes;
use milepost_storage::layout::{ObjectBuilder, SectionContents};
use milepost_types::{LeaderEpoch, Partition, ShardId, TopicId};

use super::*;

const INTERVAL: Duration = Duration::from_secs(16);
const ENDED: ErasureProgress =
    ErasureProgress { erased_before: 50_000, started: 50_000, has_failed: false, position: ErasurePosition::End };

#[test]
fn a_pass_is_due_after_the_interval_and_sooner_after_a_failure() {
    let is_due = |last, now| next_pass(last, now, INTERVAL).is_some();
    assert_eq!([65_999, 66_000, 49_000, 34_000].map(|now| is_due(ENDED, now)), [false, true, false, true]);
    let failed = ErasureProgress { has_failed: true, ..ENDED };
    for (erased_before, due) in [(34_000, 51_000), (32_000, 52_000), (0, 54_000)] {
        let failed = ErasureProgress { erased_before, ..failed };
        assert_eq!([due - 1, due].map(|now| is_due(failed, now)), [false, true]);
    }
}

#[test]
fn only_a_pass_without_a_failure_counts_as_erasure() {
    let begun = next_pass(ErasureProgress { has_failed: true, ..ENDED }, 70_000, INTERVAL).unwrap();
    let erased_before = |has_failed| {
        let running = advance(begun, ErasurePosition::Partition(Slot(1)), has_failed);
        (running.erased_before, advance(running, ErasurePosition::End, false).erased_before)
    };
    assert_eq!([false, true].map(erased_before), [(50_000, 70_000), (50_000, 50_000)]);
}

/// An object with sections of these lengths, and the longest possible footer.
fn object(lengths: &[usize]) -> (Bytes, Vec<LiveExtent>) {
    let mut builder = ObjectBuilder::new();
    for (topic, len) in (0..).zip(lengths) {
        let section = SectionContents {
            shard: ShardId(u32::MAX),
            partition: Partition { topic: TopicId::from_bytes([topic; 16]), index: i32::MAX },
            slices: vec![vec![7; *len].into()],
            crc32c: None,
            batch_count: u32::MAX,
            record_count: u32::MAX,
            min_timestamp: i64::MIN / 2 - 1,
            max_timestamp: i64::MAX / 2,
        };
        builder.push(section).unwrap();
    }
    let (bytes, sections) = builder.finish();
    let extent = |range: ByteRange| LiveExtent {
        slot: Slot(0),
        log_start: Offset(0),
        pointer: BatchPointer {
            base_offset: Offset(0),
            last_offset: Offset(0),
            leader_epoch: LeaderEpoch(0),
            object: ObjectId::default(),
            start: range.start,
            len: range.len,
            max_timestamp: 0,
            append_time: None,
            control: None,
            level: 1,
        },
    };
    (bytes.to_bytes(), sections.iter().map(|section| extent(section.range)).collect())
}

#[test]
fn any_section_without_an_extent_is_found() {
    for lengths in [&[1][..], &[100, 1, 1], &[100, 100, 9000], &[1; 8]] {
        let (bytes, extents) = object(lengths);
        for referenced in 1..1 << extents.len() {
            let live = extents.iter().enumerate().filter(|(at, _)| referenced >> at & 1 == 1);
            let live: Vec<LiveExtent> = live.map(|(_, extent)| *extent).collect();
            let read = |range: ByteRange| &bytes[range.start as usize..bytes.len().min(range.end() as usize)];
            let is_whole = footer_range(&live).is_some_and(|range| is_footer(range, read(range)));
            assert_eq!(is_whole, live.len() == extents.len(), "{lengths:?} {referenced:b}");
        }
    }
}
