//! Compares [`PointerLog`] with a plain list of pointers.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::{TxnEndMarker, put_pointers, read_pointers};
use milepost_types::varint::VarintReader;
use milepost_types::{BrokerEpoch, BrokerId, LeaderEpoch, ObjectKind, StorageClass};

#[derive(Debug, Clone)]
enum Change {
    Push(Vec<BatchPointer>),
    /// Removes pointers below this share of the log, up to the first one of this broker.
    DropBelow(f64, i32),
    /// Replaces pointers between two shares of the log.
    Replace(f64, f64),
}

fn object() -> impl Strategy<Value = ObjectId> {
    (-2i32..3, 1u64..3, any::<u64>(), 0u16..3, any::<bool>()).prop_map(|(broker, epoch, sequence, attempt, zonal)| {
        ObjectId {
            broker: BrokerId(broker),
            epoch: BrokerEpoch(epoch),
            sequence,
            attempt,
            class: if zonal { StorageClass::Zonal } else { StorageClass::Regional },
            kind: ObjectKind::WriteAhead,
        }
    })
}

/// A pointer at offset 0. `placed` moves it to the end of a log.
fn pointer() -> impl Strategy<Value = BatchPointer> {
    let marker = (any::<i64>(), any::<i16>(), any::<bool>(), any::<i32>());
    let marker = marker.prop_map(|(producer_id, producer_epoch, commit, coordinator_epoch)| TxnEndMarker {
        producer_id,
        producer_epoch,
        commit,
        coordinator_epoch: LeaderEpoch(coordinator_epoch),
    });
    let numbers = (0i64..5, 0i32..3, 0u64..1 << 40, 1u64..1 << 20, any::<i64>(), proptest::option::of(any::<i64>()));
    (numbers, object(), proptest::option::weighted(0.1, marker)).prop_map(
        |((last, epoch, start, len, max_timestamp, append_time), object, control)| BatchPointer {
            base_offset: Offset(0),
            last_offset: Offset(last),
            leader_epoch: LeaderEpoch(epoch),
            object: if control.is_some() { ObjectId::default() } else { object },
            start: if control.is_some() { 0 } else { start },
            len: if control.is_some() { 78 } else { len },
            max_timestamp,
            append_time,
            control,
            level: 0,
        },
    )
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        3 => vec(pointer(), 0..150).prop_map(Change::Push),
        1 => (0.0..1.0, -3i32..4).prop_map(|(below, broker)| Change::DropBelow(below, broker)),
        2 => (0.0..1.0, 0.0..1.0).prop_map(|(a, b): (f64, f64)| Change::Replace(a.min(b), a.max(b))),
    ]
}

fn placed(pointer: BatchPointer, at: Offset) -> BatchPointer {
    BatchPointer { base_offset: at, last_offset: at + pointer.last_offset.0, ..pointer }
}

/// The extent that replaces these pointers, as `replace` must store it.
fn extent(pointers: &[BatchPointer], number: u64) -> BatchPointer {
    BatchPointer {
        base_offset: pointers[0].base_offset,
        last_offset: pointers.last().unwrap().last_offset,
        leader_epoch: pointers.last().unwrap().leader_epoch,
        object: ObjectId { sequence: number, kind: ObjectKind::Compacted, ..ObjectId::default() },
        start: number,
        len: 1 + number,
        max_timestamp: pointers.iter().map(|p| p.max_timestamp).max().unwrap(),
        append_time: None,
        control: None,
        level: 1,
    }
}

fn check(log: &PointerLog, expected: &[BatchPointer]) {
    assert_eq!(log.iter().collect::<Vec<_>>(), expected);
    assert!(log.newest_first().eq(expected.iter().rev().copied()));
    assert_eq!((log.len(), log.last()), (expected.len(), expected.last()));
    assert_eq!(log.stored_bytes(), expected.iter().map(BatchPointer::stored_bytes).sum::<u64>());
    for pointer in expected.iter().step_by(expected.len() / 3 + 1) {
        let from = |offset: Offset| expected.iter().copied().filter(move |p| p.last_offset >= offset);
        for offset in [pointer.base_offset, pointer.last_offset + 1] {
            assert!(log.from_offset(offset).eq(from(offset)));
            let mut best: Option<BatchPointer> = None;
            for next in expected.iter().filter(|p| p.base_offset >= offset) {
                if best.is_none_or(|best| best.max_timestamp < next.max_timestamp) {
                    best = Some(*next);
                }
            }
            assert_eq!(log.find_max_timestamp(offset), best);
        }
        let target = pointer.max_timestamp;
        assert!(log.from_timestamp(target).eq(expected.iter().copied().filter(|p| p.max_timestamp >= target)));
    }
    let encoded = rmp_serde::to_vec(log).unwrap();
    assert_eq!(&rmp_serde::from_slice::<PointerLog>(&encoded).unwrap(), log);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn behaves_like_a_list(changes in vec(change(), 1..20)) {
        let mut log = PointerLog::default();
        let mut expected: Vec<BatchPointer> = Vec::new();
        let mut end = Offset(0);
        for (number, change) in (0..).zip(changes) {
            let copy = log.clone();
            let before = expected.clone();
            let at = |share: f64| (expected.len() as f64 * share) as usize;
            match change {
                Change::Push(pointers) => for pointer in pointers {
                    let pointer = placed(pointer, end);
                    end = pointer.last_offset + 1;
                    log.push(pointer);
                    expected.push(pointer);
                },
                Change::DropBelow(share, broker) => {
                    let Some(start) = expected.get(at(share)).map(|p| p.last_offset) else { continue };
                    let is_removable = |p: &BatchPointer| p.object.broker.0 != broker;
                    let dropped = expected.iter().take_while(|p| p.last_offset < start && is_removable(p)).count();
                    log.drop_below(start, is_removable);
                    expected.drain(..dropped);
                }
                Change::Replace(first, last) => {
                    let range = at(first)..(at(last) + 1).min(expected.len());
                    if range.is_empty() { continue }
                    let extent = extent(&expected[range.clone()], number);
                    let shifted = BatchPointer { last_offset: extent.last_offset + 1, ..extent };
                    let is_boundary = expected.iter().any(|p| p.last_offset == shifted.last_offset);
                    prop_assert!(is_boundary || !log.clone().replace(shifted, |_| true));
                    let rejected = expected[range.start];
                    prop_assert!(!log.replace(extent, |replaced| !replaced.contains(&rejected)));
                    prop_assert!(log.replace(extent, |_| true));
                    expected.splice(range, [extent]);
                }
            }
            check(&log, &expected);
            check(&copy, &before);
        }
    }

    #[test]
    fn an_extent_that_ends_before_it_begins_is_rejected(pointer in pointer()) {
        let mut log = PointerLog::default();
        let second = placed(pointer, pointer.last_offset + 1);
        log.push(pointer);
        log.push(second);
        let inverted = BatchPointer { last_offset: pointer.last_offset, ..second };
        prop_assert!(!log.replace(inverted, |_| true));
    }

    #[test]
    fn pointers_between_brokers_keep_their_values(pointers in vec((pointer(), any::<i64>()), 0..20)) {
        let place = |(pointer, at): (BatchPointer, i64)| placed(pointer, Offset(at >> 1));
        let pointers: Vec<BatchPointer> = pointers.into_iter().map(place).collect();
        let mut encoded = Vec::new();
        put_pointers(&mut encoded, pointers.iter());
        let mut reader = VarintReader::new(&encoded);
        prop_assert_eq!(read_pointers(&mut reader).unwrap(), pointers);
        prop_assert!(reader.finish().is_ok());
    }

    /// Damaged bytes are an error or another valid log, which can be read and changed.
    #[test]
    fn damaged_bytes_never_cause_a_panic(pointers in vec(pointer(), 1..200), position: prop::sample::Index, byte: u8) {
        let mut log = PointerLog::default();
        let mut end = Offset(0);
        for pointer in pointers {
            let pointer = placed(pointer, end);
            end = pointer.last_offset + 1;
            log.push(pointer);
        }
        let mut encoded = rmp_serde::to_vec(&log).unwrap();
        let position = position.index(encoded.len());
        encoded[position] = byte;
        if let Ok(mut log) = rmp_serde::from_slice::<PointerLog>(&encoded) {
            let last = *log.last().unwrap();
            log.drop_below(last.base_offset, |_| true);
            log.push(BatchPointer { base_offset: last.last_offset + 1, ..last });
            let _ = (log.stored_bytes(), log.iter().count(), log.find_max_timestamp(last.base_offset));
        }
    }
}

#[test]
fn a_newest_pointer_that_no_page_can_hold_is_rejected() {
    let write_ahead = BatchPointer {
        base_offset: Offset(0),
        last_offset: Offset(0),
        leader_epoch: LeaderEpoch(0),
        object: ObjectId::default(),
        start: 0,
        len: 100,
        max_timestamp: 0,
        append_time: None,
        control: None,
        level: 0,
    };
    let is_restored = |pointer| {
        let log = PointerLog { newest: Some(pointer), ..PointerLog::default() };
        rmp_serde::from_slice::<PointerLog>(&rmp_serde::to_vec(&log).unwrap()).is_ok()
    };
    assert!(is_restored(write_ahead));
    assert!(!is_restored(BatchPointer { level: 1, ..write_ahead }));
}
