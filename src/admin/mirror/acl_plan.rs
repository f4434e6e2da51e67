//! Decides which ACLs a mirror creates and deletes. No copied ACL grants more than the source does, or anything outside of
//! the mirror's topics and groups: a wider one is copied to each of those that it includes.

use std::collections::BTreeSet;

use milepost_security::PermissionType::{Allow, Deny};
use milepost_security::{AclBinding, Operation, Principal, ResourceType, WILDCARD, is_acl_network};
use milepost_types::FormatLevel;

use super::acl_scope::{Acls, Resources, Scope, implies, named};
use super::ownership::Owner;

/// Of each kind, in one entry.
const CHANGES_MAX: usize = 10_000;

pub(super) struct AclState {
    pub source: Acls,
    pub local: Acls,
    /// Those that the mirror has created. It deletes no others.
    pub copied: Acls,
    /// Those that a client has deleted here.
    pub revoked: Acls,
    pub level: FormatLevel,
}

#[derive(Default)]
pub(super) struct AclPlan {
    pub created: Vec<AclBinding>,
    pub deleted: Vec<AclBinding>,
    /// The ACLs of the source that apply here afterwards, at least to some resources.
    pub count: usize,
    pub notes: Vec<String>,
}

struct Planner<'a> {
    state: &'a AclState,
    scope: &'a Scope,
    /// What exists or is named by an ACL of the source, and is selected. Also the resources of `outside_denials`.
    targets: BTreeSet<Resources<'a>>,
    /// Of the source.
    denials: Vec<&'a AclBinding>,
    /// Their parts that limit a copied Allow which reaches beyond the mirror's topics and groups.
    outside_denials: Acls,
    /// The local ACLs that the mirror has not created, and that the source lacks.
    own: Acls,
    /// Who may write a selected topic.
    writers: BTreeSet<&'a Principal>,
}

pub(super) fn plan(state: &AclState, scope: &Scope) -> AclPlan {
    let mut targets: BTreeSet<_> = scope.existing().chain(state.source.iter().map(Resources::of)).collect();
    targets.retain(|resources| scope.selects(*resources));
    let denials: Vec<&AclBinding> =
        state.source.iter().filter(|acl| acl.permission == Deny && !blocks_source(acl)).collect();
    let writers = writers(&state.source, &targets);
    // Release 0.2.0 has copied them, or the mirror had another pattern.
    let wide = state.copied.intersection(&state.local).filter(|acl| !scope.selects(Resources::of(acl)));
    let mut outside_denials = Acls::new();
    for acl in wide {
        for &deny in &denials {
            if let Some(part) = limited_part(deny, acl) {
                targets.insert(part);
                outside_denials.insert(part.with(deny));
            }
        }
    }
    let own: Acls = state.local.difference(&state.copied).filter(|&acl| !state.source.contains(acl)).cloned().collect();
    let planner = Planner { state, scope, targets, denials, outside_denials, own, writers };
    let mut plan = AclPlan::default();
    planner.delete(&mut plan);
    planner.create(&mut plan);
    plan
}

impl<'a> Planner<'a> {
    fn create(&self, plan: &mut AclPlan) {
        let mut acls = Vec::from_iter(&self.state.source);
        // So that no part of the list allows more than all of it.
        acls.sort_by_key(|acl| acl.permission != Deny);
        let (mut created, mut unrelated) = (Acls::new(), 0);
        for acl in acls {
            let mut parts = Resources::of(acl).among(&self.targets).map(|part| part.with(acl)).peekable();
            let is_id = acl.resource_type == ResourceType::TransactionalId && acl.permission == Allow;
            if parts.peek().is_none() || is_id && !is_for_any(acl, &self.writers) {
                unrelated += usize::from(!self.state.local.contains(acl));
                continue;
            }
            if is_id && Resources::of(acl).name.is_empty() {
                plan.notes.push(format!("{} also applies to the other producers of this cluster", named(acl)));
            }
            let mut add = |acl: AclBinding| {
                if !self.state.local.contains(&acl) {
                    self.check(&acl)?;
                    created.extend((created.len() < CHANGES_MAX).then_some(acl));
                }
                Ok::<(), String>(())
            };
            let Err(reason) = add(acl.clone()) else {
                plan.count += 1;
                continue;
            };
            let count = parts.map(add).filter(Result::is_ok).count();
            plan.count += usize::from(count > 0);
            let result =
                if count > 0 { format!("is copied only for {count} of its names") } else { "is not copied".into() };
            plan.notes.push(format!("{} {result}: {reason}", named(acl)));
        }
        if unrelated > 0 {
            plan.notes.insert(
                0,
                format!(
                    "ACLs that are not copied, because --topics and --groups select none of their names: {unrelated}"
                ),
            );
        }
        plan.created.extend(created);
    }

    /// Returns why the ACL must not be created.
    fn check(&self, acl: &AclBinding) -> Result<(), String> {
        check_host(&acl.host, self.state.level)?;
        let resources = Resources::of(acl);
        let reason = match (self.scope.owner(resources), acl.permission) {
            _ if blocks_source(acl) => "it is meant to keep producers from the source",
            _ if self.is_revoked(acl) => "it was deleted here",
            _ if !self.scope.selects(resources) && !self.outside_denials.contains(acl) => {
                "it reaches beyond the mirror's topics and groups"
            }
            (Owner::Local, _) | (Owner::Moving, Deny) => "topics are promoted",
            // It may be the source's narrowed copy of that ACL, and would remain after its deletion.
            (_, Allow) if implies(&self.own, acl) => "a wider ACL of this cluster includes it",
            _ => {
                let missing = self.denials.iter().find(|deny| self.lacks(deny, acl));
                return missing.map_or(Ok(()), |deny| Err(format!("it would apply without {}", named(deny))));
            }
        };
        Err(reason.to_owned())
    }

    /// Whether a client has deleted it here, for any of its resources.
    fn is_revoked(&self, acl: &AclBinding) -> bool {
        let resources = Resources::of(acl);
        let is_part = |other: &AclBinding| resources.includes(Resources::of(other)) && resources.with(other) == *acl;
        let revoked = &self.state.revoked;
        implies(revoked, acl) || resources.is_prefix && revoked.iter().any(is_part)
    }

    /// Whether the denial limits the ACL at the source, and will not here.
    fn lacks(&self, deny: &AclBinding, acl: &AclBinding) -> bool {
        limited_part(deny, acl).is_some_and(|part| {
            let needed = part.with(deny);
            let is_withheld = self.scope.owner(part) != Owner::Source || self.is_revoked(&needed);
            check_host(&deny.host, self.state.level).is_err() || is_withheld && !implies(&self.state.local, &needed)
        })
    }

    fn delete(&self, plan: &mut AclPlan) {
        let unusable: Vec<_> =
            self.denials.iter().filter(|deny| check_host(&deny.host, self.state.level).is_err()).collect();
        let mut acls = Vec::from_iter(&self.state.copied);
        acls.sort_by_key(|acl| acl.permission == Deny);
        let mut kept: Vec<&'a AclBinding> = Vec::new();
        for acl in acls {
            let (resources, exists) = (Resources::of(acl), self.state.local.contains(acl));
            let lacks_denial = exists && unusable.iter().any(|deny| limited_part(deny, acl).is_some());
            if implies(&self.state.source, acl) && !lacks_denial {
                if exists && !self.scope.selects(resources) {
                    plan.notes
                        .push(format!("{} was copied, and reaches beyond the mirror's topics and groups", named(acl)));
                }
            } else if self.scope.owner(resources) == Owner::Source
                && (acl.permission == Allow || kept.iter().all(|other| limited_part(acl, other).is_none()))
            {
                plan.deleted.push(acl.clone());
            } else if exists {
                plan.notes
                    .push(format!("{} stays, although the source has withdrawn it: topics are promoted", named(acl)));
                kept.push(acl);
            }
        }
        plan.deleted.truncate(CHANGES_MAX);
    }
}

/// The resources on which `deny` may refuse a request that `acl` allows.
fn limited_part<'a>(deny: &'a AclBinding, acl: &'a AclBinding) -> Option<Resources<'a>> {
    use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    let shares_operation = match (deny.operation, acl.operation) {
        (All, _) | (_, All) | (Describe, Read | Write | Delete | Alter) | (DescribeConfigs, AlterConfigs) => true,
        (denied, allowed) => denied == allowed,
    };
    let shares_user = deny.principal == acl.principal || deny.principal.is_wildcard() || acl.principal.is_wildcard();
    // An address of IPv6 has several notations, and networks may overlap.
    let shares_host =
        deny.host == acl.host || [deny, acl].iter().any(|of| of.host == WILDCARD || of.host.contains([':', '/']));
    let is_limited = acl.permission == Allow && shares_operation && shares_user && shares_host;
    Resources::of(deny).intersection(Resources::of(acl)).filter(|_| is_limited)
}

/// Who may write a topic among these resources. Only they need transactional ids.
pub(super) fn writers<'a>(acls: &'a Acls, resources: &BTreeSet<Resources<'a>>) -> BTreeSet<&'a Principal> {
    let writing = acls.iter().filter(|&acl| {
        matches!(
            (acl.resource_type, acl.permission, acl.operation),
            (ResourceType::Topic, Allow, Operation::Write | Operation::All)
        ) && Resources::of(acl).among(resources).next().is_some()
    });
    writing.map(|acl| &acl.principal).collect()
}

pub(super) fn is_for_any(acl: &AclBinding, users: &BTreeSet<&Principal>) -> bool {
    users.iter().any(|user| **user == acl.principal || user.is_wildcard() || acl.principal.is_wildcard())
}

/// Returns why some brokers would ignore an ACL with this host.
fn check_host(host: &str, level: FormatLevel) -> Result<(), &'static str> {
    if !host.contains('/') {
        Ok(())
    } else if level < FormatLevel::THIRD {
        Err("a network as its host needs format level 3")
    } else {
        is_acl_network(host).then_some(()).ok_or("its host is no valid network")
    }
}

/// Operators add it at the source for a promotion.
fn blocks_source(acl: &AclBinding) -> bool {
    (acl.resource_type, acl.permission, acl.operation) == (ResourceType::Topic, Deny, Operation::Write)
        && acl.principal.is_wildcard()
        && acl.host == WILDCARD
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_networks_are_copied_and_only_from_the_third_level_on() {
        let copied = |level| ["192.0.2.1", "192.0.2.0/24", "192.0.2.0/33"].map(|host| check_host(host, level).is_ok());
        assert_eq!(copied(FormatLevel::SECOND), [true, false, false]);
        assert_eq!(copied(FormatLevel::THIRD), [true, true, false]);
    }
}
