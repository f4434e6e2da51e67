use milepost_cluster::replica::LocalShard;
use tokio::time::Instant;

/// The shard's clock, in milliseconds. Ages in the log are measured with it, so that brokers need no synchronized
/// clocks. It stops while the shard has no coordinator.
#[derive(Debug, Clone, Copy)]
pub struct ShardClock {
    start_ms: u64,
    started_at: Instant,
}

impl ShardClock {
    /// Continues from the latest time in the log.
    pub fn start(shard: &LocalShard) -> ShardClock {
        let start_ms = shard.replica().read(|state| state.groups().clock_ms());
        ShardClock { start_ms, started_at: Instant::now() }
    }

    pub fn now_ms(&self) -> u64 {
        self.ms_at(Instant::now())
    }

    pub fn ms_at(&self, at: Instant) -> u64 {
        self.start_ms + at.duration_since(self.started_at).as_millis() as u64
    }
}
