//! Damaged and malicious batches: an error or an unchanged batch, never a panic or a large allocation.

use bytes::Bytes;
use milepost_types::Offset;
use milepost_wire::batch::build::{self, BatchOptions, NewRecord};
use milepost_wire::batch::{BufList, Codec, HEADER_BYTES};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::random_log_test::RandomLog;
use super::*;

const INFLATED_BYTES_MAX: usize = 64 * 1024;

fn clean(range: &Bytes, aborted: &[AbortedTransaction]) -> Result<(Bytes, FilterStats), CleaningError> {
    let plan = CleaningPlan { first_dirty: Offset(0), end: Offset(i64::MAX), dirty_ratio: 1.0 };
    let options = PassOptions { now: 1 << 41, delete_retention_ms: 0, inflated_bytes_max: INFLATED_BYTES_MAX };
    let mut mapping = KeyMapping::new(&plan, options, KeyOffsetMap::new(24_000, [1; 16]));
    let range = StoredRange { bytes: range, first_offset: Offset(0), next_offset: Offset(1000), aborted };
    mapping.add(&range)?;
    let mut out = BufList::new();
    let stats = mapping.into_filter().filter(&range, &mut out)?;
    Ok((out.to_vec().into(), stats))
}

#[test]
fn mutated_batches_never_panic() {
    let mut random = StdRng::seed_from_u64(0x636c_6561);
    let mut cleaned = 0;
    for seed in 0..500 {
        let mut log = RandomLog::new(seed);
        let mut batches: Vec<Vec<u8>> = log.append_range().iter().map(|batch| batch.to_vec()).collect();
        for batch in &mut batches {
            for _ in 0..random.random_range(0..3) {
                let at = random.random_range(0..batch.len());
                batch[at] = if random.random_bool(0.3) { 0xff } else { random.random() };
            }
            // With a correct length and CRC the damaged bytes reach the code after these checks.
            if random.random_bool(0.95) {
                let length = (batch.len() - 12) as i32;
                batch[8..12].copy_from_slice(&length.to_be_bytes());
                batch[16] = 2;
                build::write_crc(batch);
            }
        }
        if let Ok((bytes, _)) = clean(&batches.concat().into(), &log.aborted) {
            cleaned += 1;
            clean(&bytes, &log.aborted).expect("the output of a pass is valid");
        }
    }
    assert!(cleaned > 50, "only {cleaned} logs were cleaned");
}

/// A client could otherwise stop the cleaning of a partition.
#[test]
fn a_batch_that_exceeds_the_limit_stays_and_replaces_no_older_records() {
    let value = vec![0; INFLATED_BYTES_MAX];
    let small = build::batch(&[NewRecord::new(b"k", b"v", 0)], &BatchOptions::default());
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let options = BatchOptions { codec, ..BatchOptions::default() };
        let mut bomb = build::batch(&[NewRecord::new(b"k", &value, 0)], &options).to_vec();
        bomb[..8].copy_from_slice(&1i64.to_be_bytes());
        let range = Bytes::from([&small[..], &bomb].concat());
        let (bytes, stats) = clean(&range, &[]).unwrap();
        assert_eq!(bytes, range);
        assert_eq!(stats.undecodable_batches, 1);
    }
}

#[test]
fn truncated_and_damaged_ranges_give_an_error() {
    let batch = build::batch(&[NewRecord::new(b"k", b"v", 0)], &BatchOptions::default());
    for length in 1..batch.len() {
        assert!(clean(&batch.slice(..length), &[]).is_err());
    }
    let mut damaged = batch.to_vec();
    damaged[HEADER_BYTES + 3] ^= 1;
    assert!(matches!(clean(&damaged.into(), &[]), Err(CleaningError::Batch(_))));
    // The CRC does not cover the base offset.
    assert!(clean(&[&batch[..], &batch].concat().into(), &[]).is_err());
    let mut moved = batch.to_vec();
    moved[5] ^= 1;
    assert!(clean(&moved.into(), &[]).is_err());
}
