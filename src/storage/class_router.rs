use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use milepost_types::{ByteRange, StorageClass};

use crate::{
    ChunkedBytes, FailedKeys, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectMetadata, ObjectStore, StorageError,
    ZonalStore, deletion, paths,
};

/// Routes each key to a store by its storage class: to the buckets of the zones, or to the regional store. Keys without
/// a class (snapshots and compacted objects) are in the regional store, or in the zones' buckets if there is none.
///
/// The cluster marker is in every bucket and is accessed per bucket: see [`crate::marker`].
#[derive(Debug, Clone)]
pub struct ClassRouter {
    regional: Option<Arc<dyn ObjectStore>>,
    zonal: ZonalStore,
}

impl ClassRouter {
    pub fn new(regional: Option<Arc<dyn ObjectStore>>, zonal: ZonalStore) -> ClassRouter {
        ClassRouter { regional, zonal }
    }

    pub(super) fn with_zonal(&self, zonal: ZonalStore) -> ClassRouter {
        ClassRouter { regional: self.regional.clone(), zonal }
    }

    pub fn zonal(&self) -> &ZonalStore {
        &self.zonal
    }

    fn store_for_class(&self, class: StorageClass) -> &dyn ObjectStore {
        match (class, &self.regional) {
            (StorageClass::Regional, Some(regional)) => &**regional,
            _ => &self.zonal,
        }
    }

    fn is_zonal(&self, key: &ObjectKey) -> bool {
        self.regional.is_none() || paths::storage_class_of_key(key) == StorageClass::Zonal
    }

    fn store_for_key(&self, key: &ObjectKey) -> &dyn ObjectStore {
        self.store_for_class(paths::storage_class_of_key(key))
    }
}

#[async_trait]
impl ObjectStore for ClassRouter {
    fn is_remote(&self) -> bool {
        buckets(self).iter().all(|bucket| bucket.store.is_remote())
    }

    fn class_router(&self) -> Option<&ClassRouter> {
        Some(self)
    }

    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        self.store_for_key(key).put_if_absent(key, bytes).await
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        self.store_for_key(key).get(key).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        self.store_for_key(key).get_range(key, range).await
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        self.store_for_key(key).head(key).await
    }

    async fn has_content(&self, key: &ObjectKey, bytes: &ChunkedBytes) -> Result<bool, StorageError> {
        self.store_for_key(key).has_content(key, bytes).await
    }

    /// Lists one store, selected by the prefix. So [`KeyPrefix::all`] does not return zonal objects if there is a
    /// regional store.
    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        self.store_for_class(paths::storage_class_of_prefix(prefix)).list(prefix, start).await
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        deletion::expect_none(&self.delete_each(keys).await?)
    }

    async fn delete_each(&self, keys: &[ObjectKey]) -> Result<FailedKeys, StorageError> {
        let (zonal, regional): (Vec<ObjectKey>, Vec<ObjectKey>) =
            keys.iter().cloned().partition(|key| paths::storage_class_of_key(key) == StorageClass::Zonal);
        let mut failed = self.store_for_class(StorageClass::Zonal).delete_each(&zonal).await?;
        failed.extend(self.store_for_class(StorageClass::Regional).delete_each(&regional).await?);
        Ok(failed)
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        self.store_for_class(StorageClass::Regional).now().await
    }
}

/// One of the buckets behind a store.
#[derive(Debug, Clone, Copy)]
pub struct BucketRef<'a> {
    /// `None` for the regional store.
    pub zone: Option<&'a str>,
    pub store: &'a dyn ObjectStore,
}

impl BucketRef<'_> {
    /// Whether this is the bucket of a zone, and has refused a request: it was deleted, or access was revoked. The
    /// findings of the operations "probe" and "marker" are not responses of the bucket.
    pub(super) fn is_refusing_zone(&self, error: &StorageError) -> bool {
        let is_finding = matches!(error, StorageError::Refused { operation: "probe" | "marker", .. });
        self.zone.is_some() && error.is_refusal() && !is_finding
    }

    /// Adds the bucket's zone to an error.
    pub fn annotate_error(&self, mut error: StorageError) -> StorageError {
        let Some(zone) = self.zone else { return error };
        if let StorageError::Retryable { reason, .. }
        | StorageError::OutcomeUnknown { reason, .. }
        | StorageError::Refused { reason, .. }
        | StorageError::Denied { reason, .. }
        | StorageError::Full { reason, .. } = &mut error
        {
            *reason = format!("bucket of {zone}: {reason}");
        }
        error
    }
}

/// Returns every bucket behind the store, always in the same order: the regional one, then those of the zones by name.
pub fn buckets(store: &dyn ObjectStore) -> Vec<BucketRef<'_>> {
    let Some(router) = store.class_router() else { return vec![BucketRef { zone: None, store }] };
    let regional = router.regional.iter().map(|store| BucketRef { zone: None, store: &**store });
    let zonal = router.zonal.buckets().iter().map(|b| BucketRef { zone: Some(&b.zone), store: &*b.store });
    regional.chain(zonal).collect()
}

/// The buckets that have a copy of the object with this key.
pub fn buckets_of_key<'a>(store: &'a dyn ObjectStore, key: &ObjectKey) -> Vec<BucketRef<'a>> {
    let mut all = buckets(store);
    let is_zonal = |router: &ClassRouter| router.is_zonal(key);
    all.retain(|bucket| bucket.zone.is_some() == store.class_router().is_some_and(is_zonal));
    all
}

/// State of one zone's copy of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    Present,
    Missing,
    /// The copy has another length or checksum than the first one found.
    Different,
    /// The bucket did not respond, or returned an error. The JSON of `milepost inspect` keeps the older name.
    #[serde(rename = "no_answer")]
    Unavailable,
}

/// Returns the state of each zone's copy of an object; empty if the object is in the regional store.
pub async fn copy_states(store: &dyn ObjectStore, key: &ObjectKey) -> BTreeMap<String, CopyState> {
    let Some(router) = store.class_router().filter(|router| router.is_zonal(key)) else { return BTreeMap::new() };
    let heads = router.zonal.head_all(key).await;
    let first = heads.iter().find_map(|head| head.as_ref().ok().copied());
    let state = |head: Result<ObjectMetadata, StorageError>| match (head, first) {
        (Ok(head), Some(first)) if (head.len, head.crc32c) == (first.len, first.crc32c) => CopyState::Present,
        (Ok(_), _) => CopyState::Different,
        (Err(StorageError::NotFound { .. }), _) => CopyState::Missing,
        (Err(_), _) => CopyState::Unavailable,
    };
    let zones = router.zonal.buckets().iter().map(|bucket| bucket.zone.clone());
    zones.zip(heads.into_iter().map(state)).collect()
}
