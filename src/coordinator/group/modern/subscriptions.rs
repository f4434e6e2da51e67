use std::collections::{BTreeMap, BTreeSet};

use milepost_security::{Operation, Permissions, Resource};
use milepost_types::TopicId;

use crate::group::consumer::TopicPattern;
use crate::group::metadata_view::{self, MetadataView};
use crate::group::modern::{ModernGroup, ModernMember};

/// The topics that the members of a group are subscribed to, in one version of the cluster metadata.
#[derive(Debug, Default)]
pub struct ResolvedSubscriptions {
    /// Metadata version; 0 before the first resolution, and if the ACLs have changed since the last one.
    version: u64,
    /// Id and partition count of each existing topic.
    topics: BTreeMap<String, (TopicId, i32)>,
    /// Names of the topics that match each pattern.
    patterns: BTreeMap<String, BTreeSet<String>>,
    /// The permissions of the member that has sent the last heartbeat.
    permissions: Permissions,
}

impl ResolvedSubscriptions {
    pub fn is_current(&self, view: &dyn MetadataView) -> bool {
        self.version == view.version()
    }

    /// Sets the permissions of the member whose heartbeat is handled. The next resolution of a pattern finds only
    /// topics that this member may describe, even if another member has subscribed to the pattern (Kafka:
    /// `TopicRegexResolver`). Newer ACLs cause all patterns to be resolved again.
    pub fn set_permissions(&mut self, permissions: &Permissions) {
        if permissions.version() > self.permissions.version() {
            self.version = 0;
        }
        self.permissions = permissions.clone();
    }

    pub fn matches(&self, pattern: &str, topic: &str) -> bool {
        self.patterns.get(pattern).is_some_and(|names| names.contains(topic))
    }

    pub fn topic_names(&self) -> BTreeMap<TopicId, &String> {
        self.topics.iter().map(|(name, (id, _))| (*id, name)).collect()
    }

    pub fn partition_counts(&self) -> BTreeMap<TopicId, i32> {
        self.topics.values().copied().collect()
    }

    /// The existing topics that one member is subscribed to.
    pub fn topic_ids(&self, member: &impl ModernMember) -> BTreeSet<TopicId> {
        let matching = member.topic_pattern().and_then(|pattern| self.patterns.get(pattern));
        let names = member.topics().iter().chain(matching.into_iter().flatten());
        names.filter_map(|name| self.topics.get(name).map(|(id, _)| *id)).collect()
    }
}

impl<M: ModernMember> ModernGroup<M> {
    /// Resolves the subscriptions of all members. Returns true if the topics or their partition counts have changed
    /// since the current group epoch began.
    pub fn resolve_subscriptions(&mut self, view: &dyn MetadataView) -> bool {
        let mut patterns = BTreeMap::new();
        for pattern in self.members.values().filter_map(M::topic_pattern) {
            if patterns.contains_key(pattern) {
                continue;
            }
            let previous = self.subscriptions.patterns.remove(pattern);
            let previous = previous.filter(|_| self.subscriptions.is_current(view));
            let permissions = &self.subscriptions.permissions;
            patterns.insert(pattern.clone(), previous.unwrap_or_else(|| matching_topics(pattern, view, permissions)));
        }
        let by_name = self.members.values().flat_map(M::topics);
        let names: BTreeSet<&String> = by_name.chain(patterns.values().flatten()).collect();
        let topics = names.into_iter().filter_map(|name| Some((name.clone(), view.topic(name)?))).collect();
        let permissions = self.subscriptions.permissions.clone();
        self.subscriptions = ResolvedSubscriptions { version: view.version(), topics, patterns, permissions };
        let digest = metadata_view::topics_digest(&self.subscriptions.topics);
        let has_changed = digest != self.topics_digest;
        if has_changed {
            self.topics_digest = digest;
            self.unsaved.mark_changed();
        }
        has_changed
    }
}

fn matching_topics(pattern: &str, view: &dyn MetadataView, permissions: &Permissions) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut undecided = 0;
    // Patterns are validated when a member subscribes.
    if let Ok(pattern) = TopicPattern::parse(pattern) {
        view.for_each_topic(&mut |name| match pattern.matches(name) {
            Some(true) if permissions.includes(Operation::Describe, Resource::Topic(name)) => {
                names.insert(name.to_owned());
            }
            Some(_) => {}
            None => undecided += 1,
        });
    }
    if undecided > 0 {
        tracing::warn!(pattern, topics = undecided, "pattern took too many steps: topics are treated as not matching");
    }
    names
}
