//! Reads topics without a consumer group. Compacted records come from the bucket if the brokers allow that, and all others
//! from a broker. See `examples/count.rs` and docs/direct-reads.md.
//!
//! - **In**: a topic, and a range of offsets for each partition.
//! - **Out**: [`Chunk`]s of checked record batches, without control batches.
//! - **Promises**: the chunks of a partition are in offset order, without gaps or overlaps. Records that are deleted before
//!   they are read, damage and a recreated topic are errors. If the bucket fails, the broker serves the records.
//! - **Never**: depends on the broker or on Raft; logs a signed URL.
//! - **Limits**: one Fetch response and [`ReaderConfig::load_bytes_max`] are in memory.

mod bucket;
mod chunk;
mod error;
mod extent;
#[doc(hidden)]
pub mod inflate;
pub mod lookup;
mod reader;
mod reading;
mod record_batch;
mod varint;

pub use bucket::{Bucket, LoadError};
pub use chunk::Chunk;
pub use error::{Damage, ReadError};
pub use milepost_client::{Client, ClientConfig, Login, SaslMechanism};
pub use reader::{Isolation, Offsets, Position, Reader, ReaderConfig, Tcp, Topic};
pub use reading::{ReadBytes, Reading};
pub use record_batch::{Batch, Record};
