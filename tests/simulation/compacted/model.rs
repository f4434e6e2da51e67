//! All records that were sent to the compacted topic, and the rules for what a consumer receives. A1, A2, A3 and A14
//! are those of the history checker.
//!
//! | rule | statement |
//! |---|---|
//! | K1 | a committed record is missing only if its key has a later one, or if it is an expired tombstone |
//! | K2 | when cleaning has ended, no record remains whose key has a later one, even if that tombstone has expired |

use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyedRecord {
    pub partition: i32,
    pub key: String,
    /// `None` in a tombstone.
    pub value: Option<String>,
    pub timestamp: i64,
}

/// Identifies a record. It is sent in a header, because tombstones have no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId(pub usize);

/// A batch outside of transactions counts as a transaction of its own.
#[derive(Debug, Clone, Copy)]
pub struct TransactionId(usize);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Open or aborted: no commit was requested.
    Uncommitted,
    /// A commit was requested. It was not confirmed, and no consumer has received a record.
    Unknown,
    Committed,
}

#[derive(Debug)]
struct SentRecord {
    record: KeyedRecord,
    transaction: TransactionId,
    offset: Option<i64>,
}

/// What a consumer has received from the beginning of a partition up to `end`.
pub struct Scan {
    pub partition: i32,
    pub end: i64,
    pub received: BTreeSet<RecordId>,
}

#[derive(Default)]
pub struct Model {
    records: Vec<SentRecord>,
    outcomes: Vec<Outcome>,
    /// Committed records that a scan did not contain: those with a later record, and expired tombstones.
    replaced: BTreeSet<RecordId>,
    expired: BTreeSet<RecordId>,
}

impl Model {
    pub fn begin(&mut self) -> TransactionId {
        self.outcomes.push(Outcome::Uncommitted);
        TransactionId(self.outcomes.len() - 1)
    }

    pub fn set_outcome(&mut self, transaction: TransactionId, outcome: Outcome) {
        self.outcomes[transaction.0] = outcome;
    }

    pub fn add(&mut self, transaction: TransactionId, record: KeyedRecord) -> RecordId {
        self.records.push(SentRecord { record, transaction, offset: None });
        RecordId(self.records.len() - 1)
    }

    /// Records the offset that a producer or a consumer has received.
    pub fn set_offset(&mut self, id: RecordId, offset: i64) -> Result<(), String> {
        let sent = &self.records[id.0];
        match sent.offset {
            Some(known) if known == offset => return Ok(()),
            Some(_) => return Err(format!("A2: {sent:?} is also at offset {offset}")),
            None => {}
        }
        if let Some((_, other)) = self.sent_to(sent.record.partition).find(|(_, other)| other.offset == Some(offset)) {
            return Err(format!("A1: {sent:?} has the offset of {other:?}"));
        }
        self.records[id.0].offset = Some(offset);
        Ok(())
    }

    /// Checks a record that a consumer has received. From now on, its whole transaction counts as committed.
    pub fn receive(&mut self, id: RecordId, offset: i64, record: &KeyedRecord) -> Result<(), String> {
        let sent = self.records.get(id.0).filter(|sent| sent.record == *record);
        let sent = sent.ok_or_else(|| format!("A14: {record:?} at offset {offset} was not sent"))?;
        if self.outcome(sent) == Outcome::Uncommitted {
            return Err(format!("A3: {record:?} at offset {offset} was read, but not committed"));
        }
        self.set_outcome(sent.transaction, Outcome::Committed);
        self.set_offset(id, offset)
    }

    /// One more than the highest known offset.
    pub fn end_offset(&self, partition: i32) -> i64 {
        self.sent_to(partition).filter_map(|(_, sent)| sent.offset).max().map_or(0, |last| last + 1)
    }

    /// K1. Tombstones with a timestamp up to `expired_until` may be missing.
    pub fn check_complete(&mut self, scan: &Scan, expired_until: i64) -> Result<(), String> {
        let committed = self.sent_to(scan.partition).filter(|(_, sent)| self.is_committed_below(sent, scan.end));
        let is_missing = |id: &RecordId| !scan.received.contains(id) && !self.replaced.contains(id);
        let missing: Vec<RecordId> = committed.map(|(id, _)| id).filter(is_missing).collect();
        for id in missing {
            let sent = &self.records[id.0];
            if self.later_records(sent).any(|later| self.is_committed_below(later, i64::MAX)) {
                self.replaced.insert(id);
            } else if sent.record.value.is_none() && sent.record.timestamp <= expired_until {
                self.expired.insert(id);
            } else if self.later_records(sent).all(|later| self.outcome(later) == Outcome::Uncommitted) {
                return Err(format!("K1: {sent:?} is lost"));
            }
        }
        Ok(())
    }

    /// K2, for a scan up to the high watermark. The last offset is never cleaned.
    pub fn check_clean(&self, scan: &Scan) -> Result<(), String> {
        for sent in scan.received.iter().map(|id| &self.records[id.0]) {
            if let Some(later) = self.later_records(sent).find(|later| self.is_committed_below(later, scan.end - 1)) {
                return Err(format!("K2: {sent:?} remains in spite of {later:?}"));
            }
        }
        Ok(())
    }

    pub fn counts(&self) -> [(&'static str, u64); 4] {
        let stored = || self.records.iter().filter(|sent| sent.offset.is_some());
        let count = |outcome| stored().filter(|sent| self.outcome(sent) == outcome).count() as u64;
        [
            ("keyed records committed", count(Outcome::Committed)),
            ("keyed records aborted", count(Outcome::Uncommitted)),
            ("keyed records removed by cleaning", self.replaced.len() as u64),
            ("tombstones expired", self.expired.len() as u64),
        ]
    }

    fn outcome(&self, sent: &SentRecord) -> Outcome {
        self.outcomes[sent.transaction.0]
    }

    fn is_committed_below(&self, sent: &SentRecord, end: i64) -> bool {
        self.outcome(sent) == Outcome::Committed && sent.offset.is_some_and(|offset| offset < end)
    }

    fn sent_to(&self, partition: i32) -> impl Iterator<Item = (RecordId, &SentRecord)> {
        (0..).map(RecordId).zip(&self.records).filter(move |(_, sent)| sent.record.partition == partition)
    }

    /// The records with the same key whose offset is higher or unknown.
    fn later_records(&self, sent: &SentRecord) -> impl Iterator<Item = &SentRecord> {
        let others = self.sent_to(sent.record.partition).map(|(_, other)| other);
        others.filter(|other| {
            (other.offset.is_none() || other.offset > sent.offset) && other.record.key == sent.record.key
        })
    }
}
