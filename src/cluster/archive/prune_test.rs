use milepost_types::ShardId;

use super::*;
use crate::archive::ShardLog;
use crate::metadata::{Checkpoint, SegmentId};

fn id(number: u64) -> SegmentId {
    SegmentId { term: 1, time: number as i64, number }
}

fn part(shard: ShardId, started: u64, part: u32) -> ArchiveObject {
    ArchiveObject::CheckpointPart { shard, started: id(started), unique: 0, part }
}

/// Segment 7, and the objects that it needs.
fn point() -> (Manifest, BTreeSet<ArchiveObject>) {
    let checkpoint = Some(Checkpoint { index: 9, started: id(3), unique: 0, parts: 2, bytes: 2 });
    let log = ShardLog { checkpoint, entries_from: Some(id(5)), ..ShardLog::default() };
    let segments = (5..=7).map(id).map(ArchiveObject::Segment);
    let needed = segments.chain([part(ShardId(1), 3, 0), part(ShardId(1), 3, 1)]).collect();
    (Manifest { id: id(7), shards: [(ShardId(1), log)].into(), ..Manifest::default() }, needed)
}

#[test]
fn only_objects_that_no_point_from_the_horizon_on_needs_are_outdated() {
    let (horizon, needed) = point();
    let later =
        [ArchiveObject::Segment(id(8)), part(ShardId(1), 4, 0), part(ShardId(2), 7, 0), ArchiveObject::Cycle(0)];
    for object in needed.into_iter().chain(later) {
        assert!(!is_outdated(object, &horizon), "{object}");
    }
    for object in [ArchiveObject::Segment(id(4)), part(ShardId(1), 2, 0), part(ShardId(2), 6, 0)] {
        assert!(is_outdated(object, &horizon), "{object}");
    }
}

#[test]
fn each_missing_object_of_a_point_is_detected() {
    let (manifest, needed) = point();
    assert!(has_all_objects(&manifest, &needed));
    for missing in &needed {
        assert!(!has_all_objects(&manifest, &(&needed - &BTreeSet::from([*missing]))), "{missing}");
    }
}
