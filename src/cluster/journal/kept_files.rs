//! The files that stay after the upload of their segment. If a disk has lost synced bytes and its copy was stored first, only
//! they have the rest. Readers use them, and so does compaction, which stores those records again.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use milepost_base::runtime::spawn_blocking;
use milepost_raft::LogDisk;
use milepost_storage::ObjectKey;
use milepost_storage::layout::segment::frames;
use milepost_types::ByteRange;
use tracing::error;

use crate::journal::directory::{DAMAGED, LONGER, name_of};

#[derive(Default)]
pub(super) struct KeptFiles {
    /// Without their suffixes. Other reads need no disk.
    names: Mutex<BTreeSet<String>>,
    /// Each read loads a whole file.
    reading: Arc<tokio::sync::Mutex<()>>,
}

impl KeptFiles {
    /// Notes a segment that may have a kept file, by the name of any of its files.
    pub fn add(&self, name: &str) {
        let name = name.trim_end_matches(DAMAGED).trim_end_matches(LONGER);
        self.names.lock().expect("no holder panics").insert(name.to_owned());
    }

    /// `None` unless the range is within the intact frames at the start of a file.
    pub async fn read(&self, disk: Arc<dyn LogDisk>, key: &ObjectKey, range: ByteRange) -> io::Result<Option<Bytes>> {
        let name = name_of(key);
        if !self.names.lock().expect("no holder panics").contains(&name) {
            return Ok(None);
        }
        let turn = self.reading.clone().lock_owned().await;
        let read = move || {
            let _turn = turn;
            for suffix in [DAMAGED, LONGER] {
                let bytes = match disk.read(&format!("{name}{suffix}")) {
                    Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                    bytes => bytes?,
                };
                let last = frames(&bytes).0.pop().unwrap_or_default();
                let Some(found) = bytes[..last.end].get(range.start as usize..range.end() as usize) else { continue };
                // A reader proves that the last chunk was committed. So the file must stay, and raise the alert.
                if suffix == LONGER && range.end() > last.start as u64 {
                    let copied = disk.replace(&format!("{name}{DAMAGED}"), &bytes).and_then(|()| disk.sync_dir());
                    let kept = copied.and_then(|()| disk.remove(&format!("{name}{LONGER}")));
                    error!(name, ?kept, "the stored segment lacks acknowledged records: its file is kept");
                }
                return Ok(Some(Bytes::copy_from_slice(found)));
            }
            Ok(None)
        };
        spawn_blocking(read).await?
    }
}
