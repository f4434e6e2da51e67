//! Transfers snapshots to followers in parts. Usually the leader uploads them to a store, and the follower downloads
//! them into a file. If the state contains secrets, or the store fails, the follower reads the parts from the leader.

use std::collections::HashMap;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use crc32fast::Hasher;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use crate::messages::{self, InstallSnapshotRequest, SnapshotPartRequest, SnapshotSource};
use crate::snapshot::SnapshotDir;
use crate::snapshot_file::{SnapshotFile, SnapshotRanges};
use crate::sync::lock;
use crate::transport::{ConnectionClass, PeerConnections, kind};
use crate::types::{SnapshotMeta, Vote, position};
use crate::{GroupId, NodeId, RaftConfig, SnapshotStore, runtime};

/// How long an uploaded snapshot can be sent to further followers. After that, garbage collection may have deleted it,
/// and it is uploaded again.
const UPLOAD_VALID_FOR: Duration = Duration::from_secs(300);

/// After a failed transfer, the store is not used for this time. Only the follower may lack it.
const STORE_PAUSE: Duration = Duration::from_secs(60);

/// Parts of one snapshot that are transferred at the same time.
const PARTS_IN_FLIGHT_MAX: usize = 4;

/// Limit on the memory for the parts of all snapshots that a node transfers.
const NODE_BYTES_MAX: usize = 128 << 20;

/// The longest part that a follower reads from the leader. Smaller than those in the store, because a connection is
/// closed if it takes longer than [`RaftConfig::progress_timeout`] to receive one.
const LEADER_PART_BYTES_MAX: usize = 1 << 20;

/// The longest part that a follower accepts.
pub(crate) const PART_BYTES_MAX: usize = 64 << 20;

const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Transfers parts from and to other nodes, with the limits that all groups of a node share. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SnapshotParts {
    store: Arc<dyn SnapshotStore>,
    peers: PeerConnections,
    part_bytes: usize,
    /// Length of the parts that followers read from this node.
    own_part_bytes: usize,
    /// A part fails after this time without success.
    part_timeout: Duration,
    /// One permit per KiB of part data in memory.
    memory: Arc<Semaphore>,
}

/// The bytes of a part. They count against the memory of the node until they are dropped.
struct PartBytes {
    bytes: Bytes,
    _memory: OwnedSemaphorePermit,
}

impl SnapshotParts {
    pub(crate) fn new(store: Arc<dyn SnapshotStore>, peers: PeerConnections, config: &RaftConfig) -> Self {
        SnapshotParts {
            store,
            peers,
            part_bytes: config.snapshot_part_bytes,
            own_part_bytes: config.snapshot_part_bytes.min(config.body_bytes_max).min(LEADER_PART_BYTES_MAX),
            part_timeout: config.install_timeout,
            memory: Arc::new(Semaphore::new(memory_permits(NODE_BYTES_MAX))),
        }
    }

    async fn reserve(self, bytes: usize) -> OwnedSemaphorePermit {
        let permits = u32::try_from(memory_permits(bytes)).expect("a part is at most 64 MiB");
        self.memory.acquire_many_owned(permits).await.expect("never closed")
    }

    async fn put(self, key: Arc<str>, part: u32, part_bytes: PartBytes) -> io::Result<()> {
        let mut retry = PartRetry::new(self.part_timeout);
        loop {
            let put = self.store.put_part(&key, part, part_bytes.bytes.clone());
            match retry.attempt(put).await {
                Ok(()) => return Ok(()),
                Err(error) => retry.wait(error).await?,
            }
        }
    }

    /// Downloads a part of this length.
    async fn get(
        self,
        snapshot: Arc<RemoteSnapshot>,
        part: u32,
        len: usize,
        memory: OwnedSemaphorePermit,
    ) -> io::Result<PartBytes> {
        let mut retry = PartRetry::new(self.part_timeout);
        loop {
            let request = match &snapshot.source {
                SnapshotSource::Store { key } => self.store.get_part(key, part),
                SnapshotSource::Leader { transfer, .. } => {
                    self.get_from_leader(&snapshot, SnapshotPartRequest { transfer: *transfer, part }).boxed()
                }
            };
            let error = match retry.attempt(request).await {
                Ok(bytes) if bytes.len() == len => return Ok(PartBytes { bytes, _memory: memory }),
                Ok(_) => wrong_checksum("a downloaded snapshot part"),
                Err(error) => error,
            };
            retry.wait(error).await?;
        }
    }

    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the leader no longer sends the snapshot.
    async fn get_from_leader(&self, snapshot: &RemoteSnapshot, request: SnapshotPartRequest) -> io::Result<Bytes> {
        let body = messages::encode_snapshot_part_request(snapshot.group, request);
        let connecting = self.peers.connection(snapshot.leader, ConnectionClass::Bulk);
        let connection = connecting.await.map_err(io::Error::other)?;
        let mut sent = connection.send_request(kind::SNAPSHOT_PART, body, false).map_err(io::Error::other)?;
        let response = sent.response(self.part_timeout).await.map_err(io::Error::other)?;
        messages::decode_snapshot_part_response(response).map_err(|e| io::Error::new(io::ErrorKind::NotFound, e))
    }
}

/// A snapshot that this node downloads.
struct RemoteSnapshot {
    group: GroupId,
    leader: NodeId,
    source: SnapshotSource,
}

/// Repeats the requests for a part until one succeeds or the part has timed out.
struct PartRetry {
    deadline: Instant,
    pause: Duration,
}

impl PartRetry {
    fn new(part_timeout: Duration) -> Self {
        PartRetry { deadline: Instant::now() + part_timeout, pause: RETRY_PAUSE_MIN }
    }

    async fn attempt<T>(&self, request: BoxFuture<'_, io::Result<T>>) -> io::Result<T> {
        timeout_at(self.deadline, request).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Waits before the next attempt.
    ///
    /// # Errors
    /// Returns the error if there must be no further attempt.
    async fn wait(&mut self, error: io::Error) -> io::Result<()> {
        let is_final = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput);
        if is_final || Instant::now() + self.pause >= self.deadline {
            return Err(error);
        }
        tracing::debug!(%error, "transfer of a snapshot part failed, retrying");
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(RETRY_PAUSE_MAX);
        Ok(())
    }
}

fn memory_permits(bytes: usize) -> usize {
    bytes.div_ceil(1 << 10)
}

/// The lengths of the parts of a snapshot, with their numbers.
fn part_lengths(bytes_len: u64, part_bytes: usize) -> impl Iterator<Item = (u32, usize)> + Send {
    let part_bytes = part_bytes as u64;
    let count = bytes_len.div_ceil(part_bytes);
    (0..count).map(move |part| (part as u32, part_bytes.min(bytes_len - part * part_bytes) as usize))
}

struct UploadedSnapshot {
    meta: SnapshotMeta,
    key: String,
    uploaded_at: Instant,
}

/// Snapshot transfer of one group.
pub(crate) struct SnapshotTransfer {
    parts: SnapshotParts,
    /// Held during an upload, so that two followers that need a snapshot share its objects.
    uploading: tokio::sync::Mutex<()>,
    uploaded: Mutex<Option<UploadedSnapshot>>,
    own_address: String,
    has_secrets: bool,
    failed_at: Mutex<Option<Instant>>,
    /// The transfers to followers, each with the snapshot that the follower reads from this node.
    active: Mutex<HashMap<u64, Option<Arc<SnapshotRanges>>>>,
}

/// The transfer of a snapshot to a follower. It ends when this is dropped.
pub(crate) struct ActiveTransfer<'a> {
    transfers: &'a SnapshotTransfer,
    /// A random number, so that only the follower knows it.
    id: u64,
}

impl ActiveTransfer<'_> {
    /// Makes the snapshot available to the follower, and returns the request to install it.
    pub(crate) async fn prepare(
        &self,
        group: GroupId,
        vote: Vote,
        file: &Arc<SnapshotFile>,
    ) -> io::Result<InstallSnapshotRequest> {
        let SnapshotTransfer { parts, own_address, active, .. } = self.transfers;
        let (source, part_bytes) = if self.transfers.uses_store() {
            let key = self.transfers.upload(group, file).await.inspect_err(|_| self.transfers.avoid_store())?;
            (SnapshotSource::Store { key }, parts.part_bytes)
        } else {
            let opened = open_for_ranges(file).await?;
            lock(active).insert(self.id, Some(Arc::new(opened)));
            (SnapshotSource::Leader { address: own_address.clone(), transfer: self.id }, parts.own_part_bytes)
        };
        let SnapshotFile { meta, bytes_len, crc, log_checksum, .. } = &**file;
        Ok(InstallSnapshotRequest {
            vote,
            meta: meta.clone(),
            source,
            bytes_len: *bytes_len,
            part_bytes: part_bytes as u32,
            crc: *crc,
            log_checksum: *log_checksum,
        })
    }
}

impl Drop for ActiveTransfer<'_> {
    fn drop(&mut self) {
        lock(&self.transfers.active).remove(&self.id);
    }
}

/// The file may be deleted when there is a newer snapshot, but it stays readable while it is open.
async fn open_for_ranges(file: &Arc<SnapshotFile>) -> io::Result<SnapshotRanges> {
    let file = file.clone();
    runtime::spawn_blocking(move || file.open_for_ranges()).await.map_err(io::Error::other)?
}

impl SnapshotTransfer {
    pub(crate) fn new(parts: SnapshotParts, own_address: String, has_secrets: bool) -> Self {
        SnapshotTransfer {
            parts,
            uploading: tokio::sync::Mutex::default(),
            uploaded: Mutex::default(),
            own_address,
            has_secrets,
            failed_at: Mutex::default(),
            active: Mutex::default(),
        }
    }

    pub(crate) fn begin(&self) -> ActiveTransfer<'_> {
        let id = rand::random();
        lock(&self.active).insert(id, None);
        ActiveTransfer { transfers: self, id }
    }

    /// A follower is being sent a snapshot. It then needs the entries after this snapshot.
    pub(crate) fn is_active(&self) -> bool {
        !lock(&self.active).is_empty()
    }

    /// Reads a part for a follower.
    ///
    /// # Errors
    /// The transfer has ended, or the file cannot be read.
    pub(crate) async fn read_part(&self, request: SnapshotPartRequest) -> io::Result<Bytes> {
        let opened = lock(&self.active).get(&request.transfer).cloned().flatten();
        let opened = opened.ok_or_else(|| io::Error::other("the transfer of this snapshot has ended"))?;
        let part_bytes = self.parts.own_part_bytes;
        let read = move || opened.read(u64::from(request.part) * part_bytes as u64, part_bytes);
        runtime::spawn_blocking(read).await.map_err(io::Error::other)?
    }

    fn uses_store(&self) -> bool {
        let has_failed = lock(&self.failed_at).is_some_and(|at| at.elapsed() < STORE_PAUSE);
        !self.has_secrets && !has_failed && self.parts.store.is_available()
    }

    /// After a failed transfer. A stored part may be gone, so the upload is not used again.
    pub(crate) fn avoid_store(&self) {
        *lock(&self.uploaded) = None;
        *lock(&self.failed_at) = Some(Instant::now());
    }

    fn uploaded_key(&self, meta: &SnapshotMeta) -> Option<String> {
        let uploaded = lock(&self.uploaded);
        let is_valid =
            |uploaded: &&UploadedSnapshot| uploaded.meta == *meta && uploaded.uploaded_at.elapsed() < UPLOAD_VALID_FOR;
        uploaded.as_ref().filter(is_valid).map(|uploaded| uploaded.key.clone())
    }

    /// Uploads the snapshot, unless it was uploaded recently. Returns its key.
    async fn upload(&self, group: GroupId, file: &Arc<SnapshotFile>) -> io::Result<String> {
        let _uploading = self.uploading.lock().await;
        if let Some(key) = self.uploaded_key(&file.meta) {
            return Ok(key);
        }
        let key = self.upload_parts(group, file).await?;
        *lock(&self.uploaded) =
            Some(UploadedSnapshot { meta: file.meta.clone(), key: key.clone(), uploaded_at: Instant::now() });
        Ok(key)
    }

    async fn upload_parts(&self, group: GroupId, file: &Arc<SnapshotFile>) -> io::Result<String> {
        let at = file.meta.last_log_id.as_ref().map(position).unwrap_or_default();
        let key: Arc<str> = self.parts.store.new_key(group, at).into();
        let started = Instant::now();
        let put = |(part, bytes)| self.parts.clone().put(key.clone(), part, bytes);
        self.read_parts(file).await?.map_ok(put).try_buffer_unordered(PARTS_IN_FLIGHT_MAX).try_collect::<()>().await?;
        let seconds = started.elapsed().as_secs_f64();
        tracing::info!(shard = group.0, index = at.index, bytes = file.bytes_len, seconds, "snapshot uploaded");
        Ok(key.to_string())
    }

    /// Reads the parts of a snapshot file in order. Ends with an error if its checksum is wrong.
    async fn read_parts(
        &self,
        file: &Arc<SnapshotFile>,
    ) -> io::Result<impl Stream<Item = io::Result<(u32, PartBytes)>> + Send + Unpin> {
        let ranges = open_for_ranges(file).await?;
        let (parts, crc) = (self.parts.clone(), file.crc);
        let lengths = part_lengths(file.bytes_len, parts.part_bytes);
        let reading = futures::stream::try_unfold((lengths, Hasher::new(), Arc::new(ranges)), move |state| {
            let parts = parts.clone();
            async move {
                let (mut lengths, mut hasher, ranges) = state;
                let Some((part, len)) = lengths.next() else {
                    let is_valid = hasher.finalize() == crc;
                    return if is_valid { Ok(None) } else { Err(wrong_checksum("a snapshot on disk")) };
                };
                let memory = parts.clone().reserve(len).await;
                let open = ranges.clone();
                let offset = u64::from(part) * parts.part_bytes as u64;
                let read = move || {
                    let bytes = open.read(offset, len)?;
                    hasher.update(&bytes);
                    io::Result::Ok((bytes, hasher))
                };
                let (bytes, hasher) = runtime::spawn_blocking(read).await.map_err(io::Error::other)??;
                Ok(Some(((part, PartBytes { bytes, _memory: memory }), (lengths, hasher, ranges))))
            }
        });
        Ok(Box::pin(reading))
    }

    /// Downloads the snapshot of a leader into a temporary file. Adds the downloaded bytes to `progress`.
    pub(crate) async fn download(
        &self,
        group: GroupId,
        dir: &SnapshotDir,
        request: &InstallSnapshotRequest,
        progress: &AtomicU64,
    ) -> io::Result<SnapshotFile> {
        let InstallSnapshotRequest { source, bytes_len, part_bytes, .. } = request;
        let part_bytes = *part_bytes as usize;
        if part_bytes == 0 || part_bytes > PART_BYTES_MAX || bytes_len.div_ceil(part_bytes as u64) > u32::MAX.into() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid length of the snapshot parts"));
        }
        let leader = request.vote.leader_id.voted_for;
        if let SnapshotSource::Leader { address, .. } = source {
            self.parts.peers.set_address(leader, Some(address.clone()));
        }
        let snapshot = Arc::new(RemoteSnapshot { group, leader, source: source.clone() });
        // Memory is reserved in the order of the parts. So the part that is written next never waits for later ones.
        let reserve = |(part, len)| self.parts.clone().reserve(len).map(move |memory| (part, len, memory));
        let get = |(part, len, memory)| self.parts.clone().get(snapshot.clone(), part, len, memory);
        let lengths = futures::stream::iter(part_lengths(*bytes_len, part_bytes));
        let mut parts = std::pin::pin!(lengths.then(reserve).map(get).buffered(PARTS_IN_FLIGHT_MAX));
        let create = {
            let (dir, meta, log_checksum) = (dir.clone(), request.meta.clone(), request.log_checksum);
            move || dir.create_temporary(group, &meta, log_checksum)
        };
        let mut writer = runtime::spawn_blocking(create).await.map_err(io::Error::other)??;
        while let Some(part) = parts.try_next().await? {
            let len = part.bytes.len() as u64;
            let write = move || writer.write_all(&part.bytes).map(|()| writer);
            writer = runtime::spawn_blocking(write).await.map_err(io::Error::other)??;
            progress.fetch_add(len, Ordering::Relaxed);
        }
        let crc = request.crc;
        let complete = move || writer.complete_with_checksum(crc).map(|()| writer);
        // Removes the file if the download is aborted at this point.
        Ok(runtime::spawn_blocking(complete).await.map_err(io::Error::other)??.keep())
    }
}

pub(crate) fn wrong_checksum(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what} has the wrong length or checksum"))
}

#[cfg(test)]
#[path = "snapshot_transfer_test.rs"]
mod tests;
