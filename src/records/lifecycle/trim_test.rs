use milepost_shard::{AbortedTxn, BatchPointer};
use milepost_types::{FormatLevel, LeaderEpoch, ObjectId, Partition, ShardId, Slot, TopicId};
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch, write_crc};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::fetch::{Block, check_block, read_index, split_extent};
use crate::lifecycle::compaction_planner::CompactionInput;
use crate::lifecycle::extent_builder::{LoadedBlock, build_extent};

/// A batch of `count` records, of which log cleaning has left those in the bit set `kept`.
fn stored_batch(base: i64, count: i64, kept: u8, codec: Codec) -> Bytes {
    let keys: Vec<String> = (base..base + count).map(|offset| format!("key {offset}")).collect();
    let records = keys.iter().zip(base..).map(|(key, offset)| NewRecord::new(key.as_bytes(), b"value", 1000 - offset));
    let mut bytes = batch(&records.collect::<Vec<_>>(), &BatchOptions { codec, ..BatchOptions::default() }).to_vec();
    bytes[..8].copy_from_slice(&base.to_be_bytes());
    let whole = StoredBatch::split_from(&mut bytes.into()).unwrap();
    let records = whole.records(1 << 20).unwrap().filter(|record| kept >> (record.offset.0 - base) & 1 == 1).unwrap();
    if records.count == 0 { whole.without_records() } else { whole.rebuild(records, None).unwrap() }
}

fn at(offset: i64) -> LogStart {
    LogStart { offset: Offset(offset), inflated_bytes_max: None }
}

fn pointer(base_offset: i64, last_offset: i64, len: usize) -> BatchPointer {
    BatchPointer {
        base_offset: Offset(base_offset),
        last_offset: Offset(last_offset),
        leader_epoch: LeaderEpoch(0),
        object: ObjectId::default(),
        start: 0,
        len: len as u64,
        max_timestamp: 1000,
        append_time: None,
        control: None,
        level: 1,
    }
}

fn input(blocks: Vec<(BatchPointer, Bytes)>) -> LoadedInput {
    let loaded = |(pointer, bytes): (_, Bytes)| LoadedBlock { block: Block::of_batches(pointer), bytes: bytes.into() };
    LoadedInput {
        partition: Partition { topic: TopicId::default(), index: 0 },
        input: CompactionInput { slot: Slot(0), pointers: Vec::new() },
        blocks: blocks.into_iter().map(loaded).collect(),
        aborted: Vec::new(),
    }
}

/// Builds the extent, and reads offset, timestamp and key of its records as a fetch would.
fn read(input: &LoadedInput, last_offset: i64) -> Vec<(i64, i64, Vec<u8>)> {
    let built =
        build_extent(ShardId(1), input.partition, Offset(0), &input.aborted, &input.blocks, FormatLevel::LATEST);
    let bytes = Bytes::from(built.unwrap().slices.concat());
    let extent = pointer(0, last_offset, bytes.len());
    assert_eq!(read_index(&extent, &bytes).unwrap().aborted, input.aborted);
    let mut found = Vec::new();
    for (block, mut rest) in split_extent(&extent, &bytes).unwrap() {
        check_block(&block, &rest).unwrap();
        while !rest.is_empty() {
            let records = StoredBatch::split_from(&mut rest).unwrap().records(1 << 20).unwrap();
            found
                .extend(records.iter().map(Result::unwrap).map(|r| (r.offset.0, r.timestamp, r.key.unwrap().to_vec())));
        }
    }
    found
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn exactly_the_records_from_the_log_start_on_remain(
        shape in vec((vec((1i64..6, any::<u8>(), 0usize..5), 1..4), 0i64..3), 1..4),
        start in any::<prop::sample::Index>(),
    ) {
        let mut next = 0;
        let mut blocks = Vec::new();
        for (batches, gap) in shape {
            let (base, mut bytes) = (next, Vec::new());
            for (count, kept, codec) in batches {
                let codec = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd][codec];
                bytes.extend(stored_batch(next, count, kept, codec));
                next += count;
            }
            next += gap;
            blocks.push((pointer(base, next - 1, bytes.len()), Bytes::from(bytes)));
        }
        let start = at(start.index(next as usize) as i64);
        let mut input = input(blocks);
        let mut expected = read(&input, next - 1);
        expected.retain(|record| record.0 >= start.offset.0);
        let with_start = input.blocks.iter().find(|loaded| loaded.block.pointer().last_offset >= start.offset);
        let before = with_start.unwrap().bytes.to_bytes();
        trim(&mut input, start).unwrap();
        prop_assert_eq!(read(&input, next - 1), expected);
        let after = input.blocks[0].bytes.to_bytes();
        prop_assert_eq!(has_deleted_records(before.clone(), start).unwrap(), before != after);
        // Otherwise each pass would rewrite the extent.
        prop_assert!(!has_deleted_records(after, start).unwrap());
    }
}

#[test]
fn an_aborted_transaction_leaves_the_index_with_its_marker() {
    let bytes = stored_batch(0, 5, u8::MAX, Codec::None);
    let mut input = input(vec![(pointer(0, 4, bytes.len()), bytes)]);
    let txn = |marker| AbortedTxn { producer_id: marker, first_offset: Offset(0), last_offset: Offset(marker) };
    input.aborted = vec![txn(2), txn(3), txn(9)];
    trim(&mut input, at(3)).unwrap();
    assert_eq!(input.aborted, [txn(3), txn(9)]);
}

#[test]
fn a_block_that_cannot_be_decoded_stays_as_it_is() {
    let mut invalid = stored_batch(2, 3, u8::MAX, Codec::None).to_vec();
    invalid[milepost_wire::batch::HEADER_BYTES] = 0x7e;
    write_crc(&mut invalid);
    let (deleted, invalid) = (stored_batch(0, 2, u8::MAX, Codec::None), Bytes::from(invalid));
    let mut input =
        input(vec![(pointer(0, 1, deleted.len()), deleted), (pointer(2, 4, invalid.len()), invalid.clone())]);
    assert!(trim(&mut input, at(3)).is_err());
    assert_eq!(input.blocks.iter().map(|loaded| loaded.bytes.to_bytes()).collect::<Vec<_>>(), [invalid]);
}

#[test]
fn a_batch_that_log_cleaning_may_have_skipped_does_not_shrink() {
    let is_trimmed = |(codec, limit)| {
        let bytes = stored_batch(0, 5, u8::MAX, codec);
        let start = LogStart { inflated_bytes_max: Some(limit), ..at(4) };
        trim(&mut input(vec![(pointer(0, 4, bytes.len()), bytes)]), start).is_ok()
    };
    assert_eq!([(Codec::Gzip, 40), (Codec::Gzip, 400), (Codec::None, 40)].map(is_trimmed), [false, true, true]);
}
