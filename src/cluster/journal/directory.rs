//! The files of the journal. Each is named like the key of its segment, with `+` for `/`. All functions block.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Mutex;

use milepost_raft::{LogDisk, LogFile, open_disk};
use milepost_storage::{ObjectKey, paths};

/// Ends the name of a file that is kept for the operator.
pub(super) const DAMAGED: &str = ".damaged";
/// The same for a file with one more chunk than the stored segment. That chunk was not acknowledged, unless the other copy
/// was damaged.
pub(super) const LONGER: &str = ".longer";

/// Without the lock, a second process would upload the beginning of an open segment.
pub(super) fn create_and_lock(dir: &Path) -> io::Result<File> {
    let dir = std::path::absolute(dir)?;
    let missing = dir.ancestors().take_while(|path| !path.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    dir.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())?;
    let lock = File::open(dir)?;
    lock.try_lock().map_err(|e| io::Error::other(format!("another broker may be using it: {e}")))?;
    Ok(lock)
}

pub(super) fn name_of(key: &ObjectKey) -> String {
    key.as_str().replace('/', "+")
}

pub(super) fn key_of(name: &str) -> Option<ObjectKey> {
    ObjectKey::parse(&name.replace('+', "/")).ok().filter(|key| paths::parse_key(key).is_some())
}

pub(super) fn has_segments(dir: &Path) -> io::Result<bool> {
    Ok(dir.try_exists()? && open_disk(dir)?.list()?.iter().any(|name| key_of(name).is_some()))
}

pub(super) struct SegmentFile {
    name: String,
    state: Mutex<FileState>,
}

enum FileState {
    Unopened,
    Open(Box<dyn LogFile>),
    /// Removed, or failed. After a failed sync, a later one proves nothing.
    Ended,
}

impl SegmentFile {
    pub fn new(key: &ObjectKey) -> SegmentFile {
        SegmentFile { name: name_of(key), state: Mutex::new(FileState::Unopened) }
    }

    /// Returns false if the file has ended. Only the simulation's deliberate bugs leave out the sync.
    pub fn append(&self, disk: &dyn LogDisk, frame: &[u8], syncs: bool) -> io::Result<bool> {
        let mut state = self.state.lock().expect("no holder panics");
        let (mut file, is_new) = match std::mem::replace(&mut *state, FileState::Ended) {
            FileState::Unopened => (disk.create(&self.name)?, true),
            FileState::Open(file) => (file, false),
            FileState::Ended => return Ok(false),
        };
        file.append(frame)?;
        if syncs {
            file.sync()?;
        }
        if is_new {
            disk.sync_dir()?;
        }
        *state = FileState::Open(file);
        Ok(true)
    }

    pub fn keep_as(&self, suffix: &str, disk: &dyn LogDisk, bytes: &[u8]) -> io::Result<()> {
        disk.replace(&format!("{}{suffix}", self.name), bytes)?;
        disk.sync_dir()
    }

    /// Needs no sync: a file that returns finds its key taken, or becomes an orphan.
    pub fn remove(&self, disk: &dyn LogDisk) -> io::Result<()> {
        *self.state.lock().expect("no holder panics") = FileState::Ended;
        disk.remove(&self.name).or_else(|e| if e.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(e) })
    }
}
