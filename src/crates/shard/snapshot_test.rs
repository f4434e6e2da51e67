use std::fs::{self, File};
use std::time::Instant;

use super::*;
use crate::{BatchMetadata, CreatePartitions, ObjectAppend, PartitionBatches, ShardEntry, Slot};
use milepost_types::{BrokerEpoch, BrokerId, ObjectId, TopicId};

const PARTITIONS: u32 = 100_000;
const PARTITIONS_PER_OBJECT: u32 = 1_000;

/// A state with this many pointers in each partition.
fn state(partitions: u32, pointers: u64) -> ShardState {
    let mut state = ShardState::default();
    let mut apply = |entry: ShardEntry| drop(state.apply(1, &entry.encode()).expect("a valid entry"));
    let create = CreatePartitions {
        topic: TopicId::from_bytes([7; 16]),
        partitions: (0..partitions as i32).collect(),
        ..CreatePartitions::default()
    };
    apply(ShardEntry::CreatePartitions(create));
    let mut sequence = 0;
    for round in 0..pointers {
        for first in (0..partitions).step_by(PARTITIONS_PER_OBJECT as usize) {
            sequence += 1;
            let object =
                ObjectId { broker: BrokerId(1), epoch: BrokerEpoch(1), sequence, attempt: 1, ..ObjectId::default() };
            let append_time = 1_700_000_000_000 + round as i64 * 250;
            let batch = BatchMetadata { len: 3_000, offset_count: 30, max_timestamp: append_time, sequence: None };
            let part = |slot| PartitionBatches {
                slot: Slot(slot),
                start: u64::from(slot - first) * 3_000,
                batches: vec![batch],
            };
            let parts = (first..partitions.min(first + PARTITIONS_PER_OBJECT)).map(part).collect();
            let append = ObjectAppend { object, previous_sequence: sequence - 1, parts };
            apply(ShardEntry::Append { append_time, append });
        }
    }
    state
}

/// A field of `/proc/self/status`, in MB.
fn memory_mb(field: &str) -> u64 {
    let status = fs::read_to_string("/proc/self/status").expect("Linux");
    let line = status.lines().find(|line| line.starts_with(field)).expect("a known field");
    line.split_whitespace().nth(1).and_then(|kb| kb.parse::<u64>().ok()).expect("a number") / 1000
}

/// Runs `work` and prints its duration and the peak of the memory that it needed in addition.
fn measure<T>(name: &str, work: impl FnOnce() -> T) -> T {
    fs::write("/proc/self/clear_refs", "5").expect("resets the peak");
    let before = memory_mb("VmRSS");
    let started = Instant::now();
    let result = work();
    let seconds = started.elapsed().as_secs_f64();
    println!("{name}: {seconds:.2} s, {} MB more memory at the peak", memory_mb("VmHWM").saturating_sub(before));
    result
}

/// `cargo test --release -p milepost-shard --lib snapshot -- --ignored --nocapture`
#[test]
#[ignore = "prints times and memory"]
fn cost_of_a_large_snapshot() {
    let state = measure("apply", || state(PARTITIONS, 30));
    let path = std::env::temp_dir().join(format!("milepost-{}.snapshot", std::process::id()));
    measure("write to a file", || state.write_snapshot(File::create(&path).expect("created")).expect("written"));
    println!("{} bytes", fs::metadata(&path).expect("written").len());
    measure("digest", || state.digest());
    drop(state);
    measure("restore", || ShardState::read_snapshot(File::open(&path).expect("opened")).expect("valid"));
    fs::remove_file(path).expect("removed");
}

#[test]
fn a_snapshot_is_written_and_read_in_small_pieces() {
    /// Counts the calls and remembers the longest piece.
    struct Pieces(Vec<u8>, usize);
    impl Write for Pieces {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.1 = self.1.max(bytes.len());
            self.0.write(bytes)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let state = state(2_000, 5);
    let mut out = Pieces(Vec::new(), 0);
    state.write_snapshot(&mut out).unwrap();
    assert!(out.0.len() > 2 * BUFFER_BYTES && out.1 <= BUFFER_BYTES, "{} bytes, {} at once", out.0.len(), out.1);
    assert_eq!(ShardState::read_snapshot(&out.0[..]).unwrap(), state);
    let digest = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &out.0) as u32;
    assert_eq!(state.digest(), digest);
    out.0.push(0);
    assert!(matches!(ShardState::read_snapshot(&out.0[..]), Err(SnapshotError::TooLong)));
    assert!(ShardState::read_snapshot(&out.0[..out.0.len() - 2]).is_err());
    assert!(ShardState::read_snapshot(&[][..]).is_err());
}

#[test]
fn errors_of_the_writer_are_returned() {
    let mut full = [0; 100];
    assert!(state(100, 5).write_snapshot(&mut full[..]).is_err());
}
