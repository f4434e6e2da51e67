//! Counts the traffic with each peer. Traffic between zones costs money, so every byte is counted.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use super::handshake::NO_NODE;
use crate::sync::lock;
use crate::{MeteredWriter, NodeId, SocketHandle, SocketMeter};

/// Traffic with one peer for one kind of request and its responses, including frame headers, but not the overhead of
/// TLS. Kind 254 is handshakes, 255 is keep-alives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerTraffic {
    /// 0 is the sum of all callers that are not members.
    pub peer: NodeId,
    pub kind: u8,
    pub frames_sent: u64,
    pub bytes_sent: u64,
    pub frames_received: u64,
    pub bytes_received: u64,
}

#[derive(Default)]
struct KindCounters {
    frames_sent: AtomicU64,
    bytes_sent: AtomicU64,
    frames_received: AtomicU64,
    bytes_received: AtomicU64,
}

/// Callers choose the node id that they send. Beyond this number of ids, they are counted together.
const PEERS_MAX: usize = 1_024;

/// Counters of one peer. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PeerCounters {
    kinds: Arc<[KindCounters]>,
    sockets: Arc<Mutex<PeerSockets>>,
}

#[derive(Default)]
struct PeerSockets {
    open: Vec<Arc<SocketMeter>>,
    /// Sent on sockets that were closed, and not taken yet.
    closed_bytes: u64,
}

impl PeerSockets {
    fn remove_closed(&mut self) {
        let closed = self.open.extract_if(.., |socket| !socket.is_attached());
        self.closed_bytes += closed.map(|socket| socket.take().sent).sum::<u64>();
    }
}

impl PeerCounters {
    pub(super) fn new() -> Self {
        PeerCounters { kinds: (0..=u8::MAX).map(|_| KindCounters::default()).collect(), sockets: Arc::default() }
    }

    /// Counts the bytes that the kernel sends on this socket.
    pub(super) fn meter<W>(&self, socket: SocketHandle, writer: W) -> MeteredWriter<W> {
        let meter = Arc::new(SocketMeter::default());
        let writer = meter.attach(socket, writer);
        let mut sockets = lock(&self.sockets);
        sockets.remove_closed();
        sockets.open.push(meter);
        writer
    }

    fn take_sent_wire_bytes(&self) -> u64 {
        let mut sockets = lock(&self.sockets);
        sockets.remove_closed();
        std::mem::take(&mut sockets.closed_bytes) + sockets.open.iter().map(|socket| socket.take().sent).sum::<u64>()
    }

    pub(super) fn sent(&self, kind: u8, bytes: usize) {
        let counters = &self.kinds[usize::from(kind)];
        counters.frames_sent.fetch_add(1, Ordering::Relaxed);
        counters.bytes_sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn received(&self, kind: u8, bytes: usize) {
        let counters = &self.kinds[usize::from(kind)];
        counters.frames_received.fetch_add(1, Ordering::Relaxed);
        counters.bytes_received.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// Counters of all peers.
#[derive(Clone, Default)]
pub(crate) struct TrafficCounters(Arc<Mutex<BTreeMap<NodeId, PeerCounters>>>);

impl TrafficCounters {
    pub(super) fn peer(&self, peer: NodeId) -> PeerCounters {
        let mut peers = lock(&self.0);
        let is_counted_separately = peers.len() < PEERS_MAX || peers.contains_key(&peer);
        let peer = if is_counted_separately { peer } else { NO_NODE };
        peers.entry(peer).or_insert_with(PeerCounters::new).clone()
    }

    pub(super) fn forget(&self, peer: NodeId) {
        lock(&self.0).remove(&peer);
    }

    pub(crate) fn take_sent_wire_bytes(&self) -> Vec<(NodeId, u64)> {
        let peers = lock(&self.0).clone();
        let sent = peers.into_iter().map(|(peer, counters)| (peer, counters.take_sent_wire_bytes()));
        sent.filter(|(_, bytes)| *bytes > 0).collect()
    }

    pub(crate) fn report(&self) -> Vec<PeerTraffic> {
        let peers = lock(&self.0);
        let mut report = Vec::new();
        for (peer, counters) in peers.iter() {
            for (kind, counters) in (0..=u8::MAX).zip(counters.kinds.iter()) {
                let line = PeerTraffic {
                    peer: *peer,
                    kind,
                    frames_sent: counters.frames_sent.load(Ordering::Relaxed),
                    bytes_sent: counters.bytes_sent.load(Ordering::Relaxed),
                    frames_received: counters.frames_received.load(Ordering::Relaxed),
                    bytes_received: counters.bytes_received.load(Ordering::Relaxed),
                };
                if line.frames_sent + line.frames_received > 0 {
                    report.push(line);
                }
            }
        }
        report
    }
}
