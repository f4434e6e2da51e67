use crate::{AclBinding, Operation, PatternType, PermissionType, ResourceType, WILDCARD};

/// Which pattern types and names a filter selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatternFilter {
    Any,
    /// ACLs that apply to the resource with this name: literal, wildcard and prefixed ones.
    Match,
    Only(PatternType),
}

/// Selects ACLs (Kafka: `AclBindingFilter`). `None` selects every value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclFilter {
    pub resource_type: Option<ResourceType>,
    pub pattern: PatternFilter,
    pub resource_name: Option<String>,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Option<Operation>,
    pub permission: Option<PermissionType>,
}

impl AclFilter {
    pub const ANY: AclFilter = AclFilter {
        resource_type: None,
        pattern: PatternFilter::Any,
        resource_name: None,
        principal: None,
        host: None,
        operation: None,
        permission: None,
    };

    pub fn matches(&self, acl: &AclBinding) -> bool {
        self.resource_type.is_none_or(|resource_type| resource_type == acl.resource_type)
            && self.matches_name(acl)
            && self.principal.as_ref().is_none_or(|principal| *principal == acl.principal.to_string())
            && self.host.as_ref().is_none_or(|host| *host == acl.host)
            && self.operation.is_none_or(|operation| operation == acl.operation)
            && self.permission.is_none_or(|permission| permission == acl.permission)
    }

    fn matches_name(&self, acl: &AclBinding) -> bool {
        let name = self.resource_name.as_ref();
        match self.pattern {
            PatternFilter::Any => name.is_none_or(|name| *name == acl.resource_name),
            PatternFilter::Only(pattern_type) => {
                pattern_type == acl.pattern_type && name.is_none_or(|name| *name == acl.resource_name)
            }
            PatternFilter::Match => name.is_none_or(|name| match acl.pattern_type {
                PatternType::Literal => *name == acl.resource_name || acl.resource_name == WILDCARD,
                PatternType::Prefixed => name.starts_with(&acl.resource_name),
            }),
        }
    }
}
