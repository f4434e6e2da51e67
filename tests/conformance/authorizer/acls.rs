use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DescribeAclsRequest};
use kafka_protocol::protocol::StrBytes;
use milepost_security::AclBinding;

/// Kafka's code for every resource type, pattern type, operation and permission type.
const ANY: i8 = 1;

pub fn create_request(acls: &[AclBinding]) -> CreateAclsRequest {
    let creations = acls.iter().map(|acl| {
        AclCreation::default()
            .with_resource_type(acl.resource_type.code())
            .with_resource_name(acl.resource_name.clone().into())
            .with_resource_pattern_type(acl.pattern_type.code())
            .with_principal(acl.principal.to_string().into())
            .with_host(acl.host.clone().into())
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code())
    });
    CreateAclsRequest::default().with_creations(creations.collect())
}

pub fn every_acl() -> DeleteAclsFilter {
    DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY)
}

/// Requests the ACLs of all resource types with this name.
pub fn describe_request(resource_name: StrBytes) -> DescribeAclsRequest {
    DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(Some(resource_name))
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY)
}
