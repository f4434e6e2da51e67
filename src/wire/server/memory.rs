use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use futures::poll;
use milepost_base::metrics::MemoryUsage;
use milepost_raft::client_address;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::server::ConnectionError;
use crate::server::memory_pool::{ChargeTarget, MemoryClaim, MemoryPool, STEP_BYTES_MIN};

/// A connection is closed when its request waits longer than this for memory. Otherwise stalled frames with unread last
/// bytes could hold memory for hours. Kafka's producers also give up after two minutes (`delivery.timeout.ms`).
const WAIT_MAX: Duration = Duration::from_secs(120);

/// The longest wait of a fetch for new records. Clients choose the time, and the request holds its memory until then. Short
/// waits under pressure keep them from blocking all other requests with long polls.
const POLL_TIME_MAX: Duration = Duration::from_secs(600);
pub(super) const POLL_TIME_UNDER_PRESSURE: Duration = Duration::from_millis(100);

/// Memory that all requests share. A request holds memory from the first bytes of its frame until it is processed.
pub(super) struct SharedRequestMemory {
    pool: Mutex<MemoryPool>,
    /// Bytes for frames that arrive too slowly: an eighth of the pool.
    overdue: Arc<Semaphore>,
    requests: AtomicU64,
    /// Number of requests that had to wait.
    waits: Arc<AtomicU64>,
}

/// The memory that one request holds. Dropping it releases the memory.
pub(super) struct RequestMemory {
    shared: Arc<SharedRequestMemory>,
    claim: MemoryClaim,
}

impl SharedRequestMemory {
    /// `request_bytes_max` is the largest amount that one request can hold.
    pub(super) fn new(bytes: usize, request_bytes_max: usize, waits: Arc<AtomicU64>) -> Arc<SharedRequestMemory> {
        let pool = Mutex::new(MemoryPool::new(bytes, request_bytes_max));
        Arc::new(SharedRequestMemory {
            pool,
            overdue: Arc::new(Semaphore::new(bytes / 8)),
            requests: AtomicU64::new(0),
            waits,
        })
    }

    /// Registers a request when the first bytes of its frame have arrived. Charged `bytes` when the frame is complete.
    pub(super) fn request(self: &Arc<Self>, address: IpAddr, bytes: usize) -> RequestMemory {
        let id = self.requests.fetch_add(1, Relaxed);
        let claim = self.pool().claim(id, client_address(address), bytes);
        RequestMemory { shared: self.clone(), claim }
    }

    pub(super) fn usage(&self, budget: &'static str) -> MemoryUsage {
        let pool = self.pool();
        MemoryUsage { budget, bytes: pool.used(), limit_bytes: pool.capacity() }
    }

    fn pool(&self) -> MutexGuard<'_, MemoryPool> {
        self.pool.lock().expect("no holder panics")
    }
}

impl RequestMemory {
    /// Largest size of the next read, of `missing` bytes of the frame.
    pub(super) fn read_size_max(&self, missing: usize) -> usize {
        self.shared.pool().read_size_max(&self.claim, missing)
    }

    /// How long the request may wait for new records.
    pub(super) fn poll_time_max(&self) -> Duration {
        if self.shared.pool().is_under_pressure() { POLL_TIME_UNDER_PRESSURE } else { POLL_TIME_MAX }
    }

    /// Permission to keep the memory although the frame arrives too slowly. `None` if too many frames do so.
    pub(super) fn overdue_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.shared.overdue.clone().try_acquire_many_owned(u32::try_from(self.claim.bytes_max).ok()?).ok()
    }

    /// Charges an incomplete frame in steps for the bytes that have arrived.
    ///
    /// # Errors
    /// [`ConnectionError::NoMemory`] after two minutes.
    pub(super) async fn charge_arrived(&mut self, bytes: usize) -> Result<(), ConnectionError> {
        if bytes < self.claim.bytes + STEP_BYTES_MIN {
            return Ok(());
        }
        self.charge(ChargeTarget::Arrived(bytes)).await
    }

    /// Charges a complete frame.
    ///
    /// # Errors
    /// [`ConnectionError::NoMemory`] after two minutes.
    pub(super) async fn charge_complete(&mut self) -> Result<(), ConnectionError> {
        self.charge(ChargeTarget::Complete).await
    }

    async fn charge(&mut self, target: ChargeTarget) -> Result<(), ConnectionError> {
        let mut charged = poll_fn(|context| {
            let is_charged = self.shared.pool().charge(&mut self.claim, target, context.waker());
            if is_charged { Poll::Ready(()) } else { Poll::Pending }
        });
        if poll!(&mut charged).is_ready() {
            return Ok(());
        }
        self.shared.waits.fetch_add(1, Relaxed);
        timeout(WAIT_MAX, charged).await.map_err(|_| ConnectionError::NoMemory)
    }
}

impl Drop for RequestMemory {
    fn drop(&mut self) {
        self.shared.pool().release(&self.claim);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::time::Instant;

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[tokio::test(start_paused = true)]
    async fn memory_of_a_dropped_request_goes_to_the_next_waiting_request() {
        let shared = SharedRequestMemory::new(100, 100, Arc::default());
        let mut first = shared.request(CLIENT, 100);
        first.charge_complete().await.unwrap();
        let wait = || {
            let mut request = shared.request(CLIENT, 100);
            tokio::spawn(async move { request.charge_complete().await })
        };
        let dropped = wait();
        let last = wait();
        while shared.waits.load(Relaxed) < 2 {
            tokio::task::yield_now().await;
        }
        dropped.abort();
        drop(first);
        last.await.unwrap().unwrap();
        assert!(shared.pool().is_unused());
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_rejected_after_waiting_for_two_minutes() {
        let shared = SharedRequestMemory::new(100, 100, Arc::default());
        let mut held = shared.request(CLIENT, 100);
        let mut refused = shared.request(CLIENT, 100);
        held.charge_complete().await.unwrap();
        let began = Instant::now();
        assert!(matches!(refused.charge_complete().await, Err(ConnectionError::NoMemory)));
        assert_eq!(began.elapsed(), WAIT_MAX);
    }

    #[test]
    fn an_ipv6_network_and_an_ipv4_address_are_one_client_each() {
        let client = |address: &str| client_address(address.parse().unwrap());
        assert_eq!(client("2001:db8:1:2::1"), client("2001:db8:1:2:ffff::9"));
        assert_ne!(client("2001:db8:1:2::1"), client("2001:db8:1:3::1"));
        assert_eq!(client("::ffff:10.0.0.1"), client("10.0.0.1"));
        assert_ne!(client("10.0.0.1"), client("10.0.0.2"));
    }
}
