//! Stores the latest snapshot of each group on the local disk, so that a restart does not depend on other nodes.
//!
//! A snapshot is written to a temporary file, synced and renamed; then the directory is synced and older files are
//! removed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crate::snapshot_file::{SnapshotFile, SnapshotRanges, SnapshotWriter};
use crate::sync::lock;
use crate::types::{SnapshotMeta, position};
use crate::{GroupId, LogPosition, NodeError};

/// The snapshot type for openraft.
#[derive(Clone, Debug)]
pub struct SnapshotData {
    pub(crate) file: Arc<SnapshotFile>,
    /// Bytes that were downloaded or restored. Shows the leader that the installation makes progress.
    pub(crate) progress: Arc<AtomicU64>,
}

impl SnapshotData {
    pub(crate) fn new(file: Arc<SnapshotFile>) -> Self {
        SnapshotData { file, progress: Arc::default() }
    }
}

/// The latest snapshot of one group. Shared by state machine, snapshot scheduler and network.
#[derive(Clone, Debug, Default)]
pub(crate) struct LatestSnapshot(Arc<LatestSnapshotState>);

#[derive(Debug, Default)]
struct LatestSnapshotState {
    file: Mutex<Option<Arc<SnapshotFile>>>,
    /// Locked while files are changed, so that readers of `file` do not wait for the disk. True once the replica is
    /// closed.
    closed: Mutex<bool>,
}

impl LatestSnapshot {
    pub(crate) fn get(&self) -> Option<Arc<SnapshotFile>> {
        lock(&self.0.file).clone()
    }

    /// Sets the file that was found at startup.
    pub(crate) fn set(&self, file: Arc<SnapshotFile>) {
        *lock(&self.0.file) = Some(file);
    }

    /// Makes all later calls of [`LatestSnapshot::publish`] fail, because the group may be open again while a slow
    /// writer still runs. Blocks.
    pub(crate) fn close(&self) {
        *lock(&self.0.closed) = true;
    }

    /// Makes a temporary file the latest snapshot, on disk and in memory, unless there is a newer one: a slow writer
    /// must not replace a snapshot that was installed in the meantime. Returns the latest snapshot. Blocks.
    pub(crate) fn publish(
        &self,
        dir: &SnapshotDir,
        group: GroupId,
        temporary: &SnapshotFile,
    ) -> io::Result<Arc<SnapshotFile>> {
        let closed = lock(&self.0.closed);
        if *closed {
            fs::remove_file(&temporary.path)?;
            return Err(io::Error::other("the replica is closed"));
        }
        if let Some(newest) = self.get()
            && newest.meta.last_log_id >= temporary.meta.last_log_id
        {
            if newest.path != temporary.path {
                fs::remove_file(&temporary.path)?;
            }
            return Ok(newest);
        }
        let published = Arc::new(dir.finalize(group, temporary)?);
        self.set(published.clone());
        Ok(published)
    }
}

/// The directory with the snapshots of all groups. Its methods block.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotDir {
    dir: Arc<PathBuf>,
    next_temporary: Arc<AtomicU64>,
}

impl SnapshotDir {
    /// Opens the directory and removes temporary files of interrupted writes.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "tmp") {
                fs::remove_file(path)?;
            }
        }
        Ok(SnapshotDir { dir: Arc::new(dir.to_owned()), next_temporary: Arc::default() })
    }

    fn final_path(&self, group: GroupId, meta: &SnapshotMeta) -> PathBuf {
        let LogPosition { index, term } = meta.last_log_id.as_ref().map(position).unwrap_or_default();
        self.dir.join(format!("{:08x}-{index:016x}-{term:016x}.snap", group.0))
    }

    /// The group of a file with a complete snapshot; `None` for other files.
    pub(crate) fn group_of(file_name: &str) -> Option<GroupId> {
        let (group, _) = file_name.strip_suffix(".snap")?.split_once('-')?;
        u32::from_str_radix(group, 16).ok().map(GroupId)
    }

    fn temporary_path(&self, group: GroupId) -> PathBuf {
        let number = self.next_temporary.fetch_add(1, Ordering::Relaxed);
        self.dir.join(format!("{:08x}-{number}.tmp", group.0))
    }

    /// Creates a temporary file. When it is finished, [`LatestSnapshot::publish`] makes it the latest snapshot of the
    /// group.
    pub(crate) fn create_temporary(
        &self,
        group: GroupId,
        meta: &SnapshotMeta,
        log_checksum: u32,
    ) -> io::Result<SnapshotWriter> {
        SnapshotWriter::create(self.temporary_path(group), group, meta, log_checksum, true)
    }

    /// Writes and syncs a temporary file with the bytes that `write` produces.
    pub(crate) fn write_temporary(
        &self,
        group: GroupId,
        meta: &SnapshotMeta,
        log_checksum: u32,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<SnapshotFile> {
        let mut writer = self.create_temporary(group, meta, log_checksum)?;
        write(&mut writer)?;
        writer.finish()
    }

    /// Writes a file without a name. Its disk space is free again when the result is dropped, or the process exits.
    pub(crate) fn write_unnamed(
        &self,
        group: GroupId,
        meta: &SnapshotMeta,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<SnapshotRanges> {
        let mut writer = SnapshotWriter::create(self.temporary_path(group), group, meta, 0, false)?;
        write(&mut writer)?;
        let written = writer.finish()?;
        let opened = written.open_for_ranges();
        fs::remove_file(&written.path)?;
        opened
    }

    /// Renames a temporary file to its final name and removes the older snapshots of the group.
    fn finalize(&self, group: GroupId, temporary: &SnapshotFile) -> io::Result<SnapshotFile> {
        let path = self.final_path(group, &temporary.meta);
        if path != temporary.path {
            fs::rename(&temporary.path, &path)?;
            File::open(&*self.dir)?.sync_all()?;
        }
        for old in self.files_of(group)? {
            if old < path {
                fs::remove_file(old)?;
            }
        }
        let mut published = temporary.clone();
        published.path = path;
        Ok(published)
    }

    /// The snapshot files of a group, oldest first.
    fn files_of(&self, group: GroupId) -> io::Result<Vec<PathBuf>> {
        let prefix = format!("{:08x}-", group.0);
        let mut files = Vec::new();
        for entry in fs::read_dir(&*self.dir)? {
            let path = entry?.path();
            let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            if name.starts_with(&prefix) && name.ends_with(".snap") {
                files.push(path);
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    /// Opens the latest snapshot of a group and verifies it.
    pub(crate) fn open_latest(&self, group: GroupId) -> Result<Option<SnapshotFile>, NodeError> {
        let files = self.files_of(group).map_err(NodeError::io("listing snapshots"))?;
        files.last().map(|path| SnapshotFile::open(path, Some(group))).transpose()
    }

    pub(crate) fn remove_group(&self, group: GroupId) -> io::Result<()> {
        for path in self.files_of(group)? {
            fs::remove_file(path)?;
        }
        File::open(&*self.dir)?.sync_all()
    }

    pub(crate) fn contains(&self, file: &SnapshotFile) -> bool {
        file.path.parent() == Some(self.dir.as_path())
    }
}

#[cfg(test)]
#[path = "snapshot_test.rs"]
mod tests;
