//! A store whose requests a test holds or fails by their keys.

use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use milepost_storage::fault::StoreOperation;
use milepost_storage::{
    ChunkedBytes, InMemoryStore, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectMetadata, ObjectStore, StorageError,
};
use milepost_types::ByteRange;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::support::TEST_TIMEOUT;

#[derive(Debug, Default)]
pub struct GatedStore {
    /// Requests to this store pass no gate.
    pub objects: Arc<InMemoryStore>,
    gates: Mutex<Vec<(StoreOperation, &'static str, mpsc::UnboundedSender<HeldRequest>)>>,
}

/// When it is dropped, the waiting requests fail and later ones pass.
pub struct Gate(mpsc::UnboundedReceiver<HeldRequest>);

/// Fails without effect when it is dropped.
#[derive(Debug)]
pub struct HeldRequest {
    pub key: ObjectKey,
    /// Of a PUT.
    bytes: Option<Bytes>,
    release: oneshot::Sender<()>,
}

impl Gate {
    pub async fn request(&mut self) -> HeldRequest {
        timeout(TEST_TIMEOUT, self.0.recv()).await.expect("no request has reached the gate").unwrap()
    }
}

impl HeldRequest {
    /// Has no effect if the request has timed out.
    pub fn release(self) {
        let _ = self.release.send(());
    }
}

impl GatedStore {
    pub fn new(objects: Arc<InMemoryStore>) -> GatedStore {
        GatedStore { objects, gates: Mutex::default() }
    }

    /// Holds the PUTs, GETs or DELETEs of keys that contain `part`.
    pub fn hold(&self, operation: StoreOperation, part: &'static str) -> Gate {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.gates.lock().unwrap().push((operation, part, sender));
        Gate(receiver)
    }

    /// Releases a PUT. As in a real store, it takes effect even if its sender has cancelled it.
    pub async fn complete_put(&self, put: HeldRequest) {
        if put.release.send(()).is_err() {
            self.objects.put_if_absent(&put.key, put.bytes.expect("a PUT").into()).await.unwrap();
        }
    }

    /// Stores the object of a PUT that another store holds.
    pub async fn copy_put(&self, put: &HeldRequest) {
        self.objects.put_if_absent(&put.key, put.bytes.clone().expect("a PUT").into()).await.unwrap();
    }

    async fn pass(&self, operation: StoreOperation, key: &ObjectKey, bytes: Option<Bytes>) -> Result<(), StorageError> {
        let gates = self.gates.lock().unwrap().clone();
        for (held, part, gate) in gates {
            let (release, released) = oneshot::channel();
            let request = HeldRequest { key: key.clone(), bytes: bytes.clone(), release };
            if held == operation && key.as_str().contains(part) && gate.send(request).is_ok() {
                released.await.map_err(|_| StorageError::Refused { operation: "gate", reason: "injected".into() })?;
            }
        }
        Ok(())
    }
}

#[async_trait]
impl ObjectStore for GatedStore {
    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        self.pass(StoreOperation::Put, key, Some(bytes.to_bytes())).await?;
        self.objects.put_if_absent(key, bytes).await
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        self.pass(StoreOperation::Get, key, None).await?;
        self.objects.get(key).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        self.pass(StoreOperation::Get, key, None).await?;
        self.objects.get_range(key, range).await
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        self.objects.head(key).await
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        self.objects.list(prefix, start).await
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        for key in keys {
            self.pass(StoreOperation::Delete, key, None).await?;
        }
        self.objects.delete(keys).await
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        self.objects.now().await
    }
}
