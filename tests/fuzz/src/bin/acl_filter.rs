//! ACLs that deny all access to topics. The authorizer denies access to a topic exactly if a filter finds ACLs for it.
//!
//! An input is the name of a topic, and on each further line that of an ACL. Prefixes end with `..`.

#![no_main]

use libfuzzer_sys::fuzz_target;
use milepost_security::{
    AclBinding, AclFilter, AclStore, Authorizer, Operation, PatternFilter, PatternType, PermissionType, Principal,
    Resource, ResourceType, WILDCARD,
};

fuzz_target!(|input: &[u8]| {
    let Ok(input) = str::from_utf8(input) else { return };
    let mut lines = input.split('\n');
    let topic = lines.next().unwrap_or_default();
    let acls: Vec<AclBinding> = lines.map(deny_everything).collect();
    let mut store = AclStore::default();
    acls.iter().for_each(|acl| store.insert(acl.clone()));

    let authorizer = Authorizer { allow_everyone_if_no_acl_found: true, ..Authorizer::default() };
    let filter = AclFilter { pattern: PatternFilter::Match, resource_name: Some(topic.to_owned()), ..AclFilter::ANY };
    let client = Principal::user("alice");
    for acl in &acls {
        let has_acls = store.matching(&filter).next().is_some();
        let is_allowed = authorizer.allows(&store, &client, "::1", Operation::Read, Resource::Topic(topic));
        assert_ne!(is_allowed, has_acls);
        store.remove(acl);
    }
    assert!(store.is_empty());
});

fn deny_everything(pattern: &str) -> AclBinding {
    let prefix = pattern.strip_suffix("..");
    AclBinding {
        resource_type: ResourceType::Topic,
        pattern_type: if prefix.is_some() { PatternType::Prefixed } else { PatternType::Literal },
        resource_name: prefix.unwrap_or(pattern).to_owned(),
        principal: Principal::user(WILDCARD),
        host: WILDCARD.to_owned(),
        operation: Operation::All,
        permission: PermissionType::Deny,
    }
}
