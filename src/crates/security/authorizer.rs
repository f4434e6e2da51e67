use std::collections::BTreeSet;
use std::str::FromStr;

use serde::Deserialize;

use crate::{
    AclBinding, AclStore, Operation, PatternType, PermissionType, Principal, Resource, ResourceType, WILDCARD,
};

/// The name that Kafka uses to ask about a resource that has no ACL of its own.
const UNNAMED: &str = "hardcode";

/// Whether ACLs decide what clients may do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuthorizerMode {
    /// Everything is allowed.
    #[default]
    Off,
    /// Everything is allowed, but logged if [`AuthorizerMode::Acl`] would deny it.
    Report,
    /// ACLs decide.
    Acl,
}

impl FromStr for AuthorizerMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<AuthorizerMode, &'static str> {
        match text {
            "off" => Ok(AuthorizerMode::Off),
            "report" => Ok(AuthorizerMode::Report),
            "acl" => Ok(AuthorizerMode::Acl),
            _ => Err("must be off, report or acl"),
        }
    }
}

/// The rules that decide together with the ACLs. They come from the configuration of the broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Authorizer {
    pub mode: AuthorizerMode,
    /// Allowed everything.
    pub super_users: BTreeSet<Principal>,
    /// Allows all clients to use resources without ACLs.
    pub allow_everyone_if_no_acl_found: bool,
}

impl Authorizer {
    /// The decision of Kafka's StandardAuthorizer.
    pub fn allows(
        &self,
        acls: &AclStore,
        principal: &Principal,
        host: &str,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        self.allows_named(acls, principal, host, operation, (resource.kind(), resource.name()))
    }

    fn allows_named(
        &self,
        acls: &AclStore,
        principal: &Principal,
        host: &str,
        operation: Operation,
        (resource_type, name): (ResourceType, &str),
    ) -> bool {
        if self.super_users.contains(principal) {
            return true;
        }
        let mut has_acls = false;
        let mut is_allowed = false;
        for acl in acls.of_resource(resource_type, name) {
            has_acls = true;
            if acl.is_for(principal, host) && acl.covers(operation) {
                match acl.permission {
                    PermissionType::Deny => return false,
                    PermissionType::Allow => is_allowed = true,
                }
            }
        }
        is_allowed || !has_acls && self.allow_everyone_if_no_acl_found
    }

    /// Whether the principal may do this with at least one resource of the type (Kafka: `authorizeByResourceType`): an
    /// ALLOW counts unless a DENY covers all of its resources.
    pub fn allows_on_any(
        &self,
        acls: &AclStore,
        principal: &Principal,
        host: &str,
        operation: Operation,
        resource_type: ResourceType,
    ) -> bool {
        if self.allows_named(acls, principal, host, operation, (resource_type, UNNAMED)) {
            return true;
        }
        let is_relevant = |acl: &&AclBinding| {
            acl.resource_type == resource_type
                && acl.is_for(principal, host)
                && (acl.operation == operation || acl.operation == Operation::All)
        };
        let (denied, allowed): (Vec<_>, Vec<_>) =
            acls.iter().filter(is_relevant).partition(|acl| acl.permission == PermissionType::Deny);
        let is_denied = |allow: &AclBinding| {
            denied.iter().any(|deny| match deny.pattern_type {
                PatternType::Literal => {
                    deny.resource_name == WILDCARD
                        || (allow.pattern_type, &allow.resource_name) == (PatternType::Literal, &deny.resource_name)
                }
                // As in Kafka, no prefix denies the wildcard.
                PatternType::Prefixed => {
                    allow.resource_name != WILDCARD && allow.resource_name.starts_with(&deny.resource_name)
                }
            })
        };
        allowed.into_iter().any(|allow| !is_denied(allow))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(permission: PermissionType, operation: Operation, pattern: &str) -> AclBinding {
        let (name, pattern_type) = match pattern.strip_suffix("..") {
            Some(prefix) => (prefix, PatternType::Prefixed),
            None => (pattern, PatternType::Literal),
        };
        AclBinding {
            resource_type: ResourceType::Topic,
            pattern_type,
            resource_name: name.to_owned(),
            principal: Principal::user("a"),
            host: WILDCARD.to_owned(),
            operation,
            permission,
        }
    }

    fn store(acls: impl IntoIterator<Item = AclBinding>) -> AclStore {
        let mut store = AclStore::default();
        acls.into_iter().for_each(|acl| store.insert(acl));
        store
    }

    fn allows(acls: &AclStore, user: &str, host: &str, operation: Operation, topic: &str) -> bool {
        Authorizer::default().allows(acls, &Principal::user(user), host, operation, Resource::Topic(topic))
    }

    use Operation::{All, AlterConfigs, Create, Describe, DescribeConfigs, Read, Write};
    use PermissionType::{Allow, Deny};

    #[test]
    fn a_deny_overrides_every_allow() {
        let acls = store([acl(Allow, All, "*"), acl(Allow, Read, "t1"), acl(Deny, Read, "t..")]);
        assert!(!allows(&acls, "a", "h", Read, "t1"));
        assert!(allows(&acls, "a", "h", Write, "t1"));
        assert!(allows(&acls, "a", "h", Describe, "t1"), "a DENY implies nothing");
        assert!(allows(&acls, "a", "h", Read, "s"));
        assert!(!allows(&acls, "b", "h", Write, "t1"));
    }

    #[test]
    fn an_allow_includes_the_description() {
        let acls = store([acl(Allow, Write, "t"), acl(Allow, AlterConfigs, "c"), acl(Allow, Create, "n")]);
        assert!(allows(&acls, "a", "h", Describe, "t"));
        assert!(!allows(&acls, "a", "h", DescribeConfigs, "t"));
        assert!(allows(&acls, "a", "h", DescribeConfigs, "c"));
        assert!(!allows(&acls, "a", "h", Describe, "c"));
        assert!(!allows(&acls, "a", "h", Describe, "n"));
    }

    #[test]
    fn acls_are_for_a_host_and_for_a_principal_or_all_users() {
        let for_host = AclBinding { host: "10.0.0.1".into(), ..acl(Allow, Read, "t") };
        let for_all = AclBinding { principal: Principal::user("*"), ..acl(Allow, Write, "t") };
        let acls = store([for_host, for_all]);
        assert!(allows(&acls, "a", "10.0.0.1", Read, "t"));
        assert!(!allows(&acls, "a", "10.0.0.2", Read, "t"));
        assert!(allows(&acls, "b", "10.0.0.2", Write, "t"));
    }

    #[test]
    fn an_ipv6_address_is_denied_in_every_notation() {
        for host in ["2001:db8::1", "2001:db8:0:0:0:0:0:1", "2001:0DB8::0001"] {
            let deny = AclBinding { host: host.into(), ..acl(Deny, Read, "t") };
            let acls = store([deny, acl(Allow, All, "*")]);
            assert!(!allows(&acls, "a", "2001:db8::1", Read, "t"), "{host}");
            assert!(allows(&acls, "a", "2001:db8::2", Read, "t"), "{host}");
        }
    }

    #[test]
    fn resources_without_acls_are_open_only_if_configured() {
        let open = Authorizer { allow_everyone_if_no_acl_found: true, ..Authorizer::default() };
        let acls = store([acl(Allow, Read, "t")]);
        let user = Principal::user("b");
        assert!(open.allows(&acls, &user, "h", Read, Resource::Topic("other")));
        assert!(!open.allows(&acls, &user, "h", Read, Resource::Topic("t")));
        assert!(!allows(&acls, "b", "h", Read, "other"));
    }

    #[test]
    fn super_users_may_do_everything() {
        let root = Authorizer { super_users: [Principal::user("a")].into(), ..Authorizer::default() };
        let acls = store([acl(Deny, All, "*")]);
        assert!(root.allows(&acls, &Principal::user("a"), "h", Write, Resource::Topic("t")));
        assert!(root.allows_on_any(&acls, &Principal::user("a"), "h", Write, ResourceType::Topic));
        assert!(!root.allows(&acls, &Principal::user("b"), "h", Write, Resource::Topic("t")));
    }

    #[test]
    fn an_allow_counts_for_any_resource_unless_it_is_completely_denied() {
        let on_any = |acls: &[AclBinding]| {
            let (acls, user) = (store(acls.iter().cloned()), Principal::user("a"));
            Authorizer::default().allows_on_any(&acls, &user, "h", Write, ResourceType::Topic)
        };
        assert!(!on_any(&[]));
        assert!(on_any(&[acl(Allow, Write, "t")]));
        assert!(!on_any(&[acl(Allow, Read, "t")]));
        assert!(!on_any(&[acl(Allow, Write, "t"), acl(Deny, Write, "t")]));
        assert!(!on_any(&[acl(Allow, Write, "topic"), acl(Deny, All, "to..")]));
        assert!(on_any(&[acl(Allow, Write, "t.."), acl(Deny, Write, "t")]));
        assert!(!on_any(&[acl(Allow, Write, "t.."), acl(Deny, Write, "t..")]));
        assert!(on_any(&[acl(Allow, Write, "*"), acl(Deny, Write, "t..")]));
        assert!(!on_any(&[acl(Allow, Write, "*"), acl(Deny, Write, "*")]));
    }

    #[test]
    fn an_acl_for_a_network_applies_from_its_first_to_its_last_address() {
        for (network, inside, outside) in [
            ("192.0.2.0/24", ["192.0.2.0", "192.0.2.255"], ["192.0.1.255", "192.0.3.0"]),
            ("192.0.2.77/25", ["192.0.2.0", "192.0.2.127"], ["192.0.2.128", ""]),
            ("192.0.2.1/32", ["192.0.2.1", "::ffff:192.0.2.1"], ["192.0.2.0", "192.0.2.2"]),
            ("0.0.0.0/0", ["0.0.0.1", "255.255.255.255"], ["::1", "h"]),
            ("2001:0DB8:0:0:0:0:0:0/32", ["2001:db8::", "2001:db8:ffff::1"], ["2001:db9::", "32.1.13.184"]),
            ("::/0", ["::1", "2001:db8::1"], ["192.0.2.1", "::ffff:192.0.2.1"]),
        ] {
            let for_network = |permission| AclBinding { host: network.into(), ..acl(permission, Read, "t") };
            let allowing = store([for_network(Allow)]);
            let denying = store([for_network(Deny), acl(Allow, All, "*")]);
            for host in inside.iter().chain(&outside) {
                assert_eq!(allows(&allowing, "a", host, Read, "t"), inside.contains(host), "{host} in {network}");
                assert_eq!(allows(&denying, "a", host, Read, "t"), outside.contains(host), "{host} in {network}");
            }
        }
    }
}
