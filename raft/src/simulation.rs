//! Replaces files and threads in a simulated cluster. One process simulates one cluster.
//!
//! Only the disks of the log and of the broker's journal are simulated: their files are written first and synced later.
//! Everything else in a data directory is synced before it is used, and is stored in real files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::time::Instant;

use crate::log::disk_memory::MemoryDisk;
use crate::sync::lock;

/// Duration of a log sync.
const SYNC_TIME: Duration = Duration::from_millis(4);

/// The disk and the clock of one simulated process.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Machine {
    /// Added to each sync, and to all work on blocking threads.
    pub disk_delay_ms: AtomicU64,
    /// Syncs and work on blocking threads wait for the earlier writes. 0 for no limit.
    pub disk_bytes_per_second: AtomicU64,
    disk_busy_until: Mutex<Option<Instant>>,
    pub clock_error_ms: AtomicI64,
    /// In place of a static variable of the broker.
    pub agreed_clock: AtomicI64,
}

impl Machine {
    pub(crate) fn write_to_disk(&self, len: usize) {
        if let rate @ 1.. = self.disk_bytes_per_second.load(Ordering::Relaxed) {
            let time = self.disk_backlog() + Duration::from_secs_f64(len as f64 / rate as f64);
            *lock(&self.disk_busy_until) = Some(Instant::now() + time);
        }
    }

    fn disk_backlog(&self) -> Duration {
        lock(&self.disk_busy_until).map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    fn disk_delay(&self) -> Duration {
        self.disk_backlog() + Duration::from_millis(self.disk_delay_ms.load(Ordering::Relaxed))
    }
}

static MACHINES: Mutex<Vec<(Id, Arc<Machine>)>> = Mutex::new(Vec::new());

/// That of the caller. Each simulated process has its own runtime.
pub fn machine() -> Arc<Machine> {
    let Ok(id) = Handle::try_current().map(|runtime| runtime.id()) else { return Arc::default() };
    let mut machines = lock(&MACHINES);
    let position = machines.iter().rposition(|(known, _)| *known == id).unwrap_or_else(|| {
        machines.push((id, Arc::default()));
        machines.len() - 1
    });
    machines[position].1.clone()
}

pub(crate) fn sync_time() -> Duration {
    SYNC_TIME + Duration::from_millis(SYNC_DELAY_MS.load(Ordering::Relaxed)) + machine().disk_delay()
}

static SYNC_DELAY_MS: AtomicU64 = AtomicU64::new(0);

/// From now on, delays each sync of all logs.
pub fn set_sync_delay(delay: Duration) {
    SYNC_DELAY_MS.store(delay.as_millis() as u64, Ordering::Relaxed);
}

static DISK_DELAY_MS: AtomicU64 = AtomicU64::new(0);

/// From now on, delays all work on blocking threads, such as writing a snapshot.
pub fn set_disk_delay(delay: Duration) {
    DISK_DELAY_MS.store(delay.as_millis() as u64, Ordering::Relaxed);
}

/// Ends the delays of [`set_sync_delay`] and [`set_disk_delay`].
pub fn reset_delays() {
    set_sync_delay(Duration::ZERO);
    set_disk_delay(Duration::ZERO);
}

pub(crate) async fn wait_for_disk_delay() {
    let delay = Duration::from_millis(DISK_DELAY_MS.load(Ordering::Relaxed)) + machine().disk_delay();
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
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
    disks().get(dir).map(MemoryDisk::synced_lengths).unwrap_or_default()
}
