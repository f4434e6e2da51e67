//! The lines of the standard input, as many as have arrived.

use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::sync::Arc;

use anyhow::ensure;
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;

const BUFFER_BYTES: usize = 64 << 10;
const LINE_BYTES_MAX: usize = 64 << 20;
/// Limits of the lines that are read while a request is in flight.
const LINES_MAX: usize = 100_000;
const AHEAD_BYTES_MAX: usize = 8 << 20;

pub(super) struct Lines {
    lines: mpsc::Receiver<Bytes>,
    /// The bytes that may still be added to `lines`.
    memory: Arc<Semaphore>,
    reader: JoinHandle<anyhow::Result<()>>,
}

impl Lines {
    pub fn of_stdin() -> Lines {
        if io::stdin().is_terminal() {
            eprintln!("type one record per line, and end with Ctrl-D");
        }
        let (sender, lines) = mpsc::channel(LINES_MAX);
        let memory = Arc::new(Semaphore::new(AHEAD_BYTES_MAX));
        let available = memory.clone();
        let reader = tokio::task::spawn_blocking(move || {
            split(BufReader::with_capacity(BUFFER_BYTES, io::stdin()), |line| {
                Handle::current().block_on(available.acquire_many(charge(&line) as u32))?.forget();
                Ok(sender.blocking_send(line)?)
            })
        });
        Lines { lines, memory, reader }
    }

    /// Waits for at least one line. Must not be called again after the end or an error.
    pub async fn next(&mut self) -> anyhow::Result<Option<Vec<Bytes>>> {
        let mut lines = Vec::new();
        if self.lines.recv_many(&mut lines, LINES_MAX).await == 0 {
            return (&mut self.reader).await?.map(|()| None);
        }
        self.memory.add_permits(lines.iter().map(charge).sum());
        Ok(Some(lines))
    }
}

fn charge(line: &Bytes) -> usize {
    line.len().min(AHEAD_BYTES_MAX)
}

/// Removes line ends, and a BOM at the start. All other bytes are data.
fn split(mut input: impl BufRead, mut send: impl FnMut(Bytes) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let (mut buffer, mut is_first) = (Vec::new(), true);
    while input.by_ref().take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut buffer)? > 0 {
        ensure!(buffer.len() <= LINE_BYTES_MAX, "it has more than {LINE_BYTES_MAX} bytes");
        let mut line = buffer.strip_suffix(b"\r\n").or(buffer.strip_suffix(b"\n")).unwrap_or(&buffer);
        if std::mem::take(&mut is_first) {
            let is_utf16 = matches!(line, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
            ensure!(!is_utf16, "the input is UTF-16: convert it with `iconv -f UTF-16 -t UTF-8`");
            if line.contains(&b'\r') {
                eprintln!("warning: CR alone does not end a record; `tr '\\r' '\\n'` converts such line ends");
            }
            line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
        }
        send(Bytes::copy_from_slice(line))?;
        buffer.clear();
    }
    Ok(())
}
