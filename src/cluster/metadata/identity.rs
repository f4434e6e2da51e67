//! The identity of a data directory (`node.json`). It is the first file in the directory, so that after a crash at any
//! time the directory either has no identity or belongs to the same node.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use milepost_raft::NodeId;
use milepost_types::FormatLevel;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::metadata::RootRejection;
use crate::metadata::format_level::check_readable;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DirectoryIdentity {
    pub cluster_id: String,
    /// Incremented when a cluster is restored into its bucket. Part of every object key.
    pub incarnation: u32,
    /// Random id of this data directory. An emptied directory gets a new one.
    #[serde(rename = "directory")]
    pub directory_id: String,
    pub node_id: NodeId,
    /// This data directory created the cluster.
    pub founder: bool,
    /// The Raft log exists. If it is missing later, votes and entries were lost and the node must not start.
    pub started: bool,
    /// How many times the data directory has been started.
    #[serde(default, rename = "lives")]
    pub start_count: u64,
    /// The cluster has had this format level, so the data directory may contain its formats.
    pub format_level: FormatLevel,
}

/// Read first, because higher levels may have fields that this release does not support.
#[derive(Deserialize)]
struct LevelField {
    format_level: FormatLevel,
}

const BEFORE_LEVELS: &str = "this data directory was written by a build without format levels, such as commit 586fbfd, \
    and this release cannot open it. It is intact: keep it and its bucket, run it with that build, and copy its topics to \
    a new cluster with `milepost mirror create`. \"Data of 586fbfd\" in docs/upgrades.md has the steps";

/// Builds without format levels wrote all other fields.
fn is_before_levels(json: &[u8]) -> bool {
    let Ok(mut fields) = serde_json::from_slice::<serde_json::Map<_, _>>(json) else { return false };
    fields.insert("format_level".to_owned(), FormatLevel::FIRST.0.into()).is_none()
        && serde_json::from_value::<DirectoryIdentity>(fields.into()).is_ok()
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{}: {cause}", path.display())]
    Io { path: PathBuf, cause: io::Error },
    #[error("{} is damaged ({reason}); restore it. Or, to join as a new node, move everything in the data directory \
         aside except `objects` and `journal`, which have records", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error(transparent)]
    UnsupportedLevel(RootRejection),
}

impl DirectoryIdentity {
    pub fn new_directory_id() -> String {
        Uuid::new_v4().to_string()
    }

    /// # Errors
    /// The file cannot be read, or the data directory has formats that this release does not support. Nothing in it
    /// may be opened then.
    pub fn load(data_dir: &Path) -> Result<Option<DirectoryIdentity>, IdentityError> {
        let path = identity_path(data_dir);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(cause) => return Err(IdentityError::Io { path, cause }),
        };
        if is_before_levels(&bytes) {
            return Err(IdentityError::Io { path, cause: io::Error::new(io::ErrorKind::Unsupported, BEFORE_LEVELS) });
        }
        let damaged = |e: serde_json::Error| IdentityError::Damaged { path: path.clone(), reason: e.to_string() };
        let LevelField { format_level } = serde_json::from_slice(&bytes).map_err(damaged)?;
        check_readable(format_level).map_err(IdentityError::UnsupportedLevel)?;
        serde_json::from_slice(&bytes).map(Some).map_err(damaged)
    }

    /// Writes the file durably: to a temporary file, synced, renamed, and the directory synced.
    pub fn store(&self, data_dir: &Path) -> Result<(), IdentityError> {
        let path = identity_path(data_dir);
        let write = || -> io::Result<()> {
            fs::create_dir_all(data_dir)?;
            let temporary = path.with_extension("json.new");
            let mut file = File::create(&temporary)?;
            file.write_all(&serde_json::to_vec_pretty(self)?)?;
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            File::open(data_dir)?.sync_all()
        };
        write().map_err(|cause| IdentityError::Io { path: path.clone(), cause })
    }

    /// Counts a start. The count must be on disk before the broker registers with it.
    ///
    /// # Errors
    /// As for [`DirectoryIdentity::store`].
    pub fn record_start(&mut self, data_dir: &Path) -> Result<(), IdentityError> {
        self.started = true;
        self.start_count += 1;
        self.store(data_dir)
    }

    /// Reverts [`DirectoryIdentity::record_start`] after the start was rejected. Otherwise an old copy of a data
    /// directory would have the highest count after a few attempts, and would be accepted.
    ///
    /// # Errors
    /// As for [`DirectoryIdentity::store`].
    pub fn undo_start(&mut self, data_dir: &Path) -> Result<(), IdentityError> {
        self.start_count -= 1;
        self.store(data_dir)
    }

    /// Records a format level of the cluster, unless the file has this level or a higher one.
    pub(super) fn raise_format_level(data_dir: &Path, format_level: FormatLevel) -> Result<(), IdentityError> {
        match DirectoryIdentity::load(data_dir)?.filter(|identity| identity.format_level < format_level) {
            Some(identity) => DirectoryIdentity { format_level, ..identity }.store(data_dir),
            None => Ok(()),
        }
    }

    /// Deletes an identity that was never used, because another data directory created the cluster.
    pub fn delete(data_dir: &Path) -> Result<(), IdentityError> {
        let path = identity_path(data_dir);
        fs::remove_file(&path).map_err(|cause| IdentityError::Io { path, cause })
    }
}

fn identity_path(data_dir: &Path) -> PathBuf {
    data_dir.join("node.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_loaded_as_stored_and_a_damaged_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(DirectoryIdentity::load(dir.path()).unwrap(), None);
        let mut identity = DirectoryIdentity {
            cluster_id: "c".into(),
            incarnation: 1,
            directory_id: DirectoryIdentity::new_directory_id(),
            node_id: NodeId(3),
            founder: false,
            started: false,
            start_count: 0,
            format_level: FormatLevel::FIRST,
        };
        identity.store(dir.path()).unwrap();
        identity.record_start(dir.path()).unwrap();
        identity.record_start(dir.path()).unwrap();
        assert_eq!((identity.started, identity.start_count), (true, 2));
        identity.record_start(dir.path()).unwrap();
        identity.undo_start(dir.path()).unwrap();
        assert_eq!(identity.start_count, 2);
        assert_eq!(DirectoryIdentity::load(dir.path()).unwrap(), Some(identity));
        fs::write(identity_path(dir.path()), b"{}").unwrap();
        assert!(matches!(DirectoryIdentity::load(dir.path()), Err(IdentityError::Damaged { .. })));
        fs::write(identity_path(dir.path()), br#"{"format_level": 300, "new_field": 1}"#).unwrap();
        assert!(matches!(DirectoryIdentity::load(dir.path()), Err(IdentityError::UnsupportedLevel(_))));
    }
}
