use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use crate::{AclStore, Authorizer, AuthorizerMode, Operation, Principal, Resource, ResourceType};

/// The client that sends a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    pub principal: Principal,
    pub address: IpAddr,
}

/// The result of [`Permissions::allows`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    Allowed,
    Denied,
    /// The ACLs deny it, but the authorizer only reports this.
    Reported,
}

/// Receives the decisions about a request, for the audit log.
pub trait DecisionLog: Debug + Send + Sync {
    fn record(&self, operation: Operation, resource: Resource<'_>, decision: Decision);
}

/// What a client may do, according to one version of the ACLs. Clones are cheap.
#[derive(Debug, Clone, Default)]
pub struct Permissions {
    /// `None` if everything is allowed.
    caller: Option<Arc<CallerPermissions>>,
    log: Option<Arc<dyn DecisionLog>>,
}

#[derive(Debug)]
struct CallerPermissions {
    authorizer: Arc<Authorizer>,
    acls: AclStore,
    principal: Principal,
    host: String,
}

impl Permissions {
    /// Everything is allowed.
    pub fn unrestricted() -> Permissions {
        Permissions::default()
    }

    pub fn new(authorizer: &Arc<Authorizer>, acls: &AclStore, caller: &Caller) -> Permissions {
        if authorizer.mode == AuthorizerMode::Off {
            return Permissions::unrestricted();
        }
        let caller = CallerPermissions {
            authorizer: authorizer.clone(),
            acls: acls.clone(),
            principal: caller.principal.clone(),
            host: caller.address.to_canonical().to_string(),
        };
        Permissions { caller: Some(Arc::new(caller)), log: None }
    }

    /// The same permissions for one request, whose decisions are logged.
    pub fn with_log(self, log: Arc<dyn DecisionLog>) -> Permissions {
        Permissions { log: Some(log), ..self }
    }

    /// The same permissions, to be kept longer than the request.
    pub fn without_log(&self) -> Permissions {
        Permissions { caller: self.caller.clone(), log: None }
    }

    /// Whether these are the decisions of the authorizer with these ACLs.
    pub fn is_current(&self, authorizer: &Authorizer, acls: &AclStore) -> bool {
        match &self.caller {
            None => authorizer.mode == AuthorizerMode::Off,
            Some(own) => own.acls.version() == acls.version(),
        }
    }

    pub fn is_unrestricted(&self) -> bool {
        self.caller.is_none()
    }

    /// The version of the ACLs; 0 if everything is allowed.
    pub fn version(&self) -> u64 {
        self.caller.as_ref().map_or(0, |own| own.acls.version())
    }

    /// Whether the client may do what it has requested. The decision is logged.
    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let decision = match &self.caller {
            Some(own) if !own.decide(operation, resource) => own.denial(),
            _ => Decision::Allowed,
        };
        self.record(operation, resource, decision);
        decision != Decision::Denied
    }

    /// As [`Permissions::allows`], for an operation that needs either the permission for the resource or that for the
    /// cluster.
    pub fn allows_in_cluster(&self, operation: Operation, resource: Resource<'_>) -> bool {
        if !self.has(operation, Resource::Cluster) {
            return self.allows(operation, resource);
        }
        self.record(operation, resource, Decision::Allowed);
        true
    }

    fn record(&self, operation: Operation, resource: Resource<'_>, decision: Decision) {
        if let Some(log) = &self.log {
            log.record(operation, resource, decision);
        }
    }

    /// As [`Permissions::allows`], for something that is only left out of a response. So a denial is not logged.
    pub fn includes(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(own) = &self.caller else { return true };
        own.decide(operation, resource) || own.denial() == Decision::Reported
    }

    /// Whether the ACLs allow this, even if denials are only reported. For a permission that makes others unnecessary:
    /// without it, [`Permissions::allows`] checks those, and reports them.
    pub fn has(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.caller.as_ref().is_none_or(|own| own.decide(operation, resource))
    }

    /// As [`Permissions::has`], for at least one resource of the type.
    pub fn has_on_any(&self, operation: Operation, resource_type: ResourceType) -> bool {
        let Some(own) = &self.caller else { return true };
        own.authorizer.allows_on_any(&own.acls, &own.principal, &own.host, operation, resource_type)
    }

    /// Those of the operations that the client may perform, as the bit set of Kafka's responses.
    pub fn authorized_operations(&self, operations: &[Operation], resource: Resource<'_>) -> i32 {
        let authorized = operations.iter().filter(|operation| self.includes(**operation, resource));
        authorized.fold(0, |bits, operation| bits | 1 << operation.code())
    }
}

impl CallerPermissions {
    fn denial(&self) -> Decision {
        if self.authorizer.mode == AuthorizerMode::Report { Decision::Reported } else { Decision::Denied }
    }

    fn decide(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorizer.allows(&self.acls, &self.principal, &self.host, operation, resource)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Mutex;

    use super::*;
    use crate::{AclBinding, PatternType, PermissionType, WILDCARD};

    #[derive(Debug, Default)]
    struct RecordedDecisions(Mutex<Vec<(String, Decision)>>);

    impl DecisionLog for RecordedDecisions {
        fn record(&self, _: Operation, resource: Resource<'_>, decision: Decision) {
            self.0.lock().unwrap().push((resource.name().to_owned(), decision));
        }
    }

    /// The decisions that are logged for a client that may delete the topic `own`.
    fn decisions(mode: AuthorizerMode) -> Vec<(String, Decision)> {
        let caller = Caller { principal: Principal::anonymous(), address: Ipv4Addr::LOCALHOST.into() };
        let mut acls = AclStore::default();
        acls.insert(AclBinding {
            resource_type: ResourceType::Topic,
            pattern_type: PatternType::Literal,
            resource_name: "own".to_owned(),
            principal: caller.principal.clone(),
            host: WILDCARD.to_owned(),
            operation: Operation::Delete,
            permission: PermissionType::Allow,
        });
        let authorizer = Arc::new(Authorizer { mode, ..Authorizer::default() });
        let log = Arc::new(RecordedDecisions::default());
        let permissions = Permissions::new(&authorizer, &acls, &caller).with_log(log.clone());
        assert!(permissions.allows_in_cluster(Operation::Delete, Resource::Topic("own")));
        assert_eq!(permissions.allows(Operation::Delete, Resource::Topic("other")), mode != AuthorizerMode::Acl);
        permissions.includes(Operation::Delete, Resource::Topic("third"));
        permissions.without_log().allows(Operation::Delete, Resource::Topic("later"));
        log.0.lock().unwrap().clone()
    }

    #[test]
    fn requested_operations_are_logged_with_their_decision() {
        for (mode, other) in [
            (AuthorizerMode::Off, Decision::Allowed),
            (AuthorizerMode::Report, Decision::Reported),
            (AuthorizerMode::Acl, Decision::Denied),
        ] {
            assert_eq!(decisions(mode), [("own".to_owned(), Decision::Allowed), ("other".to_owned(), other)]);
        }
    }
}
