//! Ids and other basic types that all modules use.

pub mod arc_map;
mod causes;
mod format;
mod ids;
pub mod input;
mod object_id;
mod offset;
mod producer;
mod pruned_map;
mod response_memory;
mod stream;
mod topic;
pub mod varint;

pub use causes::with_causes;
pub use format::{FormatLevel, FormatRange, FormatVersions};
pub use ids::{BrokerEpoch, BrokerId, NodeId, ROOT_SHARD, ShardId, Slot};
pub use object_id::{ATTEMPT_MAX, ByteRange, ObjectId, ObjectKind, StorageClass};
pub use offset::{LeaderEpoch, Offset};
pub use producer::{Producer, increment_sequence, sequence_distance};
pub use pruned_map::{PrunedMap, shrink_if_sparse};
pub use response_memory::{MemoryPermit, ResponseMemory, ResponseMemoryPool};
pub use stream::Stream;
pub use topic::{Partition, TopicId};

/// Milliseconds since the Unix epoch, as in Kafka's records; -1 if there is none.
pub type Timestamp = i64;
