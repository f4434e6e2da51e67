//! Reads and writes the objects of the archive of one incarnation.
//!
//! ```text
//! archive/log/<term>-<time>-<number>                         segment
//! archive/state/<shard>/<term>-<time>-<number>.<unique>.<part>   part of a checkpoint
//! archive/gc/<time>                                          cycle of the garbage collector
//! archive/sweep/<time>                                       its latest cycle, for the next controller
//! archive/lost/<node>                                        a data directory that is lost
//! ended/log/<term>-<time>-<number>                           instead of a last segment that could not be written
//!
//! object = version u8 | content | CRC-32C of the key, the version and the content (little-endian)
//! ```

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milepost_base::runtime::now_ms;
use milepost_base::simulated::limit;
use milepost_storage::marker::{self, ClusterMarker};
use milepost_storage::store_requests::{Scan, retried, visit_listed};
use milepost_storage::{
    KeyPrefix, ObjectKey, ObjectPaths, ObjectStore, PAGE_KEYS_MAX, StorageError, buckets_of_key, concat_crc32c,
    contested, crc32c, delete_with_retries, put_idempotent, put_patiently,
};
use milepost_types::{NodeId, ShardId, Timestamp};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tracing::warn;

use crate::archive::{Owner, Segment, encode};
use crate::metadata::{Checkpoint, Incarnation, SegmentId};

const VERSION: u8 = 1;
const PUT_TIMEOUT: Duration = Duration::from_secs(30);
const PART_BYTES: usize = 16 << 20;
/// The newest segments are listed in order, because a listing must not have a new segment without its predecessor.
const HALVED_MS_MIN: i64 = 30 * 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ArchiveObject {
    Segment(SegmentId),
    CheckpointPart { shard: ShardId, started: SegmentId, unique: u64, part: u32 },
    Cycle(Timestamp),
    LostNode(NodeId),
    Sweep(Timestamp),
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.term, self.time, self.number)
    }
}

impl fmt::Display for ArchiveObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ArchiveObject::Segment(id) => write!(f, "log/{id}"),
            ArchiveObject::CheckpointPart { shard, started, unique, part } => {
                write!(f, "state/{shard}/{started}.{unique:016x}.{part}")
            }
            ArchiveObject::Cycle(time) => write!(f, "gc/{time}"),
            ArchiveObject::Sweep(time) => write!(f, "sweep/{time}"),
            ArchiveObject::LostNode(node) => write!(f, "lost/{node}"),
        }
    }
}

impl ArchiveObject {
    pub fn parse(name: &str) -> Option<ArchiveObject> {
        let id = |term: &str, time: &str, number: &str| {
            Some(SegmentId { term: term.parse().ok()?, time: time.parse().ok()?, number: number.parse().ok()? })
        };
        let object = match *name.split(['/', '-', '.']).collect::<Vec<_>>() {
            ["log", term, time, number] => ArchiveObject::Segment(id(term, time, number)?),
            ["state", shard, term, time, number, unique, part] => ArchiveObject::CheckpointPart {
                shard: shard.parse().ok()?,
                started: id(term, time, number)?,
                unique: u64::from_str_radix(unique, 16).ok()?,
                part: part.parse().ok()?,
            },
            ["gc", time] => ArchiveObject::Cycle(time.parse().ok()?),
            ["sweep", time] => ArchiveObject::Sweep(time.parse().ok()?),
            ["lost", node] => ArchiveObject::LostNode(node.parse().ok()?),
            _ => return None,
        };
        (object.to_string() == name).then_some(object)
    }

    pub(super) fn segment_id(&self) -> Option<SegmentId> {
        if let ArchiveObject::Segment(id) = self { Some(*id) } else { None }
    }

    pub(super) fn part(shard: ShardId, checkpoint: &Checkpoint, part: u32) -> ArchiveObject {
        ArchiveObject::CheckpointPart { shard, started: checkpoint.started, unique: checkpoint.unique, part }
    }
}

#[derive(Clone)]
pub struct ArchiveBucket {
    pub store: Arc<dyn ObjectStore>,
    pub paths: ObjectPaths,
    pub incarnation: Incarnation,
}

/// Writes and deletes objects of an archive. Only the owner of the bucket gets one, and a restore that has fenced it.
#[derive(Clone)]
pub struct ArchiveWriter {
    bucket: ArchiveBucket,
    /// Its PUTs get no additional time for their length.
    is_urgent: bool,
}

impl Deref for ArchiveWriter {
    type Target = ArchiveBucket;

    fn deref(&self) -> &ArchiveBucket {
        &self.bucket
    }
}

impl ArchiveBucket {
    /// `paths` are those of any incarnation.
    pub fn new(store: Arc<dyn ObjectStore>, paths: &ObjectPaths, incarnation: Incarnation) -> ArchiveBucket {
        ArchiveBucket { store, paths: paths.of_incarnation(incarnation.0), incarnation }
    }

    /// The latest incarnation that a restore has published, or else the first.
    pub async fn newest(store: Arc<dyn ObjectStore>, paths: &ObjectPaths) -> Result<ArchiveBucket, StorageError> {
        let mut bucket = ArchiveBucket::new(store, paths, Incarnation::FIRST);
        while bucket.next().first_segment().await?.is_some() {
            bucket = bucket.next();
        }
        Ok(bucket)
    }

    pub fn next(&self) -> ArchiveBucket {
        ArchiveBucket::new(self.store.clone(), &self.paths, self.incarnation.next())
    }

    pub async fn is_fenced(&self) -> Result<bool, StorageError> {
        contested::exists(&*self.store, &self.paths.fence_key()).await
    }

    /// Ends this incarnation, and returns the writer of the next one.
    pub async fn fence(&self) -> Result<ArchiveWriter, StorageError> {
        contested::decide(&*self.store, &self.paths.fence_key(), Bytes::from_static(b"milepost\n")).await?;
        Ok(ArchiveWriter::new(self.next()))
    }

    /// Fails while another copy of the cluster uses the bucket too.
    pub fn writer(&self, owner: &Owner) -> Result<ArchiveWriter, StorageError> {
        owner.expect_no_conflict().map(|()| ArchiveWriter::new(self.clone()))
    }

    /// The segment with which a restore has begun this incarnation.
    ///
    /// A damaged object cannot be replaced, because the incarnation would not exist meanwhile. The listing then has the
    /// segment, unless it is pruned or several restores have competed: the result is then the id of no segment.
    pub async fn first_segment(&self) -> Result<Option<SegmentId>, StorageError> {
        let key = self.paths.restored_key();
        let Some(bytes) = contested::decided(&*self.store, &key).await? else { return Ok(None) };
        match unframe(&key, bytes) {
            Err(error) if error.is_damage() => warn!(%error, "the first segment is taken from the listing"),
            content => return decode(&key, &content?).map(Some),
        }
        let written: Vec<SegmentId> = self.segments().await?.into_iter().take_while(|id| id.term == 0).collect();
        Ok(Some(if let [only] = written[..] { only } else { SegmentId::default() }))
    }

    /// Names the first broker of a restored incarnation. If the object is damaged, the result names no data directory, and
    /// the address of the broker that created the cluster.
    pub async fn founder(&self) -> Result<Option<ClusterMarker>, StorageError> {
        let key = self.paths.founder_key();
        let Some(bytes) = contested::decided(&*self.store, &key).await? else { return Ok(None) };
        match unframe(&key, bytes) {
            Err(error) if error.is_damage() => warn!(%error, "new brokers can join only through their seeds"),
            content => return decode(&key, &content?).map(Some),
        }
        let first = marker::read(&*self.store, Instant::now() + PUT_TIMEOUT).await?;
        Ok(Some(ClusterMarker { incarnation: self.incarnation.0, directory_id: String::new(), ..first }))
    }

    /// Returns the marker of the broker that was first.
    pub async fn claim_as_founder(&self, own: &ClusterMarker) -> Result<ClusterMarker, StorageError> {
        let key = self.paths.founder_key();
        decode(&key, &unframe(&key, contested::decide(&*self.store, &key, frame(&key, &encode(own))).await?)?)
    }

    pub fn key(&self, object: ArchiveObject) -> ObjectKey {
        self.paths.archive_key(object)
    }

    /// Needs no owner: a broker reports only on its own data directory.
    pub async fn set_lost(&self, node: NodeId, is_lost: bool) -> Result<(), StorageError> {
        let writer = ArchiveWriter::new(self.clone());
        let report = ArchiveObject::LostNode(node);
        match if is_lost { writer.put(report, &[]).await } else { writer.delete(&[report].into()).await } {
            // With damaged content. The key is the report.
            Err(StorageError::AlreadyExists { .. }) => Ok(()),
            result => result,
        }
    }

    /// Reads the copies in other zones if the first is damaged.
    pub async fn get(&self, object: ArchiveObject) -> Result<Bytes, StorageError> {
        let key = self.key(object);
        let mut content = unframe(&key, retried("get", || self.store.get(&key)).await?);
        for bucket in buckets_of_key(&*self.store, &key) {
            if content.is_err()
                && let Ok(copy) = retried("get", || bucket.store.get(&key)).await
            {
                content = unframe(&key, copy);
            }
        }
        content
    }

    pub async fn segment(&self, id: SegmentId) -> Result<Segment, StorageError> {
        let object = ArchiveObject::Segment(id);
        decode(&self.key(object), &self.get(object).await?)
    }

    /// `None` if the segment is missing or damaged.
    pub async fn intact_segment(&self, id: SegmentId) -> Result<Option<Segment>, StorageError> {
        match self.segment(id).await {
            Err(error) if error.is_damage() => Ok(None),
            segment => segment.map(Some),
        }
    }

    pub async fn checkpoint(&self, shard: ShardId, checkpoint: &Checkpoint) -> Result<Vec<u8>, StorageError> {
        let mut state = Vec::new();
        for part in 0..checkpoint.parts {
            state.extend_from_slice(&self.get(ArchiveObject::part(shard, checkpoint, part)).await?);
        }
        Ok(state)
    }

    pub async fn list(&self) -> Result<BTreeSet<ArchiveObject>, StorageError> {
        self.list_below(self.paths.archive_prefix(), &self.paths.archive_prefix(), Scan::All).await
    }

    /// The objects whose names begin with this directory.
    pub async fn list_in(&self, directory: &str) -> Result<BTreeSet<ArchiveObject>, StorageError> {
        self.list_below(self.paths.archive_prefix(), &KeyPrefix::below(&self.paths.archive_key(directory)), Scan::All)
            .await
    }

    pub async fn segments(&self) -> Result<BTreeSet<SegmentId>, StorageError> {
        let middle = |last: &ObjectKey, end: Option<&ObjectKey>| {
            let last = self.segment_of_key(last)?;
            let end = end.and_then(|end| self.segment_of_key(end)).filter(|end| end.term == last.term);
            let end = end.map_or_else(now_ms, |end| end.time);
            let middle = ArchiveObject::Segment(SegmentId { time: last.time.midpoint(end), ..last });
            (end.saturating_sub(last.time) >= HALVED_MS_MIN).then(|| self.key(middle))
        };
        self.list_segments(Scan::Halving(&middle)).await
    }

    /// Includes all segments whose numbers are up to `count` above that of `head`, if no earlier term has written them. Reads about
    /// one page for each term with many segments.
    pub async fn segments_after(&self, head: SegmentId, count: u64) -> Result<BTreeSet<SegmentId>, StorageError> {
        let skip = |last: &ObjectKey| {
            let last = self.segment_of_key(last)?;
            if last.term == head.term && last < head {
                Some(self.key(ArchiveObject::Segment(head)))
            } else {
                // The colon follows the digits.
                let end_of_term = || self.paths.archive_key(format!("log/{}-:", last.term));
                (last.term < head.term || last.number > head.number + count).then(end_of_term)
            }
        };
        self.list_segments(Scan::Skipping(&skip)).await
    }

    async fn list_segments(&self, scan: Scan<'_>) -> Result<BTreeSet<SegmentId>, StorageError> {
        let prefix = KeyPrefix::below(&self.paths.archive_key("log"));
        let listed = self.list_below(self.paths.archive_prefix(), &prefix, scan).await?;
        Ok(listed.iter().filter_map(ArchiveObject::segment_id).collect())
    }

    fn segment_of_key(&self, key: &ObjectKey) -> Option<SegmentId> {
        ArchiveObject::parse(key.as_str().strip_prefix(self.paths.archive_prefix().as_str())?)?.segment_id()
    }

    pub async fn has_ended_after(&self, id: SegmentId) -> Result<bool, StorageError> {
        let ended = KeyPrefix::below(&self.paths.ended_key());
        Ok(self.list_below(ended.clone(), &ended, Scan::All).await?.last() > Some(&ArchiveObject::Segment(id)))
    }

    async fn list_below(
        &self,
        base: KeyPrefix,
        prefix: &KeyPrefix,
        scan: Scan<'_>,
    ) -> Result<BTreeSet<ArchiveObject>, StorageError> {
        let mut objects = BTreeSet::new();
        visit_listed(&*self.store, prefix, scan, |listed| {
            objects.extend(listed.key.as_str().strip_prefix(base.as_str()).and_then(ArchiveObject::parse));
        })
        .await?;
        Ok(objects)
    }
}

impl ArchiveWriter {
    fn new(bucket: ArchiveBucket) -> ArchiveWriter {
        ArchiveWriter { bucket, is_urgent: false }
    }

    pub(super) fn with_urgency(self, is_urgent: bool) -> ArchiveWriter {
        ArchiveWriter { is_urgent, ..self }
    }

    /// Begins this incarnation with a stored segment. Returns false if another restore was faster.
    pub async fn publish(&self, segment: SegmentId) -> Result<bool, StorageError> {
        let key = self.paths.restored_key();
        let own = frame(&key, &encode(&segment));
        Ok(contested::decide(&*self.store, &key, own.clone()).await? == own)
    }

    pub async fn put(&self, object: ArchiveObject, content: &[u8]) -> Result<(), StorageError> {
        self.put_within(object, content, PUT_TIMEOUT).await
    }

    pub async fn put_segment(&self, segment: &Segment) -> Result<(), StorageError> {
        self.put_segment_within(segment, PUT_TIMEOUT).await
    }

    pub(super) async fn put_segment_within(&self, segment: &Segment, timeout: Duration) -> Result<(), StorageError> {
        self.put_within(ArchiveObject::Segment(segment.manifest.id), &encode(segment), timeout).await
    }

    async fn put_within(&self, object: ArchiveObject, content: &[u8], timeout: Duration) -> Result<(), StorageError> {
        let key = self.key(object);
        let bytes = frame(&key, content);
        if self.is_urgent {
            put_idempotent(&*self.store, &key, bytes, Instant::now() + timeout).await
        } else {
            put_patiently(&*self.store, &key, bytes, timeout).await
        }
    }

    /// Adds the next bytes of a state to its checkpoint.
    pub async fn extend_checkpoint(
        &self,
        shard: ShardId,
        checkpoint: &mut Checkpoint,
        bytes: &[u8],
    ) -> Result<(), StorageError> {
        for part in bytes.chunks(part_bytes()) {
            self.put(ArchiveObject::part(shard, checkpoint, checkpoint.parts), part).await?;
            checkpoint.parts += 1;
            checkpoint.bytes += part.len() as u64;
        }
        Ok(())
    }

    /// Outside of `archive/`, because operators switch the archive off when that cannot be written.
    pub(super) async fn mark_ended(&self, id: SegmentId) -> Result<(), StorageError> {
        let key = ObjectKey::parse(&format!("{}/{}", self.paths.ended_key(), ArchiveObject::Segment(id)))?;
        put_idempotent(&*self.store, &key, frame(&key, &[]), Instant::now() + PUT_TIMEOUT).await
    }

    /// Deletes as much as it can, and then returns the first error.
    pub async fn delete(&self, objects: &BTreeSet<ArchiveObject>) -> Result<(), StorageError> {
        let keys: Vec<ObjectKey> = objects.iter().map(|object| self.key(*object)).collect();
        let mut result = Ok(());
        for keys in keys.chunks(PAGE_KEYS_MAX) {
            result = result.and(delete_with_retries(&*self.store, keys).await.result);
        }
        result
    }
}

impl Checkpoint {
    /// A checkpoint without parts yet.
    pub fn new(index: u64, started: SegmentId) -> Checkpoint {
        Checkpoint { index, started, unique: rand::random(), parts: 0, bytes: 0 }
    }
}

pub(super) fn part_bytes() -> usize {
    limit("checkpoint part bytes", PART_BYTES, 2000..=20_000)
}

fn checksum(key: &ObjectKey, bytes: &[u8]) -> [u8; 4] {
    concat_crc32c([key.as_str().as_bytes(), bytes].map(|part| (crc32c(part), part.len() as u64))).to_le_bytes()
}

fn frame(key: &ObjectKey, content: &[u8]) -> Bytes {
    let mut object = Vec::with_capacity(content.len() + 5);
    object.push(VERSION);
    object.extend_from_slice(content);
    object.extend(checksum(key, &object));
    object.into()
}

fn unframe(key: &ObjectKey, object: Bytes) -> Result<Bytes, StorageError> {
    match object.split_last_chunk().filter(|(bytes, crc)| checksum(key, bytes) == **crc) {
        Some(([VERSION, content @ ..], _)) => Ok(object.slice_ref(content)),
        Some(_) => Err(StorageError::refused("get", format!("{key} was written by a later release: use that one"))),
        None => Err(StorageError::corrupt(key, "wrong checksum")),
    }
}

fn decode<T: DeserializeOwned>(key: &ObjectKey, content: &[u8]) -> Result<T, StorageError> {
    rmp_serde::from_slice(content).map_err(|e| StorageError::corrupt(key, e))
}

#[cfg(test)]
#[path = "bucket_test.rs"]
mod tests;
