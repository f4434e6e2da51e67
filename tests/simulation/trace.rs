//! Writes the log events of the brokers and all injected faults to a file, with simulated times. The same seed produces
//! the same bytes.

use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::classes::Class;

const FILTER: &str = "debug,openraft=off,turmoil=off,foyer=off";

static NOW_MICROS: AtomicU64 = AtomicU64::new(0);

/// Sets the simulated time. Called after each step of the simulation.
pub fn set_now(now: Duration) {
    NOW_MICROS.store(now.as_micros() as u64, Ordering::Relaxed);
}

/// Simulated time since the start.
pub fn now() -> Duration {
    Duration::from_micros(NOW_MICROS.load(Ordering::Relaxed))
}

struct SimulatedClock;

impl FormatTime for SimulatedClock {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        let now = now();
        write!(w, "{:4}.{:03}", now.as_secs(), now.subsec_millis())
    }
}

pub const GC_CYCLES: &str = "garbage collection cycles";
const TOPIC_CHANGES: &str = "class changes of topics";
const AUTO_CHANGES: &str = "changes by the class auto";

/// Names of counted events, each with the log message that it is counted by.
const COUNTED_MESSAGES: [(&str, &str); 10] = [
    ("snapshots written", "snapshot written"),
    ("snapshots installed", "installing snapshot from leader"),
    ("compaction jobs", "pointers compacted"),
    ("compaction jobs at workers", "compacted object stored by a worker"),
    ("compaction jobs that failed there", "compaction job failed at a worker"),
    ("cleaning passes", "partition cleaned"),
    ("retention entries", "expired records removed"),
    (GC_CYCLES, "garbage collection complete"),
    (TOPIC_CHANGES, "class of a topic changed"),
    (AUTO_CHANGES, "storage class auto changed"),
];

static COUNTS: [AtomicU64; COUNTED_MESSAGES.len()] = [const { AtomicU64::new(0) }; COUNTED_MESSAGES.len()];

/// The events that a run with this class should have.
pub fn counts(class: Option<Class>) -> Vec<(&'static str, u64)> {
    let all = COUNTED_MESSAGES.iter().zip(&COUNTS).map(|((event, _), count)| (*event, count.load(Ordering::Relaxed)));
    let expected = all.filter(|(event, _)| match *event {
        TOPIC_CHANGES => class.is_some(),
        AUTO_CHANGES => class == Some(Class::Auto),
        _ => true,
    });
    expected.collect()
}

static TRACE_FILE: Mutex<Option<BufWriter<File>>> = Mutex::new(None);

/// The subscriber writes each event with one call of `write`.
struct TraceWriter;

impl Write for TraceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = String::from_utf8_lossy(bytes);
        for ((_, message), count) in COUNTED_MESSAGES.iter().zip(&COUNTS) {
            count.fetch_add(line.contains(message).into(), Ordering::Relaxed);
        }
        let mut file = TRACE_FILE.lock().expect("lock is not poisoned");
        file.as_mut().map_or(Ok(bytes.len()), |file| file.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut file = TRACE_FILE.lock().expect("lock is not poisoned");
        file.as_mut().map_or(Ok(()), BufWriter::flush)
    }
}

/// Writes buffered events to the file.
pub fn finish() -> io::Result<()> {
    TraceWriter.flush()
}

/// Installs the subscriber. The environment variable `MILEPOST_LOG_FILTER` overrides the log filter.
pub fn start(file: &Path) -> io::Result<()> {
    *TRACE_FILE.lock().expect("lock is not poisoned") = Some(BufWriter::with_capacity(1 << 20, File::create(file)?));
    let filter = std::env::var("MILEPOST_LOG_FILTER").unwrap_or_else(|_| FILTER.to_owned());
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(filter))
        .with_timer(SimulatedClock)
        .with_ansi(false)
        .with_writer(|| TraceWriter)
        .init();
    Ok(())
}
