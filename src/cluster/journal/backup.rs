//! Backup selection, and the request handlers of the backup broker.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::simulated::has_mutant;
use milepost_storage::layout::segment::frame_len;
use milepost_types::{BrokerId, ByteRange, ObjectId};

use crate::journal::segment::Segment;
use crate::journal::{AGE_MAX, Journal, wire};
use crate::metadata::{BrokerRegistration, RootState};

/// A backup uploads a segment of this age. With the lease of 10 s, that is before a restore lists the bucket.
const OPEN_TIME: Duration = Duration::from_secs(3);
/// The response to a chunk for a segment that is closed or gone.
pub(super) const CLOSED: RpcResponse = RpcResponse::NotLeader { leader: None };

/// The available backups of a writer, the preferred one first: the broker with its rank in the next zone. Brokers of its own
/// zone count only if no other zone is registered.
pub(crate) fn backups(view: &RootState, writer: BrokerId) -> Vec<&BrokerRegistration> {
    let mut all: Vec<&BrokerRegistration> = view.brokers().map(|broker| &**broker).collect();
    all.sort_by_key(|broker| (broker.zone.as_str(), broker.id));
    let Some(position) = all.iter().position(|broker| broker.id == writer) else { return Vec::new() };
    let zone = all[position].zone.as_str();
    let (in_zone, count) = (all.iter().filter(|broker| broker.zone == zone).count(), all.len());
    all.rotate_left((position + in_zone) % count);
    all.retain(|broker| broker.id != writer && (broker.zone != zone || in_zone == count) && view.is_in_service(broker));
    all
}

impl Journal {
    pub(super) fn choose_backup(&self) -> Option<BrokerId> {
        let view = self.cluster.view();
        backups(&view, self.cluster.broker_id()).iter().map(|broker| broker.id).find(|id| !self.has_failed(*id))
    }

    pub(super) async fn handle_append(self: &Arc<Self>, id: ObjectId, start: u64, frame: &[u8]) -> RpcResponse {
        if frame_len(start, frame) != Some(frame.len()) {
            return RpcResponse::Rejected("the chunk is damaged".into());
        }
        // After an upload to a wrong bucket, both brokers would delete their files.
        if self.store.is_unclaimed() {
            return RpcResponse::Rejected("the bucket is not checked yet".into());
        }
        if self.segments.bytes() + frame.len() as u64 > self.segments.bytes_max {
            return RpcResponse::Rejected("journal_bytes is reached".into());
        }
        // Each segment on a hanging disk blocks two threads.
        if self.segments.oldest_age() > AGE_MAX {
            return RpcResponse::Rejected("earlier segments are stuck".into());
        }
        // The first chunk is sent only once, so no segment is opened twice.
        let create = || (start == 0).then(|| self.begin_backup(id));
        // Copy: a slice would keep the buffer of the connection in memory.
        let frame = Bytes::copy_from_slice(frame);
        let Some(segment) = self.segments.get(id).or_else(create).filter(|open| open.push(start, frame.clone())) else {
            return CLOSED;
        };
        match self.segments.sync(segment, frame, !has_mutant("backup_sync")).await {
            Ok(true) => RpcResponse::Done(Bytes::new()),
            Ok(false) => CLOSED,
            Err(error) => RpcResponse::Rejected(error.to_string()),
        }
    }

    /// A writer without the store would keep the segment unsettled, which stops the compaction of its partitions. So the
    /// backup reports its own upload to the writer.
    fn begin_backup(self: &Arc<Self>, id: ObjectId) -> Arc<Segment> {
        let segment = self.segments.create(id, self.paths.key(id), OPEN_TIME);
        let (this, uploading) = (self.clone(), segment.clone());
        self.segments.spawn(async move {
            let len = uploading.stored().await;
            // A length of 0 is the result without a PUT.
            if len > 0 && uploading.opened.elapsed() >= OPEN_TIME {
                drop(uploading);
                let release = wire::request(id, ByteRange::new(0, len)).into();
                let _ = this.call(id.broker, rpc::JOURNAL_RELEASE, release, OPEN_TIME).await;
            }
        });
        segment
    }

    pub(super) fn handle_release(&self, id: ObjectId, len: u64) -> RpcResponse {
        self.segments.get(id).inspect(|segment| segment.set_stored(len));
        RpcResponse::Done(Bytes::new())
    }
}
