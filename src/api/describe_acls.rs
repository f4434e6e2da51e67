use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use milepost_security::{AclBinding, Operation};
use milepost_wire::protocol::{StrBytes, decode, encode};

use crate::common::acls::{self, FilterFields};
use crate::common::error::code_and_message;
use crate::{AdminError, ApiResult, RequestContext};

/// Kafka's error message.
const NO_AUTHORIZER: &str = "No Authorizer is configured on the broker";

/// DescribeAcls (API 29). Tools that copy a cluster request its ACLs, and accept SECURITY_DISABLED if the broker has no
/// authorizer.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_acls(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: DescribeAclsRequest = decode(version, body)?;
    let resources = describe(context, request);
    let (code, message) = code_and_message(&resources);
    let response = DescribeAclsResponse::default().with_error_code(code).with_error_message(message);
    encode(version, &response.with_resources(resources.unwrap_or_default()))
}

fn describe(context: &RequestContext, request: DescribeAclsRequest) -> Result<Vec<DescribeAclsResource>, AdminError> {
    acls::authorize(context, Operation::Describe, NO_AUTHORIZER)?;
    let filter = FilterFields::from(request).filter()?;
    let view = context.services.admin.cluster.view();
    Ok(by_resource(view.acls().matching(&filter)))
}

fn by_resource<'a>(acls: impl Iterator<Item = &'a AclBinding>) -> Vec<DescribeAclsResource> {
    let mut resources: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    for acl in acls {
        let description = AclDescription::default()
            .with_principal(StrBytes::from_string(acl.principal.to_string()))
            .with_host(StrBytes::from_string(acl.host.clone()))
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code());
        resources.entry((acl.resource_type, acl.pattern_type, &acl.resource_name)).or_default().push(description);
    }
    let resources = resources.into_iter().map(|((resource_type, pattern_type, name), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(resource_type.code())
            .with_pattern_type(pattern_type.code())
            .with_resource_name(StrBytes::from_string(name.clone()))
            .with_acls(acls)
    });
    resources.collect()
}
