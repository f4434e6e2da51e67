//! Keeps the objects that restore points need.
//!
//! After a cycle of garbage collection has its references, it waits for a segment with all shards. No restore point from
//! there on needs an object that the cycle has found unreferenced. When the cycle is older than `restore_window`, that segment
//! becomes the **horizon**, first in the archive. Only then are these objects deleted. So a fenced cluster, which cannot write
//! the archive, deletes nothing that its restore needs, however late its requests arrive.
//!
//! The horizon does not pass a point from which a topic is being restored.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use milepost_base::simulated::has_mutant;
use milepost_cluster::archive::{ArchiveObject, ArchiveWriter, Maintenance};
use milepost_cluster::metadata::{ArchiveHead, ArchivePhase, Cluster};
use milepost_storage::StorageError;
use milepost_types::varint::VarintReader;
use serde_bytes::ByteBuf;
use tokio::time::timeout;
use tracing::warn;

use crate::lifecycle::garbage_collector::{Cycle, CycleError};
use crate::lifecycle::referenced_objects::ReferencedObjects;

const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct RestoreWindow {
    pub cluster: Cluster,
    pub bucket: ArchiveWriter,
    /// `None` if the previous cycle is old enough. Otherwise all cycles of this time are stored.
    pub length: Option<Duration>,
}

impl RestoreWindow {
    /// Archives the state that the cycle has seen, and advances the horizon. Returns the cycle of the horizon.
    pub async fn advance(&self, cycle: &mut Cycle, previous: Option<&Cycle>) -> Result<Option<Cycle>, CycleError> {
        if has_mutant("horizon") {
            return Ok(previous.cloned());
        }
        let stored = match self.length.filter(|_| self.cluster.view().is_archive_enabled()) {
            Some(length) => Some(self.newest_before(cycle.started.checked_sub(length).unwrap_or(UNIX_EPOCH)).await?),
            None => None,
        };
        let is_stored = stored.is_some();
        let in_use = self.cluster.view().unfinished_restores().map(|point| point.segment.time).min();
        let oldest = stored.unwrap_or_else(|| previous.cloned());
        let oldest = oldest.filter(|oldest| in_use.is_none_or(|time| oldest.archived.time <= time));
        let horizon = oldest.as_ref().map(|oldest| oldest.archived).unwrap_or_default();
        Maintenance { horizon, damaged: None }.request(&self.cluster).await;
        let Some(head) = self.archive_all().await? else { return Ok(oldest) };
        if head.horizon < horizon {
            return Err(CycleError::Archive);
        }
        cycle.archived = head.segment;
        if is_stored {
            // The window counts from the segment, which may be much later than the start of the cycle.
            let object = object_of(cycle.started).max(ArchiveObject::Cycle(head.segment.time));
            match self.bucket.put(object, &encode(cycle)).await {
                // The clock of a store may count whole seconds.
                Err(StorageError::AlreadyExists { .. }) => {}
                result => result?,
            }
        }
        Ok(oldest)
    }

    /// `None` if there is no restore point to keep objects for.
    async fn archive_all(&self) -> Result<Option<ArchiveHead>, CycleError> {
        let before = self.cluster.view();
        let shards = Vec::from_iter(before.shards_of(|topic| !before.is_purged(topic.id)));
        let waiting = timeout(ARCHIVE_TIMEOUT, self.cluster.wait_for_archive(&shards)).await;
        let after = self.cluster.view();
        match after.archive_head().filter(|head| head.phase != ArchivePhase::Ended) {
            None if !after.is_archive_enabled() => Ok(None),
            Some(head) if waiting.is_ok() && before.is_archive_enabled() && after.is_archive_enabled() => {
                Ok(Some(head.clone()))
            }
            _ => Err(CycleError::Archive),
        }
    }

    /// Reads the newest stored cycle that was archived by this time, and deletes the earlier ones.
    async fn newest_before(&self, time: SystemTime) -> Result<Option<Cycle>, CycleError> {
        let listed = self.bucket.list_in("gc").await?;
        let mut old: BTreeSet<ArchiveObject> = listed.range(object_of(UNIX_EPOCH)..=object_of(time)).copied().collect();
        let Some(newest) = old.pop_last() else { return Ok(None) };
        if let Err(error) = self.bucket.delete(&old).await {
            warn!(%error, "old cycles of garbage collection not deleted");
        }
        let bytes = self.bucket.get(newest).await;
        match bytes.and_then(|bytes| decode(&bytes).ok_or(StorageError::corrupt(&self.bucket.key(newest), "malformed")))
        {
            Err(error) if error.is_damage() => {
                warn!(%error, "garbage stays until the next stored cycle is old enough");
                Ok(None)
            }
            cycle => Ok(Some(cycle?)),
        }
    }
}

fn object_of(started: SystemTime) -> ArchiveObject {
    ArchiveObject::Cycle(started.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64)
}

pub(super) fn encode(cycle: &Cycle) -> Vec<u8> {
    let mut referenced = BytesMut::new();
    cycle.referenced.put(&mut referenced);
    let fields = (cycle.started, cycle.archived, &cycle.settled, ByteBuf::from(referenced));
    rmp_serde::to_vec(&fields).expect("writing to memory does not fail")
}

pub(super) fn decode(bytes: &[u8]) -> Option<Cycle> {
    let (started, archived, settled, referenced): (_, _, _, ByteBuf) = rmp_serde::from_slice(bytes).ok()?;
    let referenced = ReferencedObjects::read(&mut VarintReader::new(&referenced)).ok()?;
    Some(Cycle { started, archived, settled, referenced, referenced_bytes: 0, listed: ReferencedObjects::default() })
}

#[cfg(test)]
#[path = "restore_window_test.rs"]
mod tests;
