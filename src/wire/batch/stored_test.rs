use bytes::Bytes;
use milepost_types::{LeaderEpoch, Offset, Producer};

use super::build::{self, BatchOptions, NewRecord};
use super::*;

const INFLATED_BYTES_MAX: usize = 1 << 20;
const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

/// Records with the keys 0 to 9 and ascending timestamps, at offset 500. Key 3 is a tombstone.
fn stored(codec: Codec, append_time: Option<i64>) -> StoredBatch {
    let headers: [(&[u8], Option<&[u8]>); 1] = [(b"name", None)];
    let keys: [[u8; 1]; 10] = std::array::from_fn(|key| [key as u8]);
    let records: Vec<_> = keys
        .iter()
        .map(|key| NewRecord {
            key: Some(key),
            value: (key[0] != 3).then_some(&b"value"[..]),
            timestamp: 1000 + i64::from(key[0]),
            headers: &headers,
        })
        .collect();
    let producer = Producer { id: 7, epoch: 1 };
    let options = BatchOptions { codec, producer, base_sequence: 4, ..BatchOptions::default() };
    let mut out = BufList::new();
    patch::append_patched(&build::batch(&records, &options), Offset(500), LeaderEpoch(9), append_time, &mut out)
        .unwrap();
    StoredBatch::split_from(&mut Bytes::from(out.to_vec())).unwrap()
}

fn decoded(batch: &Bytes) -> Vec<records::Record> {
    records::iter(batch, INFLATED_BYTES_MAX).unwrap().collect::<Result<_, _>>().unwrap()
}

#[test]
fn only_the_chosen_records_are_removed_and_all_other_fields_stay() {
    let cases = CODECS.into_iter().flat_map(|codec| [None, Some(7_777)].map(|time| (codec, time)));
    for ((codec, append_time), horizon) in cases.flat_map(|case| [None, Some(1 << 40)].map(|horizon| (case, horizon))) {
        let before = stored(codec, append_time);
        let is_retained = |key: u8| ![0, 4, 5, 9].contains(&key);
        let records = before.records(INFLATED_BYTES_MAX).unwrap();
        let filtered = records.filter(|record| is_retained(record.key.unwrap()[0])).unwrap();
        assert_eq!((filtered.count, filtered.removed, filtered.has_tombstone), (6, 4, true));
        let after = before.rebuild(filtered, horizon).unwrap();

        let expected: Vec<_> =
            decoded(before.bytes()).into_iter().filter(|record| is_retained(record.key.as_ref().unwrap()[0])).collect();
        assert_eq!(decoded(&after), expected, "{codec:?} {append_time:?} {horizon:?}");
        let new = StoredBatch::split_from(&mut after.clone()).unwrap();
        assert_eq!(new.header().delete_horizon(), horizon);
        let same = BatchHeader {
            total_len: after.len(),
            crc: new.header().crc,
            attributes: Attributes(before.header().attributes.0 | if horizon.is_some() { 1 << 6 } else { 0 }),
            base_timestamp: horizon.unwrap_or(before.header().base_timestamp),
            max_timestamp: append_time.unwrap_or(1008),
            count: 6,
            ..*before.header()
        };
        assert_eq!(*new.header(), same);
    }
}

#[test]
fn records_without_a_timestamp_have_none_with_a_delete_horizon() {
    for timestamp in [-1, i64::MIN] {
        let batch = build::batch(&[NewRecord::new(b"k", b"v", timestamp)], &BatchOptions::default());
        let batch = StoredBatch::split_from(&mut batch.clone()).unwrap();
        let records = batch.records(INFLATED_BYTES_MAX).unwrap().filter(|_| true).unwrap();
        assert!(decoded(&batch.rebuild(records, Some(1 << 40)).unwrap())[0].timestamp < 0);
    }
}

#[test]
fn a_batch_without_records_is_a_header_with_the_same_offsets() {
    let before = stored(Codec::Zstd, Some(5));
    let bytes = before.without_records();
    let after = StoredBatch::split_from(&mut bytes.clone()).unwrap();
    assert_eq!(bytes.len(), HEADER_BYTES);
    assert_eq!((after.header().base_offset, after.last_offset()), (Offset(500), Offset(509)));
    assert_eq!((after.header().leader_epoch, after.header().count), (LeaderEpoch(9), 0));
    assert_eq!((after.header().producer, after.header().base_sequence), (NO_PRODUCER, NO_SEQUENCE));
    assert_eq!((after.header().attributes, after.header().max_timestamp), (Attributes(1 << 3), 5));
    assert!(decoded(&bytes).is_empty());
}

#[test]
fn every_damaged_byte_behind_the_magic_is_detected() {
    let batch = stored(Codec::Lz4, None);
    for at in 16..batch.bytes().len() {
        let mut damaged = batch.bytes().to_vec();
        damaged[at] ^= 1;
        assert!(StoredBatch::split_from(&mut Bytes::from(damaged)).is_err(), "byte {at}");
    }
}

#[test]
fn impossible_offsets_are_rejected() {
    let batch = stored(Codec::None, None);
    for offset in [-1, i64::MIN, i64::MAX, i64::MAX - 9] {
        let mut bytes = batch.bytes().to_vec();
        bytes[..8].copy_from_slice(&i64::to_be_bytes(offset));
        assert!(StoredBatch::split_from(&mut Bytes::from(bytes)).is_err(), "offset {offset}");
    }
}

/// Such a record could otherwise be taken for the newest one of its key.
#[test]
fn records_with_offsets_outside_of_their_batch_are_rejected() {
    let batch = stored(Codec::None, None);
    for last_offset_delta in [0i32, 8] {
        let mut bytes = batch.bytes().to_vec();
        bytes[23..27].copy_from_slice(&last_offset_delta.to_be_bytes());
        build::write_crc(&mut bytes);
        let batch = StoredBatch::split_from(&mut Bytes::from(bytes)).unwrap();
        let records = batch.records(INFLATED_BYTES_MAX).unwrap();
        assert_eq!(records.iter().filter(|record| record.is_ok()).count(), last_offset_delta as usize + 1);
        assert!(records.filter(|_| true).is_err());
    }
}
