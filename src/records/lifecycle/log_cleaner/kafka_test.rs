//! Compares log cleaning with Apache Kafka's own cleaner. Run by `tests/conformance/log-cleaner.sh`.

use std::env;
use std::io::{BufWriter, Write};
use std::process::{Command, Stdio};

use bytes::Bytes;
use milepost_types::Offset;
use rand::RngExt;

use super::random_log_test::RandomLog;

const MAP_BYTES: usize = 24 * 1000;

/// Writes random logs and passes to a Java program. It gives the same batches to Kafka's cleaner and compares what
/// remains after each pass. LogCleanerComparison.java describes the format.
#[test]
#[ignore = "needs a JDK and Apache Kafka; run tests/conformance/log-cleaner.sh"]
fn the_same_records_remain_as_with_apache_kafka() {
    let number = |name: &str| env::var(name).ok().map(|value| value.parse::<u64>().expect("a number"));
    let java = env::var("LOG_CLEANER_COMPARISON").expect("the command that starts the Java program");
    let (first_seed, case_count) = (number("SEED").unwrap_or(1), number("CASES").unwrap_or(100));
    let mut program =
        Command::new("sh").args(["-c", &java]).stdin(Stdio::piped()).spawn().expect("the Java program starts");
    let mut input = BufWriter::new(program.stdin.take().expect("its input is a pipe"));
    // If the program ends early, writing fails. Its exit code is checked below.
    let _ = (first_seed..first_seed + case_count).try_for_each(|seed| write_case(seed, &mut input));
    drop(input);
    assert!(program.wait().expect("the Java program ends").success(), "log cleaning differs from Apache Kafka");
}

fn write_case(seed: u64, out: &mut impl Write) -> std::io::Result<()> {
    let mut log = RandomLog::new(seed);
    log.has_null_keys = log.random.random_bool(0.2);
    let delete_retention_ms = log.random.random_range(0..2000);
    out.write_all(b"N")?;
    out.write_all(&seed.to_be_bytes())?;
    out.write_all(&i64::to_be_bytes(delete_retention_ms))?;
    // Kafka also retains the last batch of each active producer. In half of the cases no producer is active.
    out.write_all(&[log.random.random()])?;
    let mut first_dirty = Offset(0);
    for _ in 0..log.random.random_range(2..30) {
        let batches = log.append_range();
        write_bytes(b'B', &batches.concat().into(), out)?;
        log.now += log.random.random_range(0..1000);
        let end = log.cleanable_end();
        if end > first_dirty && log.random.random_bool(0.7) {
            first_dirty = log.clean(first_dirty, end, delete_retention_ms, MAP_BYTES, usize::MAX);
            out.write_all(b"C")?;
            out.write_all(&log.now.to_be_bytes())?;
            out.write_all(&end.0.to_be_bytes())?;
            let bytes: Vec<_> = log.ranges.iter().map(|(range, _)| range.clone()).collect();
            write_bytes(b'O', &bytes.concat().into(), out)?;
        }
    }
    Ok(())
}

fn write_bytes(kind: u8, bytes: &Bytes, out: &mut impl Write) -> std::io::Result<()> {
    out.write_all(&[kind])?;
    out.write_all(&(bytes.len() as u32).to_be_bytes())?;
    out.write_all(bytes)
}
