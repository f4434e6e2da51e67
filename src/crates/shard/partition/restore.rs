//! Extends one partition in a restore. See `restore.rs`.

use std::collections::{BTreeMap, BTreeSet};

use milepost_types::{Offset, Producer, increment_sequence, sequence_distance};

use super::{BatchLocation, BatchRole, PartitionState};
use crate::{BatchPointer, OffsetGap, ProducerSequence, ProducerState, ShardRestore, TailBatch, Writer};

/// Offsets for the markers of transactions that have no batch in the partition.
const UNSEEN_MARKERS: i64 = 1024;
/// Raft terms restart, and the first leader has a higher one.
const TERM: u64 = 0;

impl PartitionState {
    /// The most offsets that a cluster with this tail can have assigned after this state.
    pub fn unarchived_offsets(&self, tail: &[TailBatch]) -> i64 {
        let records: i64 = tail.iter().map(|batch| i64::from(batch.metadata.offset_count)).sum();
        let markers = tail.iter().filter(|batch| batch.is_transactional).count() + self.transactions.open().count();
        let had_markers = self.producers().any(|(_, state)| state.ended_transactions.coordinator_epoch.is_some());
        records + markers as i64 + if markers > 0 || had_markers { UNSEEN_MARKERS } else { 0 }
    }

    /// Returns the number of appended records.
    pub(crate) fn restore(&mut self, restore: &ShardRestore<'_>, stamp_fence: u64) -> u64 {
        let is_exact = restore.is_exact && !restore.uncertain.contains(&self.id);
        if let Some(lost) = restore.lost.get(&self.id) {
            self.replace_lost(lost);
        }
        if let Some(gap) = restore.gaps.get(&self.id) {
            self.append_gap(gap);
        }
        self.epoch_base = restore.epoch_base;
        for (id, state) in self.producers.clone() {
            if !state.held_batches.is_empty() {
                // The tail has them.
                self.release_held_batches(id, false, TERM, &mut Vec::new());
            }
            if let Some(open) = state.open_transaction {
                let producer = Producer { id, epoch: state.epoch };
                let marker = restore.marker(producer, open.number, state.ended_transactions.coordinator_epoch);
                self.end_transaction(&marker, TERM, &mut Vec::new()).expect("the marker has the epochs of the state");
            }
        }
        let start = self.high_watermark;
        // The shard has rejected all later batches of clients.
        let tail =
            restore.tails.get(&self.id).filter(|_| self.writer() == Writer::Clients).map_or(&[][..], Vec::as_slice);
        for TailBatch { object, start, metadata, .. } in self.select(tail, is_exact, stamp_fence) {
            let location = BatchLocation { object, batch_index: 0, start, term: TERM, append_time: restore.time };
            match metadata.sequence {
                Some(sequence) => drop(self.append_with_sequence(sequence, &metadata, location)),
                None => drop(self.assign_offsets(&metadata, location, BatchRole::Other)),
            }
        }
        if !is_exact {
            self.producers.clear();
        }
        (self.high_watermark - start) as u64
    }

    fn replace_lost(&mut self, lost: &BTreeMap<Offset, OffsetGap>) {
        for pointer in std::mem::take(&mut self.pointers).iter() {
            let empty = |&OffsetGap { object, range, .. }| BatchPointer {
                object,
                start: range.start,
                len: range.len,
                max_timestamp: -1,
                append_time: None,
                ..pointer
            };
            self.pointers.push(lost.get(&pointer.base_offset).map_or(pointer, empty));
        }
    }

    /// The gap belongs to the last old leader epoch, so that a consumer inside of it detects no truncation (KIP-320).
    fn append_gap(&mut self, gap: &OffsetGap) {
        if self.leader_epochs.is_empty() {
            self.leader_epochs.push((self.epoch_base, self.high_watermark));
        }
        self.pointers.push(BatchPointer {
            base_offset: self.high_watermark,
            last_offset: self.high_watermark + (gap.offsets - 1),
            leader_epoch: self.leader_epochs[self.leader_epochs.len() - 1].0,
            object: gap.object,
            start: gap.range.start,
            len: gap.range.len,
            max_timestamp: -1,
            append_time: None,
            control: None,
            level: 0,
        });
        self.high_watermark += gap.offsets;
    }

    /// The batches to append, in the order of the tail. That of an idempotent producer waits for the earlier sequences.
    ///
    /// A batch without a sequence is left out if this state may have its retry, and newer records of its producer:
    /// - Its stamp is below the fence, so the producer may have moved. Such a batch is acknowledged only when the log archive has it.
    /// - The partition has a later object of its broker, in another stream. The broker had then given the batch up.
    pub(crate) fn select(&self, tail: &[TailBatch], is_exact: bool, stamp_fence: u64) -> Vec<TailBatch> {
        // Compacted objects have sequences of their own.
        let objects = self
            .pointers
            .from_write_ahead()
            .filter(|of| of.level == 0 && of.control.is_none())
            .map(|pointer| pointer.object);
        let latest: BTreeMap<_, _> = objects.map(|object| ((object.broker, object.epoch), object.sequence)).collect();
        let is_overtaken = |&TailBatch { object, stamp, .. }: &TailBatch| {
            stamp.is_some_and(|stamp| stamp < stamp_fence)
                || latest.get(&(object.broker, object.epoch)).is_some_and(|latest| *latest > object.sequence)
        };
        let mut selected = Vec::new();
        let mut by_producer: BTreeMap<i64, Vec<_>> = BTreeMap::new();
        for (position, batch) in tail.iter().enumerate().filter(|(_, batch)| !batch.is_transactional) {
            match batch.metadata.sequence {
                Some(sequence) => by_producer.entry(sequence.producer.id).or_default().push((sequence, position)),
                None if is_overtaken(batch) => {}
                None => selected.push((position, *batch)),
            }
        }
        for (id, batches) in by_producer {
            let next = self.producer(id).and_then(ProducerState::next_sequence);
            let mut not_before = 0;
            for position in in_sequence(next, tail, batches, is_exact) {
                not_before = not_before.max(position);
                selected.push((not_before, tail[position]));
            }
        }
        selected.sort_by_key(|(position, _)| *position);
        selected.into_iter().map(|(_, batch)| batch).collect()
    }
}

/// The batches of one producer that may have been appended after a state that expects this epoch and sequence.
/// Batches are given by their positions in the tail.
///
/// A batch after a missing sequence was not acknowledged, and would make the retry of the missing one a duplicate. Different
/// batches with one sequence all stay: a client may reuse the sequence of a failed batch, so each may be the acknowledged one.
fn in_sequence(
    next: Option<(i16, i32)>,
    tail: &[TailBatch],
    mut batches: Vec<(ProducerSequence, usize)>,
    is_exact: bool,
) -> Vec<usize> {
    let mut selected = Vec::new();
    batches.sort_by_key(|(sequence, _)| sequence.producer.epoch);
    for of_epoch in batches.chunk_by_mut(|a, b| a.0.producer == b.0.producer) {
        let ProducerSequence { producer, base_sequence: any, .. } = of_epoch[0].0;
        of_epoch.sort_by_key(|(sequence, _)| sequence_distance(any, sequence.base_sequence));
        let first = match next {
            None => of_epoch[0].0.base_sequence,
            Some((epoch, _)) if producer.epoch < epoch => continue,
            Some((epoch, sequence)) if producer.epoch == epoch => sequence,
            Some(_) => 0,
        };
        let mut expected = BTreeSet::from([first]);
        let mut seen = BTreeSet::new();
        for &(ProducerSequence { base_sequence, .. }, position) in &*of_epoch {
            let batch = &tail[position];
            let follows = expected.contains(&base_sequence) || !is_exact && sequence_distance(first, base_sequence) > 0;
            if follows && seen.insert((base_sequence, batch.crc)) {
                expected.insert(increment_sequence(base_sequence, batch.metadata.offset_count));
                selected.push(position);
            }
        }
    }
    selected
}
