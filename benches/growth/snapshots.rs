use std::process::Command;
use std::time::{Duration, Instant};

use milepost_shard::ShardState;

use crate::load::{NOW, PARTITIONS_PER_OBJECT, append, new_state};
use crate::resident_bytes;

/// Measures each number of partitions in a process of its own, because freed memory would distort the next result.
pub fn run(pointers: u64) {
    println!(
        "| partitions | pointers | RAM each | snapshot each | copy of the state | longest apply during a snapshot | median | \
         serialize | restore |"
    );
    println!("|---|---|---|---|---|---|---|---|---|");
    for partitions in ["1000", "100000"] {
        let program = std::env::current_exe().expect("the path of this program");
        let status = Command::new(program).args(["snapshots", partitions, &pointers.to_string()]).status();
        assert!(status.expect("this program can be started").success());
    }
}

pub fn measure(partitions: u32, pointers: u64) {
    let mut state = new_state(partitions);
    let memory_before = resident_bytes();
    let objects = pointers / u64::from(PARTITIONS_PER_OBJECT);
    for number in 0..objects {
        append(&mut state, partitions, number, NOW + number as i64);
    }
    let memory = resident_bytes().saturating_sub(memory_before);

    // Like in a replica, the copy is taken between two entries and serialized while others are applied.
    let started = Instant::now();
    let copy = state.clone();
    let copy_time = started.elapsed();
    let serialize = std::thread::spawn(move || {
        let started = Instant::now();
        (copy.to_snapshot(), started.elapsed())
    });
    let mut apply_times = Vec::new();
    let mut number = objects;
    // At least once to each partition.
    while !serialize.is_finished() || apply_times.len() < (partitions / PARTITIONS_PER_OBJECT) as usize {
        let started = Instant::now();
        append(&mut state, partitions, number, NOW + number as i64);
        apply_times.push(started.elapsed());
        number += 1;
    }
    let (snapshot, serialize_time) = serialize.join().expect("serialization does not panic");
    let started = Instant::now();
    let restored = ShardState::from_snapshot(&snapshot).expect("valid snapshot");
    let restore_time = started.elapsed();
    drop(restored);
    apply_times.sort_unstable();
    let [median, longest] = [apply_times[apply_times.len() / 2], apply_times[apply_times.len() - 1]];
    let ms = |duration: Duration| format!("{:.2} ms", duration.as_secs_f64() * 1e3);
    println!(
        "| {partitions} | {pointers} | {:.1} B | {:.1} B | {} | {} | {} | {} | {} |",
        memory as f64 / pointers as f64,
        snapshot.len() as f64 / pointers as f64,
        ms(copy_time),
        ms(longest),
        ms(median),
        ms(serialize_time),
        ms(restore_time),
    );
}
