//! A disk in memory that loses unsynced data in a simulated crash.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use super::disk::{LogDisk, LogFile};

#[derive(Clone, Default, Debug)]
struct FileState {
    content: Vec<u8>,
    synced: usize,
    /// As on Linux, later syncs then succeed without any effect.
    sync_failed: bool,
}

#[derive(Default, Debug)]
struct DiskState {
    files: BTreeMap<String, FileState>,
    /// The directory at its last sync.
    durable: BTreeMap<String, FileState>,
    /// Number of bytes that can still be written before the disk is full.
    free_bytes: Option<usize>,
    syncs_fail: bool,
    syncs_wait: bool,
    removals_wait: bool,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct MemoryDisk(Arc<Mutex<DiskState>>);

impl MemoryDisk {
    /// Returns the disk after a power failure. `keep` receives the number of unsynced bytes at the end of a file and
    /// returns how many of them survive. Unsynced creations and removals of files are undone.
    pub(crate) fn crash(&self, mut keep: impl FnMut(usize) -> usize) -> MemoryDisk {
        let state = self.0.lock().unwrap();
        let mut files = BTreeMap::new();
        for (name, before) in &state.durable {
            let mut file = state.files.get(name).unwrap_or(before).clone();
            let unsynced = file.content.len() - file.synced;
            file.content.truncate(file.synced + keep(unsynced).min(unsynced));
            file.synced = file.content.len();
            files.insert(name.clone(), file);
        }
        MemoryDisk(Arc::new(Mutex::new(DiskState { durable: files.clone(), files, ..DiskState::default() })))
    }

    /// The current files, each with its length after a power failure that keeps no unsynced byte.
    #[cfg(feature = "simulation")]
    pub(crate) fn synced_lengths(&self) -> Vec<(String, usize)> {
        let state = self.0.lock().unwrap();
        let synced = |name, file: &FileState| if state.durable.contains_key(name) { file.synced } else { 0 };
        state.files.iter().map(|(name, file)| (name.clone(), synced(name, file))).collect()
    }
}

#[cfg(test)]
impl MemoryDisk {
    pub(crate) fn fill_after(&self, bytes: usize) {
        self.0.lock().unwrap().free_bytes = Some(bytes);
    }

    pub(crate) fn fail_syncs(&self, fail: bool) {
        self.0.lock().unwrap().syncs_fail = fail;
    }

    /// While set, file removals block.
    pub(crate) fn hold_removals(&self, wait: bool) {
        self.0.lock().unwrap().removals_wait = wait;
    }

    /// While set, syncs block.
    pub(crate) fn hold_syncs(&self, wait: bool) {
        self.0.lock().unwrap().syncs_wait = wait;
    }

    pub(crate) fn total_bytes(&self) -> usize {
        self.0.lock().unwrap().files.values().map(|file| file.content.len()).sum()
    }

    /// Name of the newest segment.
    pub(crate) fn newest_segment(&self) -> String {
        self.0.lock().unwrap().files.keys().next_back().expect("a log has a segment").clone()
    }

    pub(crate) fn edit(&self, name: &str, edit: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.0.lock().unwrap();
        let file = state.files.get_mut(name).expect("an existing file");
        edit(&mut file.content);
        file.synced = file.content.len();
        let file = file.clone();
        state.durable.insert(name.to_owned(), file);
    }
}

fn not_found() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl LogDisk for MemoryDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().unwrap().files.keys().cloned().collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.0.lock().unwrap().files.get(name).map(|file| file.content.clone()).ok_or_else(not_found)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        self.0.lock().unwrap().files.insert(name.to_owned(), FileState::default());
        Ok(Box::new(MemoryFile { disk: self.clone(), name: name.to_owned() }))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        self.0.lock().unwrap().files.get(name).ok_or_else(not_found)?;
        Ok(Box::new(MemoryFile { disk: self.clone(), name: name.to_owned() }))
    }

    fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let file = FileState { content: content.to_vec(), synced: content.len(), sync_failed: false };
        self.0.lock().unwrap().files.insert(name.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        while self.0.lock().unwrap().removals_wait {
            std::thread::yield_now();
        }
        self.0.lock().unwrap().files.remove(name).map(drop).ok_or_else(not_found)
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        state.durable = state.files.clone();
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from("memory").join(name)
    }
}

struct MemoryFile {
    disk: MemoryDisk,
    name: String,
}

impl LogFile for MemoryFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        #[cfg(feature = "simulation")]
        crate::simulation::machine().write_to_disk(bytes.len());
        let mut state = self.disk.0.lock().unwrap();
        let written = bytes.len().min(state.free_bytes.unwrap_or(usize::MAX));
        if let Some(free_bytes) = &mut state.free_bytes {
            *free_bytes -= written;
        }
        let file = state.files.get_mut(&self.name).ok_or_else(not_found)?;
        file.content.extend_from_slice(&bytes[..written]);
        if written < bytes.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn sync(&mut self) -> io::Result<()> {
        while self.disk.0.lock().unwrap().syncs_wait {
            std::thread::yield_now();
        }
        let mut state = self.disk.0.lock().unwrap();
        let fails = state.syncs_fail;
        let file = state.files.get_mut(&self.name).ok_or_else(not_found)?;
        file.sync_failed |= fails;
        if !file.sync_failed {
            file.synced = file.content.len();
        }
        if fails { Err(io::Error::other("simulated sync failure")) } else { Ok(()) }
    }
}
