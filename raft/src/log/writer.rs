//! The log writer thread: takes all queued operations, writes and syncs them together, then completes them.

use std::any::Any;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::disk::{LogDisk, LogFile};
use super::record;
use super::recovery::RecoveredLog;
use super::segments::{RecordLocation, SegmentUsage, segment_file_name};
use super::sync_timer::SyncTimer;
use crate::{GroupId, NodeError, NodeIdentity};

/// A segment below this size is not closed, even if the configured size is smaller.
const SMALLEST_SEGMENT_BYTES: u64 = 512;

/// Largest size of one write, unless a single record is larger.
pub(super) const WRITE_BYTES_MAX: usize = 4 << 20;

pub(crate) struct LogConfig {
    pub(crate) identity: NodeIdentity,
    pub(crate) segment_bytes: u64,
    pub(crate) queue_bytes_max: usize,
}

/// How an operation changes the set of live records.
pub(super) enum LogChange {
    /// Index and encoded length of each entry, in order.
    Entries(Vec<(u64, u64)>),
    Vote,
    TruncateFrom(u64),
    Purge(u64),
    Remove,
    Retire,
    /// Only writes a commit position.
    CommitOnly,
}

type SyncCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The lock of the data directory. Dropping it releases the lock.
type DirLock = Box<dyn Any + Send>;

/// Encoded records of one group. If `on_synced` is set, they are synced before it is called.
pub(super) struct LogWrite {
    pub(super) group: GroupId,
    pub(super) change: LogChange,
    /// Encoded length of the commit position, if `encoded` contains one.
    pub(super) commit_bytes: Option<u64>,
    pub(super) encoded: Vec<u8>,
    pub(super) on_synced: Option<SyncCallback>,
}

enum WriterMessage {
    Write { write: LogWrite, permits: u32 },
    Close(oneshot::Sender<()>),
}

/// Counters since the start.
#[derive(Debug, Default)]
pub(crate) struct LogStats {
    pub(crate) operations: AtomicU64,
    pub(crate) syncs: AtomicU64,
    pub(crate) sync_timer: SyncTimer,
}

/// A handle to the log writer. Cheap to clone. The writer ends when the last handle is dropped or after
/// [`SharedLog::close`].
#[derive(Clone)]
pub(crate) struct SharedLog {
    queue: mpsc::UnboundedSender<WriterMessage>,
    permits: Arc<Semaphore>,
    queue_bytes_max: usize,
    poisoned: watch::Receiver<Option<String>>,
    stats: Arc<LogStats>,
}

impl SharedLog {
    /// Opens a segment and starts the writer. Continues the last segment unless it is full, so that restarts do not
    /// accumulate files. The writer holds the lock of the directory until it ends.
    pub(crate) fn start(
        disk: Arc<dyn LogDisk>,
        config: LogConfig,
        recovered: RecoveredLog,
        dir_lock: DirLock,
    ) -> Result<SharedLog, NodeError> {
        let (queue, inbox) = mpsc::unbounded_channel();
        let (poison, poisoned) = watch::channel(None);
        let permits = Arc::new(Semaphore::new(config.queue_bytes_max));
        let stats = Arc::new(LogStats::default());
        let queue_bytes_max = config.queue_bytes_max;
        let mut segments = recovered.segments;
        let last = recovered.next_sequence - 1;
        let continues_last = (1..config.segment_bytes).contains(&segments.bytes_of(last));
        let sequence = if continues_last { last } else { recovered.next_sequence };
        let operation = format!("opening {}", disk.path(&segment_file_name(sequence)).display());
        let file = if continues_last {
            disk.open(&segment_file_name(sequence))
        } else {
            create_segment(&*disk, &config.identity, sequence, &mut segments)
        };
        let file = file.map_err(NodeError::io(operation))?;
        let writer = LogWriter {
            disk,
            config,
            segments,
            sequence,
            file,
            unsynced: false,
            failed: None,
            poison,
            stats: stats.clone(),
            permits: permits.clone(),
        };
        start_writer(writer, inbox, dir_lock).map_err(NodeError::io("starting the log writer"))?;
        Ok(SharedLog { queue, permits, queue_bytes_max, poisoned, stats })
    }

    /// Waits for space in the queue, then enqueues the operation.
    pub(super) async fn submit(&self, write: LogWrite) {
        let permits = write.encoded.len().min(self.queue_bytes_max) as u32;
        match self.permits.acquire_many(permits).await {
            Ok(acquired) => acquired.forget(),
            Err(_) => return reject(write, &io::Error::other("log is closed")),
        }
        self.send(write, permits);
    }

    /// Enqueues the operation without waiting. Only for small and rare records.
    pub(super) fn submit_now(&self, write: LogWrite) {
        self.send(write, 0);
    }

    fn send(&self, write: LogWrite, permits: u32) {
        if let Err(mpsc::error::SendError(WriterMessage::Write { write, .. })) =
            self.queue.send(WriterMessage::Write { write, permits })
        {
            reject(write, &io::Error::other("log is closed"));
        }
    }

    /// The reason why the log accepts no more operations, after a failed write or sync.
    pub(crate) fn poisoned(&self) -> watch::Receiver<Option<String>> {
        self.poisoned.clone()
    }

    pub(crate) fn stats(&self) -> &LogStats {
        &self.stats
    }

    /// Writes and syncs everything in the queue, then stops the writer. Returns when the lock of the directory is
    /// released.
    pub(crate) async fn close(&self) {
        let (sender, closed) = oneshot::channel();
        if self.queue.send(WriterMessage::Close(sender)).is_ok() {
            // An error means that the writer has already ended.
            let _ = closed.await;
        }
    }
}

fn reject(write: LogWrite, error: &io::Error) {
    if let Some(callback) = write.on_synced {
        callback(Err(copy_error(error)));
    }
}

fn copy_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

fn create_segment(
    disk: &dyn LogDisk,
    identity: &NodeIdentity,
    sequence: u64,
    segments: &mut SegmentUsage,
) -> io::Result<Box<dyn LogFile>> {
    let header = record::encode_segment_header(sequence, identity);
    let mut file = disk.create(&segment_file_name(sequence))?;
    file.append(&header)?;
    file.sync()?;
    disk.sync_dir()?;
    segments.add_segment(sequence, header.len() as u64);
    Ok(file)
}

/// Runs the writer on its own thread, because it blocks on the disk.
#[cfg(not(feature = "simulation"))]
fn start_writer(
    mut writer: LogWriter,
    mut inbox: mpsc::UnboundedReceiver<WriterMessage>,
    dir_lock: DirLock,
) -> io::Result<()> {
    let run = move || {
        let mut closed = None;
        while closed.is_none()
            && let Some(first) = inbox.blocking_recv()
        {
            let batch = WriteBatch::collect(first, &mut inbox);
            writer.append(&batch);
            closed = writer.complete(batch);
        }
        drop(dir_lock);
        // The caller of `close` may open the directory again immediately.
        drop(closed);
    };
    std::thread::Builder::new().name("raft-log".into()).spawn(run).map(drop)
}

/// Runs the writer in simulated time. A sync takes some time, so that a simulated crash can precede it.
#[cfg(feature = "simulation")]
fn start_writer(
    mut writer: LogWriter,
    mut inbox: mpsc::UnboundedReceiver<WriterMessage>,
    dir_lock: DirLock,
) -> io::Result<()> {
    tokio::spawn(async move {
        let mut closed = None;
        while closed.is_none()
            && let Some(first) = inbox.recv().await
        {
            let batch = WriteBatch::collect(first, &mut inbox);
            writer.append(&batch);
            if writer.must_sync(&batch) {
                tokio::time::sleep(crate::simulation::sync_time()).await;
            }
            closed = writer.complete(batch);
        }
        drop(dir_lock);
        drop(closed);
    });
    Ok(())
}

/// Operations that are written together.
struct WriteBatch {
    writes: Vec<LogWrite>,
    bytes: usize,
    permits: usize,
    /// Set if the writer has to stop after this batch.
    closed: Option<oneshot::Sender<()>>,
}

impl WriteBatch {
    /// Takes everything in the queue, up to the size of one write.
    fn collect(first: WriterMessage, inbox: &mut mpsc::UnboundedReceiver<WriterMessage>) -> WriteBatch {
        let mut batch = WriteBatch { writes: Vec::new(), bytes: 0, permits: 0, closed: None };
        let mut next = Some(first);
        while let Some(message) = next.take() {
            match message {
                WriterMessage::Write { write, permits } => {
                    batch.bytes += write.encoded.len();
                    batch.permits += permits as usize;
                    batch.writes.push(write);
                }
                WriterMessage::Close(sender) => batch.closed = Some(sender),
            }
            if batch.bytes < WRITE_BYTES_MAX && batch.closed.is_none() {
                next = inbox.try_recv().ok();
            }
        }
        batch
    }
}

pub(super) struct LogWriter {
    pub(super) disk: Arc<dyn LogDisk>,
    config: LogConfig,
    pub(super) segments: SegmentUsage,
    /// Sequence number of the current segment.
    pub(super) sequence: u64,
    pub(super) file: Box<dyn LogFile>,
    pub(super) unsynced: bool,
    failed: Option<io::Error>,
    poison: watch::Sender<Option<String>>,
    stats: Arc<LogStats>,
    permits: Arc<Semaphore>,
}

impl LogWriter {
    /// Writes the batch without waiting for a sync.
    fn append(&mut self, batch: &WriteBatch) {
        self.stats.sync_timer.begin_write();
        self.run_step(|writer| writer.write(batch));
    }

    fn must_sync(&self, batch: &WriteBatch) -> bool {
        self.unsynced && batch.writes.iter().any(|write| write.on_synced.is_some())
    }

    /// Syncs if an operation requires it and completes all operations. Only then deletes and copies segments, because
    /// that can take long. Returns the sender of a close request.
    fn complete(&mut self, batch: WriteBatch) -> Option<oneshot::Sender<()>> {
        let syncs = self.must_sync(&batch);
        if syncs {
            self.run_step(LogWriter::sync);
        }
        self.stats.sync_timer.end_write(syncs);
        for write in batch.writes {
            self.update_usage(&write);
            if let Some(callback) = write.on_synced {
                callback(self.failed.as_ref().map_or(Ok(()), |error| Err(copy_error(error))));
            }
        }
        self.permits.add_permits(batch.permits);
        self.run_step(LogWriter::clean);
        if batch.closed.is_some() {
            self.run_step(LogWriter::sync);
            self.permits.close();
        }
        batch.closed
    }

    /// The first failure is final, because the state of the file after a failed write or sync is unknown.
    fn run_step(&mut self, step: impl FnOnce(&mut Self) -> io::Result<()>) {
        if self.failed.is_none()
            && let Err(error) = step(self)
        {
            tracing::error!(%error, "the raft log is poisoned: a write or sync failed");
            self.poison.send_replace(Some(format!("raft log: {error}")));
            self.failed = Some(error);
        }
    }

    fn write(&mut self, batch: &WriteBatch) -> io::Result<()> {
        if batch.bytes == 0 {
            return Ok(());
        }
        self.roll_before(batch.bytes as u64)?;
        match &batch.writes[..] {
            [write] => self.file.append(&write.encoded)?,
            writes => {
                let mut joined = Vec::with_capacity(batch.bytes);
                writes.iter().for_each(|write| joined.extend_from_slice(&write.encoded));
                self.file.append(&joined)?;
            }
        }
        self.unsynced = true;
        self.segments.add_bytes(self.sequence, batch.bytes as u64);
        self.stats.operations.fetch_add(batch.writes.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        if self.unsynced {
            self.file.sync()?;
            self.stats.syncs.fetch_add(1, Ordering::Relaxed);
            self.unsynced = false;
        }
        Ok(())
    }

    /// Starts a new segment if `bytes` more would make the current one too large. The old one is synced first, so that
    /// only the last segment can be incomplete.
    pub(super) fn roll_before(&mut self, bytes: u64) -> io::Result<()> {
        let current_bytes = self.segments.bytes_of(self.sequence);
        if current_bytes + bytes <= self.config.segment_bytes
            || current_bytes <= record::OVERHEAD_BYTES + SMALLEST_SEGMENT_BYTES
        {
            return Ok(());
        }
        self.sync()?;
        self.file = create_segment(&*self.disk, &self.config.identity, self.sequence + 1, &mut self.segments)?;
        self.sequence += 1;
        Ok(())
    }

    fn update_usage(&mut self, write: &LogWrite) {
        let location = RecordLocation { sequence: self.sequence, bytes: write.encoded.len() as u64 };
        match &write.change {
            LogChange::Entries(entries) => {
                for (index, bytes) in entries {
                    self.segments.add_entry(write.group, *index, RecordLocation { bytes: *bytes, ..location });
                }
            }
            LogChange::Vote => self.segments.set_vote(write.group, location),
            LogChange::TruncateFrom(index) => self.segments.truncate_from(write.group, *index),
            LogChange::Purge(upto) => self.segments.purge(write.group, *upto, location),
            LogChange::Remove => self.segments.remove_group(write.group),
            LogChange::Retire => self.segments.retire_group(write.group, location),
            LogChange::CommitOnly => {}
        }
        if let Some(bytes) = write.commit_bytes {
            self.segments.set_committed(write.group, RecordLocation { bytes, ..location });
        }
    }

    /// Deletes segments without live records, oldest first and with one directory sync each, so that no gap can appear
    /// in the sequence. Copies the live records of the oldest segment forward when that pays.
    fn clean(&mut self) -> io::Result<()> {
        if let Some(sequence) = self.segments.oldest_if_mostly_unused(self.config.segment_bytes) {
            self.copy_forward(sequence)?;
        }
        while let Some(sequence) = self.segments.oldest_if_unused() {
            // The newer records that made this segment obsolete may be written but not synced yet.
            self.sync()?;
            self.disk.remove(&segment_file_name(sequence))?;
            self.disk.sync_dir()?;
            self.segments.remove_segment(sequence);
        }
        Ok(())
    }
}
