//! Milepost: a Kafka-protocol broker that keeps record bytes in object storage and replicates only pointers.
//!
//! ARCHITECTURE.md describes the modules, the order in which they may import each other, and the path of a record
//! through them.

// foundations; the first two are crates of their own
pub use milepost_security as security;
pub use milepost_shard as shard;
pub use milepost_types as types;

pub mod batch;
pub mod config;
pub mod metrics;
pub mod protocol;
pub mod rpc;
pub mod runtime;
pub mod server;
#[cfg(feature = "simulation")]
pub mod simulated;
#[cfg(not(feature = "simulation"))]
mod simulated;
pub mod storage;
pub mod tls;

// cluster metadata, and state read from replicas
pub mod cache;
pub mod controller;
pub mod cost;
pub mod dynamic_config;
pub mod metadata;
pub mod quota;
pub mod replica;
pub mod zone;

// write path and read path
pub mod commit;
pub mod fetch;
pub mod ingest;
pub mod lifecycle;
pub mod produce;
pub mod upload;

// groups, transactions, and the table of Kafka APIs
pub mod api;
pub mod coordinator;

// the process
pub mod broker;
pub mod cli;
pub mod console;
pub mod status;

#[cfg(test)]
mod compaction_test;
#[cfg(test)]
mod decoders_test;
