//! Abstraction of the file system, so that tests can simulate power failures.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A directory of append-only files.
///
/// A crash may lose bytes that were appended since the last `sync` of the file, and files that were created or removed
/// since the last `sync_dir`. It never loses anything else.
pub trait LogDisk: Send + Sync + 'static {
    fn list(&self) -> io::Result<Vec<String>>;
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Creates an empty file and replaces an old one with the same name.
    fn create(&self, name: &str) -> io::Result<Box<dyn LogFile>>;
    /// Opens an existing file, to append to it.
    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>>;
    /// Replaces the content of a file and syncs it. After a crash the file has either the old or the new content.
    fn replace(&self, name: &str, content: &[u8]) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    fn sync_dir(&self) -> io::Result<()>;
    /// The path of a file, for messages.
    fn path(&self, name: &str) -> PathBuf;
}

pub trait LogFile: Send {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
    fn sync(&mut self) -> io::Result<()>;
}

/// Opens the disk that contains the log of a node.
pub fn open_disk(dir: &Path) -> io::Result<Arc<dyn LogDisk>> {
    #[cfg(feature = "simulation")]
    return Ok(Arc::new(crate::simulation::simulated_disk(dir)));
    #[cfg(not(feature = "simulation"))]
    Ok(Arc::new(FileDisk::open(dir)?))
}

pub(crate) struct FileDisk {
    dir: PathBuf,
}

impl FileDisk {
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        Ok(FileDisk { dir: dir.to_owned() })
    }
}

impl LogDisk for FileDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        fs::read_dir(&self.dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.dir.join(name))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        Ok(Box::new(File::create(self.dir.join(name))?))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        Ok(Box::new(File::options().append(true).open(self.dir.join(name))?))
    }

    fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let temporary = self.dir.join(format!("{name}.tmp"));
        let write = || {
            let mut file = File::create(&temporary)?;
            file.write_all(content)?;
            file.sync_all()?;
            fs::rename(&temporary, self.dir.join(name))
        };
        // If the disk is full, the partial copy must not occupy the remaining space.
        write().inspect_err(|_| drop(fs::remove_file(&temporary)))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.dir.join(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

impl LogFile for File {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_data()
    }
}
