//! Small histories of one key with a restore that leaves a gap at offsets 2 to 9. Copies are in a second key.

use super::{RESTORE_RULES, RULES, check_with_restores};
use crate::event::{End, Event, EventKind, Isolation, Key, Outcome, Process, Role, Run, SendStatus, Value, value};
use crate::restore::Restore;

const WRITER: Process = 1;
const WORKER: Process = 2;
const READER: Process = 3;
const NEW_WORKER: Process = 4;
const NONE: [&str; 0] = [];

#[derive(Default)]
struct History {
    events: Vec<Event>,
    restores: Vec<Restore>,
    /// The committed records of the second key.
    copies: Vec<(Key, Run)>,
}

fn plain(sequence: u64) -> Value {
    value(WRITER, sequence)
}

fn transactional(sequence: u64) -> Value {
    value(WORKER, sequence)
}

fn runs(records: &[(i64, Value)]) -> Vec<(Key, Run)> {
    records.iter().map(|&(offset, value)| (0, Run { offset, value, count: 1 })).collect()
}

/// The first plain values at these offsets.
fn at(offsets: &[i64]) -> Vec<(i64, Value)> {
    offsets.iter().copied().zip((0..).map(plain)).collect()
}

impl History {
    /// `count` plain values are acknowledged, from offset 0 on.
    fn with_records(count: u64) -> History {
        let mut history = History::default();
        history.add(WRITER, EventKind::Open { role: Role::Writer, zone: "a".into(), isolation: Isolation::Committed });
        (0..count).for_each(|n| history.send(plain(n), None, SendStatus::At(n as i64)));
        history
    }

    fn add(&mut self, process: Process, kind: EventKind) -> u64 {
        let op = self.events.len() as u64;
        self.events.push(Event { process, op, t: 2 * op, kind });
        op
    }

    fn send(&mut self, value: Value, txn: Option<u64>, status: SendStatus) {
        self.add(WRITER, EventKind::Send { key: 0, value, count: 1, txn, copy_of: None });
        self.add(WRITER, EventKind::Sent { key: 0, outcomes: vec![Outcome { value, count: 1, status, error: None }] });
    }

    fn begin(&mut self, offsets: &[i64]) -> u64 {
        let txn = self.add(WORKER, EventKind::Begin { id: "id".into() });
        (0..).zip(offsets).for_each(|(n, offset)| self.send(transactional(n), Some(txn), SendStatus::At(*offset)));
        txn
    }

    fn commit(&mut self, txn: u64, end: End) {
        for kind in [EventKind::Committing, EventKind::Ended { end, attempts: 1, error: None }] {
            let position = self.add(self.events[txn as usize].process, kind);
            self.events[position as usize].op = txn;
        }
    }

    fn copy(&mut self, process: Process, inputs: &[u64]) {
        let txn = self.add(process, EventKind::Begin { id: "id".into() });
        for (n, input) in (0..).zip(inputs) {
            let (value, copy_of) = (value(process, n), Some((0, plain(*input))));
            self.add(process, EventKind::Send { key: 1, value, count: 1, txn: Some(txn), copy_of });
            self.copies.push((1, Run { offset: self.copies.len() as i64, value, count: 1 }));
        }
        self.commit(txn, End::Committed);
    }

    fn read(&mut self, records: &[(i64, Value)]) {
        self.add(READER, EventKind::Polled { runs: runs(records), bad: vec![], errors: vec![] });
    }

    fn restore(&mut self) -> &mut Restore {
        let t = 2 * self.events.len() as u64 - 1;
        self.restores.push(Restore { t, gaps: [(0, 2..10)].into(), ..Restore::default() });
        self.restores.last_mut().unwrap()
    }

    /// Scans a log with these records, and returns the violated rules.
    fn finish(mut self, records: &[(i64, Value)]) -> Vec<&'static str> {
        let latest = records.last().map_or(0, |(offset, _)| offset + 1).max(10);
        for (process, isolation) in [(8, Isolation::Committed), (9, Isolation::Uncommitted)] {
            self.add(process, EventKind::Open { role: Role::Scan, zone: "a".into(), isolation });
            self.add(process, EventKind::Listed { key: 0, earliest: 0, latest });
            let runs = [runs(records), self.copies.clone()].concat();
            self.add(process, EventKind::Polled { runs, bad: vec![], errors: vec![] });
        }
        let report = check_with_restores(&self.events, &self.restores);
        RULES.into_iter().chain(RESTORE_RULES).filter(|rule| report.of(rule).0 > 0).collect()
    }
}

/// Four values were acknowledged and read. Two of them are the tail.
fn restored() -> History {
    let mut history = History::with_records(4);
    history.read(&at(&[0, 1, 2, 3]));
    history.restore();
    history
}

#[test]
fn the_tail_may_move_only_in_a_restore() {
    assert_eq!(restored().finish(&at(&[0, 1, 10, 11])), NONE);
    assert_eq!(History::with_records(4).finish(&at(&[0, 1, 10, 11])), ["A2", "A8", "D5"]);
}

#[test]
fn a_lost_record_is_found_although_it_was_read_before_the_restore() {
    assert!(restored().finish(&at(&[0, 1, 10])).contains(&"R1"));
    assert!(restored().finish(&at(&[0, 1, 10, 11])[1..]).contains(&"R1"));
}

#[test]
fn a_reused_offset_is_found() {
    let mut history = restored();
    history.send(value(7, 0), None, SendStatus::At(3));
    assert_eq!(history.finish(&[at(&[0, 1, 10, 11]), vec![(12, value(7, 0))]].concat()), ["A1"]);
}

#[test]
fn a_gap_has_no_records_and_is_the_only_hole() {
    assert!(restored().finish(&at(&[0, 1, 2, 3])).contains(&"R2"));
    assert_eq!(restored().finish(&at(&[0, 1, 11, 12])), ["D5"]);
}

#[test]
fn an_archived_record_must_not_move() {
    assert!(restored().finish(&at(&[0, 10, 11, 12])).contains(&"A2"));
    let mut history = restored();
    history.read(&at(&[0, 1, 10, 11])[2..]);
    history.restore().gaps = [(0, 10..20)].into();
    assert_eq!(history.finish(&at(&[0, 1, 20, 21])), ["R2"]);
}

#[test]
fn the_tail_is_appended_once_and_in_order() {
    assert_eq!(restored().finish(&[at(&[0, 1, 10, 11]), vec![(12, plain(3))]].concat()), ["A2"]);
    assert_eq!(restored().finish(&[at(&[0, 1]), vec![(10, plain(3)), (11, plain(2))]].concat()), ["A9"]);
}

#[test]
fn a_reader_may_only_skip_the_rest_of_a_gap() {
    for (next, due) in [((10, plain(2)), &NONE[..]), ((11, plain(3)), &["A6"]), ((4, plain(4)), &["A6"])] {
        let mut history = History::with_records(5);
        history.read(&at(&[0, 1, 2]));
        history.restore();
        history.read(&[next]);
        assert_eq!(history.finish(&at(&[0, 1, 10, 11, 12])), due);
    }
}

#[test]
fn only_a_transaction_without_a_commit_may_lose_its_tail() {
    for (end, due) in [(End::Unknown, &NONE[..]), (End::Committed, &["A5", "R3"])] {
        let mut history = History::with_records(2);
        let txn = history.begin(&[2, 3]);
        history.commit(txn, end);
        history.restore();
        assert_eq!(history.finish(&at(&[0, 1])), due);
    }
}

#[test]
fn a_torn_or_moved_transaction_is_found() {
    let log = [(0, plain(0)), (1, transactional(0)), (10, transactional(1))];
    for (log, due) in [(&log[..2], &["A13", "R3"][..]), (&log, &["R3"])] {
        let mut history = History::with_records(1);
        let txn = history.begin(&[1, 2]);
        history.commit(txn, End::Unknown);
        history.restore();
        assert_eq!(history.finish(log), due);
    }
}

#[test]
fn in_a_strict_topic_only_unacknowledged_records_may_move() {
    for (status, due) in [(SendStatus::Unknown, &NONE[..]), (SendStatus::At(2), &["R4"])] {
        let mut history = History::with_records(2);
        history.send(plain(2), None, status);
        history.read(&at(&[0, 1, 2]));
        history.restore().is_strict = true;
        assert_eq!(history.finish(&at(&[0, 1, 10])), due);
    }
}

#[test]
fn a_refused_record_may_only_appear_through_a_later_restore() {
    for (log, due) in [(at(&[0, 1, 10]), &NONE[..]), (at(&[0, 1]), &["A3"])] {
        let last = log.len() as u64 - 1;
        let mut history = History::with_records(last);
        history.send(plain(last), None, SendStatus::Refused);
        history.restore();
        assert_eq!(history.finish(&log), due);
    }
    let mut history = restored();
    history.send(plain(4), None, SendStatus::Refused);
    assert_eq!(history.finish(&at(&[0, 1, 10, 11, 12])), ["A3"]);
}

#[test]
fn transactional_producers_are_fenced_and_idempotent_ones_continue() {
    let mut history = History::with_records(1);
    let txn = history.begin(&[1]);
    history.restore();
    history.commit(txn, End::Committed);
    assert_eq!(history.finish(&[(0, plain(0)), (1, transactional(0))]), ["R5"]);

    let mut history = restored();
    history.add(WRITER, EventKind::Closed { error: Some("out of order".into()) });
    assert_eq!(history.finish(&at(&[0, 1, 10, 11])), ["R5"]);
}

#[test]
fn only_the_tail_of_an_unavailable_shard_may_be_processed_once_more() {
    let twice = &["A15"][..];
    for (had_unavailable_shard, again, due) in
        [(true, &[2][..], &NONE[..]), (false, &[2], twice), (true, &[1, 2], twice), (true, &[2, 2], twice)]
    {
        let mut history = History::with_records(3);
        history.read(&at(&[0, 1, 2]));
        history.copy(WORKER, &[0, 1, 2]);
        history.restore().had_unavailable_shard = had_unavailable_shard;
        history.copy(NEW_WORKER, again);
        assert_eq!(history.finish(&at(&[0, 1, 10])), due);
    }
}
