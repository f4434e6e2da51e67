//! Batches without records reach a consumer only at the end of the log.

use milepost_wire::batch::{StoredBatch, lost_range};

use super::*;

/// One object for each letter, with an empty batch (`e`) or a record (`r`).
async fn log_of(batches: &str) -> Log {
    let mut log = Log::new();
    for letter in batches.chars() {
        log.produce(0, 0, 0, &[1_000], 10);
        if letter == 'e' {
            let (bytes, metadata) = &mut log.open.get_mut(&0).unwrap()[0];
            *bytes = lost_range(0);
            metadata.len = bytes.len() as u32;
        }
        log.commit().await;
    }
    log
}

/// The offsets of the returned batches, and the offset for the next query.
async fn read(batches: &str, query_bytes: usize, limits: ReadLimits) -> (Vec<i64>, Option<Offset>) {
    let log = log_of(batches).await;
    let query = QueryKind::Fetch { offset: Offset(0), bytes_max: query_bytes };
    let QueryResponse::Fetched(fetched) = log.query(0, false, query) else { panic!("not a response to a fetch") };
    let location = PartitionLocation { partition: log.partition(0).id, shard: SHARD };
    let records =
        read_records(&*log.cache().await, &location, &fetched, Offset(0), limits, &false.into()).await.unwrap();
    let mut rest = Bytes::from(records.batches.to_vec());
    let offsets = std::iter::from_fn(|| Some(StoredBatch::split_from(&mut rest).ok()?.last_offset().0));
    (offsets.collect(), records.continue_at)
}

#[tokio::test]
async fn empty_batches_are_skipped_if_a_later_batch_follows() {
    let all = ReadLimits { bytes_max: usize::MAX, allow_large_first_batch: true, reports_missing: false };
    assert_eq!(read("eereer", usize::MAX, all).await, (vec![2, 5], None));
    assert_eq!(read("eeeerr", usize::MAX, ReadLimits { bytes_max: 1, ..all }).await, (vec![4], None));
    assert_eq!(read("reer", usize::MAX, ReadLimits { reports_missing: true, ..all }).await, (vec![0, 1, 2, 3], None));
    let room_for_a_header = ReadLimits { bytes_max: 70, allow_large_first_batch: false, reports_missing: false };
    assert_eq!(read("er", usize::MAX, room_for_a_header).await, (vec![], None));
    assert_eq!(read("reer", 100, all).await, (vec![0], None));
    assert_eq!(read("eeer", 100, all).await, (vec![1], Some(Offset(2))));
    assert_eq!(read("ree", usize::MAX, all).await, (vec![0, 2], None));
    assert_eq!(read("eee", usize::MAX, all).await, (vec![2], None));
}

#[tokio::test]
async fn a_read_that_is_due_returns_the_cached_batches_and_no_empty_one_after_them() {
    let log = log_of("rrer").await;
    let query = QueryKind::Fetch { offset: Offset(0), bytes_max: usize::MAX };
    let QueryResponse::Fetched(fetched) = log.query(0, false, query) else { panic!("not a response to a fetch") };
    let (cache, location) = (log.cache().await, PartitionLocation { partition: log.partition(0).id, shard: SHARD });
    for pointer in &fetched.pointers[..3] {
        cache.get_range(pointer.object, pointer.byte_range()).await.unwrap();
    }
    let limits = ReadLimits { bytes_max: usize::MAX, allow_large_first_batch: true, reports_missing: false };
    let records = read_records(&cache, &location, &fetched, Offset(0), limits, &true.into()).await.unwrap();
    assert_eq!(records.next_offset, Some(Offset(2)));
}
