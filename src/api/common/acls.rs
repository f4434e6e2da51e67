//! ACLs in requests and responses.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{DeleteAclsRequest, DescribeAclsRequest};
use milepost_security::{
    AclBinding, AclFilter, AuthorizerMode, CLUSTER_NAME, Operation, PatternFilter, PatternType, PermissionType,
    ResourceType, is_acl_network,
};
use milepost_types::FormatLevel;
use milepost_wire::protocol::StrBytes;

use crate::{AdminError, RequestContext};

/// The most ACLs that one request creates or deletes, as in Kafka.
pub const ACLS_PER_REQUEST_MAX: usize = 10_000;

/// Limits the names in an ACL, because they are stored in the cluster metadata.
const NAME_BYTES_MAX: usize = 1024;

/// In filters: every value.
const ANY: i8 = 1;
/// In filters: see [`PatternFilter::Match`].
const MATCH: i8 = 2;

/// # Errors
/// This broker has no authorizer, or the client may not perform the operation on the cluster.
pub fn authorize(
    context: &RequestContext,
    operation: Operation,
    no_authorizer: &'static str,
) -> Result<(), AdminError> {
    super::authorized_operations::authorize_cluster_operation(&context.permissions, operation)?;
    if context.services.admin.config.authorizer.mode == AuthorizerMode::Off {
        return Err(AdminError::SecurityDisabled(no_authorizer));
    }
    Ok(())
}

/// The ACL to create.
///
/// # Errors
/// Kafka's reason why it is invalid.
pub fn binding(creation: &AclCreation) -> Result<AclBinding, AdminError> {
    let invalid = |message: String| AdminError::InvalidRequest(message);
    let invalid_code = |field: &str, code: i8| invalid(format!("Invalid {field} {code}"));
    let resource_type =
        ResourceType::from_code(creation.resource_type).ok_or(invalid_code("resourceType", creation.resource_type))?;
    let pattern_type = PatternType::from_code(creation.resource_pattern_type)
        .ok_or(invalid_code("patternType", creation.resource_pattern_type))?;
    let operation = Operation::from_code(creation.operation).ok_or(invalid_code("operation", creation.operation))?;
    let permission = PermissionType::from_code(creation.permission_type)
        .ok_or(invalid_code("permissionType", creation.permission_type))?;
    if resource_type == ResourceType::Cluster && creation.resource_name.as_str() != CLUSTER_NAME {
        return Err(invalid(format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}")));
    }
    if [&creation.resource_name, &creation.principal, &creation.host].iter().any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(invalid(format!("A name in an ACL has at most {NAME_BYTES_MAX} bytes.")));
    }
    if creation.resource_name.is_empty() {
        return Err(invalid("Invalid empty resource name".into()));
    }
    if creation.host.is_empty() {
        return Err(invalid("Host pattern cannot be null or empty".into()));
    }
    let host = creation.host.as_str();
    if host.contains('/') && !is_acl_network(host) {
        return Err(invalid(format!("The host {host:?} is no network such as 192.0.2.0/24 or 2001:db8::/32.")));
    }
    Ok(AclBinding {
        resource_type,
        pattern_type,
        resource_name: creation.resource_name.to_string(),
        principal: creation.principal.parse().map_err(|e| invalid(format!("{e}")))?,
        host: creation.host.to_string(),
        operation,
        permission,
    })
}

/// # Errors
/// The host is a network, and the level admits brokers of release 0.2.0. They would ignore the ACL, also a Deny.
pub(crate) fn require_level(acl: AclBinding, level: FormatLevel) -> Result<AclBinding, AdminError> {
    if acl.host.contains('/') && level < FormatLevel::THIRD {
        return Err(AdminError::UnsupportedVersion(format!(
            "An ACL for a network needs format level 3, but the cluster has {level}. See `milepost finalize-upgrade`."
        )));
    }
    Ok(acl)
}

/// The fields of a filter, which two APIs have under the same names.
pub struct FilterFields {
    resource_type: i8,
    resource_name: Option<StrBytes>,
    pattern_type: i8,
    principal: Option<StrBytes>,
    host: Option<StrBytes>,
    operation: i8,
    permission_type: i8,
}

impl From<DescribeAclsRequest> for FilterFields {
    fn from(request: DescribeAclsRequest) -> FilterFields {
        FilterFields {
            resource_type: request.resource_type_filter,
            resource_name: request.resource_name_filter,
            pattern_type: request.pattern_type_filter,
            principal: request.principal_filter,
            host: request.host_filter,
            operation: request.operation,
            permission_type: request.permission_type,
        }
    }
}

impl From<DeleteAclsFilter> for FilterFields {
    fn from(filter: DeleteAclsFilter) -> FilterFields {
        FilterFields {
            resource_type: filter.resource_type_filter,
            resource_name: filter.resource_name_filter,
            pattern_type: filter.pattern_type_filter,
            principal: filter.principal_filter,
            host: filter.host_filter,
            operation: filter.operation,
            permission_type: filter.permission_type,
        }
    }
}

impl FilterFields {
    /// # Errors
    /// A code is unknown.
    pub fn filter(self) -> Result<AclFilter, AdminError> {
        let pattern_error = || AdminError::InvalidRequest("Unknown patternFilter.".into());
        let entry_error = || AdminError::InvalidRequest("Unknown entryFilter.".into());
        let text = |value: Option<StrBytes>| value.map(|value| value.to_string());
        Ok(AclFilter {
            resource_type: any_or(self.resource_type, ResourceType::from_code).ok_or_else(pattern_error)?,
            pattern: match self.pattern_type {
                MATCH => PatternFilter::Match,
                code => match any_or(code, PatternType::from_code).ok_or_else(pattern_error)? {
                    None => PatternFilter::Any,
                    Some(pattern_type) => PatternFilter::Only(pattern_type),
                },
            },
            resource_name: text(self.resource_name),
            principal: text(self.principal),
            host: text(self.host),
            operation: any_or(self.operation, Operation::from_code).ok_or_else(entry_error)?,
            permission: any_or(self.permission_type, PermissionType::from_code).ok_or_else(entry_error)?,
        })
    }
}

/// `Some(None)` if the code selects every value.
fn any_or<T>(code: i8, from_code: impl Fn(i8) -> Option<T>) -> Option<Option<T>> {
    if code == ANY { Some(None) } else { from_code(code).map(Some) }
}

/// The filters of a request, each with the reason if it is invalid.
pub fn filters(request: DeleteAclsRequest) -> Vec<Result<AclFilter, AdminError>> {
    request.filters.into_iter().map(|filter| FilterFields::from(filter).filter()).collect()
}

#[cfg(test)]
mod tests {
    use milepost_wire::protocol::ErrorCode;

    use super::*;

    fn creation() -> AclCreation {
        AclCreation::default()
            .with_resource_type(ResourceType::Topic.code())
            .with_resource_name(StrBytes::from_static_str("t"))
            .with_resource_pattern_type(PatternType::Literal.code())
            .with_principal(StrBytes::from_static_str("User:a"))
            .with_host(StrBytes::from_static_str("*"))
            .with_operation(Operation::Read.code())
            .with_permission_type(PermissionType::Allow.code())
    }

    #[test]
    fn invalid_acls_are_rejected() {
        assert!(binding(&creation()).is_ok());
        let text = StrBytes::from_static_str;
        let invalid = [
            creation().with_resource_type(ANY),
            creation().with_resource_type(99),
            creation().with_resource_type(ResourceType::Cluster.code()),
            creation().with_resource_pattern_type(MATCH),
            creation().with_operation(0),
            creation().with_permission_type(ANY),
            creation().with_resource_name(text("")),
            creation().with_resource_name(StrBytes::from_string("t".repeat(NAME_BYTES_MAX + 1))),
            creation().with_principal(text("a")),
            creation().with_host(text("")),
            creation().with_host(text("10.0.0.0/33")),
        ];
        for creation in invalid {
            assert_eq!(binding(&creation).unwrap_err().code(), ErrorCode::InvalidRequest, "{creation:?}");
        }
    }

    #[test]
    fn only_an_acl_for_a_network_needs_the_third_level() {
        assert!(require_level(binding(&creation()).unwrap(), FormatLevel::FIRST).is_ok());
        let acl = binding(&creation().with_host(StrBytes::from_static_str("10.0.0.0/8"))).unwrap();
        assert!(require_level(acl.clone(), FormatLevel::THIRD).is_ok());
        let error = require_level(acl, FormatLevel::SECOND).unwrap_err();
        assert_eq!(error.code(), ErrorCode::UnsupportedVersion);
        assert!(error.to_string().contains("format level 3"), "{error}");
    }

    #[test]
    fn a_filter_selects_everything_only_if_it_says_so() {
        let any = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_pattern_type_filter(ANY)
            .with_operation(ANY)
            .with_permission_type(ANY);
        assert_eq!(FilterFields::from(any.clone()).filter().unwrap(), AclFilter::ANY);
        for unknown in [any.clone().with_operation(0), any.with_pattern_type_filter(9)] {
            assert_eq!(FilterFields::from(unknown).filter().unwrap_err().code(), ErrorCode::InvalidRequest);
        }
    }
}
