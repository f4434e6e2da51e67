use std::collections::BTreeSet;

use milepost_shard::group::{
    Assignment, GroupChange, MemberEpochs, ShareGroupChange, ShareMemberChange, ShareMemberMetadata, StoredGroup,
    StoredShareGroup, StoredShareMember,
};
use tokio::time::Instant;

use crate::group::GroupResponse;
use crate::group::modern::{MemberTimers, ModernGroup, ModernGroupSettings, ModernMember};
use crate::group::share::assignor::{ShareSubscriber, assign};
use crate::group::share::{ShareGroupConfig, ShareGroupDescription, ShareGroupResponse, ShareMemberDescription};

pub type ShareGroup = ModernGroup<ShareGroupMember>;

#[derive(Debug, Default)]
pub struct ShareGroupMember {
    /// Includes changes that are not committed yet.
    pub state: StoredShareMember,
    /// Only the session deadline is used, since no partition has to be revoked.
    timers: MemberTimers,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct ChangedShareParts {
    metadata: bool,
    epochs: bool,
    assigned: bool,
}

impl ModernMember for ShareGroupMember {
    type Config = ShareGroupConfig;
    type Index = ();
    type ChangedParts = ChangedShareParts;
    type Stored = StoredShareMember;
    type StoredChange = ShareMemberChange;

    const GROUP_TYPE: &'static str = "share";
    const GROUP_LABEL: &'static str = "Share group";
    const SESSION_TIMEOUT: &'static str = "share.session.timeout.ms";
    const HEARTBEAT_INTERVAL: &'static str = "share.heartbeat.interval.ms";
    const ALL_PARTS: ChangedShareParts = ChangedShareParts { metadata: true, epochs: true, assigned: true };

    fn settings(config: &ShareGroupConfig) -> ModernGroupSettings {
        let ShareGroupConfig { session_timeout, heartbeat_interval, members_max } = *config;
        ModernGroupSettings { session_timeout, heartbeat_interval, members_max }
    }

    fn stored_group(group: &StoredGroup) -> Option<&StoredShareGroup> {
        group.share()
    }

    fn load(stored: &StoredShareMember, _now: Instant) -> ShareGroupMember {
        ShareGroupMember { state: stored.clone(), timers: MemberTimers::default() }
    }

    fn stored_change(&self, changed: &ChangedShareParts) -> ShareMemberChange {
        ShareMemberChange {
            metadata: changed.metadata.then(|| self.state.metadata.clone()),
            epochs: changed.epochs.then_some(self.state.epochs),
            assigned: changed.assigned.then(|| self.state.assigned.clone()),
        }
    }

    fn group_change(change: ShareGroupChange) -> GroupChange {
        GroupChange::Share(Box::new(change))
    }

    fn topics(&self) -> &BTreeSet<String> {
        &self.state.metadata.topics
    }

    fn timers_mut(&mut self) -> &mut MemberTimers {
        &mut self.timers
    }

    /// Kafka: `ShareGroup.maybeUpdateGroupState`.
    fn group_state(group: &ShareGroup) -> &'static str {
        if group.members.is_empty() { "Empty" } else { "Stable" }
    }

    fn describe(group: &ShareGroup, _config: &ShareGroupConfig) -> GroupResponse {
        let describe_member = |(id, member): (&String, &ShareGroupMember)| ShareMemberDescription {
            id: id.clone(),
            member: member.state.clone(),
        };
        GroupResponse::Share(ShareGroupResponse::Described(Box::new(ShareGroupDescription {
            state: Self::group_state(group),
            epoch: group.epoch,
            assignment_epoch: group.assignment_epoch,
            members: group.members.iter().map(describe_member).collect(),
        })))
    }
}

impl ShareGroup {
    /// Returns true if the member's subscription has changed.
    pub fn set_metadata(&mut self, id: &str, metadata: ShareMemberMetadata) -> bool {
        let Some(member) = self.members.get_mut(id).filter(|member| member.state.metadata != metadata) else {
            return false;
        };
        let has_new_subscription = member.state.metadata.topics != metadata.topics;
        member.state.metadata = metadata;
        self.unsaved.mark_member_changed(id).metadata = true;
        has_new_subscription
    }

    /// Advances the member to the epoch of its assignment.
    pub fn update_member_epoch(&mut self, id: &str) {
        let current = self.assignment_epoch;
        let Some(member) = self.members.get_mut(id).filter(|member| member.state.epochs.current != current) else {
            return;
        };
        member.state.epochs = MemberEpochs { current, previous: member.state.epochs.current };
        self.unsaved.mark_member_changed(id).epochs = true;
    }

    /// Computes the assignments for the current group epoch.
    pub fn update_assignments(&mut self) {
        let members = self.members.values();
        let members: Vec<ShareSubscriber> = members
            .map(|member| ShareSubscriber {
                topics: self.subscriptions.topic_ids(member),
                previous: &member.state.assigned,
            })
            .collect();
        let assignments = assign(&members, &self.subscriptions.partition_counts());
        for ((id, member), assigned) in self.members.iter_mut().zip(assignments) {
            if member.state.assigned != assigned {
                member.state.assigned = assigned;
                self.unsaved.mark_member_changed(id).assigned = true;
            }
        }
        self.finish_assignment();
    }

    pub fn assignment(&self, id: &str) -> Assignment {
        self.members.get(id).map(|member| member.state.assigned.clone()).unwrap_or_default()
    }
}
