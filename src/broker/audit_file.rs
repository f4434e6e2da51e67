//! The file of the audit log. SIGHUP opens it again, so that tools like logrotate can rename it.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use milepost_api::{AuditEvent, AuditLog, AuditSink};
use milepost_base::config::Config;
use milepost_cli::table::escaped;
use milepost_types::BrokerId;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tracing::{error, info, warn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use crate::broker::StartError;

#[derive(Debug)]
struct AuditFile {
    broker: BrokerId,
    file: Arc<Mutex<File>>,
    _reopening: JoinSet<()>,
}

/// As in the log with the format JSON.
#[derive(Serialize)]
struct Line<'a> {
    timestamp: String,
    level: &'static str,
    #[serde(flatten)]
    event: AuditEvent<'a>,
    broker: BrokerId,
}

impl AuditSink for AuditFile {
    fn append(&self, event: AuditEvent<'_>) {
        let mut timestamp = String::new();
        SystemTime.format_time(&mut Writer::new(&mut timestamp)).expect("writing to memory does not fail");
        let line = Line { timestamp, level: "INFO", event, broker: self.broker };
        let line = escaped(&serde_json::to_string(&line).expect("all keys are strings")) + "\n";
        if let Err(error) = self.file.lock().expect("no holder panics").write_all(line.as_bytes()) {
            error!(%error, "line not written to the file of the audit log");
        }
    }
}

/// With a file, SIGHUP no longer ends the process.
///
/// # Errors
/// The file cannot be opened.
pub(super) fn open_audit_log(config: &Config) -> Result<AuditLog, StartError> {
    let Some(path) = config.audit_log.clone() else { return Ok(AuditLog::default()) };
    let failed = |cause| StartError::AuditLog { path: path.clone(), cause };
    let file = Arc::new(Mutex::new(open(&path).map_err(failed)?));
    let mut hangups = signal(SignalKind::hangup()).map_err(failed)?;
    let current = file.clone();
    let reopening = async move {
        while hangups.recv().await.is_some() {
            // Locked first, so that no line goes to the old file once the new one exists.
            let reopened = {
                let mut current = current.lock().expect("no holder panics");
                open(&path).map(|file| *current = file)
            };
            match reopened {
                Ok(()) => info!("reopened the audit log"),
                Err(error) => warn!(path = %path.display(), %error, "the old file of the audit log stays in use"),
            }
        }
    };
    let file = AuditFile { broker: config.broker_id, file, _reopening: JoinSet::from_iter([reopening]) };
    Ok(AuditLog::new(Some(Box::new(file))))
}

fn open(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path)
}
