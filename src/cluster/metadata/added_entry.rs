//! The root entries from format level 4 on. [`RootEntry`] is released, and cannot gain variants.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::metadata::entry::RootEntryDecodeError;
use crate::metadata::{RootEntry, RootResponse, RootState};
use crate::types::{FormatLevel, NodeId, TopicId};

/// Follows the version byte of [`RootEntry`]. The rest has the same encoding.
const VERSION: u8 = 7;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AddedRootEntry {
    /// Sets the number of replicas that clients see. The controller adds voters to the shards that have fewer.
    #[serde(rename = "factor")]
    SetReplicationFactor { topic: TopicId, factor: u16 },
    /// Sets the replicas that clients see of these partitions. No shard moves.
    #[serde(rename = "replicas")]
    AssignReplicas { topic: TopicId, replicas: Vec<(i32, Vec<NodeId>)> },
}

/// An entry of the root shard's log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "most entries are released ones")]
pub(crate) enum AnyRootEntry {
    Released(RootEntry),
    Added(AddedRootEntry),
}

impl From<RootEntry> for AnyRootEntry {
    fn from(entry: RootEntry) -> AnyRootEntry {
        AnyRootEntry::Released(entry)
    }
}

impl From<AddedRootEntry> for AnyRootEntry {
    fn from(entry: AddedRootEntry) -> AnyRootEntry {
        AnyRootEntry::Added(entry)
    }
}

impl AnyRootEntry {
    pub fn released(&self) -> Option<&RootEntry> {
        if let AnyRootEntry::Released(entry) = self { Some(entry) } else { None }
    }

    pub fn min_level(&self) -> FormatLevel {
        match self {
            AnyRootEntry::Released(entry) => entry.min_level(),
            AnyRootEntry::Added(AddedRootEntry::SetReplicationFactor { .. }) => FormatLevel::FOURTH,
            AnyRootEntry::Added(_) => FormatLevel::FIFTH,
        }
    }

    pub fn encode(&self) -> Bytes {
        match self {
            AnyRootEntry::Released(entry) => entry.encode(),
            AnyRootEntry::Added(entry) => {
                let mut out = vec![VERSION];
                rmp_serde::encode::write(&mut out, entry).expect("writing to memory does not fail");
                out.into()
            }
        }
    }

    pub fn decode(bytes: &[u8]) -> Result<AnyRootEntry, RootEntryDecodeError> {
        match bytes {
            [VERSION, body @ ..] => Ok(AnyRootEntry::Added(rmp_serde::from_slice(body)?)),
            _ => RootEntry::decode(bytes).map(AnyRootEntry::Released),
        }
    }

    pub fn apply(self, state: &mut RootState) -> RootResponse {
        match self {
            AnyRootEntry::Released(entry) => state.apply(entry),
            AnyRootEntry::Added(AddedRootEntry::SetReplicationFactor { topic, factor }) => {
                state.set_replication_factor(topic, factor)
            }
            AnyRootEntry::Added(AddedRootEntry::AssignReplicas { topic, replicas }) => {
                state.assign_replicas(topic, replicas)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use milepost_test_support::golden;

    use super::*;
    use crate::metadata::sample::topic_id;

    #[test]
    fn the_entries_keep_their_bytes_and_truncated_ones_are_refused() {
        let topic = topic_id(1);
        let replicas = vec![(2, vec![NodeId(3), NodeId(1)]), (4, Vec::new())];
        for (name, entry, level) in [
            (
                "set_replication_factor",
                AddedRootEntry::SetReplicationFactor { topic, factor: 300 },
                FormatLevel::FOURTH,
            ),
            ("assign_replicas", AddedRootEntry::AssignReplicas { topic, replicas }, FormatLevel::FIFTH),
        ] {
            let entry = AnyRootEntry::from(entry);
            let bytes = entry.encode();
            golden::check(&format!("metadata/{name}"), &bytes);
            assert_eq!(AnyRootEntry::decode(&bytes).unwrap(), entry);
            assert_eq!(entry.min_level(), level);
            assert!((0..bytes.len()).all(|len| AnyRootEntry::decode(&bytes[..len]).is_err()));
        }
    }
}
