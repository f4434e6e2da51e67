//! Removes from reports what a caller may not see. The permissions are those of Kafka's requests with the same facts.

use milepost_security::Operation::{Describe, DescribeConfigs};
use milepost_security::{Permissions, Resource};

use crate::status::{GroupList, GroupReport, TopicList, TopicReport};

impl TopicList {
    pub(crate) fn retain_visible(&mut self, permissions: &Permissions) {
        self.topics.retain(|topic| permissions.includes(Describe, Resource::Topic(&topic.topic)));
        for topic in &mut self.topics {
            if !permissions.includes(DescribeConfigs, Resource::Topic(&topic.topic)) {
                topic.configs.clear();
            }
        }
    }
}

impl TopicReport {
    /// For a caller that may describe the topic.
    pub(crate) fn retain_visible(&mut self, permissions: &Permissions) {
        if !permissions.includes(DescribeConfigs, Resource::Topic(&self.topic)) {
            self.configs.clear();
        }
        if !permissions.includes(Describe, Resource::Cluster) {
            self.zones.clear();
            self.store = None;
        }
    }
}

impl GroupList {
    pub(crate) fn retain_visible(&mut self, permissions: &Permissions) {
        self.groups.retain(|group| permissions.includes(Describe, Resource::Group(&group.group)));
        self.groups.iter_mut().for_each(|group| group.retain_visible(permissions));
    }
}

impl GroupReport {
    /// For a caller that may describe the group.
    pub(crate) fn retain_visible(&mut self, permissions: &Permissions) {
        let is_visible = |topic: &str| permissions.includes(Describe, Resource::Topic(topic));
        self.topics.retain(|topic| is_visible(&topic.topic));
        for member in self.members.iter_mut().flatten() {
            member.assignment.retain(|topic, _| is_visible(topic));
        }
        self.sum_lag();
    }
}
