use milepost_storage::InMemoryStore;
use milepost_storage::fault::{FaultyStore, Latency, StoreOperation};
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

#[tokio::test]
async fn the_successors_of_a_segment_are_found_without_listing_its_history() {
    let paths = ObjectPaths::new("c", 1).unwrap();
    let bucket = ArchiveBucket::new(Arc::new(InMemoryStore::new()), &paths, Incarnation::FIRST);
    // Term 10 is listed before term 9.
    let id = |number: u64| SegmentId { term: 8 + number / 4000, time: 1_700_000_000_000 + number as i64, number };
    for number in 0..12_000 {
        bucket.store.put_if_absent(&bucket.key(ArchiveObject::Segment(id(number))), Bytes::new().into()).await.unwrap();
    }
    for head in [500, 7_998, 7_999, 11_997] {
        let listed = bucket.segments_after(id(head), 2).await.unwrap();
        assert!(listed.contains(&id(head + 1)) && listed.contains(&id(head + 2)), "{head}");
        assert!(listed.len() <= 4 * PAGE_KEYS_MAX, "{} keys for {head}", listed.len());
    }
}

#[tokio::test(start_paused = true)]
async fn the_segments_of_a_day_are_listed_concurrently() {
    let memory = Arc::new(InMemoryStore::new());
    let store = Arc::new(FaultyStore::new(memory.clone(), 1));
    let bucket = ArchiveBucket::new(store.clone(), &ObjectPaths::new("c", 1).unwrap(), Incarnation::FIRST);
    let start = now_ms() - 86_400_000;
    let id = |number: u64| SegmentId { term: 8 + number / 30_500, time: start + 1000 * number as i64, number };
    let all = BTreeSet::from_iter((0..86_400).map(id));
    for id in &all {
        memory.put_if_absent(&bucket.key(ArchiveObject::Segment(*id)), Bytes::new().into()).await.unwrap();
    }
    let (page_time, began) = (Duration::from_millis(100), Instant::now());
    store.set_latency(StoreOperation::List, Latency { p50: page_time, p99: page_time });
    assert!(bucket.segments().await.unwrap() == all);
    let (time, pages) = (began.elapsed(), store.call_count(StoreOperation::List));
    assert!(time <= 30 * page_time && pages <= 2 * 87, "{pages} pages in {time:?}");
}
