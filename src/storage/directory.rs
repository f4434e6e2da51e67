//! A store in a local directory. An object is written to a temporary file, synced, and then hard-linked to its name.
//! The link fails if the name exists, which implements put-if-absent. No file is ever replaced by a rename.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use milepost_base::runtime::agreed_clock;
use milepost_types::ByteRange;
use tracing::error;
use uuid::Uuid;

use crate::{
    ChunkedBytes, KeyPrefix, ListCursor, ListPage, ListStart, ListedObject, OBJECT_BYTES_MAX, ObjectKey,
    ObjectMetadata, ObjectStore, PAGE_KEYS_MAX, StorageError,
};

/// Directory of the temporary files. No key starts with a dot.
const INCOMING: &str = ".incoming";

/// Temporary files that a crash left behind are removed at open once they are this old.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// How often a writer retries because its directory was removed together with the last object in it.
const LINK_ATTEMPTS_MAX: u32 = 8;

/// Syncs an open directory. The path is for tests, which replace the function.
type SyncFn = fn(&Path, &File) -> io::Result<()>;

#[derive(Debug, Clone)]
pub struct DirectoryStore {
    root: Arc<Path>,
    sync: SyncFn,
    /// A sync has failed. Linux reports such an error only once, so a later sync may succeed although an entry is lost:
    /// after the first failure no write is acknowledged.
    sync_failed: Arc<AtomicBool>,
}

impl DirectoryStore {
    /// Opens the directory and creates it if necessary.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if it cannot be created or written.
    pub async fn open(root: impl Into<PathBuf>) -> Result<DirectoryStore, StorageError> {
        DirectoryStore::open_with(root.into(), sync_directory).await
    }

    /// Creates and removes nothing, so it needs no permission to write.
    pub(crate) fn for_reading(root: PathBuf) -> io::Result<DirectoryStore> {
        fs::read_dir(&root)?;
        Ok(DirectoryStore { root: Arc::from(root), sync: sync_directory, sync_failed: Arc::default() })
    }

    async fn open_with(root: PathBuf, sync: SyncFn) -> Result<DirectoryStore, StorageError> {
        let directory = DirectoryStore { root: Arc::from(root), sync, sync_failed: Arc::default() };
        directory
            .blocking("open", |d| {
                let refused = |e| StorageError::refused("open", format!("{}: {e}", d.root.display()));
                let incoming = d.root.join(INCOMING);
                create_durably(&d.root, d.sync).map_err(refused)?;
                private_directory().recursive(true).create(&incoming).map_err(refused)?;
                remove_abandoned(&incoming).map_err(refused)
            })
            .await?;
        Ok(directory)
    }

    fn path(&self, key: &ObjectKey) -> PathBuf {
        self.root.join(key.as_str())
    }

    /// Runs blocking file operations on the pool for blocking tasks.
    async fn blocking<T: Send + 'static>(
        &self,
        operation: &'static str,
        f: impl FnOnce(&DirectoryStore) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let directory = self.clone();
        let result = tokio::task::spawn_blocking(move || f(&directory)).await;
        result.unwrap_or_else(|join_error| Err(StorageError::outcome_unknown(operation, join_error)))
    }

    fn write_temporary(&self, bytes: &ChunkedBytes) -> io::Result<TemporaryFile> {
        let temporary = TemporaryFile(self.root.join(INCOMING).join(Uuid::new_v4().to_string()));
        let mut file = File::create_new(&temporary.0)?;
        bytes.chunks().try_for_each(|chunk| file.write_all(chunk))?;
        file.sync_all()?;
        Ok(temporary)
    }

    fn put(&self, key: &ObjectKey, bytes: &ChunkedBytes) -> Result<(), StorageError> {
        let path = self.path(key);
        let parent = path.parent().expect("the root is above every key");
        self.check_syncs()?;
        let temporary = self.write_temporary(bytes).map_err(|e| self.classify_write(key, e))?;
        for attempt in 1.. {
            match private_directory().recursive(true).create(parent) {
                // The directory was removed between two system calls. The link fails if it is still missing.
                Err(e) if matches!(e.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound) => {}
                created => created.map_err(|e| self.classify_write(key, e))?,
            }
            match fs::hard_link(&temporary.0, &path) {
                Ok(()) => break,
                Err(e) if e.kind() == ErrorKind::AlreadyExists => {
                    return Err(StorageError::AlreadyExists { key: key.clone() });
                }
                // The last object in the directory was deleted in the meantime, and the directory with it.
                Err(e) if e.kind() == ErrorKind::NotFound && attempt < LINK_ATTEMPTS_MAX => {}
                Err(e) => return Err(self.classify_write(key, e)),
            }
        }
        self.sync_entry(&path)
    }

    /// Makes the object's name durable by syncing every directory up to the root: another writer may have created one
    /// of them without having synced it yet.
    fn sync_entry(&self, path: &Path) -> Result<(), StorageError> {
        for directory in path.ancestors().skip(1).take_while(|directory| directory.starts_with(&self.root)) {
            let file = match File::open(directory) {
                // Deleted in the meantime together with the object: nothing is left to sync.
                Err(e) if e.kind() == ErrorKind::NotFound => continue,
                // For example, no file descriptor is available. Nothing was synced, so no disk error was missed.
                file => file.map_err(|e| StorageError::outcome_unknown("put", e))?,
            };
            if let Err(error) = (self.sync)(directory, &file) {
                self.sync_failed.store(true, Ordering::Relaxed);
                let directory = directory.display();
                error!(%directory, %error, "fsync failed: no more writes until a restart; check the disk");
                return Err(StorageError::outcome_unknown("put", error));
            }
        }
        self.check_syncs()
    }

    fn check_syncs(&self) -> Result<(), StorageError> {
        if self.sync_failed.load(Ordering::Relaxed) {
            return Err(StorageError::refused("put", "an fsync has failed: check the disk and restart this broker"));
        }
        Ok(())
    }

    fn classify_write(&self, key: &ObjectKey, error: io::Error) -> StorageError {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                StorageError::full("put", format!("{}: {error}", self.root.display()))
            }
            _ => classify("put", key, error),
        }
    }

    /// Returns the existing bytes of the range; none if it starts at or after the end.
    fn read(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        let read = || {
            let mut file = File::open(self.path(key))?;
            let metadata = file.metadata()?;
            if metadata.is_dir() {
                return Err(ErrorKind::NotFound.into());
            }
            let start = range.start.min(metadata.len());
            let len = range.end().min(metadata.len()) - start;
            if len > OBJECT_BYTES_MAX {
                return Err(ErrorKind::FileTooLarge.into());
            }
            file.seek(SeekFrom::Start(start))?;
            let mut bytes = Vec::with_capacity(len as usize);
            file.take(len).read_to_end(&mut bytes)?;
            Ok(Bytes::from(bytes))
        };
        read().map_err(|e| classify_read("get", key, e))
    }

    fn delete(&self, key: &ObjectKey) -> io::Result<()> {
        let path = self.path(key);
        match fs::remove_file(&path) {
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(()),
            result => result?,
        }
        // Remove directories that have become empty; the first one that is not empty fails.
        for directory in path.ancestors().skip(1).take_while(|directory| **directory != *self.root) {
            if fs::remove_dir(directory).is_err() {
                break;
            }
        }
        Ok(())
    }

    fn list(&self, prefix: &KeyPrefix, after: &str) -> io::Result<ListPage> {
        let mut objects = Vec::new();
        walk(&self.root.join(prefix.as_str()), prefix.as_str(), after, &mut objects)?;
        let next = (objects.len() > PAGE_KEYS_MAX).then(|| {
            objects.truncate(PAGE_KEYS_MAX);
            ListCursor(objects[PAGE_KEYS_MAX - 1].key.to_string())
        });
        Ok(ListPage { objects, next })
    }
}

#[async_trait]
impl ObjectStore for DirectoryStore {
    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        let key = key.clone();
        self.blocking("put", move |d| d.put(&key, &bytes)).await
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        let key = key.clone();
        self.blocking("get", move |d| d.read(&key, ByteRange::new(0, u64::MAX))).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        if range.len == 0 {
            return Ok(Bytes::new());
        }
        let key = key.clone();
        self.blocking("get", move |d| {
            let bytes = d.read(&key, range)?;
            if bytes.is_empty() { Err(StorageError::OutOfRange { key, start: range.start }) } else { Ok(bytes) }
        })
        .await
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        let key = key.clone();
        self.blocking("head", move |d| {
            let metadata = fs::metadata(d.path(&key)).map_err(|e| classify_read("head", &key, e))?;
            let last_modified = metadata.modified().map_err(|e| classify_read("head", &key, e))?;
            if metadata.is_dir() {
                return Err(StorageError::NotFound { key });
            }
            Ok(ObjectMetadata { len: metadata.len(), last_modified, crc32c: None })
        })
        .await
    }

    /// Syncs before success: an earlier attempt may have failed, or may still be, between linking and syncing the
    /// object.
    async fn has_content(&self, key: &ObjectKey, bytes: &ChunkedBytes) -> Result<bool, StorageError> {
        let key = key.clone();
        let bytes = bytes.clone();
        self.blocking("put", move |d| {
            let is_same = bytes == d.read(&key, ByteRange::new(0, u64::MAX))?;
            if is_same {
                d.sync_entry(&d.path(&key))?;
            }
            Ok(is_same)
        })
        .await
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        let prefix = prefix.clone();
        let after = match start {
            ListStart::Beginning => String::new(),
            ListStart::After(key) => key.to_string(),
            ListStart::Next(ListCursor(key)) => key,
        };
        self.blocking("list", move |d| d.list(&prefix, &after).map_err(|e| StorageError::retryable("list", e))).await
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        let keys = keys.to_vec();
        self.blocking("delete", move |d| {
            // As on S3, a key that cannot be deleted does not keep the others.
            let results: Vec<_> =
                keys.iter().map(|key| d.delete(key).map_err(|e| classify("delete", key, e))).collect();
            results.into_iter().collect()
        })
        .await
    }

    /// The clock of the file system; for a network mount, that of the server.
    async fn now(&self) -> Result<SystemTime, StorageError> {
        self.blocking("now", |d| {
            let modified = d
                .write_temporary(&ChunkedBytes::default())
                .and_then(|temporary| fs::metadata(&temporary.0)?.modified());
            // A local file has the date of this machine.
            if agreed_clock::error_ms().is_some() {
                return Err(StorageError::retryable("now", "the clock of this machine differs from most brokers"));
            }
            modified.map_err(|e| StorageError::retryable("now", e))
        })
        .await
    }
}

/// A file that has no key yet; removed when dropped.
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // A file that cannot be removed now is removed at a later open.
        let _ = fs::remove_file(&self.0);
    }
}

fn remove_abandoned(incoming: &Path) -> io::Result<()> {
    let remove_if_old = |entry: fs::DirEntry| {
        let age = entry.metadata()?.modified()?.elapsed().unwrap_or_default();
        if age > ABANDONED_AFTER { fs::remove_file(entry.path()) } else { Ok(()) }
    };
    for entry in fs::read_dir(incoming)? {
        match remove_if_old(entry?) {
            // Another broker has just completed it.
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

/// Creates the directory and its parents and syncs each parent.
fn create_durably(directory: &Path, sync: SyncFn) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    let parent = directory.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    create_durably(parent, sync)?;
    match private_directory().create(directory) {
        Err(e) if e.kind() != ErrorKind::AlreadyExists => Err(e),
        _ => sync(parent, &File::open(parent)?),
    }
}

/// A program that embeds the broker may have any umask.
fn private_directory() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

fn sync_directory(_: &Path, directory: &File) -> io::Result<()> {
    directory.sync_all()
}

/// Collects the objects below `directory` in the order of their keys, which start with `key_prefix`. Skips keys up to
/// `after`, and stops when there is one more than a page.
fn walk(directory: &Path, key_prefix: &str, after: &str, objects: &mut Vec<ListedObject>) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(()),
        entries => entries?,
    };
    let mut keys = Vec::new();
    for entry in entries {
        let entry = entry?;
        let Some(key) = entry.file_name().to_str().map(|name| format!("{key_prefix}{name}")) else { continue };
        if ObjectKey::parse(&key).is_err() {
            continue;
        }
        // Sort directories with their slash: "a.b" comes before the objects below "a".
        keys.push(if entry.file_type()?.is_dir() { key + "/" } else { key });
    }
    keys.sort_unstable();
    for key in keys {
        if objects.len() > PAGE_KEYS_MAX {
            break;
        }
        let path = directory.join(&key[key_prefix.len()..]);
        if key.ends_with('/') {
            if key.as_str() >= after || after.starts_with(&key) {
                walk(&path, &key, after, objects)?;
            }
        } else if key.as_str() > after
            && let Ok(metadata) = fs::metadata(&path)
        {
            let key = ObjectKey::parse(&key).expect("parsed above");
            objects.push(ListedObject { key, len: metadata.len(), last_modified: metadata.modified()? });
        }
    }
    Ok(())
}

fn classify_read(operation: &'static str, key: &ObjectKey, error: io::Error) -> StorageError {
    match error.kind() {
        // A file has nothing below it.
        ErrorKind::NotFound | ErrorKind::NotADirectory => StorageError::NotFound { key: key.clone() },
        _ => classify(operation, key, error),
    }
}

/// Maps an I/O error of an operation that had no effect or is safe to repeat. Errors that may be temporary are
/// retryable.
fn classify(operation: &'static str, key: &ObjectKey, error: io::Error) -> StorageError {
    match error.kind() {
        ErrorKind::PermissionDenied
        | ErrorKind::ReadOnlyFilesystem
        | ErrorKind::NotADirectory
        | ErrorKind::AlreadyExists
        | ErrorKind::IsADirectory
        | ErrorKind::InvalidFilename
        | ErrorKind::FileTooLarge
        | ErrorKind::Unsupported => StorageError::refused(operation, format!("{key}: {error}")),
        _ => StorageError::retryable(operation, format!("{key}: {error}")),
    }
}

#[cfg(test)]
#[path = "directory_test.rs"]
mod tests;
