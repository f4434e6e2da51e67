use bytes::Bytes;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::{CreateAclsRequest, CreateAclsResponse};
use milepost_cluster::metadata::RootEntry;
use milepost_security::{AclBinding, Operation};
use milepost_wire::protocol::{decode, encode};

use crate::common::acls::{self, ACLS_PER_REQUEST_MAX};
use crate::common::error::code_and_message;
use crate::common::topics::default_deadline;
use crate::{AdminError, ApiResult, RequestContext};

/// Kafka's error message.
const NO_AUTHORIZER: &str = "No Authorizer is configured.";

/// CreateAcls (API 30). An ACL that exists counts as created. Invalid ones do not prevent the others.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn create_acls(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: CreateAclsRequest = decode(version, body)?;
    let results = match create(context, &request.creations).await {
        Ok(results) => results,
        Err(e) => vec![Err(e); request.creations.len()],
    };
    let results = results.iter().map(|result| {
        let (code, message) = code_and_message(result);
        AclCreationResult::default().with_error_code(code).with_error_message(message)
    });
    encode(version, &CreateAclsResponse::default().with_results(results.collect()))
}

/// The result for each ACL.
///
/// # Errors
/// None was created.
async fn create(
    context: &RequestContext,
    creations: &[AclCreation],
) -> Result<Vec<Result<(), AdminError>>, AdminError> {
    acls::authorize(context, Operation::Alter, NO_AUTHORIZER)?;
    if creations.len() > ACLS_PER_REQUEST_MAX {
        let message = format!("Cannot create more than {ACLS_PER_REQUEST_MAX} acls in a single operation.");
        return Err(AdminError::InvalidRequest(message));
    }
    let level = context.services.admin.cluster.view().format_level();
    let bindings: Vec<Result<AclBinding, AdminError>> =
        creations.iter().map(|creation| acls::require_level(acls::binding(creation)?, level)).collect();
    let created: Vec<AclBinding> = bindings.iter().filter_map(|binding| binding.as_ref().ok().cloned()).collect();
    let (admin, deadline) = (&context.services.admin, default_deadline());
    if !created.is_empty() {
        let entry = RootEntry::ChangeAcls { created, deleted: Vec::new() };
        context.log_and_propose(entry, deadline).await?;
    }
    let mut results: Vec<_> = bindings.into_iter().map(|binding| binding.map(drop)).collect();
    let changed = results.iter_mut().filter(|result| result.is_ok()).collect();
    admin.fail_unless_archived(changed, deadline).await;
    Ok(results)
}
