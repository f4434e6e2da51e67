//! Mirrors, and the topics that they write or have written.
//!
//! ```text
//! Mirroring ◄──► Promoting ──► Promoted ◄──► ReadOnly ◄── any other topic
//!   ▲    └─► Failed ──(force)────┘              │
//!   └───────────────── adoption ────────────────┘
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use milepost_security::AclBinding;
use milepost_shard::{MirrorEntry, SetWriter, ShardEntry, Writer};
use milepost_types::{LeaderEpoch, Offset, Timestamp, TopicId, arc_map};
use serde::{Deserialize, Serialize};

use super::{RootState, Topic};
use crate::metadata::{NewTopic, RootRejection, RootResponse, SegmentId};

/// The leader epochs of a copy begin this far above those of its source, so that the batches can keep theirs.
pub const EPOCH_MARGIN: i32 = 1 << 20;
/// Of the configs that list the ACLs which mirrors must not create again.
pub const REVOKED_ACL_PREFIX: &str = "milepost.revoked.";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mirrors {
    #[serde(with = "arc_map")]
    by_name: OrdMap<String, Arc<Mirror>>,
    #[serde(with = "arc_map")]
    topics: OrdMap<TopicId, Arc<MirrorTopic>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    pub settings: MirrorSettings,
    /// Those that the mirror has created. It deletes no others.
    pub acls: BTreeSet<AclBinding>,
    /// These are not copied again if they are deleted.
    pub promoted_topics: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorSettings {
    pub source_cluster_id: String,
    /// Regular expressions for whole names.
    pub topics: String,
    pub groups: Option<String>,
    pub copies_acls: bool,
    /// Of all brokers together.
    pub bytes_per_second: Option<u64>,
    pub is_paused: bool,
}

/// It is no config of the topic, because AlterConfigs would remove it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorTopic {
    /// Empty for a restored topic, and a demoted one that was never copied. The mirror may have been deleted.
    pub mirror: String,
    pub source_id: TopicId,
    pub state: MirrorState,
    /// Counts the changes, except those of `caught_up_at`.
    pub version: u64,
    /// The version at which the writer has changed.
    pub revision: u64,
    /// Whether all shards have that writer.
    pub is_applied: bool,
    /// Where the copy ends in each partition. Empty before the promotion.
    pub end_offsets: Vec<Offset>,
    /// Before the promotion: the copy is stale until `caught_up_at` reaches this time (`mirror/stale.rs`).
    pub promoted_at: Timestamp,
    /// All that the source had at this time is copied; at first the start of the copy. Only updated for compacted topics.
    pub caught_up_at: Timestamp,
    /// Set until the promotion if the source is a restore point. Needs format level 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<Box<PointId>>,
}

/// Names a restore point.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointId {
    pub incarnation: u32,
    pub segment: SegmentId,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorState {
    #[default]
    #[serde(rename = "m")]
    Mirroring,
    /// The copy cannot continue correctly, for this reason.
    #[serde(rename = "f")]
    Failed(String),
    /// Topics with equal values are promoted together.
    #[serde(rename = "w")]
    Promoting(Promotion),
    #[serde(rename = "p")]
    Promoted,
    #[serde(rename = "r")]
    ReadOnly,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Promotion {
    pub started_at: Timestamp,
    /// For this time the source must get no records.
    pub quiet_ms: u64,
    /// These may have members at the source.
    pub ignored_groups: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorChange {
    /// Creates, changes or deletes a mirror, if its settings are still `before`.
    #[serde(rename = "set")]
    Set { name: String, before: Option<MirrorSettings>, after: Option<MirrorSettings> },
    #[serde(rename = "topic")]
    CreateTopic { topic: NewTopic, copy: MirrorTopic, epoch_base: LeaderEpoch },
    /// Changes all topics or none. Each needs the next version, and must be live if its writer changes.
    #[serde(rename = "update")]
    Update { topics: Vec<(TopicId, MirrorTopic)>, epoch_base: LeaderEpoch },
    #[serde(rename = "caught_up")]
    CaughtUp(Vec<(TopicId, Timestamp)>),
    #[serde(rename = "acls")]
    ChangeAcls { mirror: String, created: Vec<AclBinding>, deleted: Vec<AclBinding> },
}

impl MirrorState {
    pub fn writer(&self) -> Writer {
        match self {
            MirrorState::Mirroring | MirrorState::Failed(_) | MirrorState::Promoting(_) => Writer::Mirror,
            MirrorState::Promoted => Writer::Clients,
            MirrorState::ReadOnly => Writer::Nobody,
        }
    }

    pub fn follows_source(&self) -> bool {
        matches!(self, MirrorState::Mirroring | MirrorState::Promoting(_))
    }
}

impl MirrorTopic {
    /// The first version of a topic that clients have written so far.
    pub fn demoted() -> MirrorTopic {
        MirrorTopic { state: MirrorState::ReadOnly, version: 1, revision: 1, ..MirrorTopic::default() }
    }

    /// The next version.
    pub fn with_state(&self, state: MirrorState) -> MirrorTopic {
        let version = self.version + 1;
        let mut next = MirrorTopic { state, version, ..self.clone() };
        if next.state.writer() != self.state.writer() {
            (next.revision, next.is_applied) = (version, false);
        }
        if next.state.writer() == Writer::Clients || self.state == MirrorState::ReadOnly && next.state.follows_source()
        {
            next.restored_from = None;
        }
        next
    }

    /// The restore point that is being copied.
    pub fn unfinished_restore(&self) -> Option<PointId> {
        self.restored_from.as_deref().copied().filter(|_| self.state.follows_source())
    }

    pub fn is_writable(&self) -> bool {
        self.state == MirrorState::Promoted && self.is_applied
    }

    pub fn is_copying(&self) -> bool {
        self.state.follows_source() && self.is_applied
    }

    /// The entry that gives the partitions of `topic` this writer.
    pub fn set_writer(&self, topic: &Topic, time: Timestamp) -> ShardEntry {
        let (writer, Topic { id, epoch_base, .. }) = (self.state.writer(), topic);
        let adopts = writer == Writer::Mirror && !self.is_applied;
        let change = SetWriter { topic: *id, revision: self.revision, writer, epoch_base: *epoch_base, adopts, time };
        ShardEntry::Mirror(MirrorEntry::SetWriter(change))
    }
}

impl RootState {
    pub fn mirrors(&self) -> impl Iterator<Item = (&String, &Arc<Mirror>)> {
        self.mirrors.iter().flat_map(|mirrors| &mirrors.by_name)
    }

    pub fn mirror(&self, name: &str) -> Option<&Arc<Mirror>> {
        self.mirrors.as_ref()?.by_name.get(name)
    }

    pub fn mirror_topic(&self, id: TopicId) -> Option<&Arc<MirrorTopic>> {
        self.mirrors.as_ref()?.topics.get(&id)
    }

    /// Without deleted topics.
    pub fn mirror_topics(&self) -> impl Iterator<Item = (&Arc<Topic>, &Arc<MirrorTopic>)> {
        let copies = self.mirrors.iter().flat_map(|mirrors| &mirrors.topics);
        copies.filter_map(|(id, copy)| Some((self.active_topic(*id)?, copy)))
    }

    /// The points from which topics are being restored.
    pub fn unfinished_restores(&self) -> impl Iterator<Item = PointId> {
        self.mirror_topics().filter_map(|(_, copy)| copy.unfinished_restore())
    }

    /// Who may write the topic. Nobody may until the shards have applied a promotion.
    pub fn writer(&self, id: TopicId) -> Writer {
        match self.mirror_topic(id) {
            Some(copy) if copy.state == MirrorState::Promoted && !copy.is_applied => Writer::Nobody,
            copy => copy.map_or(Writer::Clients, |copy| copy.state.writer()),
        }
    }

    /// As [`RootState::changed_topics`]: the topics whose [`MirrorTopic`] is new or has another version.
    pub fn changed_mirror_topics(&self, earlier: &RootState) -> Vec<TopicId> {
        let [old, new] = [earlier, self].map(|state| state.mirrors.clone().unwrap_or_default().topics);
        let changed = old.diff(&new).filter_map(|change| match change {
            DiffItem::Add(id, _) => Some(*id),
            DiffItem::Update { old: (id, old), new: (_, new) } => (old.version != new.version).then_some(*id),
            DiffItem::Remove(..) => None,
        });
        changed.collect()
    }

    pub(super) fn change_mirror(&mut self, change: MirrorChange) -> RootResponse {
        // Fields are stored by position.
        self.recovery.get_or_insert_default();
        let result = match change {
            MirrorChange::Set { name, before, after } => self.set_mirror(name, before.as_ref(), after),
            MirrorChange::CreateTopic { topic, copy, epoch_base } => return self.create_copy(topic, copy, epoch_base),
            MirrorChange::Update { topics, epoch_base } => self.update_copies(topics, epoch_base),
            MirrorChange::CaughtUp(times) => {
                for (id, time) in times {
                    if let Some(copy) = self.mirrors_mut().topics.get_mut(&id).filter(|copy| copy.caught_up_at < time) {
                        Arc::make_mut(copy).caught_up_at = time;
                    }
                }
                Ok(())
            }
            MirrorChange::ChangeAcls { mirror, created, deleted } => return self.copy_acls(&mirror, created, deleted),
        };
        result.map_or_else(RootResponse::Rejected, |()| RootResponse::Done)
    }

    fn set_mirror(
        &mut self,
        name: String,
        before: Option<&MirrorSettings>,
        after: Option<MirrorSettings>,
    ) -> Result<(), RootRejection> {
        let current = self.mirror(&name).map(|mirror| &mirror.settings);
        // The second case is a retry.
        if current != before && current != after.as_ref() {
            return Err(RootRejection::ConfigsChanged);
        }
        let by_name = &mut self.mirrors_mut().by_name;
        match after {
            Some(settings) => Arc::make_mut(by_name.entry(name).or_default()).settings = settings,
            None => drop(by_name.remove(&name)),
        }
        Ok(())
    }

    fn create_copy(&mut self, topic: NewTopic, copy: MirrorTopic, epoch_base: LeaderEpoch) -> RootResponse {
        let has_mirror = self.mirror(&copy.mirror).is_some_and(|mirror| !mirror.promoted_topics.contains(&topic.name));
        if !has_mirror && copy.restored_from.is_none() {
            return RootResponse::Rejected(RootRejection::ConfigsChanged);
        }
        // The floor stays above the epochs of all topics. A restore relies on that.
        self.epoch_floor = self.epoch_floor.max(epoch_base);
        let response = self.create_topic(topic);
        if let RootResponse::Topic(id) = response {
            self.mirrors_mut().topics.entry(id).or_insert(Arc::new(copy));
        }
        response
    }

    fn update_copies(
        &mut self,
        copies: Vec<(TopicId, MirrorTopic)>,
        epoch_base: LeaderEpoch,
    ) -> Result<(), RootRejection> {
        for (id, next) in &copies {
            let topic = self.active_topic(*id).ok_or(RootRejection::UnknownTopic)?;
            let (version, revision) = self.mirror_topic(*id).map_or((0, 0), |copy| (copy.version, copy.revision));
            // Partitions that are being created may get the previous writer.
            if next.version != version + 1 || next.revision != revision && !topic.is_live() {
                return Err(RootRejection::ConfigsChanged);
            }
        }
        self.epoch_floor = self.epoch_floor.max(epoch_base);
        for (id, mut next) in copies {
            self.change_topic(id, |topic| topic.epoch_base = topic.epoch_base.max(epoch_base));
            let name = self.topics[&id].name.clone();
            let Mirrors { by_name, topics } = self.mirrors_mut();
            if let Some(Mirror { promoted_topics, .. }) = by_name.get_mut(&next.mirror).map(Arc::make_mut) {
                if next.state == MirrorState::Promoted {
                    promoted_topics.insert(name);
                } else {
                    promoted_topics.remove(&name);
                }
            }
            next.caught_up_at = next.caught_up_at.max(topics.get(&id).map_or(0, |copy| copy.caught_up_at));
            topics.insert(id, Arc::new(next));
        }
        Ok(())
    }

    fn copy_acls(&mut self, name: &str, created: Vec<AclBinding>, mut deleted: Vec<AclBinding>) -> RootResponse {
        let Some(mirror) = self.mirror(name).cloned() else {
            return RootResponse::Rejected(RootRejection::ConfigsChanged);
        };
        deleted.retain(|acl| mirror.acls.contains(acl));
        let existing: BTreeSet<&AclBinding> = self.acls.iter().collect();
        let created: Vec<AclBinding> = created.into_iter().filter(|acl| !existing.contains(acl)).collect();
        let response = self.change_acls(created.clone(), &deleted);
        if response == RootResponse::Done {
            let own = &mut Arc::make_mut(&mut self.mirrors_mut().by_name[name]).acls;
            deleted.iter().for_each(|acl| _ = own.remove(acl));
            own.extend(created);
        }
        response
    }

    /// For a restore to an earlier time. A copy that was promoted, has failed or was purged since then fails. Its later
    /// offsets become a gap, which the source does not have.
    pub(super) fn keep_promotions_of(&mut self, newer: &RootState) {
        for (id, copy) in self.mirrors.clone().unwrap_or_default().topics {
            let (newer, mut next) = (newer.mirror_topic(id), (*copy).clone());
            let continues = newer.is_some_and(|newer| newer.revision == copy.revision && newer.state.follows_source());
            if copy.state.follows_source() && !continues {
                let reason = "it was restored to a time before its promotion, its failure or its deletion";
                next = copy.with_state(MirrorState::Failed(reason.to_owned()));
            }
            if let Some(newer) = newer.filter(|_| next.end_offsets.is_empty() && next.state != MirrorState::ReadOnly) {
                (next.end_offsets, next.promoted_at) = (newer.end_offsets.clone(), newer.promoted_at);
            }
            self.mirrors_mut().topics.insert(id, Arc::new(next));
        }
    }

    /// For a restore point that may not be the last one. Clients may have written after the end of a promotion.
    pub fn fail_promotions(&mut self) {
        for (id, copy) in self.mirrors.clone().unwrap_or_default().topics {
            if matches!(copy.state, MirrorState::Promoting(_)) {
                let reason = "it was restored to a time during its promotion, and later records may be missing";
                self.mirrors_mut().topics.insert(id, Arc::new(copy.with_state(MirrorState::Failed(reason.to_owned()))));
            }
        }
    }

    pub(super) fn remove_mirror_topic(&mut self, id: TopicId) {
        if let Some(mirrors) = &mut self.mirrors {
            mirrors.topics.remove(&id);
        }
    }

    fn mirrors_mut(&mut self) -> &mut Mirrors {
        self.mirrors.get_or_insert_default()
    }
}
