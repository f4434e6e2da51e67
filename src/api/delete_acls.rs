use bytes::Bytes;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::{DeleteAclsRequest, DeleteAclsResponse};
use milepost_cluster::metadata::RootEntry;
use milepost_security::{AclBinding, Operation};
use milepost_wire::protocol::{StrBytes, decode, encode};
use milepost_wire::server::yield_after_long_poll;

use crate::common::acls::{self, ACLS_PER_REQUEST_MAX};
use crate::common::error::code_and_message;
use crate::common::topics::default_deadline;
use crate::{AdminError, ApiResult, RequestContext};

/// Kafka's error message.
const NO_AUTHORIZER: &str = "No Authorizer is configured.";

/// DeleteAcls (API 31): deletes all ACLs that match one of the filters.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn delete_acls(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: DeleteAclsRequest = decode(version, body)?;
    let filters = request.filters.len();
    let results = match delete(context, request).await {
        Ok(results) => results,
        Err(e) => vec![Err(e); filters],
    };
    let results = results.into_iter().map(|result| {
        let (code, message) = code_and_message(&result);
        let matching = result.unwrap_or_default().into_iter().map(matching_acl).collect();
        DeleteAclsFilterResult::default().with_error_code(code).with_error_message(message).with_matching_acls(matching)
    });
    encode(version, &DeleteAclsResponse::default().with_filter_results(results.collect()))
}

/// The deleted ACLs for each filter.
///
/// # Errors
/// None was deleted, or a mirror may create them again.
async fn delete(
    context: &RequestContext,
    request: DeleteAclsRequest,
) -> Result<Vec<Result<Vec<AclBinding>, AdminError>>, AdminError> {
    acls::authorize(context, Operation::Alter, NO_AUTHORIZER)?;
    let admin = &context.services.admin;
    let view = admin.cluster.view();
    let mut deleted: Vec<AclBinding> = Vec::new();
    let mut results = Vec::new();
    for filter in acls::filters(request) {
        let remaining = ACLS_PER_REQUEST_MAX - deleted.len();
        let matching = filter.map(|filter| view.acls().matching(&filter).take(remaining + 1).cloned().collect());
        let matching: Result<Vec<AclBinding>, AdminError> = matching;
        deleted.extend(matching.iter().flatten().cloned());
        if deleted.len() > ACLS_PER_REQUEST_MAX {
            let message = format!("Cannot remove more than {ACLS_PER_REQUEST_MAX} acls in a single delete operation.");
            return Err(AdminError::InvalidRequest(message));
        }
        results.push(matching);
        // A filter without a name reads all ACLs.
        yield_after_long_poll().await;
    }
    let deadline = default_deadline();
    if !deleted.is_empty() {
        let kept = match &admin.mirrors {
            Some(mirrors) => mirrors.keep_deleted(&deleted).await,
            None => Ok(()),
        };
        let entry = RootEntry::ChangeAcls { created: Vec::new(), deleted };
        context.log_and_propose(entry, deadline).await?;
        kept.map_err(|reason| {
            AdminError::InvalidRequest(format!("The ACLs are deleted, but a mirror may copy them again: {reason}."))
        })?;
    }
    let changed = results.iter_mut().filter(|result| result.is_ok()).collect();
    admin.fail_unless_archived(changed, deadline).await;
    Ok(results)
}

fn matching_acl(acl: AclBinding) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_resource_type(acl.resource_type.code())
        .with_resource_name(StrBytes::from_string(acl.resource_name))
        .with_pattern_type(acl.pattern_type.code())
        .with_principal(StrBytes::from_string(acl.principal.to_string()))
        .with_host(StrBytes::from_string(acl.host))
        .with_operation(acl.operation.code())
        .with_permission_type(acl.permission.code())
}
