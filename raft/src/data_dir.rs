//! The data directory of a node: `lock`, `log/`, `snapshots/`, and the marker `diverged` if it must not be used again.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::SystemTime;

use crate::log::disk::open_disk;
use crate::log::{GroupLogState, LogConfig, SharedLog, recover};
use crate::snapshot::SnapshotDir;
use crate::{GroupId, NodeError, NodeIdentity, RaftConfig};

const LOG: &str = "log";
const SNAPSHOTS: &str = "snapshots";
const DIVERGED: &str = "diverged";

pub(crate) struct OpenedDataDir {
    pub(crate) log: SharedLog,
    pub(crate) snapshot_dir: SnapshotDir,
    /// The groups in the log.
    pub(crate) groups: BTreeMap<GroupId, GroupLogState>,
}

/// Locks the directory, recovers the log and starts its writer.
pub(crate) fn open_data_dir(config: &RaftConfig, identity: &NodeIdentity) -> Result<OpenedDataDir, NodeError> {
    let lock = lock_dir(&config.data_dir)?;
    check_not_diverged(&config.data_dir)?;
    let log_dir = config.data_dir.join(LOG);
    let disk = open_disk(&log_dir).map_err(NodeError::io(format!("opening {}", log_dir.display())))?;
    #[cfg(test)]
    let disk = config.memory_disk.clone().map_or(disk, |memory| std::sync::Arc::new(memory));
    let recovered = recover(&*disk, identity)?;
    if config.log_must_exist && recovered.is_new() {
        return Err(NodeError::LogMissing(log_dir));
    }
    let groups = recovered.groups.clone();
    let log_config = LogConfig {
        identity: identity.clone(),
        segment_bytes: config.segment_bytes,
        queue_bytes_max: config.log_queue_bytes_max,
    };
    let log = SharedLog::start(disk, log_config, recovered, Box::new(lock))?;
    let snapshot_path = config.data_dir.join(SNAPSHOTS);
    let operation = format!("opening {}", snapshot_path.display());
    let snapshot_dir = SnapshotDir::open(&snapshot_path).map_err(NodeError::io(operation))?;
    Ok(OpenedDataDir { log, snapshot_dir, groups })
}

/// The files in the data directory of a node.
#[derive(Debug, Default)]
pub struct DataDirUsage {
    pub log_bytes: u64,
    pub snapshot_bytes: u64,
    /// When the latest snapshot of each group was written.
    pub snapshot_times: BTreeMap<GroupId, SystemTime>,
}

impl DataDirUsage {
    /// Lists the data directory of a node, which may be running. Blocks.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn read(dir: &Path) -> io::Result<DataDirUsage> {
        // A file may be deleted between the listing and the request for its size.
        let files = |name| {
            let entries = fs::read_dir(dir.join(name))?.flatten();
            io::Result::Ok(entries.filter_map(|entry| Some((entry.file_name(), entry.metadata().ok()?))))
        };
        let log_bytes = files(LOG)?.map(|(_, file)| file.len()).sum();
        let mut usage = DataDirUsage { log_bytes, ..DataDirUsage::default() };
        for (name, file) in files(SNAPSHOTS)? {
            usage.snapshot_bytes += file.len();
            if let (Some(group), Ok(written)) = (name.to_str().and_then(SnapshotDir::group_of), file.modified()) {
                let latest = usage.snapshot_times.entry(group).or_insert(written);
                *latest = written.max(*latest);
            }
        }
        Ok(usage)
    }
}

/// Marks a directory that contains a diverged replica. From then on [`open_data_dir`] rejects it.
pub(crate) fn mark_diverged(dir: &Path, reason: &str) -> io::Result<()> {
    let mut file = File::create(dir.join(DIVERGED))?;
    file.write_all(reason.as_bytes())?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}

fn check_not_diverged(dir: &Path) -> Result<(), NodeError> {
    match fs::read_to_string(dir.join(DIVERGED)) {
        Ok(reason) => Err(NodeError::Diverged { dir: dir.to_owned(), reason }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(NodeError::io(format!("reading {}", dir.join(DIVERGED).display()))(error)),
    }
}

/// The directory is locked while the returned file is open. Other users cannot read it, because entries and snapshots
/// may contain secrets.
fn lock_dir(dir: &Path) -> Result<File, NodeError> {
    let operation = || format!("locking {}", dir.display());
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(NodeError::io(operation()))?;
    let file = File::options().create(true).truncate(false).write(true).open(dir.join("lock"));
    let file = file.map_err(NodeError::io(operation()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(NodeError::Locked(dir.to_owned())),
        Err(TryLockError::Error(error)) => Err(NodeError::io(operation())(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn other_users_cannot_read_the_directory() {
        let parent = tempfile::tempdir().expect("a directory");
        let dir = parent.path().join("raft");
        lock_dir(&dir).expect("created");
        assert_eq!(dir.metadata().expect("created").permissions().mode() & 0o777, 0o700);
    }
}
