//! Listers: one client per zone that polls the end offsets of all partitions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::Result;

use crate::event::{Isolation, Role};
use crate::reader::Reader;
use crate::workload::Workload;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The last stable offset is requested first: a high watermark requested later cannot be below it.
pub fn run(workload: &Arc<Workload>, zone: &str) -> Result<()> {
    let open = |isolation| Reader::open(workload, zone, Role::Lister, isolation);
    let (stable, all) = (open(Isolation::Committed)?, open(Isolation::Uncommitted)?);
    let is_running = || !workload.stop.load(Ordering::Relaxed);
    while is_running() {
        // The topics alternate. librdkafka keeps the leaders of a topic until a request for that topic gets an error,
        // so each topic must be requested in the few seconds in which a stopping broker redirects its clients.
        let mut keys = workload.keys_written();
        keys.sort_by_key(|key| workload.place_of(*key).1);
        // While its broker is dead, each request of a lister takes the whole timeout.
        for key in keys.into_iter().take_while(|_| is_running()) {
            stable.list(key, REQUEST_TIMEOUT);
            all.list(key, REQUEST_TIMEOUT);
            thread::sleep(workload.list_pause);
        }
    }
    stable.close();
    all.close();
    Ok(())
}
