//! The final scan: in every zone two new clients, one with read_committed and one with read_uncommitted, read every key
//! from beginning to end, topic by topic.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::event::{Isolation, Key, Role};
use crate::reader::Reader;
use crate::workload::Workload;

pub const REOPEN_AFTER: Duration = Duration::from_secs(10);
/// Time limit without a record. A total limit would depend on the amount of data.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(60);
/// Longer than a transaction may be open.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(60);
const SETTLE_PAUSE: Duration = Duration::from_millis(200);
pub const POLL_TIME: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ANSWERS_MAX: u32 = 10;

/// Waits until the brokers of this zone return no open transaction. If one stays open, the scans will show it.
pub fn settle(workload: &Arc<Workload>, zone: &str) -> Result<()> {
    let open = |isolation| Reader::open(workload, zone, Role::Lister, isolation);
    let (stable, all) = (open(Isolation::Committed)?, open(Isolation::Uncommitted)?);
    let began = Instant::now();
    for key in workload.keys() {
        while list(&stable, key)?.1 < list(&all, key)?.1 {
            if began.elapsed() > SETTLE_TIME_MAX {
                eprintln!("history: a transaction is open in key {key} after {SETTLE_TIME_MAX:?}");
                break;
            }
            thread::sleep(SETTLE_PAUSE);
        }
    }
    stable.close();
    all.close();
    Ok(())
}

/// An incomplete scan is still recorded, and the checker reports the missing records.
pub fn run(workload: &Arc<Workload>, zone: &str, isolation: Isolation) -> Result<()> {
    let mut reader = Reader::open(workload, zone, Role::Scan, isolation)?;
    for keys in workload.keys_by_topic() {
        let mut first = HashMap::new();
        for key in &keys {
            first.insert(*key, list(&reader, *key)?.0);
        }
        reader.assign(first)?;
        let (mut progress, mut last_record) = (Instant::now(), Instant::now());
        while !is_done(workload, &reader, &keys, isolation) && progress.elapsed() < GIVE_UP_AFTER {
            if reader.poll(POLL_TIME, None) {
                (progress, last_record) = (Instant::now(), Instant::now());
            } else if last_record.elapsed() > REOPEN_AFTER {
                reader.renew()?;
                last_record = Instant::now();
            }
        }
    }
    reader.close();
    Ok(())
}

/// The broker has reported the end, and it is not below any acknowledged offset. The ends of transactions take offsets,
/// so a reader cannot detect the end by the records it got. Only one topic is read at a time, because the client
/// reports the end of a partition with its number, but without its topic.
fn is_done(workload: &Workload, reader: &Reader, keys: &[Key], isolation: Isolation) -> bool {
    keys.iter().all(|key| {
        let is_at_end = reader.ended.contains(&workload.place_of(*key).1);
        is_at_end && reader.next.get(key).is_some_and(|next| *next >= workload.acknowledged_next(isolation, *key))
    })
}

fn list(reader: &Reader, key: Key) -> Result<(i64, i64)> {
    for _ in 0..ANSWERS_MAX {
        if let Some(answer) = reader.list(key, REQUEST_TIMEOUT) {
            return Ok(answer);
        }
    }
    bail!("no broker returned the end offset of key {key}")
}
