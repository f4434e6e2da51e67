//! Limits the results of strict topics that wait for the log archive.

use milepost_base::metrics::MemoryUsage;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The memory budget for waiting results is the request memory divided by this number.
const MEMORY_DIVISOR: usize = 4;

/// The budget for results that wait for the archive. It is separate, so that a stall takes no memory from other requests.
pub struct StrictMemory {
    free: Semaphore,
    bytes_max: usize,
}

impl StrictMemory {
    pub fn new(memory_bytes_max: usize) -> StrictMemory {
        let bytes_max = (memory_bytes_max / MEMORY_DIVISOR).min(u32::MAX as usize);
        StrictMemory { free: Semaphore::new(bytes_max), bytes_max }
    }

    pub fn usage(&self) -> MemoryUsage {
        let limit_bytes = self.bytes_max;
        MemoryUsage { budget: "strict_results", bytes: limit_bytes - self.free.available_permits(), limit_bytes }
    }

    /// A request that exceeds the budget takes all of it. Otherwise it could never succeed.
    pub fn try_charge(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        self.free.try_acquire_many(bytes.min(self.bytes_max) as u32).ok()
    }
}
