//! The bytes of a compacted object, and of the messages for garbage collection.

use bytes::BytesMut;
use milepost_shard::{AbortedTxn, BatchPointer};
use milepost_storage::layout::{Footer, ObjectBuilder};
use milepost_test_support::golden;
use milepost_types::varint::VarintReader;
use milepost_types::{
    BrokerEpoch, BrokerId, FormatLevel, LeaderEpoch, ObjectId, ObjectKind, Offset, Partition, ShardId, Slot, TopicId,
};
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};

use crate::fetch::{Block, BlockEntry, check_block, encode_index, split_extent};
use crate::lifecycle::compacted_object::{JobInput, LoadedInput, assemble};
use crate::lifecycle::compaction_planner::CompactionInput;
use crate::lifecycle::extent_builder::{LoadedBlock, build_extent};
use crate::lifecycle::job_wire::{JobRequest, decode_extents, encode_extents};
use crate::lifecycle::referenced_objects::ReferencedObjects;
use crate::lifecycle::settled_watermarks::{decode_watermark, encode_watermark};

const TIME: i64 = 1_700_000_000_000;
const ABORTED: [AbortedTxn; 1] =
    [AbortedTxn { producer_id: 70_000, first_offset: Offset(290), last_offset: Offset(310) }];

fn pointer(base_offset: i64, last_offset: i64, len: u64) -> BatchPointer {
    BatchPointer {
        base_offset: Offset(base_offset),
        last_offset: Offset(last_offset),
        leader_epoch: LeaderEpoch(3),
        object: ObjectId::default(),
        start: 0,
        len,
        max_timestamp: TIME,
        append_time: None,
        control: None,
        level: 0,
    }
}

fn extent(last_offset: i64, len: u64) -> BatchPointer {
    let object = ObjectId { kind: ObjectKind::Compacted, ..ObjectId::default() };
    BatchPointer { object, level: 1, ..pointer(300, last_offset, len) }
}

#[test]
fn a_compacted_object_keeps_its_bytes() {
    check_compacted_object("lifecycle/compacted_object", FormatLevel::FIRST);
    check_compacted_object("lifecycle/compacted_object_level_2", FormatLevel::SECOND);
}

fn check_compacted_object(name: &str, format: FormatLevel) {
    let bytes = batch(&[NewRecord::new(b"key", b"value", TIME)], &BatchOptions::default());
    let len = bytes.len() as u64;
    let blocks = [(300, None), (301, Some(TIME + 5))].map(|(offset, append_time)| LoadedBlock {
        block: Block::of_batches(BatchPointer { append_time, ..pointer(offset, offset, len) }),
        bytes: bytes.clone().into(),
    });
    let partition = Partition { topic: TopicId::from_bytes([7; 16]), index: 2 };
    let mut builder = ObjectBuilder::new();
    builder.push(build_extent(ShardId(1), partition, Offset(300), &ABORTED, &blocks, format).unwrap()).unwrap();
    let (object, sections) = builder.finish();
    golden::check(name, &object.to_bytes());

    let stored = golden::read(name);
    assert_eq!(Footer::parse(&stored, stored.len() as u64).unwrap().sections, sections);
    let blocks = split_extent(&extent(301, sections[0].range.end()), &stored.into()).unwrap();
    let [(block, batches)] = &blocks[..] else { panic!("{} blocks", blocks.len()) };
    assert_eq!(check_block(block, batches), Ok(()));
    assert_eq!((block.pointer().max_timestamp, batches.len() as u64), (TIME + 5, 2 * len));
    assert_eq!(batches[len as usize..][..8], 301i64.to_be_bytes(), "the batches have their final offsets");
}

#[test]
fn the_index_of_an_extent_with_several_blocks_keeps_its_bytes() {
    let entries = [(400, TIME), (900, TIME - 300)].map(|(last, max_timestamp)| BlockEntry {
        last_offset: Offset(last),
        len: 200,
        max_timestamp,
        prefixes_crc32c: 0,
    });
    golden::check("lifecycle/extent_index", &encode_index(Offset(300), &ABORTED, &entries, FormatLevel::FIRST));

    let stored = [golden::read("lifecycle/extent_index"), vec![0; 400]].concat();
    let blocks = split_extent(&extent(900, stored.len() as u64), &stored.into()).unwrap();
    let read = blocks.iter().map(|(block, _)| *block.pointer()).map(|block| BlockEntry {
        last_offset: block.last_offset,
        len: block.len,
        max_timestamp: block.max_timestamp,
        prefixes_crc32c: 0,
    });
    assert!(read.eq(entries));
}

#[test]
fn referenced_objects_keep_their_bytes() {
    let object = |(broker, sequence, kind)| ObjectId {
        broker: BrokerId(broker),
        epoch: BrokerEpoch(7),
        sequence,
        kind,
        ..ObjectId::default()
    };
    let (written, compacted) = (ObjectKind::WriteAhead, ObjectKind::Compacted);
    let objects = [(1, 5, written), (1, 6, written), (1, 300, written), (1, 5, compacted), (2, 9, written)];
    let referenced: ReferencedObjects = objects.map(object).into_iter().collect();
    let mut bytes = BytesMut::new();
    referenced.put(&mut bytes);
    golden::check("lifecycle/referenced_objects", &bytes);
    let stored = golden::read("lifecycle/referenced_objects");
    assert_eq!(ReferencedObjects::read(&mut VarintReader::new(&stored)), Ok(referenced));
}

#[test]
fn a_settled_watermark_keeps_its_bytes() {
    golden::check("lifecycle/settled_watermark", &encode_watermark(BrokerEpoch(300), 70_000));
    assert_eq!(decode_watermark(&golden::read("lifecycle/settled_watermark")), Ok((BrokerEpoch(300), 70_000)));
}

#[test]
fn a_job_for_a_worker_and_its_object_keep_their_bytes() {
    let bytes = batch(&[NewRecord::new(b"key", b"value", TIME)], &BatchOptions::default());
    let source = pointer(300, 300, bytes.len() as u64);
    let inputs = [0, 1, 2].map(|index| JobInput {
        partition: Partition { topic: TopicId::from_bytes([7; 16]), index },
        input: CompactionInput { slot: Slot(index as u32), pointers: vec![source] },
        aborted: ABORTED.into(),
    });
    let (shard, object) = (ShardId(1), extent(0, 0).object);
    golden::check("lifecycle/job_request", &JobRequest::encode(shard, object, &inputs));
    let request = golden::read("lifecycle/job_request");
    assert_eq!(JobRequest::decode(&request), Ok(JobRequest { shard, object, inputs: inputs.to_vec() }));
    assert!((0..request.len()).all(|len| JobRequest::decode(&request[..len]).is_err()));

    let load = |JobInput { partition, input, aborted }| {
        let blocks = vec![LoadedBlock { block: Block::of_batches(source), bytes: bytes.clone().into() }];
        LoadedInput { partition, input, blocks, aborted }
    };
    let build = |format| assemble(shard, inputs.clone().map(load).into(), format).unwrap();
    let order = |object: &[u8]| {
        let footer = Footer::parse(object, object.len() as u64).unwrap();
        (footer.version, footer.sections.iter().map(|section| section.partition.index).collect::<Vec<_>>())
    };
    assert_eq!(order(&build(FormatLevel::FIRST).0.to_bytes()), (1, vec![0, 1, 2]));
    let (object, mut extents) = build(FormatLevel::SECOND);
    golden::check("lifecycle/object_in_serving_order", &object.to_bytes());
    assert_eq!(order(&golden::read("lifecycle/object_in_serving_order")), (2, vec![0, 2, 1]));

    golden::check("lifecycle/job_response", &encode_extents(extents.clone()));
    let response = golden::read("lifecycle/job_response");
    extents.swap(1, 2);
    assert_eq!(decode_extents(&inputs, &response), Ok(extents));
    assert!((0..response.len()).all(|len| decode_extents(&inputs, &response[..len]).is_err()));
}
