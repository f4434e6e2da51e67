//! The segments on this broker, from their first chunk or the start of the process until the bucket has them. Needs no
//! cluster, so a broker without a quorum uploads too.

#[path = "recovery.rs"]
mod recovery;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use milepost_base::runtime::spawn_blocking;
use milepost_base::simulated::limit;
use milepost_raft::{LogDisk, LogLimit};
use milepost_storage::{ObjectKey, ObjectPaths, ObjectStore, PutWindows, StorageError, UploadKind};
use milepost_types::{ByteRange, ObjectId};
use tokio::sync::{OnceCell, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::{error, warn};

use crate::journal::directory::{DAMAGED, LONGER, has_segments, name_of};
use crate::journal::kept_files::KeptFiles;
use crate::journal::segment::Segment;

/// How long the start of a broker waits for the upload of its files.
const START_WAIT: Duration = Duration::from_secs(5);
/// Both double after each failure, up to 16 times as much.
const PUT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);

pub struct Segments {
    /// Not fenced: a restore waits for these PUTs.
    store: Arc<dyn ObjectStore>,
    /// Shared by the whole broker. Created here, because segments are uploaded before the broker joins.
    pub windows: Arc<PutWindows>,
    dir: PathBuf,
    pub bytes_max: u64,
    /// Gets each segment as the bucket has it.
    pub on_stored: OnceLock<Box<dyn Fn(ObjectId, Bytes) + Send + Sync>>,
    /// Opened when it is first needed, so that brokers without journal topics have no directory.
    disk: OnceCell<Arc<dyn LogDisk>>,
    lock: Mutex<Option<File>>,
    held: watch::Sender<BTreeMap<ObjectId, Arc<Segment>>>,
    /// The files of earlier processes that are not in `held` yet. `None` until an existing directory is listed.
    unread: watch::Sender<Option<BTreeMap<String, ObjectKey>>>,
    /// Of the cluster that this broker has joined.
    joined: watch::Sender<Option<ObjectPaths>>,
    kept: KeptFiles,
    damaged_files: AtomicUsize,
    is_stopping: AtomicBool,
    has_stopped: watch::Sender<bool>,
    failure_log: LogLimit,
}

/// When this is dropped, all tasks end and the directory is unlocked.
pub struct RunningSegments(pub Arc<Segments>);

impl Drop for RunningSegments {
    fn drop(&mut self) {
        self.0.has_stopped.send_replace(true);
        self.0.lock.lock().expect("no holder panics").take();
    }
}

fn unstored_message(dir: &Path) -> String {
    format!("{} may have records that the bucket lacks: keep it, and start the broker again", dir.display())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await?
}

impl Segments {
    /// Uploads the files of earlier processes. A failed disk does not fail the start.
    pub async fn start(store: Arc<dyn ObjectStore>, dir: PathBuf, bytes_max: usize) -> RunningSegments {
        let running = RunningSegments(Arc::new(Segments {
            store,
            windows: Arc::default(),
            unread: watch::Sender::new(matches!(dir.try_exists(), Ok(false)).then(BTreeMap::new)),
            dir,
            bytes_max: limit("journal_bytes", bytes_max, 8_000..=200_000) as u64,
            on_stored: OnceLock::new(),
            disk: OnceCell::new(),
            lock: Mutex::default(),
            held: watch::Sender::default(),
            joined: watch::Sender::default(),
            kept: KeptFiles::default(),
            damaged_files: AtomicUsize::default(),
            is_stopping: AtomicBool::default(),
            has_stopped: watch::Sender::default(),
            failure_log: LogLimit::default(),
        }));
        let this = &running.0;
        let (checked, first_check) = oneshot::channel();
        this.spawn(this.clone().watch_directory(checked));
        let _ = timeout(START_WAIT, async { (first_check.await, this.emptied().await) }).await;
        running
    }

    /// Uploads all segments, and syncs no more chunks.
    pub async fn stop(&self, within: Duration) -> Result<(), String> {
        self.is_stopping.store(true, Relaxed);
        self.close_if(|_| true);
        let is_empty = timeout(within, self.emptied()).await.is_ok() && !self.has_unread_files();
        is_empty.then_some(()).ok_or_else(|| unstored_message(&self.dir))
    }

    /// Replaces [`Segments::stop`] if the start has not ended. Fails if `dir` has a segment, or cannot be listed.
    pub async fn check_stored(dir: PathBuf) -> Result<(), String> {
        let message = unstored_message(&dir);
        let found = timeout(START_WAIT, blocking(move || has_segments(&dir))).await;
        matches!(found, Ok(Ok(false))).then_some(()).ok_or(message)
    }

    pub fn bytes(&self) -> u64 {
        self.held.borrow().values().map(|segment| segment.len()).sum()
    }

    pub fn oldest_age(&self) -> Duration {
        self.held.borrow().values().map(|segment| segment.opened).min().map_or(Duration::ZERO, |at| at.elapsed())
    }

    pub fn damaged_files(&self) -> usize {
        self.damaged_files.load(Relaxed) + usize::from(self.has_unread_files())
    }

    pub(super) fn has_unread_files(&self) -> bool {
        self.unread.borrow().as_ref().is_none_or(|unread| !unread.is_empty())
    }

    pub(super) fn get(&self, id: ObjectId) -> Option<Arc<Segment>> {
        self.held.borrow().get(&id).cloned()
    }

    /// From now on, the files of earlier processes are readable without the store.
    pub(super) fn set_cluster(&self, paths: ObjectPaths) {
        self.joined.send_replace(Some(paths));
    }

    pub(super) async fn read_kept(&self, key: &ObjectKey, range: ByteRange) -> io::Result<Option<Bytes>> {
        let Some(disk) = self.disk.get() else { return Ok(None) };
        self.kept.read(disk.clone(), key, range).await
    }

    pub(super) fn first(&self, matches: impl Fn(&ObjectId) -> bool) -> Option<ObjectId> {
        self.held.borrow().keys().copied().find(matches)
    }

    pub(super) fn close_if(&self, matches: impl Fn(&ObjectId) -> bool) {
        self.held.borrow().values().filter(|segment| matches(&segment.id)).for_each(|segment| segment.close());
    }

    /// Begins a segment. It is uploaded when it is closed, at the latest after `open_for`.
    pub(super) fn create(self: &Arc<Self>, id: ObjectId, key: ObjectKey, open_for: Duration) -> Arc<Segment> {
        let segment = Arc::new(Segment::new(id, key));
        let open = segment.clone();
        self.hold(segment.clone(), async move { _ = timeout(open_for, open.closed()).await });
        segment
    }

    /// Writes and syncs the frame that was pushed last. Returns false if the segment has ended meanwhile.
    pub(super) async fn sync(self: &Arc<Self>, segment: Arc<Segment>, frame: Bytes, syncs: bool) -> io::Result<bool> {
        let stopping = || io::Error::other("the broker is stopping");
        let disk = match self.disk.get() {
            _ if self.is_stopping.load(Relaxed) => return Err(stopping()),
            _ if self.bytes() > self.bytes_max => return Err(io::Error::other("journal_bytes is reached")),
            Some(disk) => disk.clone(),
            None => self.spawn(self.clone().open()).await?.ok_or_else(stopping)??,
        };
        // An upload that ended before the directory was open would not remove the file.
        if segment.is_stored() {
            return Ok(false);
        }
        let is_synced = blocking(move || segment.file.append(&*disk, &frame, syncs)).await?;
        // The next owner of the directory may have read the file already.
        if *self.has_stopped.borrow() { Err(stopping()) } else { Ok(is_synced) }
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Option<T>> {
        let mut has_stopped = self.has_stopped.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = has_stopped.wait_for(|has_stopped| *has_stopped) => None,
                result = work => Some(result),
            }
        })
    }

    async fn emptied(&self) {
        let _ = self.held.subscribe().wait_for(BTreeMap::is_empty).await;
    }

    fn hold(self: &Arc<Self>, segment: Arc<Segment>, due: impl Future<Output = ()> + Send + 'static) {
        self.held.send_modify(|held| drop(held.insert(segment.id, segment.clone())));
        let this = self.clone();
        self.spawn(async move {
            due.await;
            if let Err(error) = this.store_and_remove(segment.clone()).await {
                warn!(key = %segment.key, %error, "journal file not removed");
            }
            this.held.send_modify(|held| drop(held.remove(&segment.id)));
        });
    }

    async fn store_and_remove(&self, segment: Arc<Segment>) -> io::Result<()> {
        let bytes = segment.finish();
        let len = tokio::select! {
            biased;
            len = segment.stored() => len,
            len = self.upload(&segment.key, &bytes) => len,
        };
        if let Some(on_stored) = self.on_stored.get().filter(|_| (1..=bytes.len() as u64).contains(&len)) {
            on_stored(segment.id, bytes.slice(..len as usize));
        }
        segment.set_stored(len);
        let Some(disk) = self.disk.get().filter(|_| !segment.keeps_file).cloned() else { return Ok(()) };
        if len < segment.acknowledged() {
            self.kept.add(&name_of(&segment.key));
        }
        blocking(move || {
            if len < segment.acknowledged() {
                error!(key = %segment.key, len, "the stored segment lacks acknowledged records: its file is kept");
                segment.file.keep_as(DAMAGED, &*disk, &bytes)?;
            } else if segment.is_recovered && len < bytes.len() as u64 {
                warn!(key = %segment.key, len, "the stored segment lacks the last chunk: its file is kept for a day");
                segment.file.keep_as(LONGER, &*disk, &bytes)?;
            }
            segment.file.remove(&*disk)
        })
        .await
    }

    async fn upload(&self, key: &ObjectKey, bytes: &Bytes) -> u64 {
        let mut factor = 1;
        let mut turn = self.windows.get(UploadKind::Segment).enter(bytes.len());
        loop {
            let timeout = PUT_TIMEOUT_MIN * factor + Duration::from_micros(bytes.len() as u64 / 4);
            turn.wait().await;
            match turn.attempt(timeout, self.put(key, bytes)).await {
                Ok(len) => return len,
                Err(error) => {
                    _ = self
                        .failure_log
                        .admit()
                        .map(|omitted| warn!(%key, %error, omitted, "segment not stored, retrying"))
                }
            }
            // A segment that always fails must hold up no other.
            turn.move_to_end();
            sleep(RETRY_PAUSE_MIN * factor).await;
            factor = (2 * factor).min(16);
        }
    }

    /// Returns the length of the stored object, or of its beginning that equals this copy.
    async fn put(&self, key: &ObjectKey, bytes: &Bytes) -> Result<u64, StorageError> {
        if bytes.is_empty() {
            return Ok(0);
        }
        let stored = match self.store.put_if_absent(key, bytes.clone().into()).await {
            Err(StorageError::AlreadyExists { .. }) => self.store.get(key).await?,
            result => return result.map(|()| bytes.len() as u64),
        };
        // An object in a directory may be visible before it is durable.
        if !self.store.has_content(key, &stored.clone().into()).await? {
            return Err(StorageError::corrupt(key, "two reads differ"));
        }
        Ok(stored.iter().zip(bytes).position(|(stored, own)| stored != own).unwrap_or(stored.len()) as u64)
    }
}

#[cfg(test)]
#[path = "segments_test.rs"]
mod tests;
