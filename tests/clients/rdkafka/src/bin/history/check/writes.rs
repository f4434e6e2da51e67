//! The results of writes in the log: A1, A2, A3 (refused sends), A4, A5, A14.

use crate::check::overlay::{Axis, Piece, intersect, overlay, subtract};
use crate::check::table::{Acked, KeyTable};
use crate::check::transactions::{TransactionResult, Transactions, of};
use crate::check::{Report, order, restores};
use crate::event::{BadKind, Key, Run, writer_of};
use crate::restore::Restore;

/// The offsets that are known to hold a record, for each kind of reader.
pub struct Orders {
    pub committed: Vec<Piece>,
    pub uncommitted: Vec<Piece>,
}

/// Checks one key.
pub fn check(
    key: Key,
    table: &KeyTable,
    transactions: &Transactions,
    restores: &[Restore],
    report: &mut Report,
) -> Orders {
    let shown = acked_to_committed(table, transactions);
    let both = || table.committed.read.iter().chain(&table.uncommitted.read).copied();
    let all = known_runs(table);
    let (uncommitted, inconsistent) = overlay(&all, Axis::Offset);
    for found in inconsistent {
        let name = |value: i64| name(value as u64);
        report
            .violation("A1", key, || format!("offset {} held {} and {}", found.at, name(found.one), name(found.other)));
    }
    for log in table.gaps.logs(&all) {
        let (by_value, doubled) = overlay(&log, Axis::Value);
        for found in doubled {
            report.violation("A2", key, || {
                format!("{} is at offsets {} and {}", name(found.at as u64), found.one, found.other)
            });
        }
        order::check(key, &by_value, &table.marks, report);
    }

    // Holds the first offset of each value, so that a duplicated value does not count as lost.
    let (read, _) = overlay(&table.committed.read, Axis::Value);
    lost(key, &shown, &read, &[], "", report);
    if !table.uncommitted.scans.is_empty() {
        let (read, _) = overlay(&table.uncommitted.read, Axis::Value);
        lost(key, &table.acked, &read, &restores::dropped(table), " among all records", report);
    }
    let (read_by_any, _) = overlay(&both().collect::<Vec<Run>>(), Axis::Value);
    let refused = subtract(&values(&table.refused), &restores::revived(key, table, restores));
    for piece in intersect(&refused, &read_by_any) {
        report.violation("A3", key, || format!("{} was refused and read", span(&piece)));
    }
    for piece in subtract(&read_by_any, &values(&table.sent)) {
        report.violation("A14", key, || format!("{} was read and never sent", span(&piece)));
    }
    for bad in table.bad.iter().filter(|bad| bad.kind == BadKind::Record) {
        report.violation("A14", key, || format!("offset {}: {}", bad.offset, bad.reason));
    }
    let placed = shown.iter().filter_map(placed);
    let (committed, _) = overlay(&table.committed.read.iter().copied().chain(placed).collect::<Vec<_>>(), Axis::Offset);
    Orders { committed, uncommitted }
}

/// The acknowledged values that readers with read_committed must get.
fn acked_to_committed(table: &KeyTable, transactions: &Transactions) -> Vec<Acked> {
    // Values acknowledged together belong to one send, and so to at most one transaction.
    let is_shown = |acked: &&Acked| {
        of(&table.marks, acked.value, acked.count)
            .next()
            .is_none_or(|mark| transactions.txn_result(mark.txn) == TransactionResult::Committed)
    };
    table.acked.iter().filter(is_shown).copied().collect()
}

pub fn acked_runs(table: &KeyTable) -> Vec<Run> {
    table.acked.iter().filter_map(placed).collect()
}

/// All values with an offset that a reader or a writer got.
pub fn known_runs(table: &KeyTable) -> Vec<Run> {
    table.committed.read.iter().chain(&table.uncommitted.read).copied().chain(acked_runs(table)).collect()
}

fn placed(acked: &Acked) -> Option<Run> {
    Some(Run { offset: acked.offset?, value: acked.value, count: acked.count })
}

fn lost(key: Key, acked: &[Acked], read: &[Piece], dropped: &[Piece], among: &str, report: &mut Report) {
    let highest_read = read.iter().map(|piece| piece.end - 1 + piece.shift).max().unwrap_or(-1);
    let mut placed = Vec::new();
    let mut somewhere = Vec::new();
    for acked in acked {
        let run = Run { offset: acked.offset.unwrap_or(0), value: acked.value, count: acked.count };
        if acked.offset.is_some() { placed.push(run) } else { somewhere.push(run) }
    }
    for piece in subtract(&subtract(&overlay(&placed, Axis::Value).0, dropped), read) {
        let (first, last) = (piece.at + piece.shift, piece.end - 1 + piece.shift);
        let (rule, when) =
            if first <= highest_read { ("A4", "though later ones were") } else { ("A5", "nor any later one") };
        report.violation(rule, key, || {
            format!("{} acknowledged at offsets {first} to {last} was never read{among}, {when}", span(&piece))
        });
    }
    for piece in subtract(&values(&somewhere), read) {
        report
            .violation("A5", key, || format!("{} acknowledged without an offset was never read{among}", span(&piece)));
    }
}

pub fn values(runs: &[Run]) -> Vec<Piece> {
    let flat: Vec<Run> = runs.iter().map(|run| Run { offset: run.value as i64, ..*run }).collect();
    overlay(&flat, Axis::Value).0
}

pub fn name(value: u64) -> String {
    format!("value {value} of process {}", writer_of(value))
}

pub fn span(piece: &Piece) -> String {
    format!("{} ({} of them)", name(piece.at as u64), piece.len())
}
