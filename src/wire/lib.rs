//! Record batches, the Kafka protocol and client connections.

pub mod batch;
pub mod protocol;
pub mod server;
