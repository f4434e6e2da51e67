//! Finds groups that commit offsets at the source after a promotion. A consumer with `assign` is no member of its group, so the
//! promotion did not wait for it, and it gets no more records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milepost_cluster::metadata::MirrorState;
use milepost_types::TopicId;

use super::poll::{Copy, Poller};
use super::source::{SourceMetadata, text};
use super::source_groups::{SourceGroups, local_ids};

/// Of one topic.
const GROUPS_MAX: usize = 100;

/// For each promoted topic, the source's groups at the promotion, or when this controller first read them.
/// The last copy of an offset is gone once its group has committed here, and a group that the mirror does not select has none.
#[derive(Default)]
pub(super) struct FirstCommits(BTreeMap<TopicId, Arc<SourceGroups>>);

impl Poller<'_> {
    /// Call just before these topics are promoted.
    pub async fn remember_commits(&mut self, metadata: &SourceMetadata, copies: &[Copy]) {
        let source = Arc::new(self.source.read_groups(metadata, &local_ids(metadata, copies), &|_| true).await);
        if source.errors.iter().all(|(group, _)| group.is_some()) {
            self.first_commits.0.extend(copies.iter().map(|(topic, _)| (topic.id, source.clone())));
        }
    }

    /// The groups of each of these topics that has some. Those that the mirror's user may not describe are left out.
    pub async fn late_commits(
        &mut self,
        metadata: &SourceMetadata,
        promoted: &[Copy],
    ) -> BTreeMap<TopicId, Vec<String>> {
        let ids = local_ids(metadata, promoted);
        let topics = BTreeSet::from_iter(ids.values().copied());
        let view = self.context.local.cluster.view();
        self.first_commits.0.retain(|id, _| view.mirror_topic(*id).is_some_and(|of| of.state == MirrorState::Promoted));
        if topics.is_empty() {
            return BTreeMap::new();
        }
        let source = Arc::new(self.source.read_groups(metadata, &ids, &|_| true).await);
        let local = self.context.groups.local_groups(&topics).await;
        let error = source.errors.first().map(|(_, error)| error.clone()).or(local.as_ref().err().map(text));
        self.findings.notes.extend(error.map(|error| format!("late commits may be missing: {error}")));
        let local = local.unwrap_or_default();
        if source.errors.iter().all(|(group, _)| group.is_some()) {
            topics.iter().for_each(|id| _ = self.first_commits.0.entry(*id).or_insert_with(|| source.clone()));
        }
        let mut late: BTreeMap<TopicId, Vec<String>> = BTreeMap::new();
        for (group, offsets) in &source.offsets {
            for (partition, (offset, _)) in offsets {
                let first = self.first_commits.0.get(&partition.topic).filter(|first| !first.may_lack(group));
                let first = first.map(|first| Some(first.offsets.get(group)?.get(partition)?.0));
                let here = local.get(group).and_then(|group| group.offsets.get(partition));
                let is_late = first.is_some_and(|first| first != Some(*offset))
                    || here.is_some_and(|here| here.is_copied() && here.offset != *offset);
                if is_late {
                    let groups = late.entry(partition.topic).or_default();
                    groups.extend((groups.len() < GROUPS_MAX && groups.last() != Some(group)).then(|| group.clone()));
                }
            }
        }
        late
    }
}
