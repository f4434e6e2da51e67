//! Checks of fetched records, and patterns.

use bytes::Bytes;
use milepost_shard::CopiedRole;
use milepost_types::{LeaderEpoch, Offset, Producer};
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch, end_transaction_marker};
use milepost_wire::batch::{BatchHeader, offset_gap};

use super::NamePattern;
use super::records::{Continuation, Refusal, check};

const PRODUCER: Producer = Producer { id: 7, epoch: 1 };
const AT_TEN: Continuation = Continuation { offset: Offset(10), epoch_base: LeaderEpoch(100), is_stale: false };

fn placed(offset: i64, epoch: i32, batch: &[u8]) -> Vec<u8> {
    [&offset.to_be_bytes(), &batch[8..12], &epoch.to_be_bytes(), &batch[16..]].concat()
}

/// Two records.
fn records(offset: i64, epoch: i32, transactional: bool) -> Vec<u8> {
    let options = BatchOptions { producer: PRODUCER, base_sequence: 0, transactional, ..BatchOptions::default() };
    placed(offset, epoch, &batch(&[NewRecord::value(b"v", 0); 2], &options))
}

#[test]
fn batches_are_merged_unless_they_change_the_epoch_or_a_transaction() {
    let abort = placed(22, 1, &end_transaction_marker(PRODUCER, false, LeaderEpoch(0), 0));
    let log = [
        records(10, 0, false),
        records(14, 0, false),
        records(16, 0, true),
        records(18, 0, true),
        records(20, 1, true),
    ];
    let log = [log.concat(), abort, records(23, 1, true)].concat();
    let checked = check(log.clone().into(), AT_TEN).unwrap();
    let (begin, abort) = (CopiedRole::Transactional(PRODUCER), CopiedRole::Marker { producer_id: 7, commit: false });
    let found: Vec<_> = checked.batches.iter().map(|of| (of.base_offset.0, of.last_offset.0, of.role)).collect();
    assert_eq!(
        found,
        [(10, 15, CopiedRole::Plain), (16, 19, begin), (20, 21, CopiedRole::Plain), (22, 22, abort), (23, 24, begin)]
    );
    assert_eq!((&checked.bytes[..], checked.record_count), (&log[..], 13));
}

#[test]
fn a_batch_that_is_cut_off_or_damaged_ends_the_records() {
    let (first, mut second) = (records(10, 0, false), records(12, 0, false));
    for len in 0..second.len() {
        assert_eq!(check([&first, &second[..len]].concat().into(), AT_TEN).unwrap().bytes, first);
        assert!(check(Bytes::copy_from_slice(&second[..len]), AT_TEN).unwrap().batches.is_empty());
    }
    *second.last_mut().unwrap() ^= 1;
    assert_eq!(check([&first[..], &second].concat().into(), AT_TEN).unwrap().bytes, first);
    assert!(matches!(check(second.into(), AT_TEN), Err(Refusal::Damaged(_))));
}

#[test]
fn only_an_empty_batch_may_overlap_the_copy() {
    assert_eq!(check(records(9, 0, false).into(), AT_TEN).unwrap_err(), Refusal::Overlap(Offset(9)));
    let shortened = check(placed(5, 3, &offset_gap(20)[0]).into(), AT_TEN).unwrap();
    let header = BatchHeader::peek(&shortened.bytes).unwrap();
    assert_eq!((header.base_offset, header.last_offset_delta, header.leader_epoch), (Offset(24), 0, LeaderEpoch(3)));
}

#[test]
fn a_stale_copy_accepts_only_records_that_were_not_cleaned() {
    let stale = Continuation { is_stale: true, ..AT_TEN };
    assert!(check(records(10, 0, false).into(), stale).is_ok());
    for cleaned in [records(11, 0, false), placed(10, 0, &offset_gap(1)[0])] {
        assert_eq!(check(cleaned.into(), stale).unwrap_err(), Refusal::Stale(Offset(10)));
    }
}

#[test]
fn patterns_match_whole_names_and_may_be_lists() {
    let pattern = NamePattern::parse(" orders.* , a{1,2},[x,y],").unwrap();
    assert_eq!(
        ["orders-1", "aa", "x", "my-orders", "aaa"].map(|name| pattern.matches(name)),
        [true, true, true, false, false]
    );
    assert!(["", " , ", "*", "("].iter().all(|text| NamePattern::parse(text).is_err()));
}
