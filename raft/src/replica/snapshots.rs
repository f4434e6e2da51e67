//! Writes snapshots on a schedule, and installs those of the leader.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::{RaftReplica, error_text};
use crate::apply::{CapturedState, write_snapshot};
use crate::messages::{self, InstallSnapshotRequest, InstallSnapshotResponse};
use crate::snapshot::SnapshotData;
use crate::snapshot_file::SnapshotRanges;
use crate::sync::lock;
use crate::types::{Vote, position};
use crate::{LogPosition, NodeError, runtime};

/// Time between checks whether a snapshot is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// While a follower is being sent a snapshot, the next one is written after this many times more entries or bytes.
const TRANSFER_DELAY_FACTOR: u64 = 8;

/// A follower that is still installing a snapshot reports its progress this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Limit for openraft to register a snapshot that was written.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(30);

impl RaftReplica {
    /// Writes a snapshot of the current state to the local disk. Entries far enough before it are purged from the log.
    pub(crate) async fn snapshot_now(&self) -> Result<(), NodeError> {
        let _one_at_a_time = self.writing_snapshot.lock().await;
        let captured =
            self.parts.raft.with_state_machine(|applier| Box::pin(std::future::ready(applier.capture_state())));
        let captured = self.unless_stopped(captured).await?.map_err(|error| self.fatal(&error))?;
        let Some(at) = captured.meta.last_log_id else {
            return Ok(());
        };
        if self.parts.latest_snapshot.get().is_some_and(|newest| newest.meta.last_log_id >= Some(at)) {
            return Ok(());
        }
        let written = write_snapshot(
            self.parts.group,
            self.parts.snapshot_dir.clone(),
            self.parts.latest_snapshot.clone(),
            captured,
        )
        .await;
        written.map_err(NodeError::io(format!("writing a snapshot of group {}", self.parts.group)))?;
        self.unless_stopped(self.parts.raft.trigger().snapshot()).await?.map_err(|error| self.fatal(&error))?;
        let mut metrics = self.parts.raft.metrics();
        let picked_up = metrics.wait_until(|metrics| metrics.snapshot >= Some(at) || metrics.running_state.is_err());
        if timeout(REGISTER_TIMEOUT, picked_up).await.is_err() {
            return Err(NodeError::Timeout("openraft has not picked up a snapshot".into()));
        }
        // openraft limits only the number of kept entries. This limits their bytes.
        if let Some(upto) = self.parts.log.last_index_to_purge(at.index, self.parts.config.kept_log_bytes) {
            self.unless_stopped(self.parts.raft.trigger().purge_log(upto))
                .await?
                .map_err(|error| self.fatal(&error))?;
        }
        Ok(())
    }

    /// Writes the applied state to an unnamed file, without secrets.
    pub(crate) async fn copy_state(&self) -> Result<(LogPosition, SnapshotRanges), NodeError> {
        let _one_at_a_time = self.writing_snapshot.lock().await;
        let captured = self.parts.raft.with_state_machine(|applier| {
            let without_secrets = applier.capture_without_secrets();
            Box::pin(std::future::ready((applier.capture_state(), without_secrets)))
        });
        let (CapturedState { meta, write, .. }, without_secrets) =
            self.unless_stopped(captured).await?.map_err(|error| self.fatal(&error))?;
        let at = meta.last_log_id.as_ref().map(position).unwrap_or_default();
        // The latest snapshot contains the secrets too.
        let latest = if without_secrets.is_some() { None } else { self.parts.latest_snapshot.get() };
        let latest = latest.filter(|latest| latest.meta.last_log_id == meta.last_log_id);
        let write = without_secrets.unwrap_or(write);
        let (group, dir) = (self.parts.group, self.parts.snapshot_dir.clone());
        let copy = move || match latest.and_then(|latest| latest.open_for_ranges().ok()) {
            Some(opened) => Ok(opened),
            None => dir.write_unnamed(group, &meta, write),
        };
        let copied = runtime::spawn_blocking(copy).await.map_err(io::Error::other).flatten();
        Ok((at, copied.map_err(NodeError::io(format!("writing the state of group {group}")))?))
    }

    /// Starts to install a snapshot, or joins the installation if the leader repeats its request. Responds when it is
    /// done, or else after [`PROGRESS_INTERVAL`].
    pub(super) async fn handle_install_snapshot(self: &Arc<Self>, body: Bytes) -> Result<Bytes, String> {
        let request = messages::decode_install_snapshot_request(body).map_err(error_text)?;
        self.record_contact();
        let (progress, mut outcome) = self.join_installation(request)?;
        let wait = PROGRESS_INTERVAL.min(self.parts.config.install_timeout / 4);
        let response = match timeout(wait, outcome.wait_for(Option::is_some)).await {
            Ok(Ok(outcome)) => InstallSnapshotResponse::Done(outcome.clone().expect("waited for it")?),
            Ok(Err(_)) => return Err("the installation was replaced by another one, or the replica stopped".into()),
            Err(_) => InstallSnapshotResponse::InProgress { bytes: progress.load(Ordering::Relaxed) },
        };
        Ok(messages::encode_install_snapshot_response(&response))
    }

    /// Returns a part of the snapshot that a follower is installing.
    pub(super) async fn handle_snapshot_part(&self, body: Bytes) -> Result<Bytes, String> {
        let request = messages::decode_snapshot_part_request(body).map_err(error_text)?;
        let part = self.parts.snapshot_transfer.read_part(request).await.map_err(error_text)?;
        Ok(messages::encode_snapshot_part_response(&part))
    }

    /// Replaces an installation for an older vote or of another snapshot.
    fn join_installation(
        self: &Arc<Self>,
        request: InstallSnapshotRequest,
    ) -> Result<(Arc<AtomicU64>, watch::Receiver<Option<InstallationOutcome>>), String> {
        let mut installation = lock(&self.installation);
        if let Some(reason) = self.stop_reason() {
            return Err(reason);
        }
        if let Some(current) = &*installation {
            let has_failed = current.outcome.borrow().as_ref().is_some_and(Result::is_err);
            if current.request == request && !has_failed {
                return Ok((current.progress.clone(), current.outcome.clone()));
            }
            if current.request.vote > request.vote {
                return Err("a newer leader has sent a snapshot".into());
            }
        }
        let progress = Arc::new(AtomicU64::new(0));
        let (done, outcome) = watch::channel(None);
        let task = {
            let (replica, request, progress) = (self.clone(), request.clone(), progress.clone());
            tokio::spawn(async move {
                let outcome = replica.install_snapshot(request, progress).await;
                done.send_replace(Some(outcome));
            })
        };
        let task = task.abort_handle();
        *installation =
            Some(SnapshotInstallation { request, progress: progress.clone(), outcome: outcome.clone(), task });
        Ok((progress, outcome))
    }

    /// Steps that can fail for external reasons (store, disk) run before openraft gets the snapshot, because an error
    /// inside openraft stops the replica.
    async fn install_snapshot(
        self: &Arc<Self>,
        request: InstallSnapshotRequest,
        progress: Arc<AtomicU64>,
    ) -> InstallationOutcome {
        let dir = &self.parts.snapshot_dir;
        let download = self.parts.snapshot_transfer.download(self.parts.group, dir, &request, &progress);
        let file = download.await.map_err(error_text)?;
        let index = file.meta.last_log_id.map(|id| id.index);
        tracing::info!(shard = self.parts.group.0, index, bytes = file.bytes_len, "installing snapshot from leader");
        let path = file.path.clone();
        let snapshot = SnapshotData { file: Arc::new(file), progress };
        let snapshot = openraft::Snapshot { meta: request.meta, snapshot };
        let replica = self.clone();
        // In a task of its own, because openraft continues even if this installation is replaced.
        let installing = tokio::spawn(async move {
            let _one_at_a_time = replica.installing_snapshot.lock().await;
            let response = match replica.begin_request().await {
                Ok(_request_guard) => {
                    replica.parts.raft.install_full_snapshot(request.vote, snapshot).await.map_err(error_text)
                }
                Err(reason) => Err(reason),
            };
            // The file still exists if openraft did not use it.
            let _ = runtime::spawn_blocking(move || std::fs::remove_file(path)).await;
            response.map(|response| response.vote)
        });
        installing.await.map_err(error_text)?
    }
}

/// The vote of this replica after openraft has processed the snapshot.
type InstallationOutcome = Result<Vote, String>;

/// The installation of a snapshot from a leader. Dropping it aborts the download.
pub(super) struct SnapshotInstallation {
    request: InstallSnapshotRequest,
    /// Bytes that were downloaded and restored.
    progress: Arc<AtomicU64>,
    outcome: watch::Receiver<Option<InstallationOutcome>>,
    task: AbortHandle,
}

impl Drop for SnapshotInstallation {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Writes a snapshot whenever enough entries have been applied since the last one.
pub(super) async fn schedule_snapshots(replica: Arc<RaftReplica>) {
    let mut applied = replica.parts.applied.clone();
    let mut bytes_at_last = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let last_snapshot = replica.parts.latest_snapshot.get().and_then(|newest| newest.meta.last_log_id);
        let next_index = last_snapshot.map_or(0, |id| id.index + 1);
        let entries = (applied.borrow_and_update().index + 1).saturating_sub(next_index);
        // A snapshot purges the log, but a follower that is being sent the last snapshot needs the entries after it.
        let is_held = replica.parts.snapshot_transfer.is_active() || Arc::strong_count(&replica.log_holders) > 1;
        let delay = if is_held { TRANSFER_DELAY_FACTOR } else { 1 };
        let bytes = replica.parts.log.appended_bytes().saturating_sub(bytes_at_last);
        if entries >= replica.parts.config.snapshot_entries.saturating_mul(delay)
            || (entries > 1 && bytes >= replica.parts.config.snapshot_log_bytes.saturating_mul(delay))
        {
            bytes_at_last = replica.parts.log.appended_bytes();
            if let Err(error) = replica.snapshot_now().await {
                tracing::warn!(shard = replica.parts.group.0, %error, "snapshot not written");
            }
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}
