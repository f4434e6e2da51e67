//! Reads committed partition state: from replicas on this broker, or from other brokers.
//!
//! - **In**: applied entries, from Raft; [`PartitionQuery`]s, from this broker and others.
//! - **Out**: [`LocalShards`]: the open replicas, each with the state and batch pointers of its partitions.
//!   [`ReplicaReader`]: reads any shard of the cluster, remotely if there is no replica here. [`IncomingEntry`]:
//!   entries whose record bytes waiting readers will need, before the entries are committed.
//! - **Promises**: readers see only applied, thus committed state. Watermarks never go back, even when another replica
//!   responds. A linearizable read sees everything committed before it started.
//! - **Never**: reads record bytes; waits while holding a lock.
//! - **Limits**: waiting reads are bounded by the number of client connections, those sent to other brokers also by a
//!   semaphore. Whole states are read in pages, from at most four copies on disk ([`StateCopies`]). A
//!   broker has at most 256 subscriptions, each with the whole state of a shard in memory.
//!
//! ```text
//! ReplicaReader ─┬─ replica on this broker ─▶ local ─▶ query (pure)
//!                └─ none ─▶ wire ─▶ nearest broker with a replica ─▶ its local ─▶ query (pure)
//! ```

#[cfg(test)]
mod golden_test;
mod leader_candidates;
mod local;
mod local_shards;
mod query;
mod read_index;
mod reader;
mod remote_replicas;
mod shard_replica;
mod state_pages;
mod subscription;
mod waiters;
mod wire;
#[cfg(test)]
mod wire_test;

pub use leader_candidates::LeaderCandidates;
pub use local_shards::{LocalShard, LocalShards};
pub use query::bytes_from_offset;
pub use query::evaluate;
pub use query::{
    AbortedProducer, ActiveProducer, FetchedPointers, PartitionQuery, QueryError, QueryKind, QueryResponse,
    QueryResponses, total_bytes,
};
pub use read_index::{catch_up_replica, handle_read_index, read_index};
pub use reader::{ReplicaReader, WatchedShard, handle_replica_query};
pub use shard_replica::{ChangeWaiter, IncomingEntry, ReaderLocation, ShardReplica};
pub use state_pages::{IncompleteState, ReplicaStateBytes, StateCopies, read_replica_state};
pub use subscription::handle_follow_request;
pub use waiters::ChangedPartitions;
