//! Finds brokers that run but cannot do their work, and takes them out of service until they can.
//!
//! - **In**: the vitals of each broker: its store, disk, processor and clock, and the brokers that it cannot call.
//! - **Out**: the impaired brokers in the cluster metadata; the [`Standing`](crate::metadata::Standing) of this broker; the
//!   agreed time.
//! - **Promises**: a broker is impaired only in favour of one that is not. It keeps its votes and its records. Overload does not
//!   spread: an eviction that leaves a serving broker worse off is undone, and not repeated (`judge.rs`).
//! - **Never**: stops a process, moves a replica, or probes a store whose requests all succeed quickly.
//!
//! ```text
//! every broker: store_probe, syncs, timers ─▶ vitals ◀─▶ other brokers ─▶ cut off? agreed time
//! controller:   all vitals ─▶ symptoms ─▶ judge ─▶ root entry ─▶ clients and leaders leave
//! ```

mod judge;
#[cfg(test)]
mod judge_test;
mod monitor;
mod store_probe;
mod symptoms;
mod vitals;
mod witness;

pub use monitor::{ImpairmentMonitor, RUNTIME_DELAYS, Resource, is_store_saturated};
pub use vitals::{VITALS_REQUEST, Vitals};
pub use witness::Witness;
pub use witness::{WITNESS_REQUEST, witnesses_of_outage};
