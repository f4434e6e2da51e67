//! Reads of segments that the bucket may not have yet. Only the requested range is sent, so a record crosses into a third
//! zone only if it has a reader there.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use milepost_base::rpc::{self, RpcResponse};
use milepost_raft::NodeId;
use milepost_storage::{ChunkedBytes, StorageError};
use milepost_types::varint::{self, VarintReader};
use milepost_types::{BrokerId, ByteRange, ObjectId};

use crate::journal::backup::backups;
use crate::journal::{Journal, wire};

const READ_TIMEOUT: Duration = Duration::from_secs(1);

impl Journal {
    pub fn read_local(&self, id: ObjectId, range: ByteRange) -> Option<ChunkedBytes> {
        self.segments.get(id)?.read(range)
    }

    /// Whether a journal is more likely to have the segment than the bucket.
    pub fn is_recent(&self, id: ObjectId) -> bool {
        let is_running = || self.cluster.view().broker(id.broker).is_some_and(|of| of.alive && of.epoch == id.epoch);
        let is_stored = self.peers().stored_below.get(&id.broker).is_some_and(|below| (id.epoch, id.sequence) < *below);
        self.segments.get(id).is_some() || !self.is_own(&id) && !is_stored && is_running()
    }

    /// Reads from the usual backup if that is in this zone, and else from the writer.
    pub async fn read_recent(&self, id: ObjectId, range: ByteRange) -> Option<Bytes> {
        let view = self.cluster.view();
        let own = view.broker(self.cluster.broker_id())?;
        let near =
            backups(&view, id.broker).first().filter(|of| of.zone == own.zone && of.id != own.id).map(|of| of.id);
        let _permit = self.reads.acquire().await;
        for holder in near.into_iter().chain([id.broker]) {
            if self.is_recent(id)
                && let Ok(Some(bytes)) = self.read_at(holder, id, range).await
            {
                return Some(bytes);
            }
        }
        None
    }

    /// Queries all registered brokers. `None` means that the segment is in the bucket, or lost.
    ///
    /// # Errors
    /// Transient: a broker that did not respond may have it.
    pub async fn search(&self, id: ObjectId, range: ByteRange) -> Result<Option<Bytes>, StorageError> {
        let _permit = self.reads.acquire().await;
        let mut reads: FuturesUnordered<_> =
            self.cluster.view().brokers().map(|of| self.read_at(of.id, id, range)).collect();
        let mut result = Ok(None);
        while let Some(read) = reads.next().await {
            if let Ok(Some(_)) = read {
                return read;
            }
            result = result.and(read);
        }
        result
    }

    async fn read_at(&self, broker: BrokerId, id: ObjectId, range: ByteRange) -> Result<Option<Bytes>, StorageError> {
        let failed = || {
            StorageError::retryable(
                "read",
                format!("the journal of broker {broker} may have the segment, but is unavailable"),
            )
        };
        let response = self.call(broker, rpc::JOURNAL_READ, wire::request(id, range).into(), READ_TIMEOUT).await;
        let Ok(RpcResponse::Done(body)) = response else { return Err(failed()) };
        let mut r = VarintReader::new(&body);
        let stored_below = r.u64().map_err(|_| failed())?;
        if stored_below > 0 {
            self.peers().stored_below.insert(broker, (id.epoch, stored_below));
        }
        // Copy: a slice would keep the buffer of the connection in the cache.
        Ok((r.remaining() > 0).then(|| Bytes::copy_from_slice(&body[body.len() - r.remaining()..])))
    }

    /// The response has the sequence below which the writer has stored all segments (0 from other brokers), and the bytes
    /// if this broker has them.
    pub(super) async fn handle_read(&self, from: NodeId, id: ObjectId, range: ByteRange) -> RpcResponse {
        let has_unread_files = self.segments.has_unread_files();
        let bytes = match self.read_local(id, range) {
            Some(bytes) => bytes,
            None => match self.segments.read_kept(&self.paths.key(id), range).await {
                Ok(kept) => kept.map(ChunkedBytes::from).unwrap_or_default(),
                Err(_) => return RpcResponse::OutcomeUnknown,
            },
        };
        if bytes.is_empty() && has_unread_files && !self.is_own(&id) {
            return RpcResponse::OutcomeUnknown;
        }
        let view = self.cluster.view();
        let zone_of = |node| view.broker_by_node(node).map(|broker| &broker.zone);
        if zone_of(from) != zone_of(self.cluster.node_id()) {
            self.counters.served_bytes.fetch_add(bytes.len() as u64, Relaxed);
        }
        let next = self.peers().last_sequence + 1;
        let stored_below = self.segments.first(|held| self.is_own(held)).map_or(next, |oldest| oldest.sequence);
        let mut body = Vec::with_capacity(10 + bytes.len());
        varint::put(&mut body, if self.is_own(&id) { stored_below } else { 0 });
        bytes.chunks().for_each(|slice| body.extend_from_slice(slice));
        RpcResponse::Done(body.into())
    }
}
