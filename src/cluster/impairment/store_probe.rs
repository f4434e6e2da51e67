//! Measures each kind of request to the store. The requests of clients could not be compared between brokers: they differ in
//! size, one object may be damaged, and an impaired broker has none.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use milepost_storage::retry::with_retries;
use milepost_storage::{KeyPrefix, ListStart, ObjectKey, ObjectStore, StorageError, buckets, paths};
use milepost_types::BrokerId;
use tokio::time::{Instant, timeout};

use crate::impairment::vitals::{DENIED_MS, FAILED_MS, SLOW_MS, StoreLatencies};

const TIMEOUT: Duration = Duration::from_millis(FAILED_MS as u64);
const ATTEMPTS_MAX: u32 = 3;
/// An operation is slow if it was in all probes of this time.
const BEST_OF: Duration = Duration::from_secs(5);
const REMEMBERED: Duration = Duration::from_secs(20);
/// Several full packets.
static CONTENT: [u8; 16 << 10] = [0; 16 << 10];

pub(super) struct StoreProbe<'a> {
    store: &'a dyn ObjectStore,
    directory: ObjectKey,
    /// Each probe writes one and deletes the other, because GCS allows one change per second to a key.
    keys: [ObjectKey; 2],
    has_objects: bool,
}

impl<'a> StoreProbe<'a> {
    pub fn new(store: &'a dyn ObjectStore, broker: BrokerId) -> StoreProbe<'a> {
        let directory = paths::broker_probe_directory(broker);
        let keys = [0, 1].map(|number| paths::probe_key(&directory, number));
        StoreProbe { store, directory, keys, has_objects: false }
    }

    /// The latencies of the regional bucket, or of a majority of the zones' buckets if those are longer.
    pub async fn run(&mut self) -> StoreLatencies {
        self.keys.reverse();
        self.has_objects = true;
        let buckets = buckets(self.store);
        let results = join_all(Vec::from_iter(buckets.iter().map(|bucket| self.run_on(bucket.store)))).await;
        std::array::from_fn(|operation| {
            let of_majority = |is_zonal: bool| {
                let selected = buckets.iter().zip(&results).filter(|(bucket, _)| bucket.zone.is_some() == is_zonal);
                let mut latencies: Vec<u32> = selected.map(|(_, latencies)| latencies[operation]).collect();
                latencies.sort_unstable();
                latencies.get(latencies.len() / 2).copied().unwrap_or(0)
            };
            of_majority(false).max(of_majority(true))
        })
    }

    async fn run_on(&self, bucket: &dyn ObjectStore) -> StoreLatencies {
        let marker = paths::marker_key();
        let prefix = KeyPrefix::below(&self.directory);
        futures::join!(
            latency(|| bucket.put_if_absent(&self.keys[0], Bytes::from_static(&CONTENT).into())),
            latency(|| bucket.get(&marker)),
            latency(|| bucket.head(&marker)),
            latency(|| bucket.list(&prefix, ListStart::Beginning)),
            latency(|| bucket.delete(&self.keys[1..])),
        )
        .into()
    }

    /// If this fails, later probes delete the objects.
    pub async fn clean_up(&mut self) {
        if std::mem::take(&mut self.has_objects) {
            let deletes = Vec::from_iter(buckets(self.store).iter().map(|bucket| bucket.store.delete(&self.keys)));
            let _ = timeout(TIMEOUT, join_all(deletes)).await;
        }
    }
}

async fn latency<T, F: Future<Output = Result<T, StorageError>>>(request: impl FnMut() -> F) -> u32 {
    let started = Instant::now();
    match with_retries("probe", ATTEMPTS_MAX, started + TIMEOUT, request).await {
        Err(error) if error.is_outage() => FAILED_MS,
        Err(error) if error.is_failure_of_access() => DENIED_MS,
        _ => started.elapsed().min(TIMEOUT).as_millis() as u32,
    }
}

/// Each with the time of its end.
#[derive(Default)]
pub(super) struct RecentProbes(Vec<(Instant, StoreLatencies)>);

impl RecentProbes {
    pub fn add(&mut self, latencies: StoreLatencies) {
        self.0.retain(|(at, _)| at.elapsed() < REMEMBERED);
        self.0.push((Instant::now(), latencies));
    }

    pub fn best(&self) -> Option<StoreLatencies> {
        self.combined(BEST_OF, u32::min)
    }

    pub fn are_erratic(&self) -> bool {
        let [best, worst] =
            [self.combined(REMEMBERED, u32::min), self.combined(REMEMBERED, u32::max)].map(Option::unwrap_or_default);
        best.into_iter().zip(worst).any(|(best, worst)| best < SLOW_MS && worst >= 2 * SLOW_MS)
    }

    fn combined(&self, age_max: Duration, combine: fn(u32, u32) -> u32) -> Option<StoreLatencies> {
        let recent = self.0.iter().filter(|(at, _)| at.elapsed() < age_max).map(|(_, latencies)| *latencies);
        recent.reduce(|a, b| std::array::from_fn(|operation| combine(a[operation], b[operation])))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milepost_storage::InMemoryStore;
    use milepost_storage::fault::StoreOperation::{Delete, Get, Head, List, Put};
    use milepost_storage::fault::{FaultyStore, StoreFault};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn single_slow_requests_make_a_store_erratic_but_not_slow() {
        let mut probes = RecentProbes::default();
        probes.add([FAILED_MS, 1, 1, 1, FAILED_MS]);
        assert!(!probes.are_erratic());
        probes.add([1, FAILED_MS, 1, 1, FAILED_MS]);
        assert_eq!((probes.best(), probes.are_erratic()), (Some([1, 1, 1, 1, FAILED_MS]), true));
        tokio::time::advance(REMEMBERED).await;
        assert_eq!((probes.best(), probes.are_erratic()), (None, false));
    }

    #[tokio::test(start_paused = true)]
    async fn each_operation_is_judged_alone_and_no_object_stays() {
        let store = FaultyStore::new(Arc::new(InMemoryStore::default()), 1);
        let mut probe = StoreProbe::new(&store, BrokerId(1));
        let operations = [Put, Get, Head, List, Delete];
        for (fault, ms) in
            [(StoreFault::Hang, FAILED_MS), (StoreFault::Refused, DENIED_MS), (StoreFault::Retryable, FAILED_MS)]
        {
            for failing in operations {
                store.inject_at_rate(failing, 1.0, fault.clone());
                assert_eq!(probe.run().await, operations.map(|operation| ms * u32::from(operation == failing)));
                store.clear_faults();
            }
        }
        probe.clean_up().await;
        assert!(store.list(&KeyPrefix::all(), ListStart::Beginning).await.unwrap().objects.is_empty());
    }
}
