//! What a broker knows about a client connection between its requests: traffic, activity, and the habits of its client.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use milepost_raft::{SocketMeter, WireBytes};
use milepost_types::{Offset, Partition, TopicId};

use crate::server::connection_end::ConnectionEnd;
use crate::server::deferred_reads::DeferredReads;
use crate::server::fetched_ends::FetchedEnds;
use crate::server::open_clients::ActivityCounters;
use crate::server::producer_window::ProducerWindow;
use crate::server::redirects::{RedirectUse, Redirects};

/// Longer client ids and racks are truncated. A client may send 32 KiB of each.
const NAME_BYTES_MAX: usize = 512;

/// Bytes of the record batches of one topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordBytes {
    pub received: u64,
    pub sent: u64,
}

/// The traffic of a connection since it was last taken.
#[derive(Debug, Clone, Default)]
pub struct ClientTraffic {
    pub wire: WireBytes,
    pub topics: BTreeMap<TopicId, RecordBytes>,
}

/// Its locks are not shared with other connections.
#[derive(Debug)]
pub struct ConnectionState {
    pub address: IpAddr,
    pub listener: Arc<str>,
    pub(super) socket: Arc<SocketMeter>,
    pub end: Arc<ConnectionEnd>,
    pub activity: ActivityCounters,
    pub window: ProducerWindow,
    pub fetched_ends: FetchedEnds,
    pub deferred_reads: DeferredReads,
    /// Bytes for direct reads that are not charged to the quota yet.
    pub located_bytes: AtomicU64,
    client_id: OnceLock<Box<str>>,
    rack: OnceLock<Box<str>>,
    topics: Mutex<BTreeMap<TopicId, RecordBytes>>,
    redirects: Mutex<Redirects>,
    is_active: AtomicBool,
}

impl ConnectionState {
    pub fn new(address: IpAddr, listener: Arc<str>) -> ConnectionState {
        let socket = Arc::<SocketMeter>::default();
        ConnectionState {
            address: address.to_canonical(),
            listener,
            end: Arc::new(ConnectionEnd::new(socket.clone())),
            socket,
            located_bytes: AtomicU64::new(0),
            activity: ActivityCounters::new(),
            window: ProducerWindow::default(),
            fetched_ends: FetchedEnds::default(),
            deferred_reads: DeferredReads::default(),
            client_id: OnceLock::new(),
            rack: OnceLock::new(),
            topics: Mutex::default(),
            redirects: Mutex::default(),
            is_active: AtomicBool::new(false),
        }
    }

    /// The first client id on this connection; empty if there was none.
    pub fn client_id(&self) -> &str {
        self.client_id.get().map_or("", |id| id)
    }

    /// The first `client.rack` in a Fetch request; empty if there was none.
    pub fn rack(&self) -> &str {
        self.rack.get().map_or("", |rack| rack)
    }

    pub fn set_client_id(&self, client_id: &str) {
        set_once(&self.client_id, client_id);
    }

    pub fn set_rack(&self, rack: &str) {
        set_once(&self.rack, rack);
    }

    /// Records a redirect to another broker.
    pub fn record_redirect(&self, partition: Partition, offset: Offset) -> RedirectUse {
        self.redirects.lock().expect("no holder panics").record(partition, offset)
    }

    pub fn add_received(&self, topic: TopicId, bytes: usize) {
        self.topics().entry(topic).or_default().received += bytes as u64;
    }

    pub fn add_sent(&self, topic: TopicId, bytes: usize) {
        self.topics().entry(topic).or_default().sent += bytes as u64;
    }

    pub fn take(&self) -> ClientTraffic {
        let topics = std::mem::take(&mut *self.topics());
        ClientTraffic { wire: self.socket.take(), topics }
    }

    fn topics(&self) -> MutexGuard<'_, BTreeMap<TopicId, RecordBytes>> {
        self.topics.lock().expect("no holder panics")
    }
}

fn set_once(name: &OnceLock<Box<str>>, value: &str) {
    if !value.is_empty() {
        name.get_or_init(|| value[..value.floor_char_boundary(NAME_BYTES_MAX)].into());
    }
}

/// The connections with traffic that has not been taken yet. Idle connections are not in it, so they cost nothing.
#[derive(Debug, Default)]
pub struct ActiveClients(Mutex<Vec<Arc<ConnectionState>>>);

impl ActiveClients {
    /// Takes the lock only once between two calls of [`ActiveClients::take`].
    pub(super) fn add(&self, client: &Arc<ConnectionState>) {
        if !client.is_active.swap(true, Ordering::AcqRel) {
            self.0.lock().expect("no holder panics").push(client.clone());
        }
    }

    pub fn take(&self) -> Vec<Arc<ConnectionState>> {
        let clients = std::mem::take(&mut *self.0.lock().expect("no holder panics"));
        clients.iter().for_each(|client| client.is_active.store(false, Ordering::Release));
        clients
    }
}
