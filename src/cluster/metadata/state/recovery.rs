//! The progress of the log archive, and the cluster metadata of a restored cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use milepost_security::ScramStore;
use milepost_types::{BrokerId, FormatLevel, LeaderEpoch, NodeId, ShardId, Timestamp, TopicId, arc_map};
use serde::{Deserialize, Serialize};

use super::{RootState, Shard, Topic};
use crate::metadata::cluster::PRODUCER_ID_BASE;
use crate::metadata::{CLAIMS, IMPAIRED};
use crate::metadata::{ConfigResourceId, Configs, Deletion, Incarnation, RootResponse, is_internal};

/// Config of all brokers: the log archive is written, and commits wait for it.
pub const ARCHIVE_CONFIG: &str = "milepost.archive.enable";

/// Config of all brokers: how far back a restore can go at least, whichever broker is the controller.
pub const RESTORE_WINDOW_CONFIG: &str = "milepost.restore.window.ms";

/// Config of a topic: Produce, OffsetCommit and share acknowledgements wait for the log archive.
pub const STRICT_CONFIG: &str = "milepost.archive.strict";

/// From the announcement of a class change until all batches with the old class have their results. Far above the timeouts
/// of the request, of a broker's session and of a commit.
const CLASS_CHANGE_MS: Timestamp = 300_000;

/// The fields of the state that need format level 2.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recovery {
    archive: Option<ArchiveHead>,
    restored: BTreeMap<ShardId, RestoredShard>,
    /// The deleted topics that can be undeleted.
    #[serde(with = "arc_map")]
    pub retained: OrdMap<TopicId, Arc<Deletion>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_have_left_journal: bool,
    /// The times of recent announcements. Empty unless the previous field is set, because fields are encoded by position.
    #[serde(default, with = "arc_map", skip_serializing_if = "OrdMap::is_empty")]
    class_changes: OrdMap<TopicId, Arc<Timestamp>>,
}

/// Names a segment of the log archive. A segment has all that was acknowledged with any lower one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SegmentId {
    /// Of the root shard; 0 for the segment that a restore writes.
    pub term: u64,
    /// No entry of the segment is later. Increases within a term.
    pub time: Timestamp,
    /// One more than that of the previous segment.
    pub number: u64,
}

/// Names a round of the archiver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RoundId {
    pub term: u64,
    pub number: u64,
}

/// The end of the log archive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveHead {
    pub segment: SegmentId,
    /// The oldest restore point.
    pub horizon: SegmentId,
    pub phase: ArchivePhase,
    /// Everything that was committed before this round began is archived, except in the `absent` shards.
    pub round: RoundId,
    pub absent: BTreeSet<ShardId>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchivePhase {
    /// No round has reached all shards yet.
    #[default]
    #[serde(rename = "s")]
    Starting,
    #[serde(rename = "r")]
    Restorable,
    /// The archive was switched off.
    #[serde(rename = "e")]
    Ended,
}

/// A state of a shard in the log archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The last entry that the state contains.
    pub index: u64,
    /// Later entries are in no segment below this id.
    pub started: SegmentId,
    pub unique: u64,
    pub parts: u32,
    pub bytes: u64,
}

/// How the Raft group of a shard began after a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredShard {
    pub checkpoint: Checkpoint,
    /// The voters before the restore, beginning with the preferred leader.
    pub former_brokers: Vec<BrokerId>,
    /// The nodes that begin with the checkpoint. Empty until the shard is placed.
    pub voters: Vec<NodeId>,
}

/// The parts of the state that are encrypted in the bucket if there is a key.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secrets {
    users: ScramStore,
    configs: Vec<(ConfigResourceId, Configs)>,
}

impl Secrets {
    pub(crate) fn take_users(&mut self) -> Secrets {
        Secrets { users: std::mem::take(&mut self.users), configs: Vec::new() }
    }
}

impl Topic {
    /// See [`STRICT_CONFIG`].
    pub fn is_strict(&self) -> bool {
        self.configs.get(STRICT_CONFIG).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}

impl RootState {
    pub fn is_archive_enabled(&self) -> bool {
        let value = self.configs(&ConfigResourceId::AllBrokers).and_then(|configs| configs.get(ARCHIVE_CONFIG));
        self.format_level() >= FormatLevel::SECOND
            && value.is_none_or(|value| !value.trim().eq_ignore_ascii_case("false"))
    }

    pub fn restore_window(&self) -> Duration {
        let value = self.configs(&ConfigResourceId::AllBrokers).and_then(|configs| configs.get(RESTORE_WINDOW_CONFIG));
        Duration::from_millis(value.and_then(|ms| ms.trim().parse().ok()).unwrap_or(0))
    }

    /// Whether the topic is deleted and cannot be undeleted, so that nobody needs its records.
    pub fn is_purged(&self, id: TopicId) -> bool {
        self.topic(id).is_some_and(|topic| topic.deleting) && !self.is_retained(id)
    }

    /// The shards with a partition of a selected topic. Reads all topics.
    pub fn shards_of(&self, is_selected: impl Fn(&Topic) -> bool) -> BTreeSet<ShardId> {
        self.topics().filter(|topic| is_selected(topic)).flat_map(|topic| topic.placement.iter().copied()).collect()
    }

    /// For a state that lacks the configs of brokers, which may have kept records longer than the default does.
    pub fn suspend_default_retention(&mut self) {
        let configs = Arc::make_mut(self.configs.entry(ConfigResourceId::AllBrokers).or_default());
        configs.insert("log.retention.ms".into(), "-1".into());
        self.rebuild_indexes();
    }

    /// Whether a topic may have journal segments although its class is another one now.
    pub fn may_have_left_journal(&self) -> bool {
        self.recovery.as_ref().is_some_and(|recovery| recovery.may_have_left_journal)
    }

    /// Takes the configs before and after a change. Below format level 2 they cannot have these classes.
    pub(super) fn note_journal_class(&mut self, changed: [&Configs; 2]) {
        let mut classes = changed.into_iter().filter_map(|configs| configs.get("milepost.storage.class"));
        if classes.any(|class| matches!(class.trim(), "journal" | "auto")) {
            self.recovery.get_or_insert_default().may_have_left_journal = true;
        }
    }

    pub(super) fn announce_class_change(&mut self, topic: TopicId, time: Timestamp) -> RootResponse {
        let Recovery { class_changes, may_have_left_journal, .. } = self.recovery.get_or_insert_default();
        *may_have_left_journal = true;
        for (ended, _) in class_changes.clone().iter().filter(|(_, at)| time.saturating_sub(***at) >= CLASS_CHANGE_MS) {
            class_changes.remove(ended);
        }
        class_changes.insert(topic, Arc::new(time));
        RootResponse::Done
    }

    /// Whether brokers may use the journal for the topic at this time or later, whatever class it has in this state.
    pub fn is_changing_class(&self, topic: &Topic, time: Timestamp) -> bool {
        let announced_at = |id| self.recovery.as_ref()?.class_changes.get(&id);
        let is_recent = |id| announced_at(id).is_some_and(|at| time.saturating_sub(**at) < CLASS_CHANGE_MS);
        !is_internal(&topic.name) && (is_recent(topic.id) || is_recent(TopicId::ZERO) && !topic.is_strict())
    }

    /// No entry may depend on this. The archive lacks `AdvanceArchive`, so a restore would get another result.
    pub fn archive_head(&self) -> Option<&ArchiveHead> {
        self.recovery.as_ref()?.archive.as_ref()
    }

    /// The shards that the archive has: those with partitions.
    pub fn archived_shards(&self) -> Vec<ShardId> {
        self.shards().filter(|shard| shard.partition_count > 0).map(|shard| shard.id).collect()
    }

    pub fn restored_shard(&self, id: ShardId) -> Option<&RestoredShard> {
        self.recovery.as_ref()?.restored.get(&id)
    }

    /// The restored shards that have no voters yet.
    pub(crate) fn unplaced_shards(&self) -> impl Iterator<Item = (&Shard, &RestoredShard)> {
        let unplaced = self.shards().filter(|shard| shard.voters.is_empty());
        unplaced.filter_map(|shard| Some((&**shard, self.restored_shard(shard.id)?)))
    }

    pub(super) fn advance_archive(&mut self, head: ArchiveHead) -> RootResponse {
        self.recovery.get_or_insert_default().archive = Some(head);
        RootResponse::Done
    }

    pub(super) fn place_restored_shards(&mut self, placement: Vec<(ShardId, Vec<NodeId>)>) -> RootResponse {
        let can_resize = self.can_resize_shards();
        for (id, voters) in placement {
            if voters.iter().all(|node| self.broker_by_node(*node).is_some())
                && let Some(leader) = voters.first()
                && let Some(restored) = self.recovery.get_or_insert_default().restored.get_mut(&id)
                && let Some(shard) = self.shards.get_mut(&id).filter(|shard| shard.voters.is_empty())
            {
                let shard = Arc::make_mut(shard);
                shard.preferred_leader = *leader;
                shard.voters = voters.clone();
                if can_resize {
                    shard.update_replication_factor();
                }
                restored.voters = voters;
            }
        }
        RootResponse::Done
    }

    /// Removes the users, and the broker configs with these names. Drops the claims, which no other incarnation needs.
    pub(crate) fn take_secrets(&mut self, is_secret: impl Fn(&str) -> bool) -> Secrets {
        self.configs.remove(&CLAIMS);
        self.configs.remove(&IMPAIRED);
        let mut secrets = Secrets { users: std::mem::take(&mut self.scram_credentials), configs: Vec::new() };
        for (resource, configs) in self.configs.clone() {
            let is_broker = matches!(resource, ConfigResourceId::Broker(_) | ConfigResourceId::AllBrokers);
            if is_broker && configs.keys().any(|name| is_secret(name)) {
                let (secret, plain) = Configs::clone(&configs).into_iter().partition(|(name, _)| is_secret(name));
                self.configs.insert(resource.clone(), Arc::new(plain));
                secrets.configs.push((resource, secret));
            }
        }
        secrets
    }

    pub(crate) fn add_secrets(&mut self, secrets: Secrets) {
        self.scram_credentials = secrets.users;
        for (resource, configs) in secrets.configs {
            Arc::make_mut(self.configs.entry(resource).or_default()).extend(configs);
        }
        self.rebuild_indexes();
    }

    /// For a restore to an earlier time: revoked access stays revoked, and leader epochs do not go back.
    pub fn keep_from_newer(&mut self, newer: &RootState) {
        self.keep_promotions_of(newer);
        self.acls = newer.acls.clone();
        self.scram_credentials = newer.scram_credentials.clone();
        self.epoch_floor = self.epoch_floor.max(newer.advertised_epoch_floor());
        self.features_epoch = self.features_epoch.max(newer.features_epoch + 1);
    }

    /// Moves all counters above those of earlier incarnations. Raft terms restart, so leader epochs get a new base above
    /// `terms` terms, which is returned.
    pub fn begin_incarnation(&mut self, incarnation: Incarnation, terms: u64) -> LeaderEpoch {
        self.node_next = incarnation.first_node();
        self.epoch_next = incarnation.first_epoch();
        self.producer_id_next = incarnation.first_producer_number();
        let base = self.advertised_epoch_floor().in_term(terms);
        self.epoch_floor = base;
        for id in self.topics.keys().copied().collect::<Vec<_>>() {
            self.change_topic(id, |topic| topic.epoch_base = base);
        }
        base
    }

    pub fn issue_producer_id(&mut self) -> i64 {
        self.producer_id_next += 1;
        PRODUCER_ID_BASE + self.producer_id_next - 1
    }

    /// Removes all brokers, and leaves the shards with these checkpoints to be placed.
    pub fn complete_restore(&mut self, segment: SegmentId, checkpoints: &BTreeMap<ShardId, Checkpoint>) {
        self.shards.retain(|id, _| checkpoints.contains_key(id));
        let restored = self.shards.values().map(|shard| {
            let former_brokers = self.former_brokers(shard);
            (shard.id, RestoredShard { checkpoint: checkpoints[&shard.id], former_brokers, voters: Vec::new() })
        });
        self.recovery.get_or_insert_default().restored = restored.collect();
        self.recovery.get_or_insert_default().class_changes.clear();
        for shard in self.shards.values_mut().map(Arc::make_mut) {
            shard.voters.clear();
            // Without initial voters, no node initializes an empty group.
            shard.initial_voters.clear();
            shard.moving_from.clear();
            shard.possible_voters.clear();
            shard.serving.clear();
            shard.load.clear();
        }
        self.restart_retention(segment.time);
        self.brokers.clear();
        self.directories.clear();
        self.rebuild_indexes();
        let phase = ArchivePhase::Restorable;
        self.advance_archive(ArchiveHead { segment, horizon: segment, phase, ..ArchiveHead::default() });
    }

    fn former_brokers(&self, shard: &Shard) -> Vec<BrokerId> {
        if let Some(unplaced) = self.restored_shard(shard.id).filter(|_| shard.voters.is_empty()) {
            return unplaced.former_brokers.clone();
        }
        let mut voters = shard.voters.clone();
        voters.sort_by_key(|node| *node != shard.preferred_leader);
        voters.iter().filter_map(|node| Some(self.broker_by_node(*node)?.id)).collect()
    }
}
