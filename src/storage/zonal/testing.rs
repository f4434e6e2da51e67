//! Three in-memory buckets with fault injection.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::{Duration, Instant};

use crate::fault::{FaultyStore, StoreFault, StoreOperation};
use crate::zonal::{ZonalStore, ZoneBucket};
use crate::{ClassRouter, InMemoryStore, KeyPrefix, ListStart, ObjectKey, ObjectStore, StorageError};

pub struct TestZones {
    pub memories: Vec<Arc<InMemoryStore>>,
    pub buckets: Vec<FaultyStore>,
    /// The store over all buckets, for a reader in az1.
    pub zonal: ZonalStore,
}

pub fn test_zones() -> TestZones {
    let memories: Vec<Arc<InMemoryStore>> = (0..3).map(|_| Arc::new(InMemoryStore::new())).collect();
    let buckets: Vec<FaultyStore> = memories.iter().map(|memory| FaultyStore::new(memory.clone(), 1)).collect();
    let bucket = |(zone, store): (usize, &FaultyStore)| ZoneBucket {
        zone: format!("az{}", zone + 1),
        store: Arc::new(store.clone()),
    };
    let zonal = ZonalStore::new(buckets.iter().enumerate().map(bucket).collect(), Some("az1"));
    TestZones { memories, buckets, zonal }
}

impl TestZones {
    /// A router with the zones' buckets and no regional store.
    pub fn router(&self) -> ClassRouter {
        ClassRouter::new(None, self.zonal.clone())
    }

    /// Every later call to the bucket gets this fault.
    pub fn inject_fault(&self, bucket: usize, fault: &StoreFault) {
        use StoreOperation::{Delete, Get, Head, List, Now, Put};
        for operation in [Put, Get, Head, List, Delete, Now] {
            self.buckets[bucket].inject_at_rate(operation, 1.0, fault.clone());
        }
    }

    pub async fn put(&self, key: &ObjectKey, bytes: &'static [u8]) -> Result<(), StorageError> {
        self.zonal.put_if_absent(key, Bytes::from_static(bytes).into()).await
    }

    pub async fn has_object(&self, bucket: usize, key: &ObjectKey) -> bool {
        self.memories[bucket].head(key).await.is_ok()
    }

    /// Yields to other tasks until the bucket has the object.
    pub async fn wait_until_stored(&self, bucket: usize, key: &ObjectKey) {
        while !self.has_object(bucket, key).await {
            tokio::task::yield_now().await;
        }
    }

    /// Deletes all objects of the bucket, like the loss of a zone.
    pub async fn clear_bucket(&self, bucket: usize) {
        let keys = keys(&*self.memories[bucket]).await;
        self.memories[bucket].delete(&keys).await.unwrap();
    }
}

pub async fn keys(store: &dyn ObjectStore) -> Vec<ObjectKey> {
    let page = store.list(&KeyPrefix::all(), ListStart::Beginning).await.unwrap();
    assert!(page.next.is_none());
    page.objects.into_iter().map(|listed| listed.key).collect()
}

pub fn key(text: &str) -> ObjectKey {
    ObjectKey::parse(text).unwrap()
}

pub fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(30)
}
