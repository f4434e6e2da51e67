//! The resources that an ACL applies to, and those on which a mirror may grant rights.

use std::collections::{BTreeMap, BTreeSet};

use milepost_cluster::metadata::{Mirror, RootState, is_internal};
use milepost_security::{AclBinding, PatternType, ResourceType, WILDCARD};

use super::ownership::Owner;
use super::{GROUPS_OF_TOPICS, NamePattern};

pub(super) type Acls = BTreeSet<AclBinding>;

/// One name, or all with a prefix. The wildcard is the empty prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Resources<'a> {
    pub kind: ResourceType,
    pub name: &'a str,
    pub is_prefix: bool,
}

impl<'a> Resources<'a> {
    pub fn one(kind: ResourceType, name: &'a str) -> Resources<'a> {
        Resources { kind, name, is_prefix: false }
    }

    pub fn of(acl: &'a AclBinding) -> Resources<'a> {
        let kind = acl.resource_type;
        match (acl.pattern_type, acl.resource_name.as_str()) {
            (PatternType::Literal, WILDCARD) => Resources { kind, name: "", is_prefix: true },
            (pattern, name) => Resources { kind, name, is_prefix: pattern == PatternType::Prefixed },
        }
    }

    pub fn includes(self, other: Resources) -> bool {
        self.kind == other.kind && if self.is_prefix { other.name.starts_with(self.name) } else { self == other }
    }

    pub fn intersection(self, other: Resources<'a>) -> Option<Resources<'a>> {
        if self.includes(other) { Some(other) } else { other.includes(self).then_some(self) }
    }

    /// The members of `all` that these include.
    pub fn among(self, all: &BTreeSet<Resources<'a>>) -> impl Iterator<Item = Resources<'a>> {
        all.range(Resources::one(self.kind, self.name)..).copied().take_while(move |other| self.includes(*other))
    }

    /// The same right or denial on these resources.
    pub fn with(self, acl: &AclBinding) -> AclBinding {
        let (pattern_type, name) = match self.name {
            "" if self.is_prefix => (PatternType::Literal, WILDCARD),
            name if self.is_prefix => (PatternType::Prefixed, name),
            name => (PatternType::Literal, name),
        };
        AclBinding { pattern_type, resource_name: name.to_owned(), ..acl.clone() }
    }
}

/// Whether `acls` has this ACL, or the same one on more resources.
pub(super) fn implies(acls: &Acls, acl: &AclBinding) -> bool {
    let Resources { kind, name, .. } = Resources::of(acl);
    let mut prefixes = (0..=name.len()).filter_map(|end| name.get(..end));
    acls.contains(acl) || prefixes.any(|name| acls.contains(&Resources { kind, name, is_prefix: true }.with(acl)))
}

/// For messages.
pub(super) fn named(acl: &AclBinding) -> String {
    let AclBinding { resource_type, pattern_type, resource_name, principal, host, operation, permission } = acl;
    let from = if host == WILDCARD { String::new() } else { format!(" from {host}") };
    let prefix = if *pattern_type == PatternType::Prefixed { " prefix" } else { "" };
    format!("the ACL {permission:?} {operation:?} for {principal}{from} on {resource_type:?}{prefix} {resource_name:?}")
}

pub(super) struct Scope {
    topic_pattern: NamePattern,
    /// Without it, only `groups` are selected.
    group_pattern: Option<NamePattern>,
    /// `None` for a topic that is not the mirror's.
    topics: BTreeMap<String, Option<Owner>>,
    groups: BTreeSet<String>,
    owner_of_all: Owner,
}

impl Scope {
    /// `topics` and `groups` are names at the source.
    pub fn new(
        view: &RootState,
        (name, mirror): (&str, &Mirror),
        topics: &[&str],
        mut groups: BTreeSet<String>,
    ) -> anyhow::Result<Scope> {
        let mut topics: BTreeMap<_, _> = topics.iter().map(|name| ((*name).to_owned(), Some(Owner::Source))).collect();
        topics.extend(mirror.promoted_topics.iter().map(|name| (name.clone(), Some(Owner::Local))));
        for topic in view.topics().filter(|topic| !topic.deleting && !is_internal(&topic.name)) {
            let copy = view.mirror_topic(topic.id).filter(|copy| copy.mirror == name);
            topics.insert(topic.name.clone(), copy.map(|copy| Owner::of(copy)));
        }
        // No ACL can name only such a group.
        groups.retain(|id| !["", WILDCARD].contains(&id.as_str()));
        let promoted = mirror.promoted_topics.iter().map(|_| Owner::Local);
        let group_pattern = mirror.settings.groups.as_deref().filter(|pattern| *pattern != GROUPS_OF_TOPICS);
        Ok(Scope {
            topic_pattern: NamePattern::parse(&mirror.settings.topics)?,
            group_pattern: group_pattern.map(NamePattern::parse).transpose()?,
            owner_of_all: Owner::of_all(topics.values().flatten().copied().chain(promoted)),
            topics,
            groups,
        })
    }

    /// The topics and groups that exist, selected or not.
    pub fn existing(&self) -> impl Iterator<Item = Resources<'_>> {
        let topics = self.topics.keys().map(|name| Resources::one(ResourceType::Topic, name));
        topics.chain(self.groups.iter().map(|id| Resources::one(ResourceType::Group, id)))
    }

    fn topics_in(&self, resources: Resources) -> impl Iterator<Item = Option<Owner>> {
        let following = self.topics.range(resources.name.to_owned()..);
        following
            .take_while(move |(name, _)| resources.includes(Resources::one(ResourceType::Topic, name)))
            .map(|(_, owner)| *owner)
    }

    /// Whether all of them are the mirror's, also future ones. No pattern selects transactional ids.
    pub fn selects(&self, resources: Resources) -> bool {
        let Resources { kind, name, is_prefix } = resources;
        let matches = |of: &NamePattern| if is_prefix { of.matches_all_with(name) } else { of.matches(name) };
        match kind {
            ResourceType::Topic => {
                (!is_prefix && self.topics.contains_key(name) || matches(&self.topic_pattern))
                    && self.topics_in(resources).all(|owner| owner.is_some())
            }
            ResourceType::Group => {
                !is_prefix && self.groups.contains(name) || self.group_pattern.as_ref().is_some_and(matches)
            }
            _ => true,
        }
    }

    pub fn owner(&self, resources: Resources) -> Owner {
        match resources.kind {
            ResourceType::Topic => self.topics_in(resources).flatten().max().unwrap_or(Owner::Source),
            _ => self.owner_of_all,
        }
    }
}
