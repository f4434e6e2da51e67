//! Requests to a group and their responses, for all group types.

use std::time::Duration;

use milepost_shard::group::{Assignment, StoredGroup};
use milepost_types::Slot;
use milepost_wire::protocol::ErrorCode;
use tokio::time::Instant;

use crate::group::{MetadataView, classic, consumer, share};

/// Identifies a request that waits for its response. Issued by the coordinator.
pub type RequestId = u64;

/// A group id, with the state of the group in the shard.
#[derive(Debug, Clone, Copy)]
pub struct GroupRef<'a> {
    /// The slot of the group's partition of `__consumer_offsets`.
    pub slot: Slot,
    pub id: &'a str,
    /// The applied state. `None` if the log has no such group.
    pub stored: Option<&'a StoredGroup>,
}

impl GroupRef<'_> {
    /// The same group id, treated as if the log had no such group.
    pub fn without_stored(self) -> Self {
        GroupRef { stored: None, ..self }
    }
}

/// The inputs for handling a request, in addition to its body and the groups in memory.
#[derive(Clone, Copy)]
pub struct GroupRequestContext<'a> {
    pub now: Instant,
    pub view: &'a dyn MetadataView,
    pub group: GroupRef<'a>,
    pub request_id: RequestId,
}

#[derive(Debug, Clone)]
pub enum GroupRequest {
    Classic(classic::ClassicGroupRequest),
    Consumer(consumer::ConsumerGroupRequest),
    Share(share::ShareGroupRequest),
}

/// An error code and its message, as in Kafka. The message may be empty.
pub type GroupError = (ErrorCode, String);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupResponse {
    Failed(GroupError),
    /// For members of consumer groups and share groups.
    Heartbeat(HeartbeatResult),
    Classic(classic::ClassicGroupResponse),
    Consumer(consumer::ConsumerGroupResponse),
    Share(share::ShareGroupResponse),
}

/// The response to a heartbeat of a consumer group (KIP-848) or share group (KIP-932).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatResult {
    pub member_id: String,
    /// The new member epoch.
    pub epoch: i32,
    pub heartbeat_interval: Duration,
    /// `None` if it has not changed.
    pub assignment: Option<Assignment>,
}

impl HeartbeatResult {
    /// For a member that has left. `epoch` is the one in its heartbeat.
    pub fn left(member_id: &str, epoch: i32) -> HeartbeatResult {
        let member_id = member_id.to_owned();
        HeartbeatResult { member_id, epoch, heartbeat_interval: Duration::ZERO, assignment: None }
    }
}

/// An entry of the ListGroups response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupListing {
    pub id: String,
    /// Kafka's name of the group state.
    pub state: &'static str,
    pub protocol_type: String,
    /// Kafka's name of the group type.
    pub group_type: &'static str,
}

impl From<classic::ClassicGroupRequest> for GroupRequest {
    fn from(request: classic::ClassicGroupRequest) -> GroupRequest {
        GroupRequest::Classic(request)
    }
}

impl From<consumer::ConsumerGroupRequest> for GroupRequest {
    fn from(request: consumer::ConsumerGroupRequest) -> GroupRequest {
        GroupRequest::Consumer(request)
    }
}

impl From<share::ShareGroupRequest> for GroupRequest {
    fn from(request: share::ShareGroupRequest) -> GroupRequest {
        GroupRequest::Share(request)
    }
}

/// The group may have another type than the request is for. Then the response is an error, which every `into_` method
/// converts.
impl GroupResponse {
    pub fn failed(error: ErrorCode) -> GroupResponse {
        GroupResponse::Failed((error, String::new()))
    }

    pub fn into_classic(self) -> classic::ClassicGroupResponse {
        match self {
            GroupResponse::Classic(response) => response,
            response => classic::ClassicGroupResponse::Failed(response.into_error().0),
        }
    }

    pub fn into_consumer(self) -> consumer::ConsumerGroupResponse {
        match self {
            GroupResponse::Consumer(response) => response,
            GroupResponse::Heartbeat(result) => consumer::ConsumerGroupResponse::Heartbeat(result),
            response => {
                let (error, message) = response.into_error();
                consumer::ConsumerGroupResponse::failed(error, message)
            }
        }
    }

    pub fn into_share(self) -> share::ShareGroupResponse {
        match self {
            GroupResponse::Share(response) => response,
            GroupResponse::Heartbeat(result) => share::ShareGroupResponse::Heartbeat(result),
            response => {
                let (error, message) = response.into_error();
                share::ShareGroupResponse::failed(error, message)
            }
        }
    }

    fn into_error(self) -> GroupError {
        match self {
            GroupResponse::Failed(error) => error,
            GroupResponse::Classic(classic::ClassicGroupResponse::Failed(error)) => (error, String::new()),
            _ => (ErrorCode::UnknownServerError, String::new()),
        }
    }
}
