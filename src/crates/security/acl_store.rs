use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{AclBinding, AclFilter, PatternFilter, PatternType, Principal, ResourceType, WILDCARD};

/// The ACLs of each resource name. Lists are sorted, without duplicates.
type AclsByName = OrdMap<String, Arc<Vec<AclBinding>>>;

/// All ACLs of the cluster, by resource. Copies share memory, so a clone is cheap and stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AclStore {
    /// No map and no list is empty.
    by_resource: OrdMap<(ResourceType, PatternType), AclsByName>,
    count: usize,
    /// Counts the changes.
    version: u64,
}

impl AclStore {
    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn iter(&self) -> impl Iterator<Item = &AclBinding> {
        self.by_resource.values().flat_map(|names| names.values()).flat_map(|acls| acls.iter())
    }

    pub fn contains(&self, acl: &AclBinding) -> bool {
        let names = self.by_resource.get(&(acl.resource_type, acl.pattern_type));
        names.and_then(|names| names.get(&acl.resource_name)).is_some_and(|acls| acls.binary_search(acl).is_ok())
    }

    /// Does nothing if the ACL exists.
    pub fn insert(&mut self, acl: AclBinding) {
        let names = self.by_resource.entry((acl.resource_type, acl.pattern_type)).or_default();
        let acls = Arc::make_mut(names.entry(acl.resource_name.clone()).or_default());
        if let Err(position) = acls.binary_search(&acl) {
            acls.insert(position, acl);
            self.count += 1;
            self.version += 1;
        }
    }

    /// Does nothing if the ACL does not exist.
    pub fn remove(&mut self, acl: &AclBinding) {
        let key = (acl.resource_type, acl.pattern_type);
        let Some(names) = self.by_resource.get_mut(&key) else { return };
        let Some(acls) = names.get_mut(&acl.resource_name) else { return };
        let acls = Arc::make_mut(acls);
        let Ok(position) = acls.binary_search(acl) else { return };
        acls.remove(position);
        if acls.is_empty() {
            names.remove(&acl.resource_name);
        }
        if names.is_empty() {
            self.by_resource.remove(&key);
        }
        self.count -= 1;
        self.version += 1;
    }

    /// Looks up the name and the principal, if the filter has them.
    pub fn matching<'a>(&'a self, filter: &'a AclFilter) -> impl Iterator<Item = &'a AclBinding> {
        let name = filter.resource_name.as_ref().filter(|_| filter.pattern != PatternFilter::Match);
        let principal: Option<Principal> = filter.principal.as_ref().and_then(|principal| principal.parse().ok());
        let lists = self.by_resource.values().flat_map(move |names| {
            let all = name.is_none().then(|| names.values());
            all.into_iter().flatten().chain(name.and_then(|name| names.get(name)))
        });
        lists.flat_map(move |acls| of_principal(acls, principal.as_ref())).filter(|acl| filter.matches(acl))
    }

    /// The ACLs whose pattern matches a resource: those with its name, with `*`, and with a prefix of its name.
    pub(crate) fn of_resource<'a>(
        &'a self,
        resource_type: ResourceType,
        name: &'a str,
    ) -> impl Iterator<Item = &'a AclBinding> {
        let literal = self.by_resource.get(&(resource_type, PatternType::Literal));
        let named = literal.and_then(|names| names.get(name));
        // `*` is no valid name of a topic, but it can be that of a group.
        let wildcard = literal.filter(|_| name != WILDCARD).and_then(|names| names.get(WILDCARD));
        let prefixes = self.by_resource.get(&(resource_type, PatternType::Prefixed));
        let mut end = Some(name);
        let prefixed = std::iter::from_fn(move || {
            // The next candidate is the last pattern up to `end`. If it is no prefix of the name, all further prefixes are
            // prefixes of what both have in common.
            while let Some(longest) = end {
                let (pattern, acls) = prefixes?.get_prev(longest)?;
                let common = common_prefix(name, pattern);
                if common.len() == pattern.len() {
                    end = previous_prefix(common);
                    return Some(acls);
                }
                end = Some(common);
            }
            None
        });
        named.into_iter().chain(wildcard).chain(prefixed).flat_map(|acls| acls.iter())
    }
}

/// The ACLs of one resource are sorted by principal.
fn of_principal<'a>(acls: &'a [AclBinding], principal: Option<&Principal>) -> &'a [AclBinding] {
    let Some(principal) = principal else { return acls };
    &acls[acls.partition_point(|acl| acl.principal < *principal)
        ..acls.partition_point(|acl| acl.principal <= *principal)]
}

fn common_prefix<'a>(name: &'a str, other: &str) -> &'a str {
    let same = name.chars().zip(other.chars()).take_while(|(a, b)| a == b);
    &name[..same.map(|(char, _)| char.len_utf8()).sum()]
}

/// Without the last character; `None` for the empty name.
fn previous_prefix(name: &str) -> Option<&str> {
    let (last, _) = name.char_indices().next_back()?;
    Some(&name[..last])
}

/// Stored as a list. The version is stored too, so that all replicas have the same.
impl Serialize for AclStore {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        (self.version, self.iter().collect::<Vec<_>>()).serialize(s)
    }
}

impl<'de> Deserialize<'de> for AclStore {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<AclStore, D::Error> {
        let (version, acls): (u64, Vec<AclBinding>) = Deserialize::deserialize(d)?;
        let mut store = AclStore::default();
        acls.into_iter().for_each(|acl| store.insert(acl));
        store.version = version;
        Ok(store)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Operation, PermissionType};

    pub fn acl(pattern_type: PatternType, name: &str) -> AclBinding {
        AclBinding {
            resource_type: ResourceType::Topic,
            pattern_type,
            resource_name: name.to_owned(),
            principal: Principal::user("a"),
            host: WILDCARD.to_owned(),
            operation: Operation::Read,
            permission: PermissionType::Allow,
        }
    }

    #[test]
    fn an_acl_is_stored_once_and_survives_a_snapshot() {
        let mut store = AclStore::default();
        for _ in 0..2 {
            store.insert(acl(PatternType::Literal, "t"));
        }
        store.insert(acl(PatternType::Prefixed, "t"));
        assert_eq!((store.len(), store.version()), (2, 2));
        store.remove(&acl(PatternType::Literal, "t"));
        store.remove(&acl(PatternType::Literal, "t"));
        assert_eq!((store.len(), store.version()), (1, 3));
        let bytes = rmp_serde::to_vec(&store).unwrap();
        assert_eq!(rmp_serde::from_slice::<AclStore>(&bytes).unwrap(), store);
    }

    proptest! {
        #[test]
        fn a_lookup_finds_the_same_acls_as_a_scan(
            acls in prop::collection::vec((any::<bool>(), "[ab*]{1,2}", "[UV]:[a:]?", "[12]"), 0..60),
            resource_name in prop::option::of("[ab*]{1,2}"),
            principal in prop::option::of("[UV]:?[a:]?"),
        ) {
            let mut store = AclStore::default();
            for (is_prefixed, name, principal, host) in acls {
                let pattern_type = if is_prefixed { PatternType::Prefixed } else { PatternType::Literal };
                store.insert(AclBinding { principal: principal.parse().unwrap(), host, ..acl(pattern_type, &name) });
            }
            let mut filter = AclFilter { resource_name, principal, ..AclFilter::ANY };
            for pattern in [PatternFilter::Any, PatternFilter::Match, PatternFilter::Only(PatternType::Prefixed)] {
                filter.pattern = pattern;
                prop_assert!(store.matching(&filter).eq(store.iter().filter(|acl| filter.matches(acl))));
            }
        }

        #[test]
        fn the_acls_of_a_resource_are_those_whose_pattern_matches(
            patterns in prop::collection::vec((any::<bool>(), "[aäb*]{1,4}"), 0..20),
            name in "[aäb*]{1,5}",
        ) {
            let mut store = AclStore::default();
            for (is_prefixed, pattern) in &patterns {
                let pattern_type = if *is_prefixed { PatternType::Prefixed } else { PatternType::Literal };
                store.insert(acl(pattern_type, pattern));
                store.insert(AclBinding { resource_type: ResourceType::Group, ..acl(pattern_type, pattern) });
            }
            let filter = AclFilter {
                resource_type: Some(ResourceType::Topic),
                pattern: crate::PatternFilter::Match,
                resource_name: Some(name.clone()),
                ..AclFilter::ANY
            };
            let mut found: Vec<_> = store.of_resource(ResourceType::Topic, &name).collect();
            found.sort();
            let expected: Vec<_> = store.matching(&filter).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
