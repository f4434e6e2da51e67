use std::collections::BTreeSet;

use milepost_shard::group::StoredShareMember;
use milepost_wire::protocol::ErrorCode;

use crate::group::HeartbeatResult;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShareGroupRequest {
    Heartbeat(Box<ShareHeartbeat>),
    Describe,
    /// Like [`ShareGroupRequest::Describe`], but a group that does not exist is described as empty.
    DescribeOrEmpty,
    /// Creates an empty group if it does not exist, so that its offsets can be altered before members join.
    Create,
}

/// A heartbeat. Fields that are `None` have not changed since the last one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShareHeartbeat {
    pub member_id: String,
    /// 0 to join, [`LEAVE_GROUP_MEMBER_EPOCH`](crate::group::share::LEAVE_GROUP_MEMBER_EPOCH) to leave.
    pub epoch: i32,
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub topics: Option<BTreeSet<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShareGroupResponse {
    Failed { error: ErrorCode, message: String },
    Heartbeat(HeartbeatResult),
    Described(Box<ShareGroupDescription>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareGroupDescription {
    /// Kafka's name of the state.
    pub state: &'static str,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub members: Vec<ShareMemberDescription>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareMemberDescription {
    pub id: String,
    pub member: StoredShareMember,
}

impl ShareGroupResponse {
    pub fn failed(error: ErrorCode, message: String) -> ShareGroupResponse {
        ShareGroupResponse::Failed { error, message }
    }
}
