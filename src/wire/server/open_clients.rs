//! The open connections of all listeners and their activity, for `milepost connections`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::protocol::ApiKey;
use crate::server::ClientConnection;

#[derive(Debug, Default)]
pub struct OpenClients(Mutex<BTreeMap<u64, Arc<ClientConnection>>>);

impl OpenClients {
    pub(super) fn add(&self, client: &Arc<ClientConnection>) {
        self.by_id().insert(client.id, client.clone());
    }

    pub(super) fn remove(&self, client: &ClientConnection) {
        self.by_id().remove(&client.id);
    }

    pub fn all(&self) -> Vec<Arc<ClientConnection>> {
        self.by_id().values().cloned().collect()
    }

    fn by_id(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ClientConnection>>> {
        self.0.lock().expect("no holder panics")
    }
}

/// Totals since the connection was opened. Bytes are those of Kafka's protocol, without TLS.
#[derive(Debug, Serialize, Deserialize)]
pub struct Activity {
    pub age_ms: u64,
    /// Since the last request arrived.
    pub idle_ms: u64,
    pub requests: u64,
    pub produce_requests: u64,
    pub fetch_requests: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

impl Activity {
    pub fn bytes(&self) -> u64 {
        self.received_bytes.saturating_add(self.sent_bytes)
    }
}

#[derive(Debug)]
pub struct ActivityCounters {
    opened: Instant,
    age_at_last_request_ms: AtomicU64,
    requests: AtomicU64,
    produce_requests: AtomicU64,
    fetch_requests: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
}

impl ActivityCounters {
    pub(super) fn new() -> ActivityCounters {
        ActivityCounters {
            opened: Instant::now(),
            age_at_last_request_ms: 0.into(),
            requests: 0.into(),
            produce_requests: 0.into(),
            fetch_requests: 0.into(),
            received_bytes: 0.into(),
            sent_bytes: 0.into(),
        }
    }

    pub(super) fn add_request(&self, api: ApiKey, bytes: usize) {
        self.age_at_last_request_ms.store(self.age_ms(), Relaxed);
        self.requests.fetch_add(1, Relaxed);
        self.received_bytes.fetch_add(bytes as u64, Relaxed);
        let of_api = match api {
            ApiKey::Produce => &self.produce_requests,
            ApiKey::Fetch | ApiKey::ShareFetch => &self.fetch_requests,
            _ => return,
        };
        of_api.fetch_add(1, Relaxed);
    }

    pub(super) fn add_sent(&self, bytes: u64) {
        self.sent_bytes.fetch_add(bytes, Relaxed);
    }

    pub fn read(&self) -> Activity {
        let age_ms = self.age_ms();
        Activity {
            age_ms,
            idle_ms: age_ms.saturating_sub(self.age_at_last_request_ms.load(Relaxed)),
            requests: self.requests.load(Relaxed),
            produce_requests: self.produce_requests.load(Relaxed),
            fetch_requests: self.fetch_requests.load(Relaxed),
            received_bytes: self.received_bytes.load(Relaxed),
            sent_bytes: self.sent_bytes.load(Relaxed),
        }
    }

    fn age_ms(&self) -> u64 {
        self.opened.elapsed().as_millis() as u64
    }
}
