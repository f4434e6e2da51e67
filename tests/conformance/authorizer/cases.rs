use milepost_api::RequiredPermission;
use milepost_security::{AclBinding, CLUSTER_NAME, PatternType, PermissionType, Principal, ResourceType};

/// The permissions of the client while it sends a request.
pub struct Case {
    pub name: String,
    permissions: Vec<(RequiredPermission, PermissionType)>,
}

/// Nothing is allowed, everything, each permission alone, and everything while one permission is denied.
pub fn cases(permissions: &[RequiredPermission]) -> Vec<Case> {
    let allow = |permission: &RequiredPermission| (*permission, PermissionType::Allow);
    let all: Vec<_> = permissions.iter().map(allow).collect();
    let mut cases = vec![Case { name: "nothing_allowed".into(), permissions: vec![] }];
    if !permissions.is_empty() {
        cases.push(Case { name: "all_allowed".into(), permissions: all.clone() });
    }
    for permission in permissions {
        let RequiredPermission { operation, resource_type } = permission;
        if permissions.len() > 1 {
            let name = format!("only_{operation:?}_{resource_type:?}_allowed");
            cases.push(Case { name, permissions: vec![allow(permission)] });
        }
        let mut permissions = all.clone();
        permissions.push((*permission, PermissionType::Deny));
        cases.push(Case { name: format!("{operation:?}_{resource_type:?}_denied"), permissions });
    }
    cases
}

impl Case {
    /// ACLs for the cluster, and for all resources whose names begin with one of the prefixes.
    pub fn acls(&self, host: &str, prefixes: &[&str]) -> Vec<AclBinding> {
        let acls = self.permissions.iter().flat_map(|(required, permission)| {
            let acl = move |pattern_type, name: &str| AclBinding {
                resource_type: required.resource_type,
                pattern_type,
                resource_name: name.to_owned(),
                principal: Principal::anonymous(),
                host: host.to_owned(),
                operation: required.operation,
                permission: *permission,
            };
            if required.resource_type == ResourceType::Cluster {
                vec![acl(PatternType::Literal, CLUSTER_NAME)]
            } else {
                prefixes.iter().map(|prefix| acl(PatternType::Prefixed, prefix)).collect()
            }
        });
        acls.collect()
    }
}
