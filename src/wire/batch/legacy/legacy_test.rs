//! Damaged messages and limits. `tests/broker/mirror/old_formats.rs` has messages that Kafka wrote.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::batch::records;

const INFLATED_BYTES_MAX: usize = 4096;

fn message(offset: i64, magic: u8, codec: Codec, timestamp: i64, value: &[u8]) -> Vec<u8> {
    let timestamp = &timestamp.to_be_bytes()[..8 * usize::from(magic)];
    let head = [magic, codec.number() as u8];
    let covered = [&head[..], timestamp, &[0xff; 4], &(value.len() as u32).to_be_bytes(), value].concat();
    let length = covered.len() as u32 + 4;
    [&offset.to_be_bytes()[..], &length.to_be_bytes(), &crc32(&covered).to_be_bytes(), &covered].concat()
}

fn wrapper(offset: i64, magic: u8, inner: Vec<u8>) -> Vec<u8> {
    message(offset, magic, Codec::Lz4, 0, &build::compress(Codec::Lz4, inner, None))
}

fn plain(magic: u8, offsets: &[i64]) -> Vec<u8> {
    offsets.iter().flat_map(|offset| message(*offset, magic, Codec::None, 0, b"v")).collect()
}

fn split(bytes: &[u8]) -> Result<Option<StoredBatch>, BatchError> {
    split_any_format(&mut Bytes::copy_from_slice(bytes), INFLATED_BYTES_MAX)
}

#[test]
fn a_message_that_is_cut_off_is_no_error_but_a_changed_one_is() {
    for whole in [plain(0, &[3]), wrapper(9, 1, plain(1, &[0, 1]))] {
        assert!(split(&whole).unwrap().is_some());
        assert!((0..whole.len()).all(|len| split(&whole[..len]).unwrap().is_none()));
        for position in 12..whole.len() {
            let mut changed = whole.clone();
            changed[position] ^= 1;
            assert!(split(&changed).is_err(), "{position}");
        }
    }
}

#[test]
fn a_wrapper_needs_intact_messages_whose_offsets_fit_a_batch() {
    let widest = i64::from(i32::MAX);
    assert_eq!(split(&wrapper(widest, 0, plain(0, &[0, widest]))).unwrap().unwrap().last_offset().0, widest);
    let mut changed = plain(1, &[0]);
    *changed.last_mut().unwrap() ^= 1;
    let refused = [
        wrapper(widest + 1, 0, plain(0, &[0, widest + 1])),
        wrapper(9, 0, plain(0, &[0, 1])),
        wrapper(9, 1, plain(1, &[1, 1])),
        wrapper(9, 1, plain(1, &[10])),
        wrapper(9, 1, Vec::new()),
        wrapper(9, 1, wrapper(0, 1, plain(1, &[0]))),
        wrapper(9, 1, changed),
    ];
    for (case, bytes) in refused.iter().enumerate() {
        assert!(matches!(split(bytes), Err(BatchError::Corrupt(_))), "{case}");
    }
}

#[test]
fn a_wrapper_is_decompressed_up_to_the_limit() {
    let of_len = |len: usize| wrapper(0, 0, message(0, 0, Codec::None, 0, &vec![0; len - 26]));
    assert!(split(&of_len(INFLATED_BYTES_MAX)).is_ok());
    assert!(matches!(split(&of_len(INFLATED_BYTES_MAX + 1)), Err(BatchError::InflatesTooLarge { .. })));
}

proptest! {
    #[test]
    fn any_timestamps_are_kept(timestamps in vec(-1..i64::MAX, 1..5)) {
        let inner = (0..).zip(&timestamps).flat_map(|(offset, time)| message(offset, 1, Codec::None, *time, b""));
        let batch = split(&wrapper(9, 1, inner.collect())).unwrap().unwrap();
        let found = records::iter(batch.bytes(), INFLATED_BYTES_MAX).unwrap().map(|record| record.unwrap().timestamp);
        prop_assert_eq!(found.collect::<Vec<_>>(), timestamps);
    }

    #[test]
    fn random_compressed_values_are_errors(magic in 0..2u8, value in vec(any::<u8>(), 0..40)) {
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4] {
            prop_assert!(split(&message(0, magic, codec, 0, &value)).is_err());
        }
    }
}
