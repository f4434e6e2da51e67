//! The requests of `milepost mirror` and their responses, as JSON. Names stay, and a new field needs a default.

use std::collections::BTreeMap;

use milepost_types::{Offset, Timestamp};
use serde::{Deserialize, Serialize};

/// `topics` and `groups` are [patterns](super::NamePattern). The requests for topics return the names that they have selected.
/// They return before the topics have their new state.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorRequest {
    /// Returns a [`MirrorsReport`].
    Describe {
        mirror: Option<String>,
        /// Asks the source whether the groups that were equal in the last poll still are.
        #[serde(default)]
        confirms_groups: bool,
    },
    /// Returns a [`Comparison`].
    Compare {
        mirror: String,
        topics: String,
    },
    /// Returns [`CopiedOffsets`].
    CopiedOffsets {
        topics: Vec<String>,
    },
    /// Fails unless all running brokers know `!` in patterns.
    CheckExclusions,
    /// The source has got the offsets of this group in a topic that is not promoted, and owns them again.
    ReturnGroup {
        group: String,
        topic: String,
    },
    /// Of a mirror to its source. Returns an [`Origin`] by name, for those that are copies.
    Origins {
        topics: Vec<String>,
    },
    /// Returns a [`Preview`].
    Create {
        mirror: String,
        options: MirrorOptions,
        dry_run: bool,
    },
    Alter {
        mirror: String,
        options: MirrorOptions,
    },
    /// Its topics stay as they are.
    Delete {
        mirror: String,
    },
    /// `force` also undoes a demotion.
    Promote {
        mirror: Option<String>,
        topics: String,
        force: bool,
        quiet_ms: u64,
        ignored_groups: Vec<String>,
    },
    CancelPromotion {
        mirror: Option<String>,
        topics: String,
    },
    Demote {
        mirror: Option<String>,
        topics: String,
    },
    Undo(super::undo::UndoRequest),
    /// Deletes read-only topics, so that the mirror copies them again.
    Recopy {
        mirror: String,
        topics: String,
        /// Also if something would not return.
        #[serde(default)]
        force: bool,
    },
}

/// By group and topic, the partitions whose offsets a mirror has written, and no client here has replaced.
pub type CopiedOffsets = BTreeMap<String, BTreeMap<String, Vec<i32>>>;

/// `None` leaves a setting as it is.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorOptions {
    pub topics: Option<String>,
    /// Empty for no groups.
    pub groups: Option<String>,
    pub acls: Option<bool>,
    /// 0 for no limit.
    pub bytes_per_second: Option<u64>,
    pub is_paused: Option<bool>,
}

/// Of configs, group offsets and ACLs, with the source as it was during the request.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    pub differences: Vec<String>,
    /// What could not be compared, and why.
    pub unknown: Vec<String>,
    /// By topic and group, also for groups that the mirror does not copy.
    pub groups: BTreeMap<String, BTreeMap<String, GroupState>>,
}

/// What a new mirror will copy.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Preview {
    pub source_cluster_id: String,
    pub brokers: usize,
    pub brokers_reaching_source: usize,
    pub topics: Vec<String>,
    pub partitions: usize,
    /// Offsets between the log starts and the ends.
    pub records: i64,
    pub groups: usize,
    pub acls: usize,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// Of the topic that was copied.
    pub source_topic_id: String,
    /// Empty unless the copy is promoted.
    pub end_offsets: Vec<Offset>,
    pub promoted_at: Timestamp,
    pub is_copying: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorsReport {
    pub mirrors: Vec<MirrorReport>,
    /// Brokers that did not respond.
    pub problems: Vec<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorReport {
    /// Empty for the demoted topics that no mirror has written.
    pub name: String,
    /// `None` if there are only topics with this name of a mirror.
    pub options: Option<MirrorOptions>,
    pub source_cluster_id: Option<String>,
    /// Since the controller has read the source's topics, or since it began to try.
    pub poll_age_seconds: Option<u64>,
    /// The same for the group offsets that were copied last. `None` without groups.
    pub group_offsets_age_seconds: Option<u64>,
    /// Those that concern no single copied topic: the source is unreachable, a name is in use.
    pub problems: Vec<String>,
    /// What the mirror leaves out on purpose.
    pub notes: Vec<String>,
    pub topics: Vec<TopicReport>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicReport {
    pub name: String,
    pub state: TopicState,
    /// The first is the reason, if the topic has failed.
    pub problems: Vec<String>,
    /// `None` until the controller has compared the topic with its source, and after the promotion.
    pub progress: Option<TopicProgress>,
    /// Since the latest time whose records are all copied.
    pub lag_seconds: Option<u64>,
    pub groups: BTreeMap<String, GroupState>,
    /// The source deleted them before they were copied. Brokers forget this number when they restart.
    pub skipped_records: u64,
    /// The conditions that a promotion waits for.
    pub waiting_for: Vec<String>,
    /// By partition, where the copy ends. Empty before the promotion.
    pub end_offsets: Vec<Offset>,
    pub promoted_at: Option<Timestamp>,
    pub late_writes: Vec<LateWrite>,
    /// Groups that have committed offsets at the source since the promotion.
    pub late_commits: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicState {
    /// Has a backlog.
    #[default]
    Copying,
    Mirroring,
    Paused,
    Failed,
    Promoting,
    /// The shards have not applied a promotion, a demotion or an adoption yet.
    Switching,
    Promoted,
    ReadOnly,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicProgress {
    /// Offsets between the source's log starts and its ends.
    pub records: i64,
    pub lag_records: i64,
    /// `None` without a backlog, or while it does not shrink.
    pub seconds_left: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupState {
    /// Its consumers can start here: it has the offsets of the source, and no members there.
    Equal,
    /// Also if that is not known.
    Behind,
    /// A client has committed an offset in this cluster, which the mirror does not replace.
    Local,
}

impl GroupState {
    /// For a state that the source has not confirmed.
    pub(super) fn expire(&mut self) {
        if *self == GroupState::Equal {
            *self = GroupState::Behind;
        }
    }
}

/// Offsets at the source after the end of a promoted copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateWrite {
    pub partition: i32,
    pub first_offset: Offset,
    pub end_offset: Offset,
}
