//! Requests to the coordinator of a share group, for the APIs that manage its offsets (KIP-932).

use std::collections::BTreeSet;

use milepost_cluster::metadata::SHARE_VERSION;
use milepost_coordinator::group::share::{ShareGroupRequest, ShareGroupResponse};
use milepost_security::{Operation, Permissions, Resource};
use milepost_wire::protocol::ErrorCode;

use crate::GroupService;

/// Kafka's message for UNKNOWN_TOPIC_OR_PARTITION.
pub const UNKNOWN_PARTITION_MESSAGE: &str = "This server does not host this topic-partition.";
/// Kafka's message for TOPIC_AUTHORIZATION_FAILED.
pub const DENIED_TOPIC_MESSAGE: &str = "Topic authorization failed.";

/// The part of a share group's description that these APIs need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareGroupSummary {
    pub members: usize,
    /// Names of the topics that the members subscribe to.
    pub topics: BTreeSet<String>,
}

/// An error code, and a message for its response.
pub type ShareGroupError = (ErrorCode, String);

/// # Errors
/// GROUP_AUTHORIZATION_FAILED if the client may not do this with the group.
pub fn authorize_group(permissions: &Permissions, operation: Operation, group_id: &str) -> Result<(), ShareGroupError> {
    if !permissions.allows(operation, Resource::Group(group_id)) {
        return Err((ErrorCode::GroupAuthorizationFailed, "Group authorization failed.".into()));
    }
    Ok(())
}

impl ShareGroupSummary {
    /// # Errors
    /// NON_EMPTY_GROUP if the group has members.
    pub fn check_empty(&self) -> Result<(), ShareGroupError> {
        if self.members > 0 {
            return Err((ErrorCode::NonEmptyGroup, "The group is not empty.".into()));
        }
        Ok(())
    }
}

impl GroupService {
    /// # Errors
    /// UNSUPPORTED_VERSION if the cluster's `share.version` is 0.
    pub(crate) fn check_share_groups_enabled(&self) -> Result<(), ShareGroupError> {
        if SHARE_VERSION.level(&self.cluster.view()) == 0 {
            return Err((ErrorCode::UnsupportedVersion, String::new()));
        }
        Ok(())
    }

    /// # Errors
    /// This broker does not coordinate the group, or is not ready; or there is no share group with this id.
    pub(crate) async fn share_group_summary(&self, group_id: &str) -> Result<ShareGroupSummary, ShareGroupError> {
        self.summarize(group_id, ShareGroupRequest::Describe).await
    }

    /// Like [`GroupService::share_group_summary`], for a request that changes the group. A missing group is created;
    /// without `create` it counts as an empty one.
    ///
    /// # Errors
    /// This broker does not coordinate the group, or is not ready; or the group has another type.
    pub(crate) async fn share_group_or_create(
        &self,
        group_id: &str,
        create: bool,
    ) -> Result<ShareGroupSummary, ShareGroupError> {
        let request = if create { ShareGroupRequest::Create } else { ShareGroupRequest::DescribeOrEmpty };
        self.summarize(group_id, request).await
    }

    async fn summarize(
        &self,
        group_id: &str,
        request: ShareGroupRequest,
    ) -> Result<ShareGroupSummary, ShareGroupError> {
        if group_id.is_empty() {
            return Err((ErrorCode::InvalidGroupId, "The group id is invalid.".into()));
        }
        match self.call_share(group_id, request).await {
            ShareGroupResponse::Described(description) => {
                let topics = description.members.iter().flat_map(|described| &described.member.metadata.topics);
                Ok(ShareGroupSummary { members: description.members.len(), topics: topics.cloned().collect() })
            }
            ShareGroupResponse::Failed { error, message } => Err((error, message)),
            ShareGroupResponse::Heartbeat(_) => Err((ErrorCode::UnknownServerError, String::new())),
        }
    }
}
