//! Races: a batch arrives after the end of its transaction, possibly before its predecessors; a marker is repeated, or
//! arrives after the next transaction has begun or ended. Tests all orders in which they can reach the log, for clients
//! of both transaction versions.
//!
//! Why it is safe: the coordinator numbers the transactions of a producer id. A partition stores the last one that
//! has ended, rejects its batches, and ends it only once.

use milepost_shard::*;
use milepost_types::{LeaderEpoch, Offset, Producer};

use crate::races::shard_log::{TestShardLog, append, object};

/// The entries that can reach the log. The first transaction of the producer is aborted, the second one committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogEvent {
    /// The first batch. The client ends its transaction after the acknowledgement.
    First,
    /// The batch after `First`. The client has given it up, and it arrives late through another broker.
    Late,
    /// The batch after `Late`, likewise.
    Later,
    Abort,
    /// A batch of the next transaction, which begins when this partition has confirmed the marker.
    Next,
    Commit,
}

/// Abort and Commit are sent twice each.
const EVENTS: [LogEvent; 8] = [
    LogEvent::First,
    LogEvent::Late,
    LogEvent::Later,
    LogEvent::Abort,
    LogEvent::Abort,
    LogEvent::Next,
    LogEvent::Commit,
    LogEvent::Commit,
];

/// Whether `event` can happen after the events in `before`.
fn is_possible(event: LogEvent, before: &[LogEvent]) -> bool {
    match event {
        LogEvent::First | LogEvent::Late | LogEvent::Later => true,
        LogEvent::Abort => before.contains(&LogEvent::First),
        LogEvent::Next => before.contains(&LogEvent::Abort),
        LogEvent::Commit => before.contains(&LogEvent::Next),
    }
}

/// Collects all possible orders.
fn orders(before: &mut Vec<LogEvent>, left: &[LogEvent], found: &mut Vec<Vec<LogEvent>>) {
    if left.is_empty() {
        found.push(before.clone());
    }
    for (i, event) in left.iter().enumerate() {
        if left[..i].contains(event) || !is_possible(*event, before) {
            continue;
        }
        let rest = [&left[..i], &left[i + 1..]].concat();
        before.push(*event);
        orders(before, &rest, found);
        before.pop();
    }
}

/// A batch of one record.
fn batch(epoch: i16, base_sequence: i32, txn_no: u64, bumps_epoch: bool) -> BatchMetadata {
    let transaction = Some(BatchTransaction { number: txn_no, bumps_epoch });
    let sequence = Some(ProducerSequence { producer: Producer { id: 7, epoch }, base_sequence, transaction });
    BatchMetadata { len: 100, offset_count: 1, max_timestamp: 5, sequence }
}

/// Disables one of the uses of the transaction number, to verify that the test detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NumberMutation {
    None,
    /// Markers have no transaction number and end the open one, as in Kafka for clients of version 1.
    Markers,
    /// Late batches have the number of the next transaction.
    Batches,
}

/// With `bumps_epoch` the coordinator writes the markers with the next producer epoch (version 2). With version 1 the
/// client requests a new epoch after an abort.
fn apply_events(order: &[LogEvent], bumps_epoch: bool, mutation: NumberMutation) -> TestShardLog {
    let mut log = TestShardLog::new();
    // The object sequences of the three brokers that send the batches.
    let mut sequences = [0; 3];
    let late = if mutation == NumberMutation::Batches { 2 } else { 1 };
    for event in order {
        let mut send = |broker: usize, batch: BatchMetadata| {
            sequences[broker] += 1;
            let sequence = sequences[broker];
            drop(log.append(&append(object(broker as i32, 1, sequence), sequence - 1, vec![batch])));
        };
        let marker = |epoch, txn_no, commit| {
            let producer = Producer { id: 7, epoch };
            let txn_no = if mutation == NumberMutation::Markers { ANY_TRANSACTION } else { txn_no };
            let targets = vec![TxnMarkerTarget { slot: Slot(0), has_groups: false }];
            let coordinator_epoch = 1;
            ShardEntry::WriteTxnMarkers(WriteTxnMarkers {
                append_time: 9,
                producer,
                txn_no,
                commit,
                coordinator_epoch: LeaderEpoch(coordinator_epoch),
                targets,
            })
        };
        match event {
            LogEvent::First => send(0, batch(0, 0, 1, bumps_epoch)),
            LogEvent::Late => send(1, batch(0, 1, late, bumps_epoch)),
            LogEvent::Later => send(2, batch(0, 2, late, bumps_epoch)),
            LogEvent::Next => send(0, batch(1, 0, 2, bumps_epoch)),
            LogEvent::Abort => drop(log.commit(&marker(i16::from(bumps_epoch), 1, false))),
            LogEvent::Commit => drop(log.commit(&marker(1 + i16::from(bumps_epoch), 2, true))),
        }
    }
    log
}

/// Checks that the records before the first marker are aborted, and that the second transaction has exactly one record.
fn check_log(log: &TestShardLog) -> Result<(), &'static str> {
    let partition = log.partition();
    let check = |is_true: bool, error| if is_true { Ok(()) } else { Err(error) };
    check(partition.last_stable_offset() == partition.high_watermark, "a transaction is still open")?;
    check(partition.producers().all(|(_, producer)| producer.held_batches.is_empty()), "a batch is still held")?;
    let ends = partition.pointers.iter().filter_map(|p| Some((p.base_offset.0, p.control?.commit)));
    let ends: Vec<(i64, bool)> = ends.collect();
    let &[(abort, false), (commit, true)] = &ends[..] else { return Err("unexpected markers") };
    check(commit - abort == 2, "the second transaction does not have exactly one record")?;
    let aborted = partition.transactions.aborted_between(Offset(0), Offset(i64::MAX));
    check(
        aborted.len() == 1 && (aborted[0].first_offset, aborted[0].last_offset) == (Offset(0), Offset(abort)),
        "not exactly the first transaction was aborted",
    )
}

fn all_orders() -> Vec<Vec<LogEvent>> {
    let mut all = Vec::new();
    orders(&mut Vec::new(), &EVENTS, &mut all);
    assert_eq!(all.len(), 224);
    all
}

#[test]
fn late_batches_and_repeated_markers_never_affect_the_next_transaction() {
    for order in all_orders() {
        for bumps_epoch in [false, true] {
            assert_eq!(
                check_log(&apply_events(&order, bumps_epoch, NumberMutation::None)),
                Ok(()),
                "bumps_epoch {bumps_epoch}: {order:?}"
            );
        }
    }
}

#[test]
fn the_test_detects_missing_transaction_numbers() {
    for mutation in [NumberMutation::Markers, NumberMutation::Batches] {
        let detected =
            all_orders().iter().filter(|order| check_log(&apply_events(order, false, mutation)).is_err()).count();
        assert!(detected > 0, "{mutation:?} is not detected");
    }
}

/// Without the number a late batch would open a transaction that never ends (KIP-890).
#[test]
fn a_late_batch_opens_no_transaction() {
    let log =
        apply_events(&[LogEvent::First, LogEvent::Abort, LogEvent::Late, LogEvent::Abort], false, NumberMutation::None);
    assert_eq!((log.partition().last_stable_offset(), log.partition().high_watermark), (Offset(2), Offset(2)));
}
