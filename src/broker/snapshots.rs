use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use milepost_cluster::archive::Owner;
use milepost_raft::{GroupId, LogPosition, SnapshotStore};
use milepost_storage::{
    FencedStore, ObjectKey, ObjectName, ObjectPaths, ObjectStore, StorageError, UploadKind, put_in_turn,
};
use milepost_types::ROOT_SHARD;
use tokio::time::Instant;

/// Limit for one part, including retries.
const PUT_TIMEOUT: Duration = Duration::from_secs(30);

/// Stores the parts of Raft snapshots as objects under `snap/`. The key of a snapshot is that of its first part.
/// Snapshots of the root shard contain credentials and are refused.
pub(super) struct ObjectSnapshotStore {
    pub store: Arc<FencedStore>,
    pub paths: ObjectPaths,
    /// Until it is set, uploads fail, and Raft repeats them.
    pub owner: OnceLock<Owner>,
}

impl ObjectSnapshotStore {
    fn part_key(&self, snapshot: &str, part: u32) -> io::Result<ObjectKey> {
        let first = ObjectKey::parse(snapshot).ok().and_then(|key| self.paths.object_name(&key));
        match first {
            Some(ObjectName::Snapshot { shard, log_index, unique, part: 0 }) if shard != ROOT_SHARD => {
                Ok(self.paths.key(ObjectName::Snapshot { shard, log_index, unique, part }))
            }
            _ => Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{snapshot:?} is not the key of a snapshot"))),
        }
    }
}

impl SnapshotStore for ObjectSnapshotStore {
    fn is_available(&self) -> bool {
        !self.store.is_unreachable()
    }

    fn new_key(&self, group: GroupId, at: LogPosition) -> String {
        let name = ObjectName::Snapshot { shard: group, log_index: at.index, unique: rand::random(), part: 0 };
        self.paths.key(name).as_str().to_owned()
    }

    fn put_part(&self, key: &str, part: u32, bytes: Bytes) -> BoxFuture<'_, io::Result<()>> {
        let key = self.part_key(key, part);
        async move {
            let owner = self.owner.get().ok_or_else(|| io::Error::other("the bucket is not claimed yet"))?;
            let turn = self.store.windows.get(UploadKind::Snapshot).enter(bytes.len());
            turn.wait().await;
            let deadline = Instant::now() + PUT_TIMEOUT + turn.patience();
            put_in_turn(&*owner.store(), &key?, bytes.into(), deadline, Some(&turn)).await.map_err(io::Error::other)
        }
        .boxed()
    }

    fn get_part(&self, key: &str, part: u32) -> BoxFuture<'_, io::Result<Bytes>> {
        let key = self.part_key(key, part);
        async move {
            self.store.get(&key?).await.map_err(|error| match error {
                StorageError::NotFound { .. } => io::Error::new(io::ErrorKind::NotFound, error),
                _ => io::Error::other(error),
            })
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use milepost_storage::{InMemoryStore, KeyPrefix, ListStart};

    use super::*;

    #[tokio::test]
    async fn the_key_of_each_part_contains_shard_and_log_index() {
        let paths = ObjectPaths::new("cluster", 1).unwrap();
        let store = Arc::new(FencedStore::new(Arc::new(InMemoryStore::default()), paths.fence_key()));
        let snapshots = ObjectSnapshotStore { store: store.clone(), paths: paths.clone(), owner: OnceLock::new() };
        let key = snapshots.new_key(GroupId(3), LogPosition { index: 900, term: 7 });
        assert!(snapshots.put_part(&key, 0, Bytes::new()).await.is_err(), "before the claim");
        snapshots.owner.get_or_init(|| Owner::assumed(store.clone()));
        for part in 0..3 {
            snapshots.put_part(&key, part, vec![part as u8; 10].into()).await.unwrap();
            snapshots.put_part(&key, part, vec![part as u8; 10].into()).await.expect("the same bytes again");
        }
        assert_eq!(snapshots.get_part(&key, 2).await.unwrap(), [2; 10][..]);
        assert_eq!(snapshots.get_part(&key, 3).await.unwrap_err().kind(), io::ErrorKind::NotFound);
        for forged in
            ["milepost.json", "", "cluster-1/snap/3/900-0000000000000abc.1", "other-1/snap/3/900-0000000000000abc.0"]
        {
            assert_eq!(snapshots.get_part(forged, 0).await.unwrap_err().kind(), io::ErrorKind::InvalidInput);
        }
        let root = snapshots.new_key(ROOT_SHARD, LogPosition::default());
        assert!(snapshots.put_part(&root, 0, Bytes::new()).await.is_err());
        let listed = store.list(&paths.uncompacted_prefixes()[2], ListStart::Beginning).await.unwrap().objects;
        let mut parts: Vec<u32> = listed
            .iter()
            .map(|object| match paths.object_name(&object.key) {
                Some(ObjectName::Snapshot { shard: GroupId(3), log_index: 900, part, .. }) => part,
                name => panic!("{name:?}"),
            })
            .collect();
        parts.sort_unstable();
        assert_eq!(parts, [0, 1, 2]);
        assert_eq!(store.list(&KeyPrefix::all(), ListStart::Beginning).await.unwrap().objects.len(), 3);
    }
}
