//! Keeps a broker from executing a request after its client has continued at another broker.
//!
//! 1. A **service epoch** of a broker ends when the root shard marks the broker as down, or when its
//!    [`Standing`](super::Standing) becomes impaired or cut off. A connection belongs to the epoch of its start, and its requests
//!    end with that epoch.
//! 2. The broker may not have applied that entry yet, and the network may delay its requests. So a request to a leader has a
//!    **stamp**: the index of the root shard that its sender had applied. The leader refuses a stamp from before the latest
//!    change of serving brokers. The sender catches up, and checks its attempts again.
//! 3. A restore must not append such an attempt either. So an object has the stamp of its sealing, and the leader writes the change to
//!    the shard's log, as its **stamp fence**. A restore leaves out the batches without a sequence whose objects are below the fence. If
//!    such a batch is committed after all, because its client still waits, its response waits for the log archive.
//!
//! A stamp also has the index of the sender's latest change. So the retry of a client updates a leader that is behind.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::{BufMut, Bytes, BytesMut};
use milepost_base::rpc;
use milepost_base::simulated::has_mutant;
use milepost_types::BrokerId;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use tokio::sync::watch;

use crate::metadata::RootState;

/// In the memory of one broker.
#[derive(Default)]
pub(crate) struct ServiceEpoch {
    pub(super) broker: OnceLock<BrokerId>,
    ends: watch::Sender<()>,
    /// The latest change of serving brokers in any stamp that this broker has received.
    reported_change: AtomicU64,
}

/// Indexes of the root shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    pub applied: u64,
    /// The last entry that may have changed a serving broker.
    pub change: u64,
}

impl ServiceEpoch {
    /// Changes when the current epoch ends.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.ends.subscribe()
    }

    pub(super) fn end(&self) {
        if !has_mutant("service_epoch") {
            self.ends.send_replace(());
        }
    }

    /// A broker that stops or drains is not down in this sense, and keeps its requests.
    pub(super) fn is_down(&self, state: &RootState) -> bool {
        self.broker.get().and_then(|id| state.broker(*id)).is_some_and(|own| own.ready && !own.alive)
    }

    /// Whether the sender had applied every change of serving brokers that this broker has applied or received in a stamp.
    pub(super) fn accepts(&self, own_change: u64, received: Stamp) -> bool {
        let reported = self.reported_change.fetch_max(received.change, Relaxed);
        received.applied >= reported.max(own_change) || has_mutant("service_epoch")
    }
}

impl Stamp {
    /// The kind and the body of the stamped request. Without a stamp, or for another kind, the request stays as it is.
    pub fn add(stamp: Option<Stamp>, kind: u8, body: Bytes) -> (u8, Bytes) {
        let stamped = rpc::STAMPED.iter().find(|(_, plain)| *plain == kind);
        let Some((stamp, (kind, _))) = stamp.zip(stamped) else { return (kind, body) };
        let mut out = BytesMut::with_capacity(body.len() + 10);
        varint::put(&mut out, stamp.applied);
        varint::put(&mut out, stamp.applied - stamp.change);
        out.put_slice(&body);
        (*kind, out.freeze())
    }

    /// Returns the body of the request without the stamp.
    pub fn split(mut body: Bytes) -> Result<(Stamp, Bytes), MalformedBytes> {
        let mut r = VarintReader::new(&body);
        let applied = r.u64()?;
        let change = applied.checked_sub(r.u64()?).ok_or(MalformedBytes)?;
        let rest = r.remaining();
        Ok((Stamp { applied, change }, body.split_off(body.len() - rest)))
    }
}

#[cfg(test)]
#[path = "service_epoch_test.rs"]
mod tests;
