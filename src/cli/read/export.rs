//! `milepost read --output`: a file for each partition, and a checkpoint from which a later run continues.
//!
//! The checkpoint has the next offset and the length of each file. It is written after the files are synced, and a later
//! run cuts them back to it. So each record is in its file once, wherever a run was interrupted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use milepost_reader::Chunk;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::mpsc;

use crate::args::Isolation;
use crate::partitions::{Offsets, Partitions};
use crate::read::OUTPUT_BUFFER_BYTES;
use crate::read::args::OutputFormat;
use crate::read::fetcher::Fetched;
use crate::read::printer::Printer;
use crate::table::{bytes, print_report};

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Checkpoint {
    topic_id: String,
    format: OutputFormat,
    isolation: Isolation,
    partitions: BTreeMap<i32, Position>,
}

#[derive(Serialize, Deserialize)]
struct Position {
    offset: i64,
    bytes: u64,
}

pub(super) struct Export {
    dir: PathBuf,
    /// The directory, locked against other exports.
    locked: File,
    topic: String,
    checkpoint: Checkpoint,
    unsynced: BTreeSet<i32>,
}

impl Export {
    pub fn open(
        dir: &Path,
        partitions: &Partitions,
        format: OutputFormat,
        isolation: Isolation,
    ) -> anyhow::Result<Export> {
        let locked = fs::create_dir_all(dir).and_then(|()| File::open(dir));
        let locked = locked.with_context(|| format!("--output {}", dir.display()))?;
        // Some network file systems cannot lock a directory.
        let is_in_use = matches!(locked.try_lock(), Err(fs::TryLockError::WouldBlock));
        ensure!(!is_in_use, "another export is writing to {}", dir.display());
        let checkpoint =
            Checkpoint { topic_id: partitions.topic_id.to_string(), format, isolation, partitions: BTreeMap::new() };
        let topic = partitions.topic.clone();
        let mut export = Export { dir: dir.to_owned(), locked, topic, checkpoint, unsynced: BTreeSet::new() };
        let path = export.checkpoint_path();
        export.resume().with_context(|| format!("cannot continue from {} (use another directory)", path.display()))?;
        Ok(export)
    }

    fn resume(&mut self) -> anyhow::Result<()> {
        let saved: Checkpoint = match fs::read(self.checkpoint_path()) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
            read => serde_json::from_slice(&read?)?,
        };
        ensure!(saved.topic_id == self.checkpoint.topic_id, "it is of another topic with this name");
        ensure!(saved.format == self.checkpoint.format, "it has another --format");
        ensure!(saved.isolation == self.checkpoint.isolation, "it has another --isolation");
        for (index, position) in &saved.partitions {
            let path = self.path(*index);
            let length = fs::metadata(&path).map_or(0, |metadata| metadata.len());
            ensure!(length >= position.bytes, "{} is missing or was shortened", path.display());
            self.append_to(*index)?.set_len(position.bytes)?;
        }
        eprintln!("continuing from {}", self.checkpoint_path().display());
        self.checkpoint = saved;
        Ok(())
    }

    /// The next offset of each partition. Empty for a new export.
    pub fn positions(&self) -> Offsets {
        self.checkpoint.partitions.iter().map(|(index, position)| (*index, position.offset)).collect()
    }

    /// Prints the progress from `starts` to `ends` on stderr, and a summary on stdout.
    pub fn run(
        mut self,
        mut printer: Printer,
        mut responses: mpsc::Receiver<Fetched>,
        starts: &Offsets,
        ends: &Offsets,
        json: bool,
    ) -> anyhow::Result<()> {
        self.add_partitions(starts)?;
        let (total, mut saved_at) = (self.remaining(ends).max(1), Instant::now());
        let progress = |export: &Export, records: u64| {
            let percent = (100.0 * (1.0 - export.remaining(ends) as f64 / total as f64)).floor();
            format!("{percent} %: {records} records exported, the files have {}\n", bytes(export.bytes()))
        };
        while let Some(Fetched { chunks, .. }) = responses.blocking_recv() {
            for chunk in &chunks {
                let written = self.write(&mut printer, chunk);
                written.with_context(|| format!("cannot write {}", self.path(chunk.partition).display()))?;
            }
            if saved_at.elapsed() > CHECKPOINT_INTERVAL && !self.unsynced.is_empty() {
                self.save()?;
                saved_at = Instant::now();
                eprint!("{}", progress(&self, printer.records));
            }
        }
        self.save()?;
        let summary = json!({
            "topic": self.topic,
            "records": printer.records,
            "bytes": self.bytes(),
            "complete": self.remaining(ends) == 0,
        });
        print_report(&summary, json, |_| progress(&self, printer.records))
    }

    /// A file is in the checkpoint before it is created. So any other file is not of this export, and is left alone.
    fn add_partitions(&mut self, starts: &Offsets) -> anyhow::Result<()> {
        let new: Vec<_> = starts.iter().filter(|(index, _)| !self.checkpoint.partitions.contains_key(index)).collect();
        if new.is_empty() {
            return Ok(());
        }
        for &(&index, &offset) in &new {
            ensure!(!self.path(index).exists(), "{} exists already: use another directory", self.path(index).display());
            self.checkpoint.partitions.insert(index, Position { offset, bytes: 0 });
        }
        self.save()?;
        new.into_iter().try_for_each(|(index, _)| self.append_to(*index).map(drop))
    }

    fn write(&mut self, printer: &mut Printer, chunk: &Chunk) -> anyhow::Result<()> {
        self.add_partitions(&[(chunk.partition, chunk.offsets.start)].into())?;
        let mut file = BufWriter::with_capacity(OUTPUT_BUFFER_BYTES, self.append_to(chunk.partition)?);
        printer.print(&self.topic, chunk, &mut file)?;
        file.flush()?;
        let whole_batch = chunk.batches.last().filter(|_| printer.format == OutputFormat::Batches);
        let offset = chunk.offsets.end.max(whole_batch.map_or(0, |batch| batch.offsets().end));
        let position = Position { offset, bytes: file.get_ref().metadata()?.len() };
        self.checkpoint.partitions.insert(chunk.partition, position);
        self.unsynced.insert(chunk.partition);
        Ok(())
    }

    fn save(&mut self) -> anyhow::Result<()> {
        while let Some(index) = self.unsynced.pop_first() {
            self.append_to(index)?.sync_data()?;
        }
        let temporary = self.checkpoint_path().with_extension("checkpoint-new");
        let mut file = File::create(&temporary).with_context(|| format!("cannot write {}", temporary.display()))?;
        file.write_all(&serde_json::to_vec(&self.checkpoint)?)?;
        file.sync_data()?;
        fs::rename(temporary, self.checkpoint_path())?;
        Ok(self.locked.sync_all()?)
    }

    fn remaining(&self, ends: &Offsets) -> i64 {
        ends.iter().map(|(index, end)| (end - self.checkpoint.partitions[index].offset).max(0)).sum()
    }

    fn bytes(&self) -> u64 {
        self.checkpoint.partitions.values().map(|position| position.bytes).sum()
    }

    /// Files are not kept open, because a topic may have more partitions than a process has descriptors.
    fn append_to(&self, index: i32) -> anyhow::Result<File> {
        let path = self.path(index);
        File::options().create(true).append(true).open(&path).with_context(|| path.display().to_string())
    }

    fn path(&self, index: i32) -> PathBuf {
        let extension = match self.checkpoint.format {
            OutputFormat::Value => "txt",
            OutputFormat::Json => "jsonl",
            OutputFormat::Batches => "log",
        };
        self.dir.join(format!("{}-{index}.{extension}", self.topic))
    }

    fn checkpoint_path(&self) -> PathBuf {
        self.dir.join(format!("{}.checkpoint", self.topic))
    }
}
