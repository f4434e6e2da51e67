use std::sync::Arc;

use futures::stream::{FuturesUnordered, StreamExt};
use milepost_base::simulated;
use milepost_cluster::cache::Cache;
use milepost_cluster::replica::IncomingEntry;
use tokio::sync::mpsc;

/// Half of the limit for concurrent GETs, which prefetches share with readers.
const PREFETCHES_MAX: usize = 8;

/// Fetches the bytes that local readers wait for while the entry with their pointers is still being committed. The
/// readers then find the bytes in the cache or join the fetch. Returns when the last replica has dropped its sender.
pub async fn prefetch(cache: Arc<Cache>, mut incoming: mpsc::Receiver<IncomingEntry>) {
    let mut running = FuturesUnordered::new();
    let running_max = simulated::limit("prefetches", PREFETCHES_MAX, 1..=2);
    let mut is_open = true;
    while is_open || !running.is_empty() {
        tokio::select! {
            next = incoming.recv(), if is_open && running.len() < running_max => match next {
                Some(entry) => {
                    let range = entry.awaited_range();
                    running.extend(range.map(|(object, range)| cache.prefetch(object, range)));
                }
                None => is_open = false,
            },
            Some(()) = running.next() => {}
        }
    }
}
