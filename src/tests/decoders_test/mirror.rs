//! The records that the source of a mirror returns.

use milepost_admin::mirror::records::{Continuation, check};
use milepost_shard::{CopiedPart, MirrorEntry, ShardEntry};
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
use milepost_types::{LeaderEpoch, ObjectId, Offset, Slot};
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch, end_transaction_marker, write_crc};
use milepost_wire::batch::{HEADER_BYTES, NO_PRODUCER, offset_gap};

#[test]
fn accepted_records_of_a_source_have_an_entry_that_decodes() {
    let records = batch(&[NewRecord::value(b"v", 0); 2], &BatchOptions::default());
    let seeds = [records, end_transaction_marker(NO_PRODUCER, false, LeaderEpoch(0), 0), offset_gap(9).remove(0)];
    let fix_crc = |batch: &mut Vec<u8>| {
        if batch.len() >= HEADER_BYTES {
            write_crc(batch);
        }
    };
    let mut fuzz = Fuzzer::new(14);
    // A compressed marker needs the window of its codec.
    let limit = AllocationLimit { base: 16 << 20, factor: 16 };
    fuzz.run("records", &seeds.map(|seed| seed.to_vec()), limit, fix_crc, |bytes| {
        for offset in [Offset(0), Offset(1)] {
            let copy = Continuation { offset, epoch_base: LeaderEpoch(1 << 20), is_stale: false };
            let Ok(checked) = check(bytes.clone(), copy) else { continue };
            assert_eq!(checked.batches.iter().map(|batch| batch.len as usize).sum::<usize>(), checked.bytes.len());
            let (slot, batches) = (Slot(0), checked.batches);
            let part =
                CopiedPart { slot, revision: 1, expected_offset: offset, log_start_offset: offset, start: 0, batches };
            let object = ObjectId { attempt: ObjectId::COPIES_ATTEMPT, ..ObjectId::default() };
            let entry = ShardEntry::Mirror(MirrorEntry::Append { object, parts: vec![part] });
            assert_eq!(ShardEntry::decode(&entry.encode()), Ok(entry));
        }
    });
    fuzz.finish("mirror");
}
