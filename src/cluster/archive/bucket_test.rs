use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
use milepost_test_support::golden;

use super::*;

fn key() -> ObjectKey {
    ObjectKey::parse("c-1/archive/log/1-2-3").unwrap()
}

#[test]
fn the_frame_of_an_object_keeps_its_bytes() {
    golden::check("archive/frame", &frame(&key(), b"content"));
    assert_eq!(unframe(&key(), golden::read("archive/frame").into()), Ok(Bytes::from_static(b"content")));
}

#[test]
fn a_changed_truncated_or_renamed_object_is_damaged() {
    let object = frame(&key(), b"content");
    for position in 0..object.len() {
        let mut changed = object.to_vec();
        changed[position] ^= 1;
        assert!(unframe(&key(), changed.into()).unwrap_err().is_damage());
        assert!(unframe(&key(), object.slice(..position)).unwrap_err().is_damage());
    }
    assert!(unframe(&ObjectKey::parse("c-2/archive/log/1-2-3").unwrap(), object).unwrap_err().is_damage());
}

fn add_checksum(bytes: &mut Vec<u8>) {
    let crc = checksum(&key(), bytes);
    bytes.extend(crc);
}

#[test]
fn an_object_of_a_later_release_is_not_taken_for_damage() {
    let mut object = vec![VERSION + 1];
    add_checksum(&mut object);
    assert!(matches!(unframe(&key(), object.into()), Err(StorageError::Refused { .. })));
}

#[test]
fn decoding_a_frame_allocates_in_proportion_to_its_size() {
    let mut fuzz = Fuzzer::new(8);
    let seeds = [frame(&key(), &encode(&SegmentId::default())).to_vec()];
    fuzz.run("frame", &seeds, AllocationLimit { base: 4 << 20, factor: 64 }, add_checksum, |bytes| {
        if let Ok(content) = unframe(&key(), bytes) {
            let _ = (decode::<SegmentId>(&key(), &content), decode::<ClusterMarker>(&key(), &content));
        }
    });
    fuzz.finish("frames of the archive");
}
