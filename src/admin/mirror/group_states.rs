//! Compares the committed offsets of both clusters.

use std::collections::{BTreeMap, BTreeSet};

use milepost_types::{Offset, TopicId};

use super::GroupState;
use super::local_groups::LocalGroups;
use super::source_groups::SourceGroups;

/// A group in one topic.
pub(super) struct GroupInTopic {
    pub state: GroupState,
    /// The first partition in which a consumer that comes from the source would not continue at its offset.
    pub difference: Option<OffsetPair>,
}

#[derive(Clone, Copy)]
pub(super) struct OffsetPair {
    pub index: i32,
    pub local: Option<Offset>,
    pub source: Option<Offset>,
}

impl OffsetPair {
    pub fn describe(self, group: &str, topic: &str) -> String {
        let [local, source] =
            [self.local, self.source].map(|of| of.map_or("no offset".into(), |of| format!("offset {of}")));
        format!("group {group:?} has {local} in {topic}-{} here, and {source} at the source", self.index)
    }
}

pub(super) fn group_states<'a>(
    source: &'a SourceGroups,
    local: &'a LocalGroups,
) -> BTreeMap<(&'a String, TopicId), GroupInTopic> {
    let mut states = BTreeMap::new();
    for id in source.offsets.keys().chain(local.keys()).collect::<BTreeSet<_>>() {
        let (theirs, ours) = (source.offsets.get(id), local.get(id));
        let is_unknown = theirs.is_none() && source.may_lack(id);
        let partitions =
            theirs.into_iter().flat_map(BTreeMap::keys).chain(ours.into_iter().flat_map(|of| of.offsets.keys()));
        for partition in partitions.collect::<BTreeSet<_>>() {
            let there = theirs.and_then(|offsets| offsets.get(partition));
            let here = ours.and_then(|group| group.offsets.get(partition));
            let state = match (here, there) {
                (Some(here), _) if !here.is_copied() => GroupState::Local,
                (Some(_), None) if ours.is_some_and(|group| group.has_moved) => GroupState::Local,
                _ if source.active.contains(id) => GroupState::Behind,
                (Some(here), Some((offset, metadata))) if here.offset == *offset && here.metadata == *metadata => {
                    GroupState::Equal
                }
                _ => GroupState::Behind,
            };
            let pair =
                OffsetPair { index: partition.index, local: here.map(|of| of.offset), source: there.map(|of| of.0) };
            // A group that has moved is ahead of the source, unless it has returned.
            let differs = if state == GroupState::Local { pair.local < pair.source } else { pair.local != pair.source };
            let found = states.entry((id, partition.topic)).or_insert(GroupInTopic { state, difference: None });
            if state != GroupState::Equal && found.state != GroupState::Local {
                found.state = state;
            }
            found.difference = found.difference.or((differs && !is_unknown).then_some(pair));
        }
    }
    states
}
