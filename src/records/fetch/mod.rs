//! Reads partitions. In Kafka only the replicas of a partition can do this. Here every broker reads every partition: it
//! queries the applied state of a local or remote replica and reads the bytes from its own cache.
//!
//! - **In**: Fetch requests; lookups of offsets by timestamp, of leader epochs and of producers.
//! - **Out**: record batches as Kafka clients expect them: base offset, leader epoch and append time are patched into
//!   the headers, the bodies are shared with the cache.
//! - **Promises**: only applied entries are visible. If an offset is committed but not applied here yet, the fetch
//!   waits for it instead of failing as out of range. For `read_committed`, the records and the list of aborted
//!   transactions come from the same applied state. ListOffsets is linearizable at every broker. The batch that
//!   contains the requested offset is returned whole. Stored bytes are checked before they are used (`verify.rs`).
//!   Cached partitions do not starve the others of a request (`deferral.rs`). A storage error causes no
//!   loop of requests or GETs (`failed_reads.rs`).
//! - **Never**: decodes records, except to find a timestamp.
//! - **Limits**: the byte limits of the request, [`RESPONSE_BYTES_MAX`], and the memory that
//!   [`ResponseMemory`](milepost_types::ResponseMemory) grants before records are read.
//!
//! ```text
//! locate (topic → shard) ─▶ wait for data (pointers from replicas) ─▶ read (cache) ─▶ assemble (patch headers)
//! ```

mod assemble;
mod blocks;
mod deferral;
mod direct;
mod divergence;
mod failed_reads;
mod find;
mod handler;
mod load;
mod locate;
pub mod offsets_topic;
mod offsets_topic_warning;
mod partition_lookup;
mod partition_set;
mod prefetch;
mod read;
mod read_ahead;
mod redirect;
mod replay;
mod request;
mod response;
mod session;
mod session_watch;
mod streams;
pub mod timestamp_search;
mod verify;
mod wait_for_data;

pub use assemble::{PlacedBatch, split_batches};
pub use blocks::{BLOCK_BYTES, Block, BlockEntry, ExtentIndex, encode_index, locate_blocks, read_index, split_extent};
pub(crate) use blocks::{INDEX_BYTES_MAX, index_end, load_index};
pub use direct::DirectReads;
pub use failed_reads::{FailedReads, ReadStart};
pub use handler::FetchService;
pub use locate::{PartitionLocation, find_topic, locate_partition};
pub use partition_lookup::{PartitionLookup, look_up_partitions};
pub use prefetch::prefetch;
pub(crate) use read::load_error;
pub use read::{FetchedRecords, ReadLimits, read_records};
pub use read::{LoadError, load_batches, load_unshared};
pub use verify::{check_block, prefixes_crc32c};

/// The most record bytes in one response, whatever the client allows (Kafka: the broker's `fetch.max.bytes`).
pub const RESPONSE_BYTES_MAX: usize = 55 * 1024 * 1024;
