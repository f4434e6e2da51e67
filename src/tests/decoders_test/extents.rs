//! Extents, as Fetch and `milepost repair` read them, and the jobs that write them.

use milepost_records::lifecycle::{JobRequest, KnownAborts, decode_extents, rebuild};
use milepost_shard::BatchPointer;
use milepost_storage::layout::Footer;
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
use milepost_test_support::golden;
use milepost_types::{LeaderEpoch, ObjectId, Offset};

use super::unchanged;

#[test]
fn any_bytes_are_rebuilt_to_an_extent_with_all_offsets() {
    let extents = ["lifecycle/compacted_object", "lifecycle/compacted_object_level_2"].map(|name| {
        let object = golden::read(name);
        object[..Footer::parse(&object, object.len() as u64).unwrap().sections[0].range.len as usize].to_vec()
    });
    let mut fuzz = Fuzzer::new(6);
    fuzz.run("extent", &extents, AllocationLimit { base: 16 << 10, factor: 128 }, unchanged, |bytes| {
        let extent = BatchPointer {
            base_offset: Offset(300),
            last_offset: Offset(301),
            leader_epoch: LeaderEpoch(3),
            object: ObjectId::default(),
            start: 0,
            len: bytes.len().max(1) as u64,
            max_timestamp: 0,
            append_time: None,
            control: None,
            level: 1,
        };
        let rebuilt = rebuild(&extent, &[bytes], KnownAborts { aborted: Vec::new(), has_later_ones: true });
        assert_eq!(rebuilt.blocks.last().unwrap().block.pointer().last_offset, extent.last_offset);
    });
    fuzz.finish("extents");
}

#[test]
fn any_bytes_are_a_compaction_job_or_an_error() {
    let [request, response] = ["lifecycle/job_request", "lifecycle/job_response"].map(golden::read);
    let inputs = JobRequest::decode(&request).unwrap().inputs;
    let mut fuzz = Fuzzer::new(7);
    fuzz.run("job", &[request, response], AllocationLimit { base: 16 << 10, factor: 128 }, unchanged, |bytes| {
        assert!(JobRequest::decode(&bytes).iter().flat_map(|job| &job.inputs).all(|of| !of.input.pointers.is_empty()));
        assert!(decode_extents(&inputs, &bytes).iter().all(|extents| extents.len() == inputs.len()));
    });
    fuzz.finish("compaction jobs");
}
