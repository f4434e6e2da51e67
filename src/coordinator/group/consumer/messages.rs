use std::collections::BTreeSet;

use milepost_security::Permissions;
use milepost_shard::group::{Assignment, ConsumerMemberMetadata, CurrentAssignment};
use milepost_wire::protocol::ErrorCode;

use crate::group::HeartbeatResult;

#[derive(Debug, Clone)]
pub enum ConsumerGroupRequest {
    Heartbeat(Box<ConsumerHeartbeat>),
    Describe,
    /// Checks whether the member may fetch committed offsets with this epoch.
    ValidateOffsetFetch {
        member_id: String,
        epoch: i32,
    },
}

/// A heartbeat. Fields that are `None` have not changed since the last one.
#[derive(Debug, Clone, Default)]
pub struct ConsumerHeartbeat {
    pub member_id: String,
    /// 0 to join, [`LEAVE_GROUP_MEMBER_EPOCH`](crate::group::consumer::LEAVE_GROUP_MEMBER_EPOCH) or
    /// [`LEAVE_GROUP_STATIC_MEMBER_EPOCH`](crate::group::consumer::LEAVE_GROUP_STATIC_MEMBER_EPOCH) to
    /// leave.
    pub epoch: i32,
    pub instance_id: Option<String>,
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_timeout_ms: Option<i32>,
    pub topics: Option<BTreeSet<String>>,
    /// Empty to remove the pattern.
    pub topic_pattern: Option<String>,
    pub assignor: Option<String>,
    /// The partitions that the member owns now.
    pub owned: Option<Assignment>,
    /// Patterns match only topics that the member may describe.
    pub permissions: Permissions,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsumerGroupResponse {
    Done,
    Failed { error: ErrorCode, message: String },
    Heartbeat(HeartbeatResult),
    Described(Box<ConsumerGroupDescription>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroupDescription {
    /// Kafka's name of the state.
    pub state: &'static str,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub assignor: &'static str,
    pub members: Vec<ConsumerMemberDescription>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerMemberDescription {
    pub id: String,
    pub metadata: ConsumerMemberMetadata,
    pub current: CurrentAssignment,
    pub target: Assignment,
}

impl ConsumerGroupResponse {
    pub fn failed(error: ErrorCode, message: String) -> ConsumerGroupResponse {
        ConsumerGroupResponse::Failed { error, message }
    }
}
