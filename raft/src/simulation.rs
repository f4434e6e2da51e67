//! Replaces files and threads in a simulated cluster. One process simulates one cluster.
//!
//! Only the disks of the log and of the broker's journal are simulated: their files are written first and synced later.
//! Everything else in a data directory is synced before it is used, and is stored in real files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::log::disk_memory::MemoryDisk;
use crate::sync::lock;

/// Duration of a log sync.
pub(crate) const SYNC_TIME: Duration = Duration::from_millis(4);

static DISK_DELAY_MS: AtomicU64 = AtomicU64::new(0);

/// From now on, delays all work on blocking threads, such as writing a snapshot.
pub fn set_disk_delay(delay: Duration) {
    DISK_DELAY_MS.store(delay.as_millis() as u64, Ordering::Relaxed);
}

pub(crate) async fn wait_for_disk_delay() {
    let delay_ms = DISK_DELAY_MS.load(Ordering::Relaxed);
    if delay_ms > 0 {
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    }
}

static DISKS: Mutex<BTreeMap<PathBuf, MemoryDisk>> = Mutex::new(BTreeMap::new());

fn disks() -> MutexGuard<'static, BTreeMap<PathBuf, MemoryDisk>> {
    lock(&DISKS)
}

pub(crate) fn simulated_disk(dir: &Path) -> MemoryDisk {
    disks().entry(dir.to_owned()).or_default().clone()
}

/// Simulates a power failure of every disk below `dir`. `keep` receives the number of unsynced bytes at the end of a
/// file and returns how many of them survive. Writes to the old disk have no effect from then on.
pub fn cut_power(dir: &Path, mut keep: impl FnMut(usize) -> usize) {
    for (_, disk) in disks().iter_mut().filter(|(path, _)| path.starts_with(dir)) {
        *disk = disk.crash(&mut keep);
    }
}

/// Replaces every disk below `dir` with an empty one.
pub fn erase_disks(dir: &Path) {
    disks().retain(|path, _| !path.starts_with(dir));
}

/// Replaces the disks below `to` with snapshots of those below `from`.
pub fn copy_disks(from: &Path, to: &Path) {
    erase_disks(to);
    let mut disks = disks();
    let copy =
        |(path, disk): (&PathBuf, &MemoryDisk)| Some((to.join(path.strip_prefix(from).ok()?), disk.crash(|_| 0)));
    let copies: Vec<_> = disks.iter().filter_map(copy).collect();
    disks.extend(copies);
}

/// The files of a disk, each with the number of its bytes that every power failure keeps.
pub fn synced_lengths(dir: &Path) -> Vec<(String, usize)> {
    use crate::LogDisk;
    let Some(disk) = disks().get(dir).cloned() else { return Vec::new() };
    let synced = disk.crash(|_| 0);
    let with_len = |name: String| (name.clone(), synced.read(&name).map_or(0, |bytes| bytes.len()));
    disk.list().into_iter().flatten().map(with_len).collect()
}
