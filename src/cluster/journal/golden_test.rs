//! The exact bytes of a segment, its key, and a request.

use bytes::Bytes;
use milepost_storage::ObjectPaths;
use milepost_storage::layout::segment::{HEADER_BYTES, chunks, put_frame};
use milepost_test_support::golden;
use milepost_types::{BrokerEpoch, BrokerId, ByteRange, ObjectId};

use crate::journal::wire;

#[test]
fn a_segment_keeps_its_bytes() {
    let (chunk, mut segment) = (Bytes::from(golden::read("storage/write_ahead_object")), Vec::new());
    let second = (HEADER_BYTES + chunk.len()) as u64;
    [0, second].into_iter().for_each(|start| put_frame(&mut segment, start, &chunk.clone().into()));
    golden::check("journal/segment", &segment);
    let starts: Vec<_> = chunks(&segment).unwrap().iter().map(|chunk| chunk.sections[0].range.start).collect();
    assert_eq!(starts, [12, second + 12]);
}

#[test]
fn a_request_and_a_key_keep_their_bytes() {
    let (id, range) = (ObjectId::segment(BrokerId(2), BrokerEpoch(7), 300), ByteRange::new(1000, 20));
    golden::check("journal/request", &wire::request(id, range));
    assert_eq!(wire::split_request(golden::read("journal/request").into()), Ok((id, range, Bytes::new())));
    golden::check("journal/key", ObjectPaths::new("cluster", 1).unwrap().key(id).as_str().as_bytes());
}
