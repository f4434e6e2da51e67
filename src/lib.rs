//! Milepost: a Kafka-protocol broker that keeps record bytes in object storage and replicates only pointers.
//!
//! A program that embeds a broker needs [`broker::BrokerServer`], [`config::Config`] and, for a store of its own,
//! [`storage::ObjectStore`]. The other crates of the workspace are internal: ARCHITECTURE.md describes them.

pub mod broker;
mod program;
#[cfg(test)]
mod tests;

/// The settings of a broker.
pub mod config {
    pub use milepost_base::config::{Config, ConfigError, ServeArgs};
}

/// What an implementation of an object store needs.
pub mod storage {
    pub use milepost_storage::{
        ChunkedBytes, KeyPrefix, ListCursor, ListPage, ListStart, ListedObject, ObjectKey, ObjectMetadata, ObjectStore,
        StorageError,
    };
}

pub mod types {
    pub use milepost_types::ByteRange;
}

/// For `main.rs`.
#[doc(hidden)]
pub use program::run_program;
