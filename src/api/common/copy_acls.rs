//! ACLs apply to the name of a topic. So records get another name only if that gives nobody access to them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use milepost_security::{
    AclBinding, AclFilter, AclStore, Authorizer, AuthorizerMode, Operation, PatternFilter, PatternType, Principal,
    Resource, ResourceType, WILDCARD,
};

use crate::{AdminError, AdminService};

impl AdminService {
    /// # Errors
    /// A client could read a topic with the name `copy`, but not the topic `original`. The message has the reason.
    pub fn check_readers_of_copy(&self, original: &str, copy: &str) -> Result<(), AdminError> {
        let Some(reason) = new_reader(&self.config.authorizer, self.cluster.view().acls(), original, copy) else {
            return Ok(());
        };
        Err(AdminError::InvalidRequest(format!(
            "The name {copy:?} would open the records of {original:?}: {reason}. Choose another name with --as, or first \
             create ACLs that protect this one."
        )))
    }
}

/// Describes a client that may read `copy` but not `original`, and what allows that.
fn new_reader(authorizer: &Authorizer, acls: &AclStore, original: &str, copy: &str) -> Option<String> {
    if authorizer.mode != AuthorizerMode::Acl {
        return None;
    }
    let of_copy = acls_of(acls, copy);
    // As a client, the wildcard stands for all users that have no ACL of their own.
    let everybody = Principal::user(WILDCARD);
    let mut hosts: BTreeMap<Principal, BTreeSet<IpAddr>> = BTreeMap::new();
    hosts.insert(everybody.clone(), [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()].into());
    for acl in acls_of(acls, original).iter().chain(&of_copy) {
        hosts.entry(acl.principal.clone()).or_default().extend(boundaries(&acl.host));
    }
    let reads = |acls: &AclStore, (principal, host): &(&Principal, String), topic: &str| {
        authorizer.allows(acls, principal, host, Operation::Read, Resource::Topic(topic))
    };
    let common = &hosts[&everybody];
    let mut clients =
        hosts.iter().flat_map(|(principal, own)| own.union(common).map(move |host| (principal, host.to_string())));
    let client = clients.find(|client| reads(acls, client, copy) && !reads(acls, client, original))?;
    let allowing = of_copy.iter().find(|acl| {
        let mut alone = AclStore::default();
        alone.insert((*acl).clone());
        reads(&alone, &client, copy)
    });
    let Some(AclBinding { operation, principal, host, pattern_type, resource_name, .. }) = allowing else {
        return Some("it has no ACL, so allow_everyone_if_no_acl_found lets everybody read it".to_owned());
    };
    let prefix = if *pattern_type == PatternType::Prefixed { " prefix" } else { "" };
    Some(format!(
        "{} could read them by the ACL Allow {operation:?} for {principal} from {host} on Topic{prefix} {resource_name:?}",
        client.0
    ))
}

fn acls_of(acls: &AclStore, topic: &str) -> Vec<AclBinding> {
    let filter = AclFilter {
        resource_type: Some(ResourceType::Topic),
        pattern: PatternFilter::Match,
        resource_name: Some(topic.to_owned()),
        ..AclFilter::ANY
    };
    acls.matching(&filter).cloned().collect()
}

/// The first address that the host of an ACL matches, and the first one after those. No decision changes in between.
fn boundaries(host: &str) -> Vec<IpAddr> {
    let address = host.parse::<IpAddr>().map(|address| IpNet::from(address.to_canonical()));
    let Ok(network) = address.or_else(|_| host.parse::<IpNet>()) else { return Vec::new() };
    let next = match network.broadcast() {
        IpAddr::V4(last) => Ipv4Addr::from_bits(last.to_bits().wrapping_add(1)).into(),
        IpAddr::V6(last) => Ipv6Addr::from_bits(last.to_bits().wrapping_add(1)).into(),
    };
    vec![network.network(), next]
}

#[cfg(test)]
mod tests {
    use milepost_security::PermissionType;

    use super::*;

    /// Each rule has a permission, a user, a topic with `-` at the end of a prefix, and a host.
    fn reader_of_copy(rules: &[&str], is_open: bool) -> Option<String> {
        let mut acls = AclStore::default();
        for rule in rules {
            let [permission, user, topic, host] = Vec::from_iter(rule.split(' ')).try_into().unwrap();
            acls.insert(AclBinding {
                resource_type: ResourceType::Topic,
                pattern_type: if topic.ends_with('-') { PatternType::Prefixed } else { PatternType::Literal },
                resource_name: topic.to_owned(),
                principal: Principal::user(user),
                host: host.to_owned(),
                operation: if permission == "write" { Operation::Write } else { Operation::Read },
                permission: if permission == "deny" { PermissionType::Deny } else { PermissionType::Allow },
            });
        }
        let super_users = [Principal::user("admin")].into();
        let authorizer = Authorizer { mode: AuthorizerMode::Acl, super_users, allow_everyone_if_no_acl_found: is_open };
        new_reader(&authorizer, &acls, "t-old", "t-new")
    }

    #[test]
    fn a_copy_may_have_the_same_readers_or_fewer() {
        let cases: [&[&str]; 8] = [
            &[],
            &["allow a t-old *"],
            &["allow a t- *"],
            &["allow * * *", "deny a t-old *", "deny a t-new *"],
            &["allow * t-old *", "allow a t-new *"],
            &["allow admin t-new *", "write a t-new *"],
            &["allow a t-old 10.0.0.0/9", "allow a t-old 10.128.0.0/9", "allow a t-new 10.0.0.0/8"],
            &["allow a t-old 10.0.0.0/8", "allow a t-new 10.1.2.3"],
        ];
        for rules in cases {
            assert_eq!(reader_of_copy(rules, false), None, "{rules:?}");
        }
    }

    #[test]
    fn a_further_reader_is_named_with_the_acl() {
        let cases: [(&[&str], &str); 8] = [
            (&["allow a t- *", "deny a t-old *"], "User:a from * on Topic prefix \"t-\""),
            (&["allow * * *", "deny a t-old *"], "User:a could read them by the ACL Allow Read for User:*"),
            (&["allow a t-old *", "allow * t-new *"], "User:* could"),
            (&["allow a t- *", "deny * t-old 10.1.2.3"], "User:a could"),
            (&["allow a t-old 10.0.0.0/9", "allow a t-new 10.0.0.0/8"], "from 10.0.0.0/8"),
            (&["allow a t-old 10.128.0.0/9", "allow a t-new 10.0.0.0/8"], "from 10.0.0.0/8"),
            (&["allow a t-old 0.0.0.0/0", "allow a t-new *"], "from *"),
            (&["allow a t-new 0:0:0:0:0:0:0:1"], "User:a could"),
        ];
        for (rules, expected) in cases {
            let reason = reader_of_copy(rules, false).unwrap_or_default();
            assert!(reason.contains(expected), "{rules:?}: {reason}");
        }
    }

    #[test]
    fn a_name_without_acls_is_open_with_allow_everyone_if_no_acl_found() {
        assert!(reader_of_copy(&["write a t-old *"], true).unwrap().contains("allow_everyone_if_no_acl_found"));
        for rules in [&[][..], &["allow a t-new *"], &["allow a t-old *", "allow a t-new *"]] {
            assert_eq!(reader_of_copy(rules, true), None, "{rules:?}");
        }
    }
}
