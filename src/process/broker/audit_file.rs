//! The file of the audit log. SIGHUP opens it again, so that tools like logrotate can rename it.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};

use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

pub(crate) struct AuditFile(Mutex<File>);

impl Write for &AuditFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("no holder panics").write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.lock().expect("no holder panics").flush()
    }
}

/// From now on SIGHUP does not end the process, also without a file.
///
/// # Errors
/// The file cannot be opened.
pub(crate) fn open_audit_file(path: Option<&Path>) -> io::Result<Option<Arc<AuditFile>>> {
    // The handler stays installed when this is dropped.
    let mut hangups = signal(SignalKind::hangup())?;
    let Some(path) = path.map(Path::to_owned) else { return Ok(None) };
    let file = Arc::new(AuditFile(Mutex::new(open(&path)?)));
    let current = file.clone();
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            // Locked first, so that no line goes to the old file once the new one exists.
            let reopened = {
                let mut current = current.0.lock().expect("no holder panics");
                open(&path).map(|file| *current = file)
            };
            match reopened {
                Ok(()) => info!("reopened the audit log"),
                Err(error) => warn!(%error, "the old file of the audit log stays in use"),
            }
        }
    });
    Ok(Some(file))
}

fn open(path: &Path) -> io::Result<File> {
    let file = File::options().create(true).append(true).open(path);
    file.map_err(|error| io::Error::new(error.kind(), format!("audit_log {}: {error}", path.display())))
}
