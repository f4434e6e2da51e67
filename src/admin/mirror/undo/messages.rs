//! The requests of `milepost topics restore` and `groups restore`, as JSON. Names stay, and a new field needs a default.

use milepost_types::{Offset, Timestamp};
use serde::{Deserialize, Serialize};

/// `Topic` and `Group` return `null` while the restore point is being loaded, and must then be repeated.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UndoRequest {
    /// Returns the time of a restore point that has all changes so far, or `null` without an archive.
    Point,
    /// Returns a [`PastTopic`].
    Topic { topic: String, time: Timestamp, new_name: String, execute: bool },
    /// Returns a [`Progress`].
    Progress { topic: String },
    /// Returns a [`PastGroup`]. The command commits its offsets.
    Group { group: String, time: Timestamp },
}

impl UndoRequest {
    pub fn is_for_operators(&self) -> bool {
        !matches!(self, UndoRequest::Point)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PastTopic {
    /// Of the restore point.
    pub time_ms: Timestamp,
    /// In the order of their indexes.
    pub partitions: Vec<PastPartition>,
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct PastPartition {
    pub log_start_offset: Offset,
    pub high_watermark: Offset,
    pub bytes: u64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    /// `ends` is empty while they are unknown.
    Copying {
        ends: Vec<Offset>,
        problems: Vec<String>,
    },
    Complete,
    Failed(String),
    /// This broker does not know the topic, or not yet.
    Unknown,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PastGroup {
    /// Of the restore point.
    pub time_ms: Timestamp,
    pub is_share_group: bool,
    pub offsets: Vec<PastOffset>,
    /// The topics that were deleted since. Another topic may have their name.
    pub deleted_topics: Vec<String>,
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PastOffset {
    pub topic: String,
    pub partition: i32,
    pub offset: Offset,
    pub metadata: String,
}
