//! Commands other than `serve`. They print the state of a running cluster, of the object store or of a log file.
//! Commands that change a cluster do it with requests of Kafka's protocol, so that ACLs apply; the internal port is only
//! read. `certificate` creates files.

pub mod audit;
pub mod certificate;
pub mod cluster;
pub mod config;
pub mod cost;
pub mod drain;
pub mod finalize_upgrade;
pub mod groups;
pub mod health;
pub mod inspect;
pub(crate) mod kafka_client;
pub mod repair;
mod reset_offsets;
pub(crate) mod restore;
pub(crate) mod snapshot;
pub(crate) mod table;
mod topic_changes;
pub mod topics;
