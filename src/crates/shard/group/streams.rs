//! The replicated topology and members of Streams groups (KIP-1071). Their offsets are in a
//! [`StoredGroup`](super::StoredGroup) of the kind `Simple`, because [`GroupKind`](super::GroupKind) is released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milepost_types::arc_map;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    pub epoch: i32,
    /// Ordered by id.
    pub subtopologies: Vec<Subtopology>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subtopology {
    pub id: String,
    pub sources: BTreeSet<String>,
    pub repartition_sources: BTreeMap<String, InternalTopic>,
    pub repartition_sinks: BTreeSet<String>,
    pub changelogs: BTreeMap<String, InternalTopic>,
    /// Inputs that must have equal numbers of partitions.
    pub copartitioned: BTreeSet<BTreeSet<String>>,
}

/// Numbers that the application leaves open are 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InternalTopic {
    pub partitions: i32,
    pub replication_factor: i16,
    pub configs: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Task {
    /// Its position in the topology, which does not change while the group has members.
    pub subtopology: usize,
    pub partition: i32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Role {
    #[serde(rename = "a")]
    Active,
    #[serde(rename = "s")]
    Standby,
}

pub type Tasks = BTreeMap<Task, Role>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StreamsMember {
    pub instance_id: Option<String>,
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub process_id: String,
    /// Host and port for interactive queries.
    pub endpoint: Option<(String, u16)>,
    pub tags: BTreeMap<String, String>,
    pub rebalance_timeout_ms: i32,
    pub topology_epoch: i32,
    pub epoch: i32,
    pub previous_epoch: i32,
    pub target: Tasks,
    pub assigned: Tasks,
    /// No longer assigned, but the member has not confirmed that.
    pub revoking: Tasks,
    /// The member epoch in which it got each of its active tasks.
    pub active_since: BTreeMap<Task, i32>,
}

/// The small part of a group, which each change repeats.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StreamsHeader {
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub endpoints_epoch: i32,
    /// These two are inputs of the assignment, as of the last change of `epoch`.
    pub topics_digest: u32,
    pub standby_replicas: usize,
    /// The member that has requested the end of the whole application.
    pub shutdown_by: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredStreamsGroup {
    revision: u64,
    pub header: StreamsHeader,
    #[serde(with = "shared")]
    pub topology: Arc<Topology>,
    #[serde(with = "arc_map")]
    pub members: BTreeMap<String, Arc<StreamsMember>>,
}

/// The difference between two revisions of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamsChange {
    pub(super) follows: u64,
    header: StreamsHeader,
    pub(super) topology: Option<Topology>,
    /// `None` removes the member.
    pub(super) members: Vec<(String, Option<StreamsMember>)>,
}

impl Subtopology {
    /// The topics that its tasks consume.
    pub fn inputs(&self) -> impl Iterator<Item = &String> {
        self.sources.iter().chain(self.repartition_sources.keys())
    }
}

impl Topology {
    /// With repetitions.
    pub fn topics(&self) -> impl Iterator<Item = &String> {
        self.subtopologies.iter().flat_map(|of| of.inputs().chain(&of.repartition_sinks).chain(of.changelogs.keys()))
    }

    /// The position of the subtopology that consumes a topic.
    pub fn reader_of(&self, topic: &str) -> Option<usize> {
        self.subtopologies
            .iter()
            .position(|of| of.sources.contains(topic) || of.repartition_sources.contains_key(topic))
    }

    /// The inputs of the tasks with this role. A topic may have fewer partitions than its subtopology has tasks.
    pub fn partitions_of(&self, tasks: &Tasks, role: Role) -> BTreeMap<String, Vec<i32>> {
        let mut partitions: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for (task, _) in tasks.iter().filter(|(_, of)| **of == role) {
            for topic in self.subtopologies.get(task.subtopology).into_iter().flat_map(Subtopology::inputs) {
                partitions.entry(topic.clone()).or_default().push(task.partition);
            }
        }
        partitions
    }
}

impl StoredStreamsGroup {
    /// Makes this group the revision after `saved`, and returns the difference. `None` if there is none.
    pub fn revise(&mut self, saved: &StoredStreamsGroup) -> Option<StreamsChange> {
        if self == saved {
            return None;
        }
        self.revision = saved.revision + 1;
        let removed = saved.members.keys().filter(|id| !self.members.contains_key(*id)).map(|id| (id.clone(), None));
        let changed = self.members.iter().filter(|(id, member)| saved.members.get(*id) != Some(member));
        Some(StreamsChange {
            follows: saved.revision,
            header: self.header.clone(),
            topology: (self.topology != saved.topology).then(|| Topology::clone(&self.topology)),
            members: removed.chain(changed.map(|(id, of)| (id.clone(), Some(StreamsMember::clone(of))))).collect(),
        })
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn apply(&mut self, change: StreamsChange) {
        self.revision += 1;
        self.header = change.header;
        if let Some(topology) = change.topology {
            self.topology = Arc::new(topology);
        }
        for (id, member) in change.members {
            match member {
                Some(member) => self.members.insert(id, Arc::new(member)),
                None => self.members.remove(&id),
            };
        }
    }
}

mod shared {
    use super::{Arc, Deserialize, Serialize, Topology};

    pub fn serialize<S: serde::Serializer>(topology: &Arc<Topology>, out: S) -> Result<S::Ok, S::Error> {
        Topology::serialize(topology, out)
    }

    pub fn deserialize<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Arc<Topology>, D::Error> {
        Topology::deserialize(input).map(Arc::new)
    }
}
