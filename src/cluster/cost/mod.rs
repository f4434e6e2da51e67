//! Cost accounting: what each topic costs, and which clients cause traffic between zones.
//!
//! ```text
//! counted                                  divided among topics by                 the rest
//! requests for an object, per bucket   ─▶  bytes written to it, or read from it ─┐
//! bytes of sockets to other zones      ─▶  log entries, or the records sent     ─┼─▶ (cluster)
//! referenced bytes of the led shards   ─▶  their partitions                     ─┘
//! ```
//! - **In**: the requests of every bucket (`storage/counted.rs`), the kernel's counters of every socket, [`ObjectAccess`],
//!   the local replicas, [`Prices`].
//! - **Out**: the [`Usage`] of this broker since its start, its [`MisalignedClient`]s and limited producers, metrics.
//!   The sum over all brokers is the usage of the cluster. [`model`] computes the cost of a planned cluster.
//! - **Promises**: counted amounts are only divided, never estimated again, so topics, [`OTHER_TOPICS`] and [`CLUSTER`]
//!   add up to what was counted. No counter decreases. Amounts appear within five seconds.
//! - **Never**: sends anything to other brokers; stores anything on disk; delays a request.
//! - **Limits**: [`TOPICS_MAX`] topics have their own account, and [`MISALIGNED_CLIENTS_MAX`] clients are listed. Each
//!   second takes one system call for each connection with traffic.

mod accounts;
mod clients;
mod kms;
mod ledger;
mod limited_producers;
mod metrics;
pub mod model;
mod objects;
mod stored;
mod usage;

pub use accounts::TOPICS_MAX;
pub use clients::{MISALIGNED_CLIENTS_MAX, MisalignedClient, Misalignment};
pub use ledger::{CostLedger, CostReport, CostSources};
pub use limited_producers::LimitedProducer;
pub use objects::ObjectAccess;
pub use usage::{Dollars, SECONDS_PER_MONTH, StoreUsage, TopicUsage, Usage, ZoneBytes};

pub use milepost_base::config::Prices;

/// The account of all cost that belongs to no topic. Topic names have no parentheses.
pub const CLUSTER: &str = "(cluster)";

/// The account of all topics that have none of their own.
pub const OTHER_TOPICS: &str = "(other)";

/// Stands for the zone of a client or broker without one.
pub const UNKNOWN_ZONE: &str = "unknown";
