//! Selects the limit that applies to a client.

use std::net::IpAddr;

use crate::metadata::{QuotaEntity, QuotaEntityName, StoredQuotas};
use crate::quota::QuotaClient;

/// The clients that share one measured rate: those of a user, of a client id, or of both. For connection quotas
/// `client_id` holds the IP address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct QuotaScope {
    pub user: Option<String>,
    pub client_id: Option<String>,
}

/// The limit that applies to a client for one quota key, and the clients that share it. Kafka's precedence
/// (`ClientQuotaManager`): the most specific entity first, users before client ids, names before defaults.
pub fn effective_quota(quotas: &StoredQuotas, client: &QuotaClient, key: &str) -> Option<(f64, QuotaScope)> {
    let QuotaClient { user, client_id } = client;
    let named = |name: &str| Some(QuotaEntityName::Named(name.to_owned()));
    let default = || Some(QuotaEntityName::Default);
    let order = [
        (named(user), named(client_id)),
        (named(user), default()),
        (named(user), None),
        (default(), named(client_id)),
        (default(), default()),
        (default(), None),
        (None, named(client_id)),
        (None, default()),
    ];
    order.into_iter().find_map(|(user_entity, client_entity)| {
        let scope = QuotaScope {
            user: user_entity.is_some().then(|| user.clone()),
            client_id: client_entity.is_some().then(|| client_id.clone()),
        };
        let limits = quotas.get(&QuotaEntity { user: user_entity, client_id: client_entity, ip: None })?;
        limits.get(key).map(|limit| (limit.get(), scope))
    })
}

/// The limit for connections from an IP address: that of the address, or else the default. Addresses do not share the
/// default limit, each has its own.
pub fn effective_ip_quota(quotas: &StoredQuotas, address: IpAddr, key: &str) -> Option<(f64, QuotaScope)> {
    let name = address.to_canonical().to_string();
    [QuotaEntityName::Named(name.clone()), QuotaEntityName::Default].into_iter().find_map(|ip| {
        let limits = quotas.get(&QuotaEntity { ip: Some(ip), ..QuotaEntity::default() })?;
        limits.get(key).map(|limit| (limit.get(), QuotaScope { user: None, client_id: Some(name.clone()) }))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::metadata::QuotaLimit;

    #[test]
    fn the_most_specific_limit_applies_and_is_shared_at_its_level() {
        let name = |name: &str| match name {
            "" => None,
            "*" => Some(QuotaEntityName::Default),
            name => Some(QuotaEntityName::Named(name.to_owned())),
        };
        // From the lowest precedence to the highest, each with another limit.
        let order = [("", "*"), ("", "c"), ("*", ""), ("*", "*"), ("*", "c"), ("u", ""), ("u", "*"), ("u", "c")];
        let shared = [("", "c"), ("", "c"), ("u", ""), ("u", "c"), ("u", "c"), ("u", ""), ("u", "c"), ("u", "c")];
        let mut quotas = StoredQuotas::new();
        let quota_of = |quotas: &_, client_id: &str, key: &str| {
            effective_quota(quotas, &QuotaClient { user: "u".to_owned(), client_id: client_id.to_owned() }, key)
        };
        assert_eq!(quota_of(&quotas, "c", "k"), None);
        for (precedence, ((user, client), expected)) in order.into_iter().zip(shared).enumerate() {
            let entity = QuotaEntity { user: name(user), client_id: name(client), ip: None };
            quotas.insert(entity, Arc::new(BTreeMap::from([("k".to_owned(), QuotaLimit::new(precedence as f64))])));
            let (limit, scope) = quota_of(&quotas, "c", "k").unwrap();
            assert_eq!(limit, precedence as f64, "{user} {client}");
            let scope = (scope.user.unwrap_or_default(), scope.client_id.unwrap_or_default());
            assert_eq!((scope.0.as_str(), scope.1.as_str()), expected, "{user} {client}");
        }
        // Another client of the same user, and another kind of limit.
        assert_eq!(quota_of(&quotas, "d", "k").unwrap().0, 6.0);
        assert_eq!(quota_of(&quotas, "c", "other"), None);
    }

    #[test]
    fn an_ip_address_has_its_own_limit_or_the_default() {
        let ip = |name| QuotaEntity { ip: Some(name), ..QuotaEntity::default() };
        let limits = |limit| Arc::new(BTreeMap::from([("k".to_owned(), QuotaLimit::new(limit))]));
        let mut quotas = StoredQuotas::from_iter([(ip(QuotaEntityName::Named("10.0.0.1".into())), limits(5.0))]);
        let limit_of = |quotas: &_, address: &str| {
            effective_ip_quota(quotas, address.parse().unwrap(), "k").map(|(limit, _)| limit)
        };
        assert_eq!((limit_of(&quotas, "10.0.0.1"), limit_of(&quotas, "::ffff:10.0.0.1")), (Some(5.0), Some(5.0)));
        assert_eq!(limit_of(&quotas, "10.0.0.2"), None);
        quotas.insert(ip(QuotaEntityName::Default), limits(1.0));
        assert_eq!((limit_of(&quotas, "10.0.0.1"), limit_of(&quotas, "10.0.0.2")), (Some(5.0), Some(1.0)));
        let shared = |address: &str| effective_ip_quota(&quotas, address.parse().unwrap(), "k").unwrap().1;
        assert_ne!(shared("10.0.0.2"), shared("10.0.0.3"));
    }
}
