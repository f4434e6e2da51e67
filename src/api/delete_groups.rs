use bytes::Bytes;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse, GroupId};
use milepost_coordinator::group::classic::ClassicGroupRequest;
use milepost_coordinator::share_partition::offsets::delete_share_group_state;
use milepost_security::{Operation, Resource};
use milepost_wire::protocol::{ErrorCode, decode, encode};
use tokio::time::Instant;

use crate::common::groups::error_of;
use crate::common::share_groups::{ShareGroupError, ShareGroupSummary};
use crate::common::topic_names::distinct;
use crate::common::topics::default_deadline;
use crate::{ApiResult, GroupService, RequestContext};

/// DeleteGroups (API 42, KIP-229). The groups must have no members.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn delete_groups(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let request: DeleteGroupsRequest = decode(version, body)?;
    let deadline = default_deadline();
    let (mut results, mut gone, mut shards) = (Vec::new(), Vec::new(), Vec::new());
    for id in distinct(request.groups_names, GroupId::clone) {
        let error = if !context.permissions.allows(Operation::Delete, Resource::Group(&id)) {
            ErrorCode::GroupAuthorizationFailed
        } else if let Err(error) = groups.delete_delivery_state(&id, deadline).await {
            error
        } else {
            error_of(groups.call_classic(&id, ClassicGroupRequest::DeleteGroup).await)
        };
        if matches!(error, ErrorCode::None | ErrorCode::GroupIdNotFound)
            && let Ok((shard, _)) = groups.locate(&id)
        {
            gone.push(results.len());
            shards.push(shard);
        }
        results.push(DeletableGroupResult::default().with_group_id(id).with_error_code(error.code()));
    }
    if !gone.is_empty() && groups.admin.wait_for_archive(&shards, deadline).await.is_err() {
        for position in gone {
            results[position].error_code = ErrorCode::RequestTimedOut.code();
        }
    }
    encode(version, &DeleteGroupsResponse::default().with_results(results))
}

impl GroupService {
    /// Deletes the delivery state of an empty share group in the shards of its topics. Does nothing for other groups.
    /// Must be called before the group is deleted, so that the client can retry after an error.
    ///
    /// # Errors
    /// This broker does not coordinate the group, or is not ready; or the leader of a shard did not respond.
    async fn delete_delivery_state(&self, group_id: &str, deadline: Instant) -> Result<(), ErrorCode> {
        if is_empty_share_group(self.share_group_summary(group_id).await)? {
            delete_share_group_state(&self.cluster, &self.shards, group_id).await?;
            let shards = self.cluster.view().archived_shards();
            self.admin.wait_for_archive(&shards, deadline).await.map_err(|e| e.code())?;
        }
        Ok(())
    }
}

/// # Errors
/// The coordinator did not return whether this is a share group.
fn is_empty_share_group(summary: Result<ShareGroupSummary, ShareGroupError>) -> Result<bool, ErrorCode> {
    match summary {
        Ok(group) => Ok(group.members == 0),
        // Groups of other types can have an empty id.
        Err((ErrorCode::GroupIdNotFound | ErrorCode::InvalidGroupId, _)) => Ok(false),
        Err((error, _)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_group_is_not_deleted_while_its_type_is_unknown() {
        let summary = |members| Ok(ShareGroupSummary { members, topics: BTreeSet::new() });
        let failed = |error| Err((error, String::new()));
        assert_eq!(is_empty_share_group(summary(0)), Ok(true));
        assert_eq!(is_empty_share_group(summary(1)), Ok(false));
        assert_eq!(is_empty_share_group(failed(ErrorCode::GroupIdNotFound)), Ok(false));
        assert_eq!(is_empty_share_group(failed(ErrorCode::InvalidGroupId)), Ok(false));
        for error in [ErrorCode::CoordinatorLoadInProgress, ErrorCode::NotCoordinator] {
            assert_eq!(is_empty_share_group(failed(error)), Err(error));
        }
    }
}
