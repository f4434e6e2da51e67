//! Server-side assignors (KIP-848): pure functions that compute target assignments from subscriptions.
//!
//! - **In**: the topics and previous target of each member, and the partition count of each topic.
//! - **Out**: a target for each member.
//! - **Promises**: every partition of a subscribed topic is assigned to exactly one member that is subscribed to it.
//!   Equal inputs give equal targets.
//! - **Never**: considers racks. Every zone reads all partitions from its own brokers, so only balance matters.

mod range;
mod uniform;

#[cfg(test)]
mod assignor_test;

use std::collections::{BTreeMap, BTreeSet};

use milepost_base::config::GroupAssignor;
use milepost_shard::group::Assignment;
use milepost_types::TopicId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerAssignor {
    /// Balances the partition counts of members with the fewest moves.
    Uniform,
    /// Divides the partitions of each topic into ranges, one for each member in order. Topics with the same number of
    /// partitions are co-partitioned: a member gets the same partitions of all of them.
    Range,
}

/// The input of an assignor for one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerSubscriber<'a> {
    pub id: &'a str,
    pub instance_id: Option<&'a str>,
    pub topics: BTreeSet<TopicId>,
    /// The previous target assignment.
    pub previous: &'a Assignment,
}

impl From<GroupAssignor> for ConsumerAssignor {
    fn from(assignor: GroupAssignor) -> ConsumerAssignor {
        match assignor {
            GroupAssignor::Uniform => ConsumerAssignor::Uniform,
            GroupAssignor::Range => ConsumerAssignor::Range,
        }
    }
}

impl ConsumerAssignor {
    pub const ALL: [ConsumerAssignor; 2] = [ConsumerAssignor::Uniform, ConsumerAssignor::Range];

    pub fn name(self) -> &'static str {
        match self {
            ConsumerAssignor::Uniform => "uniform",
            ConsumerAssignor::Range => "range",
        }
    }

    pub fn from_name(name: &str) -> Option<ConsumerAssignor> {
        ConsumerAssignor::ALL.into_iter().find(|assignor| assignor.name() == name)
    }

    /// Returns one target for each member, in the order of `members`, which must be sorted by id.
    pub fn assign(self, members: &[ConsumerSubscriber], partition_counts: &BTreeMap<TopicId, i32>) -> Vec<Assignment> {
        match self {
            ConsumerAssignor::Uniform => uniform::assign(members, partition_counts),
            ConsumerAssignor::Range => range::assign(members, partition_counts),
        }
    }
}
