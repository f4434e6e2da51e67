//! Malicious and random bytes: no function panics or allocates more than its limit.

use bytes::Bytes;
use milepost_types::{LeaderEpoch, Offset};
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::build::{self, BatchOptions, NewRecord};
use super::*;

const INFLATED_BYTES_MAX: usize = 64 * 1024;

/// Calls all functions that take bytes from clients.
fn call_decoders(bytes: Bytes) {
    let rules = BatchRules { keys_required: true, inflated_bytes_max: INFLATED_BYTES_MAX, ..BatchRules::default() };
    let _ = validate(bytes.clone(), &rules);
    if let Ok(records) = records::iter(&bytes, INFLATED_BYTES_MAX) {
        for record in records.flatten() {
            let value_bytes = record.value.map_or(0, |value| value.len());
            assert!(value_bytes <= INFLATED_BYTES_MAX.max(bytes.len()));
        }
    }
    let _ = records::find_timestamp(&bytes, Offset(i64::MAX), Offset(0), i64::MAX, INFLATED_BYTES_MAX);
    let _ = records::max_timestamp(&bytes, Offset(i64::MAX), Offset(0), INFLATED_BYTES_MAX);
    let mut out = BufList::new();
    let _ = patch::append_patched(&bytes, Offset(i64::MAX), LeaderEpoch(i32::MAX), Some(i64::MAX), &mut out);
    assert!(out.len() <= bytes.len());
}

fn seeds() -> Vec<Vec<u8>> {
    let value = vec![b'v'; 3_000];
    let headers: [(&[u8], Option<&[u8]>); 1] = [(b"name", Some(b"value"))];
    let records = [
        NewRecord { headers: &headers, ..NewRecord::new(b"key", &value, 1_000) },
        NewRecord::value(b"", -1),
        NewRecord::new(b"k", b"v", i64::MAX / 4),
    ];
    [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd]
        .map(|codec| build::batch(&records, &BatchOptions { codec, ..BatchOptions::default() }).to_vec())
        .into()
}

#[test]
fn mutated_batches_never_panic() {
    let mut random = StdRng::seed_from_u64(0x6d69_6c65);
    let seeds = seeds();
    for round in 0..20_000 {
        let mut bytes = seeds[round % seeds.len()].clone();
        for _ in 0..random.random_range(1..6) {
            let at = random.random_range(0..bytes.len());
            bytes[at] = match random.random_range(0..4) {
                0 => 0xff,
                1 => 0x7f,
                2 => bytes[at] ^ (1 << random.random_range(0..8)),
                _ => random.random(),
            };
        }
        if random.random_bool(0.2) {
            bytes.truncate(random.random_range(0..=bytes.len()));
        }
        // With a correct length and CRC the damaged bytes pass these checks and reach the code after them.
        if bytes.len() >= HEADER_BYTES && random.random_bool(0.8) {
            let length = (bytes.len() - 12) as i32;
            bytes[8..12].copy_from_slice(&length.to_be_bytes());
            bytes[16] = 2;
            build::write_crc(&mut bytes);
        }
        call_decoders(Bytes::from(bytes));
    }
}

#[test]
fn truncated_batches_never_panic() {
    for seed in seeds() {
        for cut in 0..seed.len() {
            call_decoders(Bytes::from(seed[..cut].to_vec()));
        }
    }
}

proptest! {
    #[test]
    fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        call_decoders(Bytes::from(bytes));
    }

    #[test]
    fn random_payloads_after_a_valid_header_never_panic(
        payload in proptest::collection::vec(any::<u8>(), 0..300),
        attributes in 0i16..8,
        count in prop_oneof![Just(1), Just(i32::MAX), any::<i32>()],
    ) {
        let mut batch = build::batch(&[], &BatchOptions::default()).to_vec();
        batch.extend_from_slice(&payload);
        let length = (batch.len() - 12) as i32;
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        batch[21..23].copy_from_slice(&attributes.to_be_bytes());
        batch[23..27].copy_from_slice(&count.wrapping_sub(1).to_be_bytes());
        batch[57..61].copy_from_slice(&count.to_be_bytes());
        build::write_crc(&mut batch);
        call_decoders(Bytes::from(batch));
    }

    #[test]
    fn records_decode_to_the_encoded_values(
        records in proptest::collection::vec(
            (proptest::option::of(proptest::collection::vec(any::<u8>(), 0..40)),
             proptest::option::of(proptest::collection::vec(any::<u8>(), 0..200)),
             0i64..i64::MAX / 2),
            1..20),
        codec in prop_oneof![
            Just(Codec::None), Just(Codec::Gzip), Just(Codec::Snappy), Just(Codec::Lz4), Just(Codec::Zstd)],
    ) {
        let new_records: Vec<_> = records.iter().map(|(key, value, timestamp)| NewRecord {
            key: key.as_deref(), value: value.as_deref(), timestamp: *timestamp, headers: &[],
        }).collect();
        let batch = build::batch(&new_records, &BatchOptions { codec, ..BatchOptions::default() });
        let valid = validate(batch.clone(), &BatchRules::default()).unwrap();
        prop_assert_eq!(valid[0].max_timestamp(), records.iter().map(|r| r.2).max().unwrap());
        let decoded: Vec<_> = records::iter(&batch, 1 << 20).unwrap().map(Result::unwrap).collect();
        prop_assert_eq!(decoded.len(), records.len());
        for (record, (key, value, timestamp)) in decoded.iter().zip(&records) {
            prop_assert_eq!(record.key.as_deref(), key.as_deref());
            prop_assert_eq!(record.value.as_deref(), value.as_deref());
            prop_assert_eq!(record.timestamp, *timestamp);
        }
    }
}
