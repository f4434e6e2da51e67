use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use milepost_types::TopicId;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;
use crate::crc32c;
use crate::layout::builder::put_footer;

fn partition(topic: u8, index: i32) -> Partition {
    Partition { topic: TopicId::from_bytes([topic; 16]), index }
}

fn contents(shard: ShardId, topic: u8, index: i32, slices: &[&'static [u8]]) -> SectionContents {
    SectionContents {
        shard,
        partition: partition(topic, index),
        slices: slices.iter().map(|slice| Bytes::from_static(slice)).collect(),
        crc32c: None,
        batch_count: slices.len() as u32,
        record_count: 10,
        min_timestamp: 1_700_000_000_000,
        max_timestamp: 1_700_000_000_500,
    }
}

fn sample() -> (Bytes, Vec<Section>) {
    let mut builder = ObjectBuilder::new();
    builder.push(contents(ShardId(1), 7, 0, &[b"alpha", b"beta"])).unwrap();
    builder.push(contents(ShardId(1), 7, 3, &[b"gamma"])).unwrap();
    builder.push(contents(ShardId(4), 2, 0, &[b"delta"])).unwrap();
    let (object, sections) = builder.finish();
    (object.to_bytes(), sections)
}

fn parse(object: &[u8]) -> Result<Footer, LayoutError> {
    Footer::parse(object, object.len() as u64)
}

#[test]
fn the_checksum_of_an_object_does_not_depend_on_how_it_is_computed() {
    let mut builder = ObjectBuilder::new();
    builder.push(contents(ShardId(1), 7, 0, &[&[1; 50_000], b"beta"])).unwrap();
    builder.push(contents(ShardId(1), 7, 3, &[b"gamma"])).unwrap();
    let large = builder.finish().0;
    let split_in_index = [0..large.len() - 20, large.len() - 20..large.len()].map(|range| large.slices(range));
    let split_in_index = split_in_index.into_iter().flatten().collect();
    let others = [large.to_bytes(), sample().0, Bytes::from_static(b"another format"), Bytes::new()];
    for object in others.map(ChunkedBytes::from).into_iter().chain([split_in_index, large.clone()]) {
        assert_eq!(object_crc32c(&object), crc32c(&object.to_bytes()));
    }
}

#[test]
fn an_object_shares_long_slices_and_copies_short_ones() {
    static LONG: [u8; SHARED_SLICE_BYTES_MIN] = [1; SHARED_SLICE_BYTES_MIN];
    let mut builder = ObjectBuilder::new();
    builder.push(contents(ShardId(1), 7, 0, &[&LONG, b"alpha", &LONG[1..]])).unwrap();
    builder.push(contents(ShardId(1), 7, 3, &[b"beta", &LONG, &LONG])).unwrap();
    let (object, sections) = builder.finish();
    let is_shared: Vec<bool> = object.chunks().map(|chunk| chunk.as_ptr() == LONG.as_ptr()).collect();
    assert_eq!(is_shared, [true, false, true, true, false]);
    let object = object.to_bytes();
    assert!(object.starts_with(&[&LONG[..], b"alpha", &LONG[1..], b"beta", &LONG, &LONG].concat()));
    assert_eq!(parse(&object).unwrap().sections, sections);
}

#[test]
fn the_format_keeps_its_bytes() {
    let (object, sections) = sample();
    // Changing these bytes changes the format, which requires a new version.
    let (records, index) = object.split_at(19);
    assert_eq!(records, b"alphabetagammadelta");
    let hex: String = index.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, include_str!("v1.hex").trim());
    let ranges: Vec<_> = sections.iter().map(|s| (s.range.start, s.range.len)).collect();
    assert_eq!(ranges, [(0, 9), (9, 5), (14, 5)]);
    assert_eq!(sections[0].crc32c, crc32c(b"alphabeta"));
}

#[test]
fn a_short_tail_returns_the_required_length() {
    let (object, sections) = sample();
    let tail = |len: usize| Footer::parse(&object[object.len() - len..], object.len() as u64);
    assert_eq!(tail(15), Err(LayoutError::TailTooShort { tail_bytes: 16 }));
    let Err(LayoutError::TailTooShort { tail_bytes }) = tail(16) else { panic!("sixteen bytes hold no footer") };
    assert_eq!(tail(tail_bytes as usize).unwrap().sections, sections);
    assert_eq!(tail(tail_bytes as usize).unwrap().index_bytes, tail_bytes);
}

#[test]
fn truncated_and_extended_objects_are_refused() {
    let (object, _) = sample();
    for len in 0..object.len() {
        assert!(parse(&object[..len]).is_err(), "cut to {len}");
    }
    // The tail of one object with the length of another.
    assert!(Footer::parse(&object[10..], object.len() as u64 - 10).is_err());
    assert!(Footer::parse(&object, object.len() as u64 + 1).is_err());
    assert!(Footer::parse(&object, object.len() as u64 - 1).is_err());
}

#[test]
fn every_flipped_bit_of_the_index_is_detected() {
    let (object, _) = sample();
    for bit in 19 * 8..object.len() * 8 {
        let mut damaged = object.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(parse(&damaged).is_err(), "bit {bit}");
    }
}

#[test]
fn a_newer_version_is_unsupported() {
    let (object, _) = sample();
    let mut newer = object.to_vec();
    let at = newer.len() - 8;
    newer[at] = 4;
    assert_eq!(parse(&newer), Err(LayoutError::UnsupportedVersion { version: 4 }));
}

#[test]
fn an_object_without_sections_can_be_parsed() {
    let (object, sections) = ObjectBuilder::new().finish();
    let object = object.to_bytes();
    assert_eq!(parse(&object).unwrap().sections, sections);
}

#[test]
fn the_builder_refuses_invalid_sections() {
    let mut builder = ObjectBuilder::new();
    builder.push(contents(ShardId(2), 7, 1, &[b"x"])).unwrap();
    for wrong in [
        contents(ShardId(2), 7, 1, &[b"x"]),
        contents(ShardId(2), 7, 0, &[b"x"]),
        contents(ShardId(1), 9, 0, &[b"x"]),
        contents(ShardId(3), 7, -1, &[b"x"]),
        contents(ShardId(3), 7, 0, &[b""]),
        contents(ShardId(3), 7, 0, &[]),
    ] {
        assert!(matches!(builder.push(wrong), Err(LayoutError::InvalidInput(_))));
    }
    assert_eq!(builder.bytes(), 1);
}

/// Builds an object from arbitrary footer bytes with a valid checksum, so that only the parser can refuse them.
fn with_valid_checksum(footer: &[u8], records_bytes: usize) -> Vec<u8> {
    let mut object = vec![0; records_bytes];
    object.extend_from_slice(footer);
    object.extend_from_slice(&trailer(footer, VERSION));
    object
}

type SectionValues = (Vec<Vec<u8>>, u32, u32, i64, i64);

fn any_sections() -> impl Strategy<Value = BTreeMap<(u32, u8, i32), SectionValues>> {
    let values = (vec(vec(any::<u8>(), 1..20), 1..4), any::<u32>(), any::<u32>(), any::<i64>(), any::<i64>());
    btree_map((any::<u32>(), any::<u8>(), 0..i32::MAX), values, 0..20)
}

proptest! {
    #[test]
    fn built_objects_can_be_parsed(values in any_sections()) {
        let mut builder = ObjectBuilder::new();
        let mut expected = Vec::new();
        for ((shard, topic, index), (slices, batch_count, record_count, min_timestamp, max_timestamp)) in values {
            expected.push(slices.concat());
            let slices = slices.into_iter().map(Bytes::from).collect();
            let partition = partition(topic, index);
            builder.push(SectionContents {
                shard: ShardId(shard), partition, slices, crc32c: None, batch_count, record_count, min_timestamp, max_timestamp,
            }).unwrap();
        }
        let (object, sections) = builder.finish();
        let object = object.to_bytes();
        let footer = parse(&object).unwrap();
        prop_assert_eq!(&footer.sections, &sections);
        for (section, bytes) in sections.iter().zip(expected) {
            let stored = &object[section.range.start as usize..section.range.end() as usize];
            prop_assert_eq!(stored, &bytes[..]);
            prop_assert_eq!(section.crc32c, crc32c(&bytes));
        }
    }

    #[test]
    fn arbitrary_footers_never_panic_and_have_one_encoding(footer in vec(any::<u8>(), 0..120), records in 0usize..64) {
        let object = with_valid_checksum(&footer, records);
        if let Ok(parsed) = parse(&object) {
            let mut topics: Vec<_> = parsed.sections.iter().map(|s| s.partition.topic).collect();
            topics.sort_unstable();
            topics.dedup();
            let mut encoded = BytesMut::new();
            put_footer(&mut encoded, &topics, &parsed.sections);
            // Only topics without a section are dropped when re-encoding.
            prop_assert!(encoded.len() <= footer.len());
        }
    }

    #[test]
    fn damaged_footers_never_panic(at in any::<prop::sample::Index>(), value: u8, extra in vec(any::<u8>(), 0..6)) {
        let (object, _) = sample();
        let mut footer = object[19..object.len() - TRAILER_BYTES].to_vec();
        let at = at.index(footer.len());
        footer[at] = value;
        footer.splice(at..at, extra);
        let _ = parse(&with_valid_checksum(&footer, 19));
    }
}
