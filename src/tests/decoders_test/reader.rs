//! The decoders of [`milepost_reader`], with the bytes that the broker encodes.

use std::ops::Range;

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::PartitionData;
use milepost_reader::lookup::{Location, Lookup};
use milepost_reader::{Chunk, Damage, Isolation};
use milepost_records::fetch::{BlockEntry, encode_index, prefixes_crc32c};
use milepost_shard::AbortedTxn;
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
use milepost_types::{FormatLevel, LeaderEpoch, Offset};
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch, end_transaction_marker, write_crc};
use milepost_wire::batch::{BatchPrefix, HEADER_BYTES, NO_PRODUCER};

use super::unchanged;

const LIMIT: AllocationLimit = AllocationLimit { base: 256 << 10, factor: 128 };

/// Batches of two records at these offsets.
fn log(base_offsets: &[i64]) -> Vec<u8> {
    let batch = batch(&[NewRecord::value(b"v", 0); 2], &BatchOptions::default());
    base_offsets.iter().flat_map(|offset| [&offset.to_be_bytes(), &batch[8..]].concat()).collect()
}

fn read(log: &[u8], wanted: Range<i64>) -> Result<(Range<i64>, usize), Damage> {
    let chunk = Chunk::of_response(PartitionData::default().with_records(Some(log.to_vec().into())), &wanted)?;
    Ok((chunk.offsets, chunk.batches.len()))
}

#[test]
fn a_chunk_covers_gaps_and_ends_with_the_range_or_the_last_whole_batch() {
    let log = log(&[0, 2, 10]);
    assert_eq!(read(&log, 3..99), Ok((3..12, 2)));
    assert_eq!(read(&log, 0..7), Ok((0..7, 2)));
    for length in log.len() / 3 * 2..log.len() {
        assert_eq!(read(&log[..length], 0..99), Ok((0..4, 2)));
    }
}

#[test]
fn damaged_and_overlapping_batches_are_errors() {
    let mut damaged = log(&[0]);
    damaged[HEADER_BYTES] ^= 1;
    assert!(read(&damaged, 0..9).is_err() && read(&log(&[0, 1]), 0..9).is_err());
}

/// The offsets 10 to 29 in two blocks, each with a batch and a gap.
fn extent(format: FormatLevel) -> Vec<u8> {
    let blocks = [10, 20].map(|offset| BlockEntry {
        last_offset: Offset(offset + 9),
        len: log(&[offset]).len() as u64,
        max_timestamp: 0,
        prefixes_crc32c: prefixes_crc32c(&[BatchPrefix::of(&log(&[offset]))]),
    });
    let aborted = AbortedTxn { producer_id: 7, first_offset: Offset(3), last_offset: Offset(40) };
    [&encode_index(Offset(10), &[aborted], &blocks, format)[..], &log(&[10, 20])].concat()
}

fn offsets_in(extent: impl Into<Bytes>) -> Result<Vec<i64>, Damage> {
    let location = Location { base_offset: 10, last_offset: 29, ..Location::default() };
    let chunk = Chunk::of_extent(&location, extent.into(), 10..21, Isolation::ReadCommitted)?;
    chunk.records().map(|record| Ok(record?.offset)).collect()
}

#[test]
fn extents_of_both_formats_are_read_and_any_changed_bit_is_found() {
    for extent in [FormatLevel::FIRST, FormatLevel::SECOND].map(extent) {
        assert_eq!(offsets_in(extent.clone()), Ok(vec![10, 11, 20]));
        assert!((0..extent.len()).all(|len| offsets_in(extent[..len].to_vec()).is_err()));
    }
    for bit in 0..extent(FormatLevel::SECOND).len() * 8 {
        let mut damaged = extent(FormatLevel::SECOND);
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(offsets_in(damaged).is_err(), "{bit}");
    }
}

#[test]
fn input_of_the_reader() {
    let mut fuzz = Fuzzer::new(13);
    let marker = end_transaction_marker(NO_PRODUCER, false, LeaderEpoch(0), 0).to_vec();
    let fix_crc = |batch: &mut Vec<u8>| {
        if batch.len() >= HEADER_BYTES {
            write_crc(batch);
        }
    };
    fuzz.run("batches", &[marker, log(&[6])], LIMIT, fix_crc, |bytes| {
        if let Ok(chunk) = Chunk::of_response(PartitionData::default().with_records(Some(bytes)), &(5..9)) {
            assert!((5..=9).contains(&chunk.offsets.end));
            assert!(chunk.records().flatten().all(|record| (5..9).contains(&record.offset)));
        }
    });
    fuzz.run("extents", &[FormatLevel::FIRST, FormatLevel::SECOND].map(extent), LIMIT, unchanged, |bytes| {
        drop(offsets_in(bytes))
    });
    fuzz.run("lookups", &[serde_json::to_vec(&[Location::default()]).unwrap()], LIMIT, unchanged, |bytes| {
        drop((serde_json::from_slice::<Vec<Location>>(&bytes), serde_json::from_slice::<Lookup>(&bytes)));
    });
    fuzz.finish("reader");
}
