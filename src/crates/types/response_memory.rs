use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A reservation in the memory pool for requests. It is released when the last clone is dropped.
pub type MemoryPermit = Arc<dyn Any + Send + Sync>;

/// A single response uses at most a quarter of the pool.
const RESPONSE_SHARE: usize = 4;

/// Limits the memory of responses, separately from that of requests.
///
/// The memory of a response that its client does not read immediately is moved to a separate part of the pool. If that
/// part is exhausted, the move fails immediately. So slow clients release the memory that other responses wait for
/// within about a second.
#[derive(Debug)]
pub struct ResponseMemoryPool {
    bytes_max: usize,
    regular: Arc<Semaphore>,
    /// Limits the part of `regular` for consumers that are far behind. Their records come from the object store, which
    /// may be slow.
    catch_up: Arc<Semaphore>,
    slow: Arc<Semaphore>,
}

impl ResponseMemoryPool {
    /// Slow clients get half of `bytes_max` in addition.
    pub fn new(bytes_max: usize) -> Arc<ResponseMemoryPool> {
        let bytes_max = bytes_max.clamp(RESPONSE_SHARE, u32::MAX as usize);
        let half = || Arc::new(Semaphore::new(bytes_max / 2));
        let regular = Arc::new(Semaphore::new(bytes_max));
        Arc::new(ResponseMemoryPool { bytes_max, regular, catch_up: half(), slow: half() })
    }

    /// The reserved bytes and their limit, including the part for slow clients.
    pub fn usage(&self) -> (usize, usize) {
        let limit = self.bytes_max + self.bytes_max / 2;
        (limit - self.regular.available_permits() - self.slow.available_permits(), limit)
    }

    fn limit(&self, bytes: usize) -> u32 {
        bytes.min(self.bytes_max / RESPONSE_SHARE) as u32
    }
}

/// The memory of one response, from before its records are loaded until it is written. Clones share the reservation.
#[derive(Debug, Clone)]
pub struct ResponseMemory {
    pool: Arc<ResponseMemoryPool>,
    reserved: Arc<Mutex<ReservedMemory>>,
}

#[derive(Debug, Default)]
struct ReservedMemory {
    bytes: u32,
    regular: Option<OwnedSemaphorePermit>,
    catch_up: Option<OwnedSemaphorePermit>,
    slow: Option<OwnedSemaphorePermit>,
}

impl ResponseMemory {
    pub fn new(pool: &Arc<ResponseMemoryPool>) -> ResponseMemory {
        ResponseMemory { pool: pool.clone(), reserved: Arc::default() }
    }

    /// Waits for memory and reserves it. Must be called once per response. Returns the number of reserved bytes, which
    /// is less than `bytes` if `bytes` exceeds the limit for a response. `is_catch_up` is set for a consumer that is
    /// far behind.
    pub async fn acquire(&self, bytes: usize, is_catch_up: bool) -> usize {
        const OPEN: &str = "the semaphores are never closed";
        let bytes = self.pool.limit(bytes);
        let catch_up = if is_catch_up {
            Some(self.pool.catch_up.clone().acquire_many_owned(bytes).await.expect(OPEN))
        } else {
            None
        };
        let regular = Some(self.pool.regular.clone().acquire_many_owned(bytes).await.expect(OPEN));
        *self.reserved() = ReservedMemory { bytes, regular, catch_up, slow: None };
        bytes as usize
    }

    /// Adjusts the reservation to the actual size of the response. Returns false if this needs more memory than is
    /// available; the response must then be made smaller.
    pub fn resize(&self, bytes: usize) -> bool {
        let bytes = self.pool.limit(bytes);
        let mut reserved = self.reserved();
        if bytes > reserved.bytes {
            let missing = bytes - reserved.bytes;
            let Ok(permit) = self.pool.regular.clone().try_acquire_many_owned(missing) else { return false };
            match &mut reserved.regular {
                Some(regular) => regular.merge(permit),
                none => *none = Some(permit),
            }
        }
        let surplus = reserved.bytes.saturating_sub(bytes) as usize;
        let ReservedMemory { regular, catch_up, .. } = &mut *reserved;
        for permit in [regular, catch_up].into_iter().flatten() {
            drop(permit.split(surplus.min(permit.num_permits())));
        }
        reserved.bytes = bytes;
        true
    }

    pub fn is_acquired(&self) -> bool {
        self.reserved().bytes > 0
    }

    /// Moves the reservation to the part for slow clients. Returns false if that is exhausted.
    pub fn try_move_to_slow_pool(&self) -> bool {
        let mut reserved = self.reserved();
        if reserved.slow.is_none() {
            let bytes = reserved.bytes.min(self.pool.bytes_max as u32 / 2);
            let Ok(slow) = self.pool.slow.clone().try_acquire_many_owned(bytes) else { return false };
            *reserved = ReservedMemory { bytes, slow: Some(slow), ..ReservedMemory::default() };
        }
        true
    }

    fn reserved(&self) -> MutexGuard<'_, ReservedMemory> {
        self.reserved.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn responses_to_slow_clients_release_regular_memory() {
        let pool = ResponseMemoryPool::new(400);
        let responses: Vec<_> = (0..4).map(|_| ResponseMemory::new(&pool)).collect();
        for response in &responses {
            assert_eq!(response.acquire(1000, false).await, 100);
        }
        let next = ResponseMemory::new(&pool);
        assert!(next.acquire(50, false).now_or_never().is_none());
        assert!(responses[0].try_move_to_slow_pool() && responses[1].try_move_to_slow_pool());
        assert!(!responses[2].try_move_to_slow_pool(), "the memory for slow clients is exhausted");
        assert_eq!(next.acquire(50, false).await, 50);
        drop(responses);
        assert_eq!(pool.slow.available_permits(), 200);
    }

    #[tokio::test]
    async fn consumers_that_catch_up_leave_half_of_the_memory_to_others() {
        let pool = ResponseMemoryPool::new(400);
        let responses: Vec<_> = (0..2).map(|_| ResponseMemory::new(&pool)).collect();
        for response in &responses {
            response.acquire(100, true).await;
        }
        assert!(ResponseMemory::new(&pool).acquire(1, true).now_or_never().is_none());
        assert_eq!(ResponseMemory::new(&pool).acquire(100, false).await, 100);
    }

    #[tokio::test]
    async fn resizing_releases_surplus_memory() {
        let pool = ResponseMemoryPool::new(400);
        let memory = ResponseMemory::new(&pool);
        memory.acquire(100, true).await;
        assert!(memory.resize(10));
        assert_eq!((pool.regular.available_permits(), pool.catch_up.available_permits()), (390, 190));
        assert!(memory.resize(60));
        assert_eq!(pool.regular.available_permits(), 340);
        drop(memory);
        assert_eq!(pool.regular.available_permits(), 400);
    }
}
