//! The empty batches that take the offsets of lost records after `milepost repair`, and those of a gap after a restore.

use bytes::Bytes;

use super::build::{BatchOptions, batch, write_crc};
use super::{BatchHeader, NO_PRODUCER, header};

/// Distinguishes it from the empty batches of log cleaning. Consumers ignore the sequence.
const LOST_SEQUENCE: i32 = -2;
const GAP_SEQUENCE: i32 = -3;

/// A batch without records that covers `last_offset_delta + 1` offsets.
pub fn lost_range(last_offset_delta: i32) -> Bytes {
    empty_batch(last_offset_delta, LOST_SEQUENCE)
}

/// Batches without records that cover this many offsets.
pub fn offset_gap(offsets: i64) -> Vec<Bytes> {
    // Clients add 1 to the last offset delta, in 32 bits.
    const BATCH_OFFSETS_MAX: i64 = 1 << 30;
    let starts = (0..offsets).step_by(BATCH_OFFSETS_MAX as usize);
    starts.map(|start| empty_batch((offsets - start).min(BATCH_OFFSETS_MAX) as i32 - 1, GAP_SEQUENCE)).collect()
}

fn empty_batch(last_offset_delta: i32, base_sequence: i32) -> Bytes {
    let mut bytes = batch(&[], &BatchOptions { base_sequence, ..BatchOptions::default() }).to_vec();
    bytes[header::ATTRIBUTES.end..header::BASE_TIMESTAMP.start].copy_from_slice(&last_offset_delta.to_be_bytes());
    write_crc(&mut bytes);
    bytes.into()
}

impl BatchHeader {
    pub fn is_offset_gap(&self) -> bool {
        self.count == 0 && self.producer == NO_PRODUCER && self.base_sequence == GAP_SEQUENCE
    }

    /// Whether the batch stands for lost batches. Commit markers of any producer may have been among them.
    pub fn is_lost_range(&self) -> bool {
        self.count == 0 && self.producer == NO_PRODUCER && self.base_sequence == LOST_SEQUENCE
    }
}
