use milepost_raft::id_type;

/// A Raft group with the batch pointers of many partitions. Shard 0 is the root shard.
pub use milepost_raft::GroupId as ShardId;
pub use milepost_raft::NodeId;

/// The shard with the cluster metadata: brokers, topics, configs, placement, producer ids.
pub const ROOT_SHARD: ShardId = ShardId(0);

id_type! {
    /// Kafka's broker id (`node.id`), set by the operator. Not the Raft node id.
    BrokerId(i32)
}

id_type! {
    /// Issued by the root shard at each start of a broker. A larger epoch fences the smaller ones.
    BrokerEpoch(u64)
}

id_type! {
    /// The number of a partition in its shard. Slots are assigned in order of creation and never reused.
    Slot(u32)
}

impl From<BrokerId> for i64 {
    fn from(id: BrokerId) -> i64 {
        id.0.into()
    }
}

impl From<Slot> for u64 {
    fn from(slot: Slot) -> u64 {
        slot.0.into()
    }
}
