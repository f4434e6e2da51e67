//! The ACL check of a Produce request.

use std::net::Ipv4Addr;
use std::sync::Arc;

use milepost_security::{
    AclBinding, AclStore, Authorizer, AuthorizerMode, Operation, PatternType, PermissionType, Principal, Resource,
    ResourceType, WILDCARD,
};
use milepost_wire::server::ClientConnection;

use crate::timing::bench;

/// A connection keeps its permissions until an ACL changes. Decisions about topics are not cached.
pub fn bench_acls() {
    let authorizer = Arc::new(Authorizer {
        mode: AuthorizerMode::Acl,
        allow_everyone_if_no_acl_found: true,
        ..Authorizer::default()
    });
    let connection = ClientConnection::new(1, (Ipv4Addr::LOCALHOST, 5000).into(), "MAIN".into());
    connection.set_principal(Principal::user("application-7"));
    for (count, estimate) in [
        (0, "lock and copy of the permissions 30 ns, 2 empty maps at 5 ns: 40 ns"),
        (100, "the same, 5 lookups of a name at 20 ns, 2 ACLs at 10 ns: 160 ns"),
        (10_000, "the same with 5 lookups at 60 ns: 360 ns"),
    ] {
        let acls = create_acls(count);
        let check = |()| {
            let permissions = connection.permissions(&authorizer, &acls);
            assert!(permissions.allows(Operation::Write, Resource::Topic("application-7.orders")));
        };
        bench(&format!("acl: check one topic of a Produce, {count} ACLs"), estimate, || (), check);
    }
}

/// Each application has an ACL for one topic, and one for all topics with its prefix.
fn create_acls(count: usize) -> AclStore {
    let mut acls = AclStore::default();
    for number in 0..count {
        let application = format!("application-{}", number / 2);
        let (pattern_type, resource_name) = if number % 2 == 0 {
            (PatternType::Literal, format!("{application}.orders"))
        } else {
            (PatternType::Prefixed, format!("{application}."))
        };
        acls.insert(AclBinding {
            resource_type: ResourceType::Topic,
            pattern_type,
            resource_name,
            principal: Principal::user(application),
            host: WILDCARD.to_owned(),
            operation: Operation::Write,
            permission: PermissionType::Allow,
        });
    }
    acls
}
