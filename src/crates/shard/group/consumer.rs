//! The replicated state of consumer groups (KIP-848).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::group::modern::{Assignment, ModernGroupChange, StoredModernGroup};
use crate::group::owned_partitions::OwnedPartitions;

pub type StoredConsumerGroup = StoredModernGroup<StoredConsumerMember>;
pub type ConsumerGroupChange = ModernGroupChange<ConsumerMemberChange>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredConsumerMember {
    pub metadata: ConsumerMemberMetadata,
    /// The target assignment: the member gets these partitions as soon as other members have revoked them.
    pub target: Assignment,
    pub current: CurrentAssignment,
}

/// The metadata and the subscription that a member has sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerMemberMetadata {
    /// Static membership (KIP-345).
    pub instance_id: Option<String>,
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_timeout_ms: i32,
    pub topics: BTreeSet<String>,
    /// A regular expression: the member also subscribes to the topics whose full names match.
    pub topic_pattern: Option<String>,
    /// The member's preferred server-side assignor.
    pub assignor: Option<String>,
    /// Set if the member uses the classic protocol, while the group migrates from one protocol to the other.
    pub classic: Option<ClassicMemberMetadata>,
}

/// The additional metadata of a member that uses the classic protocol.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassicMemberMetadata {
    pub session_timeout_ms: i32,
    /// Protocol names with the member's metadata, in order of preference.
    pub protocols: Vec<(String, ByteBuf)>,
}

/// The current assignment of a member, and the state of its reconciliation with the target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CurrentAssignment {
    /// The member epoch; -2 if a static member has left temporarily.
    pub epoch: i32,
    pub previous_epoch: i32,
    pub state: MemberState,
    pub assigned: OwnedPartitions,
    /// Partitions that the member still owns until it confirms their revocation.
    pub pending_revocation: OwnedPartitions,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    #[default]
    #[serde(rename = "s")]
    Stable,
    /// The member must revoke partitions before it gets new ones (Kafka: UNREVOKED_PARTITIONS).
    #[serde(rename = "v")]
    Unrevoked,
    /// Other members have not yet released some of its target partitions (Kafka: UNRELEASED_PARTITIONS).
    #[serde(rename = "l")]
    Unreleased,
}

/// The parts of a member that have changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConsumerMemberChange {
    pub metadata: Option<ConsumerMemberMetadata>,
    pub target: Option<Assignment>,
    pub current: Option<CurrentAssignment>,
}
