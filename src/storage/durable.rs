use milepost_types::ObjectId;
use tokio::time::Instant;

use crate::put_idempotent::put_in_turn;
use crate::{ChunkedBytes, FencedStore, Hedger, ObjectName, ObjectPaths, ObjectStore, StorageError, Turn};

/// Proof that the store has acknowledged the object. Only [`Durable::put`] and the journal make one, so no pointer can
/// refer to an object that was never stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Durable<T> {
    id: T,
    len: u64,
}

impl<T: Copy + Into<ObjectName>> Durable<T> {
    /// # Errors
    /// Those of [`put_idempotent`](crate::put_idempotent); after any of them the name must not be used for other bytes.
    pub async fn put(
        store: &dyn ObjectStore,
        paths: &ObjectPaths,
        id: T,
        bytes: impl Into<ChunkedBytes>,
        deadline: Instant,
    ) -> Result<Durable<T>, StorageError> {
        Durable::put_in_turn(store, paths, id, bytes.into(), deadline, None).await
    }

    pub async fn put_in_turn(
        store: &dyn ObjectStore,
        paths: &ObjectPaths,
        id: T,
        bytes: ChunkedBytes,
        deadline: Instant,
        turn: Option<&Turn>,
    ) -> Result<Durable<T>, StorageError> {
        let len = bytes.len() as u64;
        put_in_turn(store, &paths.key(id), bytes, deadline, turn).await?;
        Ok(Durable { id, len })
    }

    pub fn id(&self) -> &T {
        &self.id
    }

    pub fn len(&self) -> u64 {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

/// Two journals have synced the chunk, or its stored segment covers it. A trait, because this module may not import its one
/// implementation, in `journal/write/proof.rs`.
pub trait ChunkProof {
    fn into_id_and_len(self) -> (ObjectId, u64);
}

impl Durable<ObjectId> {
    /// Fails like a PUT after a fence.
    pub async fn of_chunk(store: &FencedStore, proof: impl ChunkProof) -> Result<Self, StorageError> {
        let (id, len) = proof.into_id_and_len();
        store.expect_no_fence()?;
        store.confirm().await.map(|()| Durable { id, len })
    }

    /// Like [`Durable::put`], but sends a second PUT under the next attempt's name if the first takes longer than most.
    /// The result names the object that the store acknowledged first. The other name is never referenced: if that
    /// object is stored too, it is an orphan. There is no second PUT while the link of `turn` is busy.
    ///
    /// # Errors
    /// Those of [`Durable::put`]; neither name must be used for other bytes.
    pub async fn put_hedged(
        store: &dyn ObjectStore,
        paths: &ObjectPaths,
        id: ObjectId,
        bytes: ChunkedBytes,
        deadline: Instant,
        hedger: &Hedger,
        turn: Option<&Turn>,
    ) -> Result<Durable<ObjectId>, StorageError> {
        let next_attempt = ObjectId { attempt: id.attempt + 1, ..id };
        let first = Durable::put_in_turn(store, paths, id, bytes.clone(), deadline, turn);
        let second = || Durable::put_in_turn(store, paths, next_attempt, bytes, deadline, turn);
        hedger.run_if(|| !turn.is_some_and(Turn::is_link_busy), first, second).await
    }
}

impl From<Durable<ObjectId>> for ObjectId {
    fn from(object: Durable<ObjectId>) -> ObjectId {
        object.id
    }
}
