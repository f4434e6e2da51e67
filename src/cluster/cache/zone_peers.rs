//! Connects the caches of a zone's brokers: selects the owner of an object, and reads parts from it.

use std::collections::HashMap;
use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use milepost_base::rpc::{self, RpcResponse};
use milepost_raft::NodeId;
use milepost_storage::{ObjectName, StorageError, crc32c};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{BrokerId, ByteRange, ObjectKind};
use tokio::time::Instant;

use crate::cache::part_key::{decode_object_name, encode_object_name};
use crate::journal::backups;
use crate::metadata::{BrokerRegistration, Cluster};

/// Longer than nearly every GET, because the owner may have to fetch the part first.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a failed owner is skipped. By then the cluster metadata show whether it is alive.
const UNAVAILABLE_FOR: Duration = Duration::from_secs(3);

/// A request to the owner of an object for bytes of one part. The response to a request for a whole part is empty if
/// this is longer than a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartReadRequest {
    pub name: ObjectName,
    pub range: ByteRange,
    /// Whether the part is for a reader that catches up.
    pub catch_up: bool,
}

impl PartReadRequest {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(40);
        encode_object_name(&mut out, &self.name);
        varint::put(&mut out, self.range.start);
        varint::put(&mut out, self.range.len);
        varint::put(&mut out, self.catch_up.into());
        out.freeze()
    }

    pub fn decode(bytes: &[u8]) -> Result<PartReadRequest, MalformedBytes> {
        let mut r = VarintReader::new(bytes);
        let name = decode_object_name(&mut r)?;
        let range = ByteRange::new(r.u64()?, r.u64()?);
        let catch_up = r.byte()? != 0;
        r.finish()?;
        Ok(PartReadRequest { name, range, catch_up })
    }
}

/// The other brokers in the zone of this broker.
pub trait ZonePeers: fmt::Debug + Send + Sync {
    /// Returns the node that fetches this object for the zone; `None` if it is this broker.
    fn owner(&self, name: &ObjectName) -> Option<NodeId>;

    /// Reads a part or block from its owner.
    ///
    /// # Errors
    /// Transient if the owner is unavailable: call [`ZonePeers::owner`] again. Otherwise the owner cannot return the
    /// part: read from the store.
    fn read(&self, owner: NodeId, request: PartReadRequest) -> BoxFuture<'_, Result<Bytes, StorageError>>;

    /// Whether the node is in this zone. Record bytes are sent to other zones only while the store fails.
    fn is_in_same_zone(&self, node: NodeId) -> bool;
}

/// For a broker that is alone in its zone.
#[derive(Debug)]
pub struct NoZonePeers;

impl ZonePeers for NoZonePeers {
    fn owner(&self, _: &ObjectName) -> Option<NodeId> {
        None
    }

    fn read(&self, _: NodeId, _: PartReadRequest) -> BoxFuture<'_, Result<Bytes, StorageError>> {
        unreachable!("there is no other owner")
    }

    fn is_in_same_zone(&self, _: NodeId) -> bool {
        false
    }
}

/// The brokers of the zone according to the cluster metadata, except those that failed recently.
pub struct ClusterZonePeers {
    cluster: Cluster,
    unavailable: Mutex<HashMap<NodeId, Instant>>,
}

impl ClusterZonePeers {
    pub fn new(cluster: Cluster) -> ClusterZonePeers {
        ClusterZonePeers { cluster, unavailable: Mutex::default() }
    }

    /// The brokers outside this zone that most likely have an object in memory: its writer, and the first two backups.
    pub(super) fn holders_in_other_zones(&self, writer: BrokerId) -> Vec<NodeId> {
        let view = self.cluster.view();
        let backups = backups(&view, writer).into_iter().take(2).map(|backup| backup.node);
        let holders = view.broker(writer).map(|writer| writer.node).into_iter().chain(backups);
        holders.filter(|node| !self.is_in_same_zone(*node) && !self.is_unavailable(*node)).collect()
    }

    fn is_unavailable(&self, node: NodeId) -> bool {
        let mut unavailable = self.unavailable.lock().expect("no holder panics");
        unavailable.retain(|_, since| since.elapsed() < UNAVAILABLE_FOR);
        unavailable.contains_key(&node)
    }

    fn mark_unavailable(&self, node: NodeId) {
        self.unavailable.lock().expect("no holder panics").insert(node, Instant::now());
    }
}

impl fmt::Debug for ClusterZonePeers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterZonePeers")
    }
}

impl ZonePeers for ClusterZonePeers {
    fn owner(&self, name: &ObjectName) -> Option<NodeId> {
        let view = self.cluster.view();
        let local = view.broker(self.cluster.broker_id())?;
        let is_candidate = |b: &&BrokerRegistration| {
            b.id == local.id || (is_same_zone(b, local) && view.is_in_service(b) && !self.is_unavailable(b.node))
        };
        let brokers: Vec<&BrokerRegistration> = view.brokers().map(|b| &**b).filter(is_candidate).collect();
        let owner = select_owner(name, brokers.iter().map(|b| b.id))?;
        brokers.iter().find(|b| b.id == owner && b.id != local.id).map(|b| b.node)
    }

    fn read(&self, owner: NodeId, request: PartReadRequest) -> BoxFuture<'_, Result<Bytes, StorageError>> {
        async move {
            let node = self.cluster.node();
            let response = node.call_bulk(owner, rpc::READ_OBJECT, request.encode(), READ_TIMEOUT).await;
            match response.map(RpcResponse::decode) {
                // Copy: the frame is in a buffer of up to twice the size, which a slice would keep in memory.
                Ok(Ok(RpcResponse::Done(bytes))) => Ok(Bytes::copy_from_slice(&bytes)),
                Ok(response) => Err(StorageError::refused("read", format!("node {owner} returned {response:?}"))),
                Err(e) => {
                    self.mark_unavailable(owner);
                    Err(StorageError::retryable("read", e))
                }
            }
        }
        .boxed()
    }

    fn is_in_same_zone(&self, node: NodeId) -> bool {
        let view = self.cluster.view();
        let local = view.broker(self.cluster.broker_id());
        local.zip(view.broker_by_node(node)).is_some_and(|(local, other)| is_same_zone(other, local))
    }
}

/// Brokers without a zone have no zone in common with any other.
fn is_same_zone(one: &BrokerRegistration, other: &BrokerRegistration) -> bool {
    !one.zone.is_empty() && one.zone == other.zone
}

/// Returns the broker that wrote a write-ahead object if it is among `brokers`, because it has the bytes. Otherwise selects one
/// by rendezvous hashing: all brokers compute the same owner, and a joining or leaving broker changes only its own
/// objects.
fn select_owner(name: &ObjectName, brokers: impl Iterator<Item = BrokerId> + Clone) -> Option<BrokerId> {
    if let ObjectName::Batches(object) = name
        && object.kind == ObjectKind::WriteAhead
        && brokers.clone().any(|id| id == object.broker)
    {
        return Some(object.broker);
    }
    let mut packed = Vec::with_capacity(40);
    encode_object_name(&mut packed, name);
    let hash = u64::from(crc32c(&packed));
    brokers.max_by_key(|id| (mix((hash << 32) | u64::from(id.0 as u32)), *id))
}

/// Mixes all bits (the finaliser of SplitMix64).
fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use milepost_types::{BrokerEpoch, ObjectId};

    use super::*;

    const BROKERS: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];

    fn object(broker: BrokerId, sequence: u64) -> ObjectName {
        ObjectName::Batches(ObjectId { broker, epoch: BrokerEpoch(3), sequence, attempt: 1, ..ObjectId::default() })
    }

    fn owners(brokers: &[BrokerId]) -> Vec<BrokerId> {
        (0..3000).map(|i| select_owner(&object(BrokerId(99), i), brokers.iter().copied()).unwrap()).collect()
    }

    #[test]
    fn the_broker_that_wrote_an_object_owns_it_while_it_is_alive() {
        let owner = |sequence, alive: &[BrokerId]| select_owner(&object(BROKERS[1], sequence), alive.iter().copied());
        assert!((0..100).all(|sequence| owner(sequence, &BROKERS) == Some(BROKERS[1])));
        assert_eq!(owner(1, &BROKERS[..1]), Some(BROKERS[0]));
        assert_eq!(owner(1, &[]), None);
    }

    #[test]
    fn other_objects_are_spread_evenly_in_any_order_of_the_brokers() {
        let all_owners = owners(&BROKERS);
        assert_eq!(all_owners, owners(&[BROKERS[2], BROKERS[0], BROKERS[1]]));
        for broker in BROKERS {
            let share = all_owners.iter().filter(|owner| **owner == broker).count();
            assert!((900..1100).contains(&share), "broker {broker} owns {share} of 3000");
        }
    }

    #[test]
    fn if_a_broker_leaves_only_its_objects_change_their_owner() {
        for (before, after) in owners(&BROKERS).into_iter().zip(owners(&[BROKERS[0], BROKERS[2]])) {
            assert!(before == after || before == BROKERS[1]);
        }
    }

    #[test]
    fn encoded_requests_can_be_decoded() {
        let name = object(BrokerId(1), 2);
        let request = PartReadRequest { name, range: ByteRange::new(7, u64::MAX), catch_up: true };
        let encoded = request.encode();
        assert_eq!(PartReadRequest::decode(&encoded), Ok(request));
        assert!((0..encoded.len()).all(|len| PartReadRequest::decode(&encoded[..len]).is_err()));
    }
}
