//! Limits that all incoming connections share.

use std::num::NonZero;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use super::handshake::NO_NODE;
use super::sender::FRAME_OVERHEAD_BYTES;
use super::{CONNECTION_CLASSES, ConnectionClass, TransportLimits};
use crate::{AddressShares, NodeId};

/// The connections of callers without a node id, as a fraction (one in this many) of all connections.
const WITHOUT_NODE_SHARE: usize = 4;

/// Time between the starts of two TLS handshakes per core. They use a few percent of the CPU time.
const TLS_INTERVAL: Duration = Duration::from_millis(2);

/// The memory for the requests of one connection class, in frames of the largest size.
const FRAMES_IN_MEMORY: usize = 4;

/// The memory for responses that each connection has for itself, so that slow callers cannot block the small responses
/// to other callers, such as those of Raft.
const RESERVED_RESPONSE_BYTES: usize = 64 << 10;

/// The memory for the queued responses of one connection.
#[derive(Clone)]
pub(super) struct ResponseMemory {
    reserved: Arc<Semaphore>,
    shared: Arc<Semaphore>,
}

impl ResponseMemory {
    /// Never waits, because the response already exists and would use its memory while waiting.
    pub(super) fn try_acquire(&self, body_bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(body_bytes + FRAME_OVERHEAD_BYTES).ok()?;
        let acquire = |memory: &Arc<Semaphore>| memory.clone().try_acquire_many_owned(bytes).ok();
        acquire(&self.reserved).or_else(|| acquire(&self.shared))
    }
}

pub(crate) struct CallerLimits {
    /// No caller has a node id until its handshake is complete.
    pub(super) without_node: Arc<AddressShares>,
    /// One permit per core.
    tls_starts: Semaphore,
    /// Each class has its own, because requests of the application wait for those of Raft.
    memory: [Arc<Semaphore>; CONNECTION_CLASSES],
    memory_without_node: Arc<Semaphore>,
    responses: [Arc<Semaphore>; CONNECTION_CLASSES],
    responses_without_node: Arc<Semaphore>,
}

impl CallerLimits {
    pub(crate) fn new(limits: &TransportLimits) -> CallerLimits {
        let memory = |frames: usize| Arc::new(Semaphore::new(frames * limits.frame_bytes_max));
        let response_bytes_max = limits.frame_bytes_max + FRAME_OVERHEAD_BYTES;
        // Enough for the queue and the current frame of one stalled connection, plus one frame for another connection.
        let class_response_bytes = limits.queue_bytes_max.max(response_bytes_max) + 2 * response_bytes_max;
        CallerLimits {
            without_node: AddressShares::new(limits.connections_max.div_ceil(WITHOUT_NODE_SHARE)),
            tls_starts: Semaphore::new(available_parallelism().map_or(1, NonZero::get)),
            memory: [FRAMES_IN_MEMORY; CONNECTION_CLASSES].map(memory),
            memory_without_node: memory(1),
            responses: [class_response_bytes; CONNECTION_CLASSES].map(|bytes| Arc::new(Semaphore::new(bytes))),
            responses_without_node: Arc::new(Semaphore::new(response_bytes_max)),
        }
    }

    /// Returns the memory for the responses of a new connection.
    pub(super) fn response_memory(&self, caller: NodeId, class: ConnectionClass) -> ResponseMemory {
        let shared = if caller == NO_NODE { &self.responses_without_node } else { &self.responses[class as usize] };
        ResponseMemory { reserved: Arc::new(Semaphore::new(RESERVED_RESPONSE_BYTES)), shared: shared.clone() }
    }

    /// Returns when TLS may start.
    pub(super) async fn wait_for_tls(&self) {
        let _start = self.tls_starts.acquire().await;
        sleep(TLS_INTERVAL).await;
    }

    /// Waits for the memory of a request, which is at most as long as the largest frame.
    pub(super) async fn acquire_memory(
        &self,
        caller: NodeId,
        class: ConnectionClass,
        bytes: usize,
    ) -> OwnedSemaphorePermit {
        let memory = if caller == NO_NODE { &self.memory_without_node } else { &self.memory[class as usize] };
        memory.clone().acquire_many_owned(bytes as u32).await.expect("never closed")
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;
    use tokio::time::Instant;

    use super::*;
    use crate::RaftConfig;

    fn transport() -> TransportLimits {
        TransportLimits::of(&RaftConfig::new(([127, 0, 0, 1], 0).into(), std::path::PathBuf::new()))
    }

    #[tokio::test]
    async fn all_nodes_share_the_memory_of_a_class() {
        let limits = CallerLimits::new(&transport());
        let acquire = |node, class| limits.acquire_memory(node, class, transport().frame_bytes_max).now_or_never();
        let mut held: Vec<_> = (1..10).filter_map(|node| acquire(NodeId(node), ConnectionClass::Application)).collect();
        assert_eq!(held.len(), FRAMES_IN_MEMORY);
        assert!(acquire(NodeId(1), ConnectionClass::Raft).is_some());
        assert!(acquire(NO_NODE, ConnectionClass::Application).is_some());
        held.pop();
        assert!(acquire(NodeId(1), ConnectionClass::Application).is_some());
    }

    #[tokio::test]
    async fn stalled_nodes_block_neither_small_responses_nor_other_classes() {
        let limits = CallerLimits::new(&transport());
        let memory = |node, class| limits.response_memory(NodeId(node), class);
        let stalled = memory(1, ConnectionClass::Raft);
        let healthy = memory(2, ConnectionClass::Raft);
        let largest = transport().frame_bytes_max;
        let _queued = stalled.try_acquire(transport().queue_bytes_max).expect("a full queue");
        let _writing = stalled.try_acquire(largest).expect("the frame being written");
        assert!(healthy.try_acquire(largest - FRAME_OVERHEAD_BYTES).is_some());
        let _rest: Vec<_> = std::iter::from_fn(|| stalled.try_acquire(1 << 10)).collect();
        assert!(healthy.try_acquire(RESERVED_RESPONSE_BYTES).is_none());
        assert!(healthy.try_acquire(1 << 10).is_some());
        assert!(memory(2, ConnectionClass::Bulk).try_acquire(largest).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn tls_handshakes_start_at_a_limited_rate() {
        let limits = CallerLimits::new(&transport());
        let cores = limits.tls_starts.available_permits();
        let started = Instant::now();
        join_all((0..1000).map(|_| limits.wait_for_tls())).await;
        assert!(started.elapsed() >= TLS_INTERVAL * 1000 / cores as u32);
    }
}
