use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId, ShardId, StorageClass};
use tokio::time::{Instant, sleep, timeout};

use crate::fault::{StoreFault, StoreOperation};
use crate::marker::{self, ClaimResult, ClusterMarker};
use crate::zonal::repair::SETTLED_AFTER;
use crate::zonal::testing::{TestZones, deadline, key, keys, test_zones};
use crate::zonal::{CopyRepair, RepairShare};
use crate::{ObjectKey, ObjectName, ObjectPaths, ObjectStore};

const ALL: RepairShare = RepairShare { index: 0, count: 1 };
const EVERY: Duration = Duration::from_secs(3600);

struct RepairFixture {
    zones: TestZones,
    marker: ClusterMarker,
    paths: ObjectPaths,
}

impl RepairFixture {
    async fn new() -> RepairFixture {
        let zones = test_zones();
        let claim = marker::claim(&zones.router(), "cluster", "directory", "h:1", deadline()).await.unwrap();
        let ClaimResult::Claimed(marker) = claim else { panic!("taken") };
        RepairFixture { zones, paths: marker.paths().unwrap(), marker }
    }

    fn repair(&self) -> CopyRepair {
        CopyRepair::new(self.zones.router(), self.paths.clone(), self.marker.clone(), EVERY)
    }

    fn key(&self, sequence: u64) -> ObjectKey {
        self.paths.key(ObjectId {
            broker: BrokerId(1),
            epoch: BrokerEpoch(1),
            sequence,
            attempt: 1,
            class: StorageClass::Zonal,
            ..ObjectId::default()
        })
    }

    /// Writes objects with all copies, old enough to be compared.
    async fn write_objects(&self, objects: u64) {
        let snapshot = self.paths.key(ObjectName::Snapshot { shard: ShardId(1), log_index: 7, unique: 9, part: 0 });
        for key in (1..=objects).map(|sequence| self.key(sequence)).chain([snapshot]) {
            self.zones.put(&key, b"bytes").await.unwrap();
            for bucket in 0..3 {
                self.zones.wait_until_stored(bucket, &key).await;
            }
        }
        self.zones.memories.iter().for_each(|memory| memory.advance_clock(2 * SETTLED_AFTER));
    }

    /// Runs repair until every bucket has all given keys.
    async fn repair_until_complete(&self, keys: &[ObjectKey]) {
        let repair = pin!(self.repair().run(|| ALL));
        let complete = pin!(async {
            for key in keys {
                for bucket in 0..3 {
                    self.zones.wait_until_stored(bucket, key).await;
                }
            }
        });
        select(repair, complete).await;
    }

    /// Polls in simulated time.
    async fn wait_for_comparisons(&self, times: u64) {
        while self.zones.zonal.metrics().comparisons.get() < times {
            sleep(Duration::from_secs(1)).await;
        }
    }
}

#[tokio::test]
async fn copies_that_a_writer_found_missing_are_restored_once_the_bucket_is_available() {
    let fixture = RepairFixture::new().await;
    fixture.zones.buckets[2].inject_put(StoreFault::Refused);
    fixture.zones.put(&fixture.key(1), b"bytes").await.unwrap();
    while fixture.zones.zonal.inner.missing.keys_of_bucket(2).is_empty() {
        tokio::task::yield_now().await;
    }
    // The first attempt of the repair fails too.
    fixture.zones.buckets[2].inject_put(StoreFault::Unknown);
    assert_eq!(fixture.zones.zonal.inner.missing.keys_of_bucket(2), [fixture.key(1)]);
    fixture.repair_until_complete(&[fixture.key(1)]).await;
    assert_eq!(fixture.zones.memories[2].get(&fixture.key(1)).await.unwrap(), "bytes");
    assert_eq!(fixture.zones.buckets[2].call_count(StoreOperation::List), 0);
}

#[tokio::test]
async fn copies_that_a_reader_found_missing_are_restored() {
    let fixture = RepairFixture::new().await;
    fixture.write_objects(2).await;
    fixture.zones.clear_bucket(0).await;
    fixture.zones.zonal.get(&fixture.key(2)).await.unwrap();
    fixture.repair_until_complete(&[fixture.key(2)]).await;
    assert!(!fixture.zones.has_object(0, &fixture.key(1)).await, "this copy is not recorded as missing");
}

#[tokio::test]
async fn a_comparison_restores_an_emptied_bucket() {
    for emptied in 0..3 {
        let fixture = RepairFixture::new().await;
        fixture.write_objects(300).await;
        let all = keys(&*fixture.zones.memories[emptied]).await;
        assert_eq!(all.len(), 302);
        fixture.zones.clear_bucket(emptied).await;
        // Transient errors are retried.
        fixture.zones.buckets[1].inject(StoreOperation::List, StoreFault::Retryable);
        fixture.repair().compare(&|| ALL).await;
        assert_eq!(keys(&*fixture.zones.memories[emptied]).await, all);
        assert_eq!(fixture.zones.zonal.metrics().repaired_copies.get(), 301, "and the marker");
        // 258 ranges in three buckets, and the one that was retried.
        let lists = fixture.zones.zonal.metrics().list_requests.get();
        assert!((3 * 258..=3 * 259).contains(&lists), "{lists} LISTs");
    }
}

#[tokio::test(start_paused = true)]
async fn copies_are_restored_in_the_other_buckets_while_one_is_unavailable() {
    for fault in [StoreFault::Retryable, StoreFault::Hang] {
        let fixture = RepairFixture::new().await;
        fixture.write_objects(20).await;
        let all = keys(&*fixture.zones.memories[1]).await;
        fixture.zones.clear_bucket(1).await;
        fixture.zones.inject_fault(2, &fault);
        let compared = timeout(Duration::from_secs(24 * 3600), fixture.repair().compare(&|| ALL)).await;
        assert_eq!(compared, Ok(false), "{fault:?}");
        assert_eq!(keys(&*fixture.zones.memories[1]).await, all);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_was_left_out_is_compared_soon_after_its_recovery() {
    let fixture = RepairFixture::new().await;
    fixture.write_objects(20).await;
    fixture.zones.clear_bucket(2).await;
    fixture.zones.inject_fault(2, &StoreFault::Retryable);
    let recovery = async {
        fixture.wait_for_comparisons(1).await;
        fixture.zones.buckets[2].clear_faults();
        let healed = Instant::now();
        fixture.wait_for_comparisons(2).await;
        healed.elapsed()
    };
    let repair = pin!(fixture.repair().run(|| ALL));
    let Either::Right((took, _)) = select(repair, pin!(recovery)).await else { panic!("repair has ended") };
    assert!(took < EVERY / 5, "{took:?}");
    assert_eq!(keys(&*fixture.zones.memories[2]).await.len(), 22);
}

#[tokio::test]
async fn young_objects_are_not_repaired() {
    let fixture = RepairFixture::new().await;
    fixture.write_objects(1).await;
    fixture.zones.put(&fixture.key(2), b"bytes").await.unwrap();
    fixture.zones.wait_until_stored(2, &fixture.key(2)).await;
    fixture.zones.clear_bucket(2).await;
    fixture.repair().compare(&|| ALL).await;
    assert!(fixture.zones.has_object(2, &fixture.key(1)).await);
    assert!(!fixture.zones.has_object(2, &fixture.key(2)).await);
}

#[tokio::test]
async fn deleted_objects_are_not_restored() {
    let fixture = RepairFixture::new().await;
    fixture.zones.zonal.inner.missing.add(1, &fixture.key(5));
    fixture.zones.buckets[1].inject_put(StoreFault::Refused);
    fixture.zones.put(&fixture.key(1), b"bytes").await.unwrap();
    fixture.repair_until_complete(&[fixture.key(1)]).await;
    for bucket in 0..3 {
        assert!(!fixture.zones.has_object(bucket, &fixture.key(5)).await);
    }
}

#[tokio::test]
async fn the_ranges_are_shared_among_brokers() {
    let fixture = RepairFixture::new().await;
    fixture.write_objects(40).await;
    fixture.zones.clear_bucket(1).await;
    fixture.repair().compare(&|| RepairShare { index: 1, count: 2 }).await;
    let half = keys(&*fixture.zones.memories[1]).await.len();
    assert!((5..36).contains(&half), "{half}");
    fixture.repair().compare(&|| RepairShare { index: 0, count: 2 }).await;
    assert_eq!(keys(&*fixture.zones.memories[1]).await.len(), 42);
    assert_eq!(fixture.zones.zonal.metrics().list_requests.get(), 3 * 258);
    // A broker that is not in the cluster compares nothing.
    fixture.repair().compare(&|| RepairShare { index: 0, count: 0 }).await;
    assert_eq!(fixture.zones.zonal.metrics().list_requests.get(), 3 * 258);
}

#[tokio::test]
async fn keys_outside_all_ranges_are_not_repaired() {
    let fixture = RepairFixture::new().await;
    fixture.zones.put(&key("probe/1/0"), b"x").await.unwrap();
    fixture.zones.wait_until_stored(2, &key("probe/1/0")).await;
    fixture.zones.memories.iter().for_each(|memory| memory.advance_clock(2 * SETTLED_AFTER));
    fixture.zones.clear_bucket(2).await;
    fixture.repair().compare(&|| ALL).await;
    assert!(!fixture.zones.has_object(2, &key("probe/1/0")).await);
}
