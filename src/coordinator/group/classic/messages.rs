use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use milepost_shard::group::CommittedOffset;
use milepost_types::{Partition, Producer};
use milepost_wire::protocol::ErrorCode;

/// The identity that a member sends with its requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberIdentity {
    /// Empty for a member without an id.
    pub member_id: String,
    /// Set for static members (KIP-345).
    pub instance_id: Option<String>,
    /// -1 if the request is not from a member. For members of the consumer protocol, the member epoch.
    pub generation: i32,
}

/// A request to one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClassicGroupRequest {
    Join(JoinGroup),
    Sync(SyncGroup),
    Heartbeat(MemberIdentity),
    Leave(Vec<LeavingMember>),
    Commit(OffsetCommit),
    Describe,
    DeleteGroup,
    /// Topic names and partitions. The names are compared with the members' subscriptions.
    DeleteOffsets(Vec<(String, Partition)>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGroup {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub session_timeout: Duration,
    pub rebalance_timeout: Duration,
    pub protocol_type: String,
    /// Protocol names with the member's metadata for each, in order of preference.
    pub protocols: Vec<(String, Bytes)>,
    /// Random part of the member id that is generated for a member without one.
    pub member_id_suffix: String,
    /// A new member must first receive its id and join again with it (KIP-394).
    pub member_id_required: bool,
    /// The client supports `skip_assignment` in the response (KIP-814).
    pub supports_skip_assignment: bool,
}

impl JoinGroup {
    pub fn metadata_bytes(&self) -> usize {
        self.protocols.iter().map(protocol_bytes).sum()
    }

    /// The id that the member has in the group if it joins again. A static member that has restarted sends only its
    /// instance id. `static_members` has the current member id of each instance.
    pub fn current_member_id<'a>(&'a self, static_members: &'a BTreeMap<String, String>) -> Option<&'a String> {
        if !self.member_id.is_empty() {
            return Some(&self.member_id);
        }
        self.instance_id.as_ref().and_then(|instance_id| static_members.get(instance_id))
    }

    /// The member id for a member that joins without one.
    pub fn generate_member_id(&self) -> String {
        let prefix = self.instance_id.as_ref().unwrap_or(&self.client_id);
        format!("{prefix}-{}", self.member_id_suffix)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncGroup {
    pub caller: MemberIdentity,
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    /// Member ids with their assignments. Set by the group leader only.
    pub assignments: Vec<(String, Bytes)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeavingMember {
    pub member_id: String,
    pub instance_id: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetCommit {
    pub caller: MemberIdentity,
    pub retention_ms: Option<u64>,
    pub offsets: Vec<(Partition, CommittedOffset)>,
    /// Whether the client supports GROUP_ID_NOT_FOUND (OffsetCommit since version 9). Others get ILLEGAL_GENERATION.
    pub supports_group_id_not_found: bool,
    /// Set if the offsets become visible only when this transaction commits.
    pub transaction: Option<ProducerTransaction>,
}

/// One transaction of a producer. The transaction coordinator has verified it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerTransaction {
    pub producer: Producer,
    pub txn_no: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClassicGroupResponse {
    Done,
    Failed(ErrorCode),
    Joined(JoinGroupResult),
    /// A failed JoinGroup. The response also contains the member id.
    JoinFailed {
        error: ErrorCode,
        member_id: String,
    },
    Synced {
        protocol_type: Option<String>,
        protocol_name: Option<String>,
        assignment: Bytes,
    },
    /// One for each member or partition of the request, in the same order.
    ErrorCodes(Vec<ErrorCode>),
    /// `None` if the group does not exist.
    Described(Option<ClassicGroupDescription>),
    /// The group exists, but it is not a classic group.
    NotClassic,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGroupResult {
    pub generation: i32,
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    pub leader: String,
    pub member_id: String,
    pub skip_assignment: bool,
    /// Member ids, instance ids and metadata. Empty except for the group leader.
    pub members: Vec<(String, Option<String>, Bytes)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicGroupDescription {
    /// Kafka's name of the group state.
    pub state: &'static str,
    pub protocol_type: String,
    pub protocol_name: String,
    pub members: Vec<ClassicMemberDescription>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicMemberDescription {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub metadata: Bytes,
    pub assignment: Bytes,
}

/// The memory of one protocol of a member.
pub fn protocol_bytes((name, metadata): &(String, impl AsRef<[u8]>)) -> usize {
    size_of::<(String, Bytes)>() + name.len() + metadata.as_ref().len()
}
