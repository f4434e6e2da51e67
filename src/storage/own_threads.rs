//! Runs the requests to a bucket on other threads than those of clients and Raft. TLS, signatures and checksums take
//! milliseconds for one object, and Tokio does not interrupt a task.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use milepost_types::ByteRange;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use crate::{
    ChunkedBytes, FailedKeys, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectMetadata, ObjectStore, S3Store,
    StorageError,
};

static RUNTIME: OnceLock<Runtime> = OnceLock::new();

/// For the buckets that this process opens from now on.
pub fn start_store_threads() -> io::Result<()> {
    let runtime = Builder::new_multi_thread().thread_name("store").enable_all().build()?;
    RUNTIME.set(runtime).unwrap_or_else(Runtime::shutdown_background);
    Ok(())
}

pub(super) fn on_store_threads(store: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
    match RUNTIME.get() {
        Some(runtime) => Arc::new(OwnThreads { store, runtime }),
        None => store,
    }
}

#[derive(Debug)]
struct OwnThreads {
    store: Arc<dyn ObjectStore>,
    runtime: &'static Runtime,
}

impl OwnThreads {
    /// The request is cancelled with its caller.
    async fn run<F>(&self, request: impl FnOnce(Arc<dyn ObjectStore>) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let mut task = JoinSet::new();
        task.spawn_on(request(self.store.clone()), self.runtime.handle());
        task.join_all().await.pop().expect("there is one task")
    }
}

#[async_trait]
impl ObjectStore for OwnThreads {
    fn is_remote(&self) -> bool {
        true
    }

    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        let key = key.clone();
        self.run(|store| async move { store.put_if_absent(&key, bytes).await }).await
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        let key = key.clone();
        self.run(|store| async move { store.get(&key).await }).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        let key = key.clone();
        self.run(|store| async move { store.get_range(&key, range).await }).await
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        let key = key.clone();
        self.run(|store| async move { store.head(&key).await }).await
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        let prefix = prefix.clone();
        self.run(|store| async move { store.list(&prefix, start).await }).await
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        let keys = keys.to_vec();
        self.run(|store| async move { store.delete(&keys).await }).await
    }

    async fn delete_each(&self, keys: &[ObjectKey]) -> Result<FailedKeys, StorageError> {
        let keys = keys.to_vec();
        self.run(|store| async move { store.delete_each(&keys).await }).await
    }

    fn as_s3(&self) -> Option<&S3Store> {
        self.store.as_s3()
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        self.run(|store| async move { store.now().await }).await
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::InMemoryStore;

    #[tokio::test]
    async fn a_request_runs_on_another_thread_and_ends_with_its_caller() {
        let runtime = Box::leak(Box::new(Runtime::new().unwrap()));
        let store = OwnThreads { store: Arc::new(InMemoryStore::new()), runtime };
        assert_ne!(store.run(|_| async { std::thread::current().id() }).await, std::thread::current().id());
        let (mut sender, receiver) = oneshot::channel::<()>();
        assert!(futures::FutureExt::now_or_never(store.run(|_| receiver)).is_none());
        sender.closed().await;
    }
}
