//! Opens the directory of the journal, and takes over the files of earlier processes.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use milepost_raft::{LogDisk, open_disk};
use milepost_storage::layout::segment::{Rest, frames};
use milepost_storage::{ObjectName, ObjectPaths, marker};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tracing::{error, warn};

use super::{Segments, blocking};
use crate::journal::directory::{DAMAGED, LONGER, create_and_lock, key_of};
use crate::journal::segment::Segment;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const MARKER_PAUSE: Duration = Duration::from_secs(1);
/// A file with a doubtful end leaves the other copy this time to win.
pub(super) const DOUBT_WAIT: Duration = Duration::from_secs(60);
/// Files with the suffix [`LONGER`] are removed when this process has known them for so long.
pub(super) const LONGER_KEPT: Duration = Duration::from_secs(24 * 3600);

impl Segments {
    /// Locks and lists the directory, before this process writes its first file.
    pub(super) async fn open(self: Arc<Self>) -> io::Result<Arc<dyn LogDisk>> {
        let open = || async {
            let dir = self.dir.clone();
            let (lock, names, disk) = blocking(move || {
                let (lock, disk) = (create_and_lock(&dir)?, open_disk(&dir)?);
                Ok((lock, disk.list()?, disk))
            })
            .await?;
            *self.lock.lock().expect("no holder panics") = Some(lock);
            names.iter().for_each(|name| self.kept.add(name));
            self.unread
                .send_replace(Some(names.iter().filter_map(|name| Some((name.clone(), key_of(name)?))).collect()));
            Ok(disk)
        };
        self.disk.get_or_try_init(open).await.cloned()
    }

    /// `checked` is dropped after the first check.
    pub(super) async fn watch_directory(self: Arc<Self>, checked: oneshot::Sender<()>) {
        let (mut checked, mut longer, mut uncopied) = (Some(checked), BTreeMap::new(), Vec::new());
        loop {
            if (self.disk.initialized() || self.has_unread_files())
                && let Err(error) = self.check(&mut longer, &mut uncopied).await
            {
                warn!(dir = %self.dir.display(), %error, "journal_dir cannot be used");
            }
            checked.take();
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// `uncopied` has the damaged files that keep their names.
    async fn check(
        self: &Arc<Self>,
        longer: &mut BTreeMap<String, Instant>,
        uncopied: &mut Vec<String>,
    ) -> io::Result<()> {
        let disk = self.clone().open().await?;
        if self.has_unread_files() {
            self.read_files(&disk, uncopied).await?;
        }
        let listed = disk.clone();
        let names = blocking(move || listed.list()).await?;
        let damaged = names.iter().filter(|name| name.ends_with(DAMAGED) || uncopied.contains(name));
        self.damaged_files.store(damaged.count(), Relaxed);
        for name in names.into_iter().filter(|name| name.ends_with(LONGER)) {
            if longer.entry(name.clone()).or_insert_with(Instant::now).elapsed() > LONGER_KEPT {
                let disk = disk.clone();
                blocking(move || disk.remove(&name)).await?;
            }
        }
        Ok(())
    }

    /// Retries until the bucket has a marker.
    async fn paths_of_bucket(&self) -> ObjectPaths {
        loop {
            let marker = marker::read(&*self.store, Instant::now() + CHECK_INTERVAL).await;
            match marker.and_then(|marker| marker.paths()) {
                Ok(paths) => return paths,
                Err(error) => _ = self.failure_log.admit().map(|_| warn!(%error, "journal files wait for the bucket")),
            }
            sleep(MARKER_PAUSE).await;
        }
    }

    /// A file that cannot be read is left for the next check.
    async fn read_files(self: &Arc<Self>, disk: &Arc<dyn LogDisk>, uncopied: &mut Vec<String>) -> io::Result<()> {
        let this = self.clone();
        let of_bucket = async move { this.paths_of_bucket().await }.boxed().shared();
        let mut joined = self.joined.subscribe();
        let paths = tokio::select! {
            paths = of_bucket.clone() => paths,
            Ok(paths) = joined.wait_for(Option::is_some) => paths.clone().expect("waited for it"),
        };
        let (unread, mut failed) = (self.unread.borrow().clone(), BTreeMap::new());
        for (name, key) in unread.into_iter().flatten() {
            let Some(ObjectName::Batches(id)) = paths.object_name(&key) else {
                warn!(name, "journal file left alone: it belongs to another cluster than the bucket");
                continue;
            };
            let (disk, file, segment) = (disk.clone(), name.clone(), Segment::new(id, key.clone()));
            match blocking(move || recover(&*disk, &file, segment)).await {
                Ok(Some((segment, wait))) => {
                    uncopied.extend(segment.keeps_file.then_some(name));
                    let of_bucket = of_bucket.clone();
                    self.hold(Arc::new(segment), async move {
                        // The broker exits if it has the wrong bucket. The file must stay.
                        if of_bucket.await.object_name(&key).is_none() {
                            pending::<()>().await;
                        }
                        sleep(wait).await;
                    });
                }
                Ok(None) => {}
                Err(error) => {
                    error!(name, %error, "journal file cannot be read");
                    failed.insert(name, key);
                }
            }
        }
        self.unread.send_replace(Some(failed));
        Ok(())
    }
}

/// Returns the closed segment with the time until its upload. `None` for a damaged file: its intact beginning could win
/// against the other copy.
fn recover(disk: &dyn LogDisk, name: &str, mut segment: Segment) -> io::Result<Option<(Segment, Duration)>> {
    let bytes = match disk.read(name) {
        // The operator has removed it.
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => Bytes::from(bytes?),
    };
    let (frames, rest) = frames(&bytes);
    if rest != Rest::Unsynced {
        // A full disk must not keep the intact frames from the bucket.
        let copied = segment.file.keep_as(DAMAGED, disk, &bytes);
        error!(name, ?rest, ?copied, "journal file is damaged");
        segment.keeps_file = copied.is_err();
        if rest == Rest::Damaged {
            return copied.and_then(|()| segment.file.remove(disk)).map(|()| None);
        }
    }
    for frame in frames {
        segment.push(frame.start as u64, bytes.slice(frame));
    }
    segment.close();
    segment.is_recovered = true;
    Ok(Some((segment, if rest == Rest::Doubtful { DOUBT_WAIT } else { Duration::ZERO })))
}
