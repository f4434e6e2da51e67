//! The memory of groups and their members.

use milepost_types::{Offset, Partition};
use serde::Serialize;

use super::streams::{
    InternalTopic, Role, StoredStreamsGroup, StreamsChange, StreamsMember, Subtopology, Task, Topology,
};
use super::{
    ClassicMemberMetadata, CommittedOffset, ConsumerMemberChange, ConsumerMemberMetadata, CurrentAssignment,
    GroupChange, GroupKind, ShareMemberChange, ShareMemberMetadata, StoredClassicGroup, StoredClassicMember,
    StoredConsumerMember, StoredGroup, StoredModernGroup, StoredShareMember,
};
use crate::memory::{HeapBytes, heap_bytes, key_bytes, shared_entry_bytes, tree_bytes};

/// A group with this many offsets, without their metadata and without members. Includes its records in `__consumer_offsets`.
pub fn group_bytes(id: &str, offsets: usize) -> usize {
    2 * (key_bytes(id) + shared_entry_bytes::<String, StoredGroup>())
        + tree_bytes::<Partition, CommittedOffset>(offsets)
        + tree_bytes::<Option<Partition>, Offset>(offsets)
}

impl GroupChange {
    /// The most that members take in addition after this change.
    pub fn member_bytes(&self) -> usize {
        match self {
            GroupChange::SaveClassic(classic) => classic.heap_bytes(),
            GroupChange::Consumer(change) => change.members.heap_bytes(),
            GroupChange::Share(change) => change.members.heap_bytes(),
            _ => 0,
        }
    }
}

impl HeapBytes for GroupKind {
    fn heap_bytes(&self) -> usize {
        match self {
            GroupKind::Simple => 0,
            GroupKind::Classic(classic) => classic.heap_bytes(),
            GroupKind::Consumer(consumer) => consumer.heap_bytes(),
            GroupKind::Share(share) => share.heap_bytes(),
        }
    }
}

impl<M: Serialize + HeapBytes> HeapBytes for StoredModernGroup<M> {
    fn heap_bytes(&self) -> usize {
        self.members.heap_bytes()
    }
}

heap_bytes!(CommittedOffset: metadata);
heap_bytes!(StoredClassicGroup: protocol_type, protocol_name, leader, members);
heap_bytes!(StoredClassicMember: id, instance_id, client_id, client_host, metadata, assignment);
heap_bytes!(StoredConsumerMember: metadata, target, current);
heap_bytes!(ConsumerMemberChange: metadata, target, current);
heap_bytes!(ConsumerMemberMetadata: instance_id, rack, client_id, client_host, topics, topic_pattern, assignor, classic);
heap_bytes!(ClassicMemberMetadata: protocols);
heap_bytes!(CurrentAssignment: assigned, pending_revocation);
heap_bytes!(StoredShareMember: metadata, assigned);
heap_bytes!(ShareMemberChange: metadata, assigned);
heap_bytes!(ShareMemberMetadata: rack, client_id, client_host, topics);
heap_bytes!(StoredStreamsGroup: topology, members);
heap_bytes!(StreamsChange: topology, members);
heap_bytes!(Topology: subtopologies);
heap_bytes!(Subtopology: id, sources, repartition_sources, repartition_sinks, changelogs, copartitioned);
heap_bytes!(InternalTopic: configs);
heap_bytes!(
    StreamsMember: instance_id, rack, client_id, client_host, process_id, endpoint, tags, target, assigned, revoking, active_since
);
heap_bytes!(Task);
heap_bytes!(Role);
