//! Milepost: a Kafka-protocol broker that keeps record bytes in object storage and replicates only pointers.
//!
//! ARCHITECTURE.md describes the modules, the order in which they may import each other, and the path of a record
//! through them.
//!
//! Each layer is a folder, but no module: module paths are released as public names and as log targets.
//!
//! A program that embeds a broker needs [`broker::BrokerServer`], [`config::Config`] and, for a store of its own,
//! [`storage::ObjectStore`]. The modules without documentation here are internal. Their released items keep working.

// crates
#[doc(hidden)]
pub use milepost_security as security;
#[doc(hidden)]
pub use milepost_shard as shard;
pub use milepost_types as types;

// base
#[path = "base/config/mod.rs"]
pub mod config;
#[path = "base/kafka_client/mod.rs"]
mod kafka_client;
#[doc(hidden)]
#[path = "base/metrics/mod.rs"]
pub mod metrics;
#[doc(hidden)]
#[path = "base/rpc/mod.rs"]
pub mod rpc;
#[doc(hidden)]
#[path = "base/runtime/mod.rs"]
pub mod runtime;
#[cfg(feature = "simulation")]
#[doc(hidden)]
#[path = "base/simulated.rs"]
pub mod simulated;
#[cfg(not(feature = "simulation"))]
#[path = "base/simulated.rs"]
mod simulated;
#[doc(hidden)]
#[path = "base/tls/mod.rs"]
pub mod tls;

// wire
#[doc(hidden)]
#[path = "wire/batch/mod.rs"]
pub mod batch;
#[doc(hidden)]
#[path = "wire/protocol/mod.rs"]
pub mod protocol;
#[doc(hidden)]
#[path = "wire/server/mod.rs"]
pub mod server;

// storage
pub mod storage;

// cluster
#[path = "cluster/archive/mod.rs"]
mod archive;
#[doc(hidden)]
#[path = "cluster/cache/mod.rs"]
pub mod cache;
#[doc(hidden)]
#[path = "cluster/controller/mod.rs"]
pub mod controller;
#[doc(hidden)]
#[path = "cluster/cost/mod.rs"]
pub mod cost;
#[doc(hidden)]
#[path = "cluster/dynamic_config/mod.rs"]
pub mod dynamic_config;
#[path = "cluster/impairment/mod.rs"]
mod impairment;
#[path = "cluster/journal/mod.rs"]
mod journal;
#[doc(hidden)]
#[path = "cluster/metadata/mod.rs"]
pub mod metadata;
#[doc(hidden)]
#[path = "cluster/quota/mod.rs"]
pub mod quota;
#[doc(hidden)]
#[path = "cluster/replica/mod.rs"]
pub mod replica;
#[doc(hidden)]
#[path = "cluster/zone/mod.rs"]
pub mod zone;

// records
#[doc(hidden)]
#[path = "records/commit/mod.rs"]
pub mod commit;
#[doc(hidden)]
#[path = "records/fetch/mod.rs"]
pub mod fetch;
#[doc(hidden)]
#[path = "records/ingest/mod.rs"]
pub mod ingest;
#[doc(hidden)]
#[path = "records/lifecycle/mod.rs"]
pub mod lifecycle;
#[doc(hidden)]
#[path = "records/produce/mod.rs"]
pub mod produce;
#[doc(hidden)]
#[path = "records/upload/mod.rs"]
pub mod upload;

// coordinator
#[doc(hidden)]
pub mod coordinator;

// api
#[doc(hidden)]
pub mod api;

// admin
#[doc(hidden)]
#[path = "admin/console/mod.rs"]
pub mod console;
#[path = "admin/mirror/mod.rs"]
mod mirror;
#[path = "admin/reports/mod.rs"]
mod reports;
#[doc(hidden)]
#[path = "admin/restore/mod.rs"]
pub mod restore;
#[doc(hidden)]
#[path = "admin/status/mod.rs"]
pub mod status;

// process
#[path = "process/broker/mod.rs"]
pub mod broker;
#[doc(hidden)]
#[path = "process/cli/mod.rs"]
pub mod cli;
#[path = "process/program.rs"]
mod program;
#[doc(hidden)]
pub use program::run_program;

#[cfg(test)]
#[path = "tests/compaction_test/mod.rs"]
mod compaction_test;
#[cfg(test)]
#[path = "tests/decoders_test/mod.rs"]
mod decoders_test;
