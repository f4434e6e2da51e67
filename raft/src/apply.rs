//! Adapts a [`StateMachine`] to openraft. The response type is erased, so that openraft is compiled only once.

use std::io::{self, BufReader, Read};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;

use crate::checksum::AppliedChecksum;
use crate::snapshot::{LatestSnapshot, SnapshotData, SnapshotDir};
use crate::snapshot_file::SnapshotFile;
use crate::types::{EntryPayload, ErasedResponse, LogId, SnapshotMeta, StoredMembership, TypeConfig, position};
use crate::{GroupId, LogPosition, StateMachine, StateMachineError, WriteSnapshot, runtime};

pub(crate) type OpenraftSnapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// Buffer between a snapshot file and the state machine.
const RESTORE_BUFFER_BYTES: usize = 64 << 10;

/// A [`StateMachine`] without its response type.
pub(crate) trait ErasedStateMachine: Send + Sync + 'static {
    /// Returns an empty response unless `needs_response` is set.
    fn apply(&self, at: LogPosition, payload: Bytes, needs_response: bool)
    -> Result<ErasedResponse, StateMachineError>;
    fn appended(&self, payload: &Bytes);
    fn snapshot(&self) -> WriteSnapshot;
    fn snapshot_without_secrets(&self) -> Option<WriteSnapshot>;
    fn restore(&self, at: LogPosition, snapshot: &mut dyn Read) -> Result<(), StateMachineError>;
}

pub(crate) struct StateMachineAdapter<S>(pub(crate) Arc<S>);

impl<S: StateMachine> ErasedStateMachine for StateMachineAdapter<S> {
    fn apply(
        &self,
        at: LogPosition,
        payload: Bytes,
        needs_response: bool,
    ) -> Result<ErasedResponse, StateMachineError> {
        let response = self.0.apply(at, payload)?;
        Ok(if needs_response { ErasedResponse::new(Box::new(response)) } else { ErasedResponse::none() })
    }

    fn appended(&self, payload: &Bytes) {
        self.0.appended(payload);
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.0.snapshot()
    }

    fn snapshot_without_secrets(&self) -> Option<WriteSnapshot> {
        self.0.snapshot_without_secrets()
    }

    fn restore(&self, at: LogPosition, snapshot: &mut dyn Read) -> Result<(), StateMachineError> {
        self.0.restore(at, snapshot)
    }
}

/// A consistent copy of the state that is not serialized yet.
pub(crate) struct CapturedState {
    pub(crate) meta: SnapshotMeta,
    pub(crate) log_checksum: u32,
    pub(crate) write: WriteSnapshot,
}

pub struct Applier {
    group: GroupId,
    machine: Arc<dyn ErasedStateMachine>,
    dir: SnapshotDir,
    latest: LatestSnapshot,
    applied: Option<LogId>,
    checksum: AppliedChecksum,
    membership: StoredMembership,
    progress: watch::Sender<LogPosition>,
}

impl Applier {
    pub(crate) fn new(
        group: GroupId,
        machine: Arc<dyn ErasedStateMachine>,
        dir: SnapshotDir,
        latest: LatestSnapshot,
        progress: watch::Sender<LogPosition>,
    ) -> Self {
        Applier {
            group,
            machine,
            dir,
            latest,
            applied: None,
            checksum: AppliedChecksum::default(),
            membership: StoredMembership::default(),
            progress,
        }
    }

    pub(crate) fn capture_state(&self) -> CapturedState {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        CapturedState { meta, log_checksum: self.checksum.last(), write: self.machine.snapshot() }
    }

    /// See [`StateMachine::snapshot_without_secrets`].
    pub(crate) fn capture_without_secrets(&self) -> Option<WriteSnapshot> {
        self.machine.snapshot_without_secrets()
    }

    pub(crate) fn checksum(&self) -> AppliedChecksum {
        self.checksum.clone()
    }

    fn builder(&self, captured: Option<CapturedState>) -> SnapshotFileBuilder {
        let captured = Mutex::new(captured);
        SnapshotFileBuilder { group: self.group, dir: self.dir.clone(), latest: self.latest.clone(), captured }
    }

    fn publish_progress(&self) {
        if let Some(id) = &self.applied {
            self.progress.send_replace(position(id));
        }
    }
}

fn invalid_data(error: StateMachineError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotFileBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Entries>(&mut self, mut entries: Entries) -> io::Result<()>
    where
        Entries: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let at = entry.log_id;
            self.checksum.add(&entry);
            let response = match entry.payload {
                EntryPayload::Blank => ErasedResponse::none(),
                EntryPayload::Normal(payload) => {
                    self.machine.apply(position(&at), payload.0, responder.is_some()).map_err(invalid_data)?
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(at), membership);
                    ErasedResponse::none()
                }
            };
            self.applied = Some(at);
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        self.publish_progress();
        Ok(())
    }

    /// [`crate::replica`] schedules and writes the snapshots; openraft only picks up the latest file. `force` requires
    /// a snapshot of the current state.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotFileBuilder> {
        let needs_new = force || self.latest.get().is_none();
        Some(self.builder(needs_new.then(|| self.capture_state())))
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotFileBuilder {
        self.builder(Some(self.capture_state()))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let index = meta.last_log_id.map(|id| id.index);
        tracing::debug!(shard = self.group.0, index, bytes = snapshot.file.bytes_len, "restoring state");
        let restore = {
            let SnapshotData { file, progress } = snapshot.clone();
            let machine = self.machine.clone();
            let (group, dir, latest) = (self.group, self.dir.clone(), self.latest.clone());
            move || {
                restore_snapshot(&*machine, &file, &progress)?;
                if dir.contains(&file) {
                    return latest.publish(&dir, group, &file);
                }
                let copy = |out: &mut dyn io::Write| io::copy(&mut file.body()?, out).map(drop);
                latest.publish(&dir, group, &dir.write_temporary(group, &file.meta, file.log_checksum, copy)?)
            }
        };
        runtime::spawn_blocking(restore).await.map_err(io::Error::other)??;
        self.applied = meta.last_log_id;
        self.checksum = AppliedChecksum::restore(meta.last_log_id.map(|id| id.index), snapshot.file.log_checksum);
        self.membership = meta.last_membership.clone();
        self.publish_progress();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<OpenraftSnapshot>> {
        Ok(self.latest.get().map(to_openraft_snapshot))
    }
}

/// Counts the bytes that were read from a snapshot.
struct ProgressReader<'a, R> {
    read: R,
    progress: &'a AtomicU64,
}

impl<R: Read> Read for ProgressReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.read.read(buffer)?;
        self.progress.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

/// Blocks until the state machine has the state of the snapshot.
fn restore_snapshot(machine: &dyn ErasedStateMachine, file: &SnapshotFile, progress: &AtomicU64) -> io::Result<()> {
    let mut body = file.body()?;
    let at = file.meta.last_log_id.as_ref().map(position).unwrap_or_default();
    let read = BufReader::with_capacity(RESTORE_BUFFER_BYTES, ProgressReader { read: &mut body, progress });
    machine.restore(at, &mut { read }).map_err(invalid_data)?;
    body.finish()
}

fn to_openraft_snapshot(file: Arc<SnapshotFile>) -> OpenraftSnapshot {
    OpenraftSnapshot { meta: file.meta.clone(), snapshot: SnapshotData::new(file) }
}

pub struct SnapshotFileBuilder {
    group: GroupId,
    dir: SnapshotDir,
    latest: LatestSnapshot,
    /// The mutex only makes the type `Sync`, which openraft requires.
    captured: Mutex<Option<CapturedState>>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotFileBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<OpenraftSnapshot> {
        let captured = self.captured.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(captured) = captured {
            write_snapshot(self.group, self.dir.clone(), self.latest.clone(), captured).await?;
        }
        self.latest.get().map(to_openraft_snapshot).ok_or_else(|| io::Error::other("no snapshot was written"))
    }
}

/// Serializes, writes and syncs the snapshot outside the async threads, then publishes the file as the latest.
pub(crate) async fn write_snapshot(
    group: GroupId,
    dir: SnapshotDir,
    latest: LatestSnapshot,
    captured: CapturedState,
) -> io::Result<Arc<SnapshotFile>> {
    let write = move || {
        let CapturedState { meta, log_checksum, write } = captured;
        let written = dir.write_temporary(group, &meta, log_checksum, write)?;
        let index = meta.last_log_id.map(|id| id.index);
        tracing::debug!(shard = group.0, index, bytes = written.bytes_len, "snapshot written");
        latest.publish(&dir, group, &written)
    };
    runtime::spawn_blocking(write).await.map_err(io::Error::other)?
}
