//! For how long records have been waiting for object compaction.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use milepost_cluster::replica::LocalShards;
use milepost_shard::ShardState;
use milepost_types::{Offset, Partition};
use tokio::time::Instant;

pub(super) struct PointerAges {
    shards: Arc<LocalShards>,
    /// Pointers have no commit time, and producers choose the timestamps. So this has an earlier high watermark of each
    /// partition, with the time of the call that saw it. Pointers below it are at least that old.
    waiting: Mutex<HashMap<Partition, (Offset, Instant)>>,
}

impl PointerAges {
    pub fn new(shards: Arc<LocalShards>) -> PointerAges {
        PointerAges { shards, waiting: Mutex::default() }
    }

    /// A lower bound for the age of the oldest pointer into a write-ahead object. Blocks.
    pub fn oldest(&self) -> Duration {
        let now = Instant::now();
        let mut waiting = self.waiting.lock().expect("no holder panics");
        let earlier = std::mem::take(&mut *waiting);
        for shard in self.shards.all() {
            let state = shard.replica().read(ShardState::clone);
            for partition in state.partitions() {
                let mut pointers =
                    partition.pointers.from_write_ahead().skip_while(|p| p.last_offset < partition.log_start_offset);
                let Some(oldest) = pointers.find(|pointer| pointer.level == 0 && pointer.control.is_none()) else {
                    continue;
                };
                let seen = earlier.get(&partition.id).filter(|(end, _)| oldest.base_offset < *end);
                waiting.insert(partition.id, seen.copied().unwrap_or((partition.high_watermark, now)));
            }
        }
        waiting.values().map(|(_, since)| now - *since).max().unwrap_or_default()
    }
}
