//! Formats and parses all keys.
//!
//! ```text
//! milepost.json                                               the cluster marker
//! <cluster id>-<incarnation>/wal/<hash>/<broker>-<broker_epoch>/<sequence>.<attempt>
//! <cluster id>-<incarnation>/zonal/<hash>/<broker>-<broker_epoch>/<sequence>.<attempt>
//! <cluster id>-<incarnation>/data/<hash>/<broker>-<broker_epoch>/<sequence>.<attempt>
//! <cluster id>-<incarnation>/snap/<shard>/<log index>-<unique>.<part>
//! <cluster id>-<incarnation>/owner/[conflict-]<number>-<unique>   claims of the bucket
//! <cluster id>-<incarnation>/archive/…                        the log archive (`archive/bucket.rs`)
//! <cluster id>-<incarnation>/{restored,founder,fence}         its restore, its first broker, and its end
//! probe/<unique>/<n>                                          start-up check, deleted after it
//! ```
//! All keys are relative to the bucket, prefix or directory that the store was opened with. `wal` and `data` (compacted)
//! objects are in the regional store, `zonal` ones in the buckets of the zones, so the key determines the location.
//! `<incarnation>` is incremented when a cluster is restored into its bucket. Records and snapshots stay below the first
//! one, because their keys are unique without it. `<hash>` is two hex digits of a checksum of the following
//! segments: it spreads the writes of one broker over stores that partition their load by key range. Numbers are
//! decimal, `<unique>` is sixteen hex digits. Any other spelling is not a valid key.

use std::fmt;
use std::sync::Arc;

use milepost_types::{ATTEMPT_MAX, BrokerId, ObjectId, ObjectKind, ShardId, StorageClass};

use crate::{KEY_BYTES_MAX, StorageError, crc32c};

const REGIONAL: &str = "wal";
const ZONAL: &str = "zonal";
const COMPACTED: &str = "data";
const SNAPSHOT: &str = "snap";
const OWNER: &str = "owner";
const FENCE: &str = "fence";
const ARCHIVE: &str = "archive";

/// The key of an object: segments separated by `/`, none empty or starting with a dot.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ObjectKey(Arc<str>);

impl ObjectKey {
    /// Parses a key from an operator or a listing.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if it is too long, or a segment is empty, starts with a dot or contains a control
    /// character: not every store supports such keys.
    pub fn parse(text: &str) -> Result<ObjectKey, StorageError> {
        if text.len() > KEY_BYTES_MAX || !text.split('/').all(is_valid_segment) {
            return Err(StorageError::refused("key", format!("{text:?} is not a valid object key")));
        }
        Ok(ObjectKey(text.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether brokers access the key periodically, whatever their clients do.
    pub(super) fn is_periodic(&self) -> bool {
        matches!(self.0.split('/').nth(1), Some(OWNER | ARCHIVE | FENCE))
    }

    /// Whether this is the key of a write-ahead or compacted object.
    pub(super) fn has_batches(&self) -> bool {
        matches!(self.0.split('/').nth(1), Some(REGIONAL | ZONAL | COMPACTED))
    }
}

fn is_valid_segment(segment: &str) -> bool {
    (1..=200).contains(&segment.len()) && !segment.starts_with('.') && !segment.chars().any(char::is_control)
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The prefix of a listing: empty for all keys, or whole segments ending with `/`, which directory buckets require.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPrefix(String);

impl KeyPrefix {
    pub fn all() -> KeyPrefix {
        KeyPrefix(String::new())
    }

    /// All keys below the given one.
    pub fn below(key: &ObjectKey) -> KeyPrefix {
        KeyPrefix(format!("{key}/"))
    }

    /// Divides a prefix of objects with records.
    pub(super) fn by_hash(&self) -> impl Iterator<Item = KeyPrefix> {
        (0..=0xff).map(|hash| KeyPrefix(format!("{}{hash:02x}/", self.0)))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The object that a key refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ObjectName {
    /// Record batches of many partitions: a write-ahead or a compacted object.
    Batches(ObjectId),
    /// A part of a snapshot of the state of a shard at a log index. Parts are numbered from 0.
    Snapshot { shard: ShardId, log_index: u64, unique: u64, part: u32 },
}

impl From<ObjectId> for ObjectName {
    fn from(id: ObjectId) -> Self {
        ObjectName::Batches(id)
    }
}

/// Formats and parses the keys of one cluster in one incarnation. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectPaths {
    /// Cluster id and incarnation.
    cluster_prefix: Arc<str>,
}

impl ObjectPaths {
    /// # Errors
    /// [`StorageError::Refused`] if the cluster id is empty, longer than 64 bytes, or contains characters other than
    /// ASCII letters, digits, `-` and `_` (Kafka's cluster ids are base64url).
    pub fn new(cluster_id: &str, incarnation: u32) -> Result<ObjectPaths, StorageError> {
        let is_valid = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
        if !(1..=64).contains(&cluster_id.len()) || !cluster_id.bytes().all(is_valid) {
            return Err(StorageError::refused("paths", format!("{cluster_id:?} is not a valid cluster id")));
        }
        Ok(ObjectPaths { cluster_prefix: format!("{cluster_id}-{incarnation}").into() })
    }

    pub fn key(&self, name: impl Into<ObjectName>) -> ObjectKey {
        let prefix = &self.cluster_prefix;
        let hashed = |kind: &str, rest: String| {
            let hash = crc32c(rest.as_bytes()) & 0xff;
            format!("{prefix}/{kind}/{hash:02x}/{rest}")
        };
        ObjectKey(
            match name.into() {
                ObjectName::Batches(id) => {
                    let ObjectId { broker, epoch, sequence, attempt, .. } = id;
                    hashed(object_segment(&id), format!("{broker}-{epoch}/{sequence}.{attempt}"))
                }
                ObjectName::Snapshot { shard, log_index, unique, part } => {
                    format!("{prefix}/{SNAPSHOT}/{shard}/{log_index}-{unique:016x}.{part}")
                }
            }
            .into(),
        )
    }

    /// Parses a key; `None` if it does not belong to this cluster and incarnation.
    pub fn object_name(&self, key: &ObjectKey) -> Option<ObjectName> {
        let name = parse_name(key.as_str().strip_prefix(&*self.cluster_prefix)?.strip_prefix('/')?)?;
        // Another spelling (leading zeros, a wrong hash) is refused, so that every object has exactly one key.
        (self.key(name) == *key).then_some(name)
    }

    /// Cluster id and incarnation: the first segment of the keys.
    pub fn cluster_prefix(&self) -> &str {
        &self.cluster_prefix
    }

    pub fn write_ahead_prefix(&self) -> KeyPrefix {
        self.below(REGIONAL)
    }

    /// Prefixes that together cover everything in a zone's bucket except the marker and the claims, which are written
    /// again every minute. Repair compares them one by one.
    pub fn zonal_prefixes(&self) -> impl Iterator<Item = KeyPrefix> + '_ {
        let hashed = (0..=0xff).map(|hash| format!("{ZONAL}/{hash:02x}"));
        // A cluster without a regional store keeps these in the zones' buckets too.
        hashed.chain([COMPACTED, SNAPSHOT].map(str::to_owned)).map(|kind| self.below(&kind))
    }

    pub fn compacted_prefix(&self) -> KeyPrefix {
        self.below(COMPACTED)
    }

    /// The prefixes of all other objects in a bucket, except the marker and the claims.
    pub fn uncompacted_prefixes(&self) -> [KeyPrefix; 3] {
        [REGIONAL, ZONAL, SNAPSHOT].map(|kind| self.below(kind))
    }

    pub fn owner_prefix(&self) -> KeyPrefix {
        self.below(OWNER)
    }

    pub fn owner_key(&self, name: &str) -> ObjectKey {
        ObjectKey(format!("{}{name}", self.owner_prefix().0).into())
    }

    /// The keys of the same cluster in another incarnation.
    pub fn of_incarnation(&self, incarnation: u32) -> ObjectPaths {
        let (cluster_id, _) = self.cluster_prefix.rsplit_once('-').expect("the prefix ends with an incarnation");
        ObjectPaths { cluster_prefix: format!("{cluster_id}-{incarnation}").into() }
    }

    pub fn archive_prefix(&self) -> KeyPrefix {
        self.below(ARCHIVE)
    }

    pub fn archive_key(&self, name: impl fmt::Display) -> ObjectKey {
        self.named(&format!("{ARCHIVE}/{name}"))
    }

    /// The objects below this key end an archive that cannot be written.
    pub fn ended_key(&self) -> ObjectKey {
        self.named("ended")
    }

    /// Exists when a restore has ended this incarnation.
    pub fn fence_key(&self) -> ObjectKey {
        self.named(FENCE)
    }

    /// Exists when a restore has published this incarnation.
    pub fn restored_key(&self) -> ObjectKey {
        self.named("restored")
    }

    /// The cluster marker of a restored incarnation.
    pub fn founder_key(&self) -> ObjectKey {
        self.named("founder")
    }

    fn named(&self, name: &str) -> ObjectKey {
        ObjectKey(format!("{}/{name}", self.cluster_prefix).into())
    }

    fn below(&self, kind: &str) -> KeyPrefix {
        KeyPrefix(format!("{}/{kind}/", self.cluster_prefix))
    }
}

/// The segment of an object's key with its kind and storage class. Compacted objects are always regional.
fn object_segment(id: &ObjectId) -> &'static str {
    match (id.kind, id.class) {
        (ObjectKind::Compacted, _) => COMPACTED,
        (ObjectKind::WriteAhead, StorageClass::Regional) => REGIONAL,
        (ObjectKind::WriteAhead, StorageClass::Zonal) => ZONAL,
    }
}

/// The storage class of the object with this key.
pub fn storage_class_of_key(key: &ObjectKey) -> StorageClass {
    class_of_text(key.as_str())
}

/// The storage class of the objects below the prefix, which must cover one kind of key.
pub fn storage_class_of_prefix(prefix: &KeyPrefix) -> StorageClass {
    class_of_text(prefix.as_str())
}

fn class_of_text(text: &str) -> StorageClass {
    match text.split('/').nth(1) {
        Some(ZONAL) => StorageClass::Zonal,
        _ => StorageClass::Regional,
    }
}

/// Parses a key without the cluster's prefix. Does not check the hash.
fn parse_name(text: &str) -> Option<ObjectName> {
    let unique = |hex: &str| u64::from_str_radix(hex, 16).ok();
    match *text.split('/').collect::<Vec<_>>() {
        [segment @ (REGIONAL | ZONAL | COMPACTED), _, owner, object] => {
            let class = if segment == ZONAL { StorageClass::Zonal } else { StorageClass::Regional };
            let kind = if segment == COMPACTED { ObjectKind::Compacted } else { ObjectKind::WriteAhead };
            // Split from the right, because broker ids may be negative.
            let (broker, epoch) = owner.rsplit_once('-')?;
            let (sequence, attempt) = object.split_once('.')?;
            Some(ObjectName::Batches(ObjectId {
                broker: broker.parse().ok()?,
                epoch: epoch.parse().ok()?,
                sequence: sequence.parse().ok()?,
                attempt: attempt.parse().ok().filter(|attempt| *attempt <= ATTEMPT_MAX)?,
                class,
                kind,
            }))
        }
        [SNAPSHOT, shard, object] => {
            let (index, rest) = object.split_once('-')?;
            let (hex, part) = rest.split_once('.')?;
            Some(ObjectName::Snapshot {
                shard: shard.parse().ok()?,
                log_index: index.parse().ok()?,
                unique: unique(hex)?,
                part: part.parse().ok()?,
            })
        }
        _ => None,
    }
}

/// Parses a key of any cluster: returns cluster id, incarnation and object name.
pub fn parse_key(key: &ObjectKey) -> Option<(String, u32, ObjectName)> {
    let (cluster_id, incarnation) = key.as_str().split_once('/')?.0.rsplit_once('-')?;
    let incarnation = incarnation.parse().ok()?;
    let name = ObjectPaths::new(cluster_id, incarnation).ok()?.object_name(key)?;
    Some((cluster_id.to_owned(), incarnation, name))
}

/// The key of the cluster marker.
pub fn marker_key() -> ObjectKey {
    ObjectKey("milepost.json".into())
}

/// A key that is never written: a HEAD request for it returns the store's clock.
pub(super) fn absent_key() -> ObjectKey {
    ObjectKey("probe/date".into())
}

/// The directory of one start-up check.
pub(super) fn probe_directory(unique: u64) -> ObjectKey {
    ObjectKey(format!("probe/{unique:016x}").into())
}

/// The directory of the probes of a running broker.
pub fn broker_probe_directory(broker: BrokerId) -> ObjectKey {
    ObjectKey(format!("probe/broker-{broker}").into())
}

pub fn probe_key(directory: &ObjectKey, number: u32) -> ObjectKey {
    ObjectKey(format!("{directory}/{number}").into())
}

#[cfg(test)]
#[path = "paths_test.rs"]
mod tests;
