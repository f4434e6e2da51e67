//! The interface of a system under test. To add a system, implement it in another file.

use std::collections::BTreeMap;

use anyhow::Result;
use async_trait::async_trait;

use crate::accounting::ReportedCost;
use crate::store::StoreRequests;
use crate::zone_network::{Zone, ZoneNetwork};

/// Cross-zone bytes by kind of traffic. The names depend on the system.
pub type BytesByKind = BTreeMap<String, u64>;

/// A system may use a separate listener for each role, to count their traffic separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Producer,
    Consumer,
}

/// By default there is one broker per zone, replication factor 3, and a write is acknowledged by at least two of three
/// replicas.
#[async_trait(?Send)]
pub trait System {
    fn name(&self) -> String;

    /// Starts all processes inside `network` and returns when the metadata of every broker contains all brokers. The
    /// processes are stopped when the value is dropped.
    async fn start(&mut self, network: &ZoneNetwork) -> Result<()>;

    /// Bootstrap address for the clients of a zone.
    fn bootstrap(&self, zone: Zone, role: Role) -> String;

    /// Process ids of the running brokers.
    fn pids(&self) -> Vec<u32>;

    /// Cross-zone TCP payload so far, by kind, as far as the system has metrics for it.
    fn bytes_by_kind(&self, network: &ZoneNetwork) -> Result<BytesByKind>;

    /// Requests to the object store by zone; empty for systems without one.
    fn store_requests(&self, network: &ZoneNetwork) -> Result<Vec<StoreRequests>>;

    /// Number of record batches in stored objects so far, if the system counts them. With larger batches there is less
    /// metadata per object.
    fn batches(&self, _network: &ZoneNetwork) -> Result<Option<u64>> {
        Ok(None)
    }

    /// Number of hedged GETs so far, if the system counts them.
    fn get_hedges(&self, _network: &ZoneNetwork) -> Result<u64> {
        Ok(0)
    }

    /// Requests to the store that brokers have cancelled so far. The store may not have received them.
    fn cancelled_requests(&self, _network: &ZoneNetwork) -> Result<u64> {
        Ok(0)
    }

    fn has_cost_accounting(&self) -> bool {
        false
    }

    /// The cost that all brokers have accounted for so far.
    fn reported_cost(&self, _network: &ZoneNetwork) -> Result<ReportedCost> {
        Ok(ReportedCost::new())
    }

    /// Stops the broker of `zone` permanently, deletes its disk and starts an empty broker in its place.
    async fn replace_broker(&mut self, network: &ZoneNetwork, zone: Zone) -> Result<()>;
}
