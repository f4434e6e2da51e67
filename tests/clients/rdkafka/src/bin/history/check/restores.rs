//! The rules that only apply to a history with restores: R1 to R5.

use std::collections::HashMap;

use crate::check::Report;
use crate::check::gaps::Gaps;
use crate::check::overlay::{Axis, Piece, intersect, overlay, subtract};
use crate::check::table::{KeyTable, Tables};
use crate::check::transactions::{self, Transactions};
use crate::check::writes::{acked_runs, known_runs, name, span, values};
use crate::event::{Event, EventKind, Key, Role, Run};
use crate::restore::Restore;

pub fn check(events: &[Event], tables: &Tables, restores: &[Restore], report: &mut Report) {
    for (key, table) in &tables.keys {
        check_scans(*key, table, report);
        check_tail(*key, table, &tables.transactions, report);
        let strict = Gaps::of(*key, restores.iter().filter(|restore| restore.is_strict));
        for piece in values(&strict.inside(&acked_runs(table))) {
            report.violation("R4", *key, || format!("{} was acknowledged at an offset in a gap", span(&piece)));
        }
        report.moved += plain(table, &table.gaps.inside(&known_runs(table))).iter().map(Piece::len).sum::<u64>();
    }
    check_producers(events, &tables.transactions, restores, report);
}

/// The values of transactions that a restore has removed with the tail.
pub fn dropped(table: &KeyTable) -> Vec<Piece> {
    intersect(&values(&table.gaps.inside(&known_runs(table))), &transactions::values(&table.marks, |_| true))
}

/// The values that may be in the log although they were refused: those that only the next restore has appended.
pub fn revived(key: Key, table: &KeyTable, restores: &[Restore]) -> Vec<Piece> {
    let (known, mut revived) = (known_runs(table), Vec::new());
    for (t, run) in table.refused_at.iter().zip(&table.refused) {
        let next = restores.iter().find(|restore| restore.t > *t);
        let Some(gap) = next.and_then(|restore| restore.gaps.get(&key)) else { continue };
        let old: Vec<Run> = known.iter().filter(|run| run.offset < gap.end).copied().collect();
        revived.extend(subtract(&plain(table, &[*run]), &values(&old)));
    }
    revived.sort_unstable_by_key(|piece| piece.at);
    revived
}

/// The values that may have two copies: the tail of a shard that was unavailable while transactions committed.
pub fn processed_again(key: Key, table: &KeyTable, restores: &[Restore]) -> Vec<Piece> {
    let gaps = Gaps::of(key, restores.iter().filter(|restore| restore.had_unavailable_shard));
    values(&gaps.inside(&table.committed.read))
}

fn plain(table: &KeyTable, runs: &[Run]) -> Vec<Piece> {
    subtract(&values(runs), &transactions::values(&table.marks, |_| true))
}

/// A4 and A5 accept any read of a value, but a read before a restore does not prove that the value still exists.
fn check_scans(key: Key, table: &KeyTable, report: &mut Report) {
    let all = subtract(&values(&known_runs(table)), &dropped(table));
    for (view, due) in [(&table.committed, values(&table.committed.read)), (&table.uncommitted, all)] {
        if view.scans.is_empty() && !due.is_empty() {
            report.violation("R1", key, || "a scan is missing".to_owned());
        }
        for (process, runs) in &view.scans {
            for piece in subtract(&due, &values(runs)) {
                report.violation("R1", key, || format!("{} is not in the scan of process {process}", span(&piece)));
            }
            for run in table.gaps.inside(runs) {
                report.violation("R2", key, || format!("a scan found a record in a gap, at offset {}", run.offset));
            }
        }
    }
}

fn check_tail(key: Key, table: &KeyTable, transactions: &Transactions, report: &mut Report) {
    let (known, dropped) = (known_runs(table), dropped(table));
    // A restore archives the tail that it appends.
    for found in overlay(&table.gaps.inside(&known), Axis::Value).1 {
        report.violation("R2", key, || {
            format!("{} was in gaps at offsets {} and {}", name(found.at as u64), found.one, found.other)
        });
    }
    let committed = transactions::values(&table.marks, |txn| transactions.0[&txn].is_real());
    for piece in intersect(&dropped, &committed) {
        report.violation("R3", key, || format!("{} was in a gap, and its transaction is committed", span(&piece)));
    }
    for piece in intersect(&dropped, &values(&table.gaps.outside(&known))) {
        report.violation("R3", key, || format!("{} of a transaction has moved", span(&piece)));
    }
}

fn check_producers(events: &[Event], transactions: &Transactions, restores: &[Restore], report: &mut Report) {
    let (mut roles, mut first_begin) = (HashMap::new(), HashMap::new());
    for Event { process, op, t, kind } in events {
        match kind {
            EventKind::Open { role, .. } => drop(roles.insert(process, *role)),
            EventKind::Closed { error: Some(error) } if roles.get(process) == Some(&Role::Writer) => {
                report.violation_anywhere("R5", || format!("the idempotent producer {process} failed: {error}"));
            }
            EventKind::Begin { .. } => drop(first_begin.entry(process).or_insert(*t)),
            // A client commits a transaction without records by itself.
            EventKind::Committing if transactions.0[op].is_real() && !transactions.0[op].sent.is_empty() => {
                let life = *first_begin.get(process).unwrap_or(t)..*t;
                if restores.iter().any(|restore| life.contains(&restore.t)) {
                    report.violation_anywhere("R5", || format!("process {process} was not fenced: transaction {op}"));
                }
            }
            _ => {}
        }
    }
}
