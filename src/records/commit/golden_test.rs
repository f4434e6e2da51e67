//! Golden bytes of the messages between a lane and a sequencer.

use std::time::Duration;

use bytes::BytesMut;
use milepost_shard::{CommitResult, EntryOutcome};
use milepost_test_support::golden;
use milepost_types::varint::{self, VarintReader};
use milepost_types::{Offset, ShardId, Slot};

use crate::commit::slot_resolver::{decode_slots, encode_slots};
use crate::commit::wire::{
    REJECTIONS, decode_commit_response, decode_outcome, encode_commit_response, encode_outcome, split_shard, with_shard,
};

#[test]
fn outcomes_keep_their_bytes() {
    let mut results = vec![CommitResult::Held];
    for append_time in [None, Some(1_700_000_000_000)] {
        results.push(CommitResult::Appended { base_offset: Offset(300), append_time });
        results.push(CommitResult::Duplicate { base_offset: Offset(300), append_time });
    }
    results.extend(REJECTIONS.map(CommitResult::Rejected));
    let mut partition_results = vec![Ok(())];
    partition_results.extend(REJECTIONS.map(Err));
    let mut outcomes = vec![
        EntryOutcome::Applied(results),
        EntryOutcome::ObjectOutOfOrder { last_sequence: 300 },
        EntryOutcome::Fenced,
        EntryOutcome::PartitionResults(partition_results),
        EntryOutcome::PointersReplaced(vec![true, false]),
    ];
    outcomes.extend(REJECTIONS.map(EntryOutcome::Rejected));

    let mut bytes = BytesMut::new();
    outcomes.iter().for_each(|outcome| varint::put_bytes(&mut bytes, &encode_outcome(outcome)));
    golden::check("commit/outcomes", &bytes);
    let stored = golden::read("commit/outcomes");
    let mut reader = VarintReader::new(&stored);
    for outcome in outcomes {
        assert_eq!(decode_outcome(reader.bytes().unwrap()), Ok(outcome));
    }
    reader.finish().unwrap();
}

#[test]
fn a_throttled_response_keeps_its_bytes() {
    let throttle_time = Duration::from_millis(300);
    golden::check("commit/throttled_response", &encode_commit_response(throttle_time, &EntryOutcome::Fenced));
    let stored = golden::read("commit/throttled_response");
    assert_eq!(decode_commit_response(&stored), Ok((throttle_time, EntryOutcome::Fenced)));
}

#[test]
fn requests_to_a_shard_keep_their_bytes() {
    golden::check("commit/shard_request", &with_shard(ShardId(300), b"rest"));
    let (shard, rest) = split_shard(golden::read("commit/shard_request").into()).unwrap();
    assert_eq!((shard, &rest[..]), (ShardId(300), &b"rest"[..]));
}

#[test]
fn slots_keep_their_bytes() {
    let slots = vec![(0, Slot(5)), (300, Slot(301))];
    golden::check("commit/slots", &encode_slots(&slots));
    assert_eq!(decode_slots(&golden::read("commit/slots")), Ok(slots));
}
