use bytes::Bytes;
use milepost_types::Producer;

use super::build::{self, BatchOptions, NewRecord};
use super::*;

fn plain() -> Vec<u8> {
    build::batch(&[NewRecord::value(b"a", 10), NewRecord::value(b"b", 20)], &BatchOptions::default()).to_vec()
}

/// Overwrites the batch at position `at` with `bytes` and updates the CRC.
fn altered(mut batch: Vec<u8>, at: usize, bytes: &[u8]) -> Bytes {
    batch[at..at + bytes.len()].copy_from_slice(bytes);
    build::write_crc(&mut batch);
    Bytes::from(batch)
}

fn validation_error(records: Bytes) -> BatchError {
    validate(records, &BatchRules::default()).unwrap_err()
}

#[test]
fn accepts_each_codec_and_shares_the_bytes() {
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let options =
            BatchOptions { codec, producer: Producer { id: 9, epoch: 1 }, base_sequence: 4, ..BatchOptions::default() };
        let batch = build::batch(&[NewRecord::new(b"k", b"v", 10), NewRecord::new(b"k", b"w", 20)], &options);
        let valid = validate(batch.clone(), &BatchRules { keys_required: true, ..BatchRules::default() }).unwrap();
        assert_eq!(valid.len(), 1);
        assert_eq!(valid[0].bytes().as_ptr(), batch.as_ptr());
        assert_eq!(valid[0].max_timestamp(), 20);
        assert_eq!(valid[0].count(), 2);
        assert_eq!(valid[0].header().attributes.codec(), Ok(codec));
        assert_eq!(valid[0].header().producer, Producer { id: 9, epoch: 1 });
    }
}

#[test]
fn splits_several_batches() {
    let records = Bytes::from([plain(), plain(), plain()].concat());
    assert_eq!(validate(records, &BatchRules::default()).unwrap().len(), 3);
}

#[test]
fn rejects_old_and_unknown_magic() {
    for magic in [0u8, 1, 3, 255] {
        assert_eq!(validation_error(altered(plain(), 16, &[magic])), BatchError::InvalidMagic(magic as i8));
    }
    // A message set of magic 0 may be shorter than a header of version 2.
    assert_eq!(validation_error(Bytes::from(vec![0; 30])), BatchError::InvalidMagic(0));
}

#[test]
fn rejects_damage_to_any_byte_that_the_crc_covers() {
    for at in 17..plain().len() {
        let mut batch = plain();
        batch[at] ^= 1;
        assert_eq!(validation_error(Bytes::from(batch)), BatchError::Corrupt("CRC-32C does not match"), "byte {at}");
    }
}

#[test]
fn rejects_a_wrong_batch_length() {
    for length in [i32::MIN, -1, 0, 48, i32::MAX, plain().len() as i32 - 11] {
        let error = validation_error(altered(plain(), 8, &length.to_be_bytes()));
        assert!(matches!(error, BatchError::Corrupt(_) | BatchError::Truncated), "{length}: {error}");
    }
    for cut in 0..plain().len() {
        validate(Bytes::from(plain()[..cut].to_vec()), &BatchRules::default()).unwrap_err();
    }
    assert!(matches!(validation_error(Bytes::from([plain(), vec![1, 2, 3]].concat())), BatchError::Corrupt(_)));
}

#[test]
fn rejects_a_batch_above_the_size_limit() {
    let batch = Bytes::from(plain());
    let max = batch.len() - 1;
    let rules = BatchRules { message_bytes_max: max, ..BatchRules::default() };
    assert_eq!(validate(batch.clone(), &rules).unwrap_err(), BatchError::TooLarge { bytes: max + 1, max });
    assert!(validate(batch, &BatchRules { message_bytes_max: max + 1, ..rules }).is_ok());
}

#[test]
fn rejects_inconsistent_record_counts() {
    for (count, last_delta) in [(0, -1), (-1, -2), (2, 2), (2, 0), (i32::MIN, i32::MAX)] {
        let mut batch = plain();
        batch[23..27].copy_from_slice(&i32::to_be_bytes(last_delta));
        assert!(matches!(validation_error(altered(batch, 57, &i32::to_be_bytes(count))), BatchError::InvalidRecord(_)));
    }
    for count in [1i32, 3, 1_000_000] {
        let mut batch = plain();
        batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
        assert!(matches!(validation_error(altered(batch, 57, &count.to_be_bytes())), BatchError::InvalidRecord(_)));
    }
}

#[test]
fn rejects_batches_that_only_brokers_may_write() {
    let control = build::batch(&[NewRecord::value(b"", 1)], &BatchOptions { control: true, ..BatchOptions::default() });
    assert!(matches!(validation_error(control), BatchError::InvalidRecord(_)));
    let with_append_time = altered(plain(), 21, &8i16.to_be_bytes());
    let rules = BatchRules { log_append_time: true, ..BatchRules::default() };
    assert!(matches!(validate(with_append_time.clone(), &rules), Err(BatchError::InvalidTimestamp(_))));
    assert!(validate(with_append_time, &BatchRules::default()).is_ok());
    assert!(matches!(validation_error(altered(plain(), 0, &7i64.to_be_bytes())), BatchError::InvalidRecord(_)));
}

#[test]
fn rejects_timestamps_outside_of_the_accepted_range() {
    let batch = Bytes::from(plain());
    let validate_with = |timestamp_min, timestamp_max, log_append_time| {
        let rules = BatchRules { timestamp_min, timestamp_max, log_append_time, ..BatchRules::default() };
        validate(batch.clone(), &rules).map(drop)
    };
    assert_eq!(validate_with(10, 20, false), Ok(()));
    assert_eq!(validate_with(10, 19, false), Err(BatchError::TimestampsOutOfRange(vec![(1, 20)])));
    assert_eq!(validate_with(11, 20, false), Err(BatchError::TimestampsOutOfRange(vec![(0, 10)])));
    assert_eq!(validate_with(11, 19, true), Ok(()));
}

#[test]
fn rejects_unknown_codecs_and_zstd_from_old_clients() {
    for codec in 5..8i16 {
        assert_eq!(
            validation_error(altered(plain(), 21, &codec.to_be_bytes())),
            BatchError::UnsupportedCodec(codec as u8)
        );
    }
    let zstd =
        build::batch(&[NewRecord::value(b"z", 1)], &BatchOptions { codec: Codec::Zstd, ..BatchOptions::default() });
    let rules = BatchRules { zstd_allowed: false, ..BatchRules::default() };
    assert_eq!(validate(zstd, &rules).unwrap_err(), BatchError::UnsupportedCodec(4));
}

/// franz-go sends 0 if idempotence is disabled.
#[test]
fn the_sequence_is_ignored_without_a_producer_id() {
    let options = BatchOptions { producer: NO_PRODUCER, base_sequence: 0, ..BatchOptions::default() };
    let batch = build::batch(&[NewRecord::value(b"v", 1)], &options);
    assert!(validate(batch, &BatchRules::default()).is_ok());
}

#[test]
fn rejects_a_producer_id_without_epoch_or_sequence() {
    let cases = [(5i64, 0i16, -1i32), (5, -1, 0), (-2, 0, 0)];
    for (id, epoch, base_sequence) in cases {
        let options = BatchOptions { producer: Producer { id, epoch }, base_sequence, ..BatchOptions::default() };
        let batch = build::batch(&[NewRecord::value(b"v", 1)], &options);
        assert!(matches!(validation_error(batch), BatchError::InvalidRecord(_)), "{id} {epoch} {base_sequence}");
    }
    let options = BatchOptions { transactional: true, ..BatchOptions::default() };
    assert!(matches!(
        validation_error(build::batch(&[NewRecord::value(b"v", 1)], &options)),
        BatchError::InvalidRecord(_)
    ));
}

#[test]
fn rejects_records_without_keys_if_keys_are_required() {
    let rules = BatchRules { keys_required: true, ..BatchRules::default() };
    assert!(matches!(validate(Bytes::from(plain()), &rules), Err(BatchError::MissingKeys(_))));
    let records = [NewRecord::value(b"a", 1), NewRecord::new(b"k", b"b", 1), NewRecord::value(b"c", 1)];
    let batch = build::batch(&records, &BatchOptions { codec: Codec::Lz4, ..BatchOptions::default() });
    assert_eq!(validate(batch, &rules).unwrap_err(), BatchError::MissingKeys(vec![0, 2]));
}

#[test]
fn finds_a_record_with_an_early_timestamp_after_the_first_record() {
    let records = [NewRecord::value(b"a", 50), NewRecord::value(b"b", 3), NewRecord::value(b"c", -1)];
    let batch = build::batch(&records, &BatchOptions { codec: Codec::Gzip, ..BatchOptions::default() });
    let rules = BatchRules { timestamp_min: 10, ..BatchRules::default() };
    assert_eq!(validate(batch, &rules).unwrap_err(), BatchError::TimestampsOutOfRange(vec![(1, 3)]));
}

#[test]
fn computes_the_maximum_timestamp_if_the_producer_did_not_set_it() {
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let records = [NewRecord::value(b"a", 30), NewRecord::value(b"b", 90), NewRecord::value(b"c", 40)];
        let batch = build::batch(&records, &BatchOptions { codec, ..BatchOptions::default() }).to_vec();
        for max_timestamp in [-1i64, 29] {
            let batch = altered(batch.clone(), 35, &max_timestamp.to_be_bytes());
            assert_eq!(validate(batch, &BatchRules::default()).unwrap()[0].max_timestamp(), 90);
        }
    }
    let without_timestamp = build::batch(&[NewRecord::value(b"a", -1)], &BatchOptions::default());
    assert_eq!(validate(without_timestamp, &BatchRules::default()).unwrap()[0].max_timestamp(), -1);
}

#[test]
fn a_delete_horizon_set_by_a_producer_is_cleared() {
    let valid = validate(altered(plain(), 22, &[0x40]), &BatchRules::default()).unwrap().remove(0);
    assert_eq!(valid.bytes()[..], plain());
    assert_eq!(Ok(*valid.header()), BatchHeader::peek(&plain()));
}
