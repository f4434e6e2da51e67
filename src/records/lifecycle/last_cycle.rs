//! Stores the latest cycle of garbage collection. Deleting takes two cycles, and controllers may change more often.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use milepost_cluster::archive::{ArchiveBucket, ArchiveObject, ArchiveWriter};
use milepost_storage::StorageError;
use milepost_storage::store_requests::retried;
use milepost_types::varint::VarintReader;
use serde_bytes::ByteBuf;

use crate::lifecycle::garbage_collector::Cycle;
use crate::lifecycle::referenced_objects::ReferencedObjects;
use crate::lifecycle::restore_window;

const DIRECTORY: &str = "sweep";

pub(super) struct LastCycle {
    pub cycle: Cycle,
    /// The store's time.
    pub ended: SystemTime,
    /// From the last complete cycle that could delete until `ended`.
    pub overdue: Duration,
}

impl LastCycle {
    /// Also returns the time since its end.
    pub async fn read(bucket: &ArchiveBucket) -> Result<Option<(LastCycle, Duration)>, StorageError> {
        let Some(newest) = bucket.list_in(DIRECTORY).await?.pop_last() else { return Ok(None) };
        let last = LastCycle::decode(&bucket.get(newest).await?);
        let last = last.ok_or_else(|| StorageError::corrupt(&bucket.key(newest), "malformed"))?;
        // One wrong date, here or in `write`, must not make the cycle look older.
        let now = || retried("now", || bucket.store.now());
        let age = now().await?.min(now().await?).duration_since(last.ended).unwrap_or_default();
        Ok(Some((last, age)))
    }

    /// Replaces the stored cycle by one that ends now.
    pub async fn write(bucket: &ArchiveWriter, cycle: Cycle, overdue: Duration) -> Result<(), StorageError> {
        let now = || retried("now", || bucket.store.now());
        let ended = now().await?.max(now().await?);
        let earlier = bucket.list_in(DIRECTORY).await?;
        let time = ended.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        bucket.put(ArchiveObject::Sweep(time), &LastCycle { cycle, ended, overdue }.encode()).await?;
        bucket.delete(&earlier).await
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut listed = BytesMut::new();
        self.cycle.listed.put(&mut listed);
        let cycle = ByteBuf::from(restore_window::encode(&self.cycle));
        let fields = (cycle, ByteBuf::from(listed), self.ended, self.overdue);
        rmp_serde::to_vec(&fields).expect("writing to memory does not fail")
    }

    pub fn decode(bytes: &[u8]) -> Option<LastCycle> {
        let (cycle, listed, ended, overdue): (ByteBuf, ByteBuf, _, _) = rmp_serde::from_slice(bytes).ok()?;
        let listed = ReferencedObjects::read(&mut VarintReader::new(&listed)).ok()?;
        Some(LastCycle { cycle: Cycle { listed, ..restore_window::decode(&cycle)? }, ended, overdue })
    }
}
