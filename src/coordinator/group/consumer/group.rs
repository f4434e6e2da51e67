use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use milepost_shard::group::{
    Assignment, ConsumerGroupChange, ConsumerMemberChange, ConsumerMemberMetadata, CurrentAssignment, GroupChange,
    MemberState, StoredConsumerGroup, StoredConsumerMember, StoredGroup,
};
use milepost_types::Partition;
use tokio::time::Instant;

use crate::group::consumer::assignor::{ConsumerAssignor, ConsumerSubscriber};
use crate::group::consumer::coordinator::ConsumerGroupConfig;
use crate::group::consumer::messages::{ConsumerGroupDescription, ConsumerGroupResponse, ConsumerMemberDescription};
use crate::group::modern::{MemberTimers, ModernGroup, ModernGroupSettings, ModernMember};
use crate::group::{GroupResponse, duration_from_ms};

pub type ConsumerGroup = ModernGroup<ConsumerGroupMember>;

#[derive(Debug, Default)]
pub struct ConsumerGroupMember {
    pub metadata: ConsumerMemberMetadata,
    /// The target assignment.
    pub target: Assignment,
    pub current: CurrentAssignment,
    pub timers: MemberTimers,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct ChangedConsumerParts {
    pub metadata: bool,
    pub target: bool,
    pub current: bool,
}

/// Lookups over the members of a consumer group.
#[derive(Debug, Default)]
pub struct ConsumerMemberIndex {
    /// Member ids by instance id.
    pub static_members: BTreeMap<String, String>,
    /// All partitions that members own, including those that they must revoke.
    owned: HashSet<Partition>,
    /// Number of members that use the consumer protocol, not the classic one.
    consumer_protocol_members: usize,
}

impl ConsumerMemberIndex {
    fn add_static_member(&mut self, id: &str, metadata: &ConsumerMemberMetadata) {
        if let Some(instance_id) = &metadata.instance_id {
            self.static_members.insert(instance_id.clone(), id.to_owned());
        }
    }

    /// Does nothing if another member has taken over the instance id.
    fn remove_static_member(&mut self, id: &str, metadata: &ConsumerMemberMetadata) {
        if let Some(instance_id) = &metadata.instance_id
            && self.static_members.get(instance_id).is_some_and(|member_id| member_id == id)
        {
            self.static_members.remove(instance_id);
        }
    }

    fn add_owned(&mut self, current: &CurrentAssignment) {
        for partition in owned_partitions(current) {
            let is_new = self.owned.insert(partition);
            debug_assert!(is_new, "{partition:?} has two owners");
        }
    }

    fn remove_owned(&mut self, current: &CurrentAssignment) {
        for partition in owned_partitions(current) {
            self.owned.remove(&partition);
        }
    }
}

impl ConsumerGroupMember {
    pub fn rebalance_timeout(&self) -> Duration {
        duration_from_ms(self.metadata.rebalance_timeout_ms)
    }

    pub fn uses_classic_protocol(&self) -> bool {
        self.metadata.classic.is_some()
    }

    /// A member that must revoke partitions has to do so within its rebalance timeout.
    fn revocation_deadline(&self, now: Instant) -> Option<Instant> {
        let must_revoke = self.current.state == MemberState::Unrevoked && self.current.epoch >= 0;
        must_revoke.then_some(now + self.rebalance_timeout())
    }
}

impl ModernMember for ConsumerGroupMember {
    type Config = ConsumerGroupConfig;
    type Index = ConsumerMemberIndex;
    type ChangedParts = ChangedConsumerParts;
    type Stored = StoredConsumerMember;
    type StoredChange = ConsumerMemberChange;

    const GROUP_TYPE: &'static str = "consumer";
    const GROUP_LABEL: &'static str = "Group";
    const SESSION_TIMEOUT: &'static str = "consumer.session.timeout.ms";
    const HEARTBEAT_INTERVAL: &'static str = "consumer.heartbeat.interval.ms";
    const ALL_PARTS: ChangedConsumerParts = ChangedConsumerParts { metadata: true, target: true, current: true };

    fn settings(config: &ConsumerGroupConfig) -> ModernGroupSettings {
        let ConsumerGroupConfig { session_timeout, heartbeat_interval, members_max, .. } = *config;
        ModernGroupSettings { session_timeout, heartbeat_interval, members_max }
    }

    fn stored_group(group: &StoredGroup) -> Option<&StoredConsumerGroup> {
        group.consumer()
    }

    fn load(stored: &StoredConsumerMember, now: Instant) -> ConsumerGroupMember {
        let StoredConsumerMember { metadata, target, current } = stored.clone();
        let mut member = ConsumerGroupMember { metadata, target, current, timers: MemberTimers::default() };
        if !member.uses_classic_protocol() {
            member.timers.rebalance_deadline = member.revocation_deadline(now);
        }
        member
    }

    fn stored_change(&self, changed: &ChangedConsumerParts) -> ConsumerMemberChange {
        ConsumerMemberChange {
            metadata: changed.metadata.then(|| self.metadata.clone()),
            target: changed.target.then(|| self.target.clone()),
            current: changed.current.then(|| self.current.clone()),
        }
    }

    fn group_change(change: ConsumerGroupChange) -> GroupChange {
        GroupChange::Consumer(Box::new(change))
    }

    fn topics(&self) -> &BTreeSet<String> {
        &self.metadata.topics
    }

    fn topic_pattern(&self) -> Option<&String> {
        self.metadata.topic_pattern.as_ref()
    }

    fn timers_mut(&mut self) -> &mut MemberTimers {
        &mut self.timers
    }

    /// Members with the classic protocol have their own session timeout.
    fn session_timeout(&self) -> Option<Duration> {
        self.metadata.classic.as_ref().map(|classic| duration_from_ms(classic.session_timeout_ms))
    }

    fn add_to_index(&self, id: &str, index: &mut ConsumerMemberIndex) {
        index.consumer_protocol_members += usize::from(!self.uses_classic_protocol());
        index.add_static_member(id, &self.metadata);
        index.add_owned(&self.current);
    }

    fn remove_from_index(&self, id: &str, index: &mut ConsumerMemberIndex) {
        index.consumer_protocol_members -= usize::from(!self.uses_classic_protocol());
        index.remove_owned(&self.current);
        index.remove_static_member(id, &self.metadata);
    }

    /// Kafka: `ConsumerGroup.maybeUpdateGroupState`.
    fn group_state(group: &ConsumerGroup) -> &'static str {
        let is_stable = |member: &ConsumerGroupMember| {
            member.current.state == MemberState::Stable && member.current.epoch == group.assignment_epoch
        };
        if group.members.is_empty() {
            "Empty"
        } else if group.epoch > group.assignment_epoch {
            "Assigning"
        } else if group.members.values().all(is_stable) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    /// The group must have members, and all of them must use the classic protocol.
    fn can_downgrade(group: &ConsumerGroup, leaving: Option<&str>, config: &ConsumerGroupConfig) -> bool {
        let leaving = leaving.and_then(|id| group.members.get(id));
        let member_count = group.members.len() - usize::from(leaving.is_some());
        let uses_consumer_protocol = leaving.is_some_and(|member| !member.uses_classic_protocol());
        let consumer_protocol_members = group.index.consumer_protocol_members - usize::from(uses_consumer_protocol);
        config.allows_downgrade
            && (1..=config.classic_members_max).contains(&member_count)
            && consumer_protocol_members == 0
    }

    fn describe(group: &ConsumerGroup, config: &ConsumerGroupConfig) -> GroupResponse {
        let members = group.members.iter().map(|(id, member)| ConsumerMemberDescription {
            id: id.clone(),
            metadata: member.metadata.clone(),
            current: member.current.clone(),
            target: member.target.clone(),
        });
        GroupResponse::Consumer(ConsumerGroupResponse::Described(Box::new(ConsumerGroupDescription {
            state: Self::group_state(group),
            epoch: group.epoch,
            assignment_epoch: group.assignment_epoch,
            assignor: group.preferred_assignor(config.default_assignor()).name(),
            members: members.collect(),
        })))
    }
}

impl ConsumerGroup {
    /// Whether no member owns the partition.
    pub fn is_free(&self, partition: &Partition) -> bool {
        !self.index.owned.contains(partition)
    }

    pub fn set_metadata(&mut self, id: &str, metadata: ConsumerMemberMetadata) {
        if self.members.get(id).is_none_or(|member| member.metadata == metadata) {
            return;
        }
        let Some(member) = self.members.get_mut(id) else { return };
        self.index.remove_static_member(id, &member.metadata);
        self.index.add_static_member(id, &metadata);
        self.index.consumer_protocol_members -= usize::from(!member.uses_classic_protocol());
        self.index.consumer_protocol_members += usize::from(metadata.classic.is_none());
        member.metadata = metadata;
        self.unsaved.mark_member_changed(id).metadata = true;
    }

    pub fn set_target(&mut self, id: &str, target: Assignment) {
        let Some(member) = self.members.get_mut(id).filter(|member| member.target != target) else { return };
        member.target = target;
        self.unsaved.mark_member_changed(id).target = true;
    }

    /// Returns true if the current assignment has changed.
    pub fn set_current(&mut self, id: &str, current: CurrentAssignment) -> bool {
        let Some(member) = self.members.get_mut(id).filter(|member| member.current != current) else { return false };
        self.index.remove_owned(&member.current);
        self.index.add_owned(&current);
        member.current = current;
        self.unsaved.mark_member_changed(id).current = true;
        true
    }

    /// Changes the id of a static member that has rejoined. It keeps its assignment.
    pub fn replace_static_member(&mut self, former_id: &str, id: &str) {
        if let Some(member) = self.remove(former_id) {
            let current = CurrentAssignment { epoch: 0, previous_epoch: 0, ..member.current };
            self.add(id, ConsumerGroupMember { current, timers: MemberTimers::default(), ..member });
        }
    }

    pub fn restart_revocation_timer(&mut self, id: &str, now: Instant) {
        let Some(member) = self.members.get_mut(id).filter(|member| !member.uses_classic_protocol()) else { return };
        member.timers.rebalance_deadline = member.revocation_deadline(now);
        self.schedule_timers(id);
    }

    /// Returns the assignor that most members prefer (Kafka: `computePreferredServerAssignor`).
    pub fn preferred_assignor(&self, default: ConsumerAssignor) -> ConsumerAssignor {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for name in self.members.values().filter_map(|member| member.metadata.assignor.as_deref()) {
            *votes.entry(name).or_default() += 1;
        }
        let preferred = votes.into_iter().max_by_key(|(_, votes)| *votes);
        preferred.and_then(|(name, _)| ConsumerAssignor::from_name(name)).unwrap_or(default)
    }

    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        self.members.values().any(|member| {
            let pattern = member.metadata.topic_pattern.as_ref();
            member.metadata.topics.contains(topic)
                || pattern.is_some_and(|pattern| self.subscriptions.matches(pattern, topic))
        })
    }

    /// Computes the target assignments for the current group epoch (Kafka: `TargetAssignmentBuilder`).
    pub fn update_targets(&mut self, default_assignor: ConsumerAssignor) {
        let members = self.members.iter().map(|(id, member)| ConsumerSubscriber {
            id,
            instance_id: member.metadata.instance_id.as_deref(),
            topics: self.subscriptions.topic_ids(member),
            previous: &member.target,
        });
        let members: Vec<ConsumerSubscriber> = members.collect();
        let assignor = self.preferred_assignor(default_assignor);
        let targets = assignor.assign(&members, &self.subscriptions.partition_counts());
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for (id, target) in ids.iter().zip(targets) {
            self.set_target(id, target);
        }
        self.finish_assignment();
    }
}

/// The partitions that a member owns, including those that it must revoke.
fn owned_partitions(current: &CurrentAssignment) -> impl Iterator<Item = Partition> {
    current.assigned.iter().chain(current.pending_revocation.iter()).map(|(partition, _)| partition)
}
