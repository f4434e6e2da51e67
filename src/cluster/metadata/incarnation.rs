//! Each restore begins a new incarnation of the cluster. Its node ids, broker epochs and producer ids are above all that an
//! earlier one can have issued, archived or not.

use milepost_types::{BrokerEpoch, NodeId};

const ID_BITS: u32 = 32;
const PRODUCER_ID_BITS: u32 = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Incarnation(pub u32);

impl Incarnation {
    pub const FIRST: Incarnation = Incarnation(milepost_storage::marker::INCARNATION_FIRST);

    pub fn of_node(node: NodeId) -> Incarnation {
        Incarnation(((node.0 >> ID_BITS) as u32).saturating_add(1))
    }

    /// The number of a broker epoch within its incarnation.
    pub fn epoch_number(epoch: BrokerEpoch) -> u64 {
        epoch.0 % (1 << ID_BITS)
    }

    pub fn next(self) -> Incarnation {
        Incarnation(self.0 + 1)
    }

    /// The node that creates the root shard.
    pub fn first_node(self) -> NodeId {
        NodeId(self.first_epoch().0)
    }

    /// The epoch of the objects that the restore has written. No broker gets it.
    pub fn restore_epoch(self) -> BrokerEpoch {
        BrokerEpoch(u64::from(self.0 - 1) << ID_BITS)
    }

    pub fn first_epoch(self) -> BrokerEpoch {
        BrokerEpoch(self.restore_epoch().0 + 1)
    }

    pub fn first_producer_number(self) -> i64 {
        i64::from(self.0 - 1) << PRODUCER_ID_BITS
    }
}
