//! Copies committed offsets in rounds.
//!
//! A round reads the source's committed offsets, then its end offsets. It is committed when the local last stable offsets
//! have reached those. So a group is ahead of neither its input nor the output that it has written.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context, anyhow};
use milepost_base::runtime::now_ms;
use milepost_cluster::metadata::MirrorSettings;
use milepost_types::{Offset, Partition, Timestamp, TopicId};

use super::group_states::group_states;
use super::local_groups::OffsetChange;
use super::ownership::follows_source;
use super::poll::{Copy, Poller};
use super::progress::BEHIND_MS;
use super::source::SourceMetadata;
use super::source_groups::{SourceGroups, group_selection, local_ids};
use super::stored_offsets::GroupOffsets;

/// The committed offsets of the selected groups in copied topics.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Round {
    pub number: u64,
    read_at: Timestamp,
    topics: BTreeMap<String, TopicId>,
    pub groups: SourceGroups,
}

/// The end offsets that a round waits for. `None` for a topic whose offsets were not read.
type AwaitedEnds = BTreeMap<TopicId, Option<Vec<Offset>>>;

#[derive(Default)]
pub(super) struct Rounds {
    /// The groups that had offsets. One that is no longer listed may be between two coordinators.
    known: BTreeSet<String>,
    pub waiting: Option<(Round, AwaitedEnds)>,
    /// The groups that have got offsets in this term, and still have some, with the partitions of those offsets.
    copied: BTreeMap<String, BTreeSet<Partition>>,
    /// The start offsets that share groups have last got in this term.
    shared: GroupOffsets,
    /// The copies, with their revisions, for which an earlier controller may have stored start offsets.
    inherited: BTreeSet<(TopicId, u64)>,
}

impl Rounds {
    pub fn continuing(copies: &[Copy]) -> Rounds {
        let inherited = copies.iter().map(|(topic, copy)| (topic.id, copy.revision)).collect();
        Rounds { inherited, ..Rounds::default() }
    }
}

impl Poller<'_> {
    /// `None` if the mirror copies no groups.
    pub async fn read_round(
        &mut self,
        settings: &MirrorSettings,
        metadata: &SourceMetadata,
        copies: &[Copy],
    ) -> anyhow::Result<Option<Round>> {
        if settings.groups.is_none() {
            return Ok(None);
        }
        let is_selected = group_selection(settings)?;
        let number = self.context.round_count.fetch_add(1, Relaxed);
        let mut round = Round { number, read_at: now_ms(), topics: local_ids(metadata, copies), ..Round::default() };
        if round.topics.is_empty() {
            return Ok(Some(round));
        }
        round.groups = self.source.read_groups(metadata, &round.topics, &is_selected).await;
        self.rounds.known.retain(|id| is_selected(id));
        // After an error of a broker, too many may be missing.
        let is_listed = round.groups.errors.iter().all(|(group, _)| group.is_some());
        let unlisted: Vec<_> =
            self.rounds.known.difference(&round.groups.listed).filter(|_| is_listed).cloned().collect();
        for id in unlisted {
            match self.source.offsets_of(metadata, &id, &round.topics).await {
                Ok(offsets) if offsets.is_empty() => drop(self.rounds.known.remove(&id)),
                Ok(_) => round.groups.add_error(&id, &anyhow!("its coordinator has changed")),
                Err(e) => round.groups.add_error(&id, &e),
            }
        }
        self.rounds.known.extend(round.groups.offsets.keys().cloned());
        Ok(Some(round))
    }

    /// Commits the latest round that is ready. Call after [`Poller::measure_progress`].
    pub async fn copy_group_offsets(&mut self, latest: &Round) -> anyhow::Result<()> {
        let ends =
            self.progress.iter().map(|(id, of)| (*id, of.sample.as_ref().map(|sample| sample.source_ends.clone())));
        let candidates = self.rounds.waiting.take().into_iter().chain([(latest.clone(), ends.collect())]);
        let mut ready = None;
        for (round, ends) in candidates.collect::<Vec<_>>() {
            if self.has_reached(&ends) || now_ms() - round.read_at > BEHIND_MS {
                (ready, self.rounds.waiting) = (Some(round), None);
            } else {
                self.rounds.waiting.get_or_insert((round, ends));
            }
        }
        match ready {
            Some(round) => self.commit_round(round, false).await,
            None => Ok(()),
        }
    }

    /// Removes the offsets that the source has deleted, and reports the state of each selected group. Errors of single groups
    /// are added to the round.
    pub async fn reconcile_groups(
        &mut self,
        settings: &MirrorSettings,
        metadata: &SourceMetadata,
        round: &mut Round,
    ) -> anyhow::Result<()> {
        let mut local = self.context.groups.local_groups(&round.topics.values().copied().collect()).await?;
        let is_selected = group_selection(settings)?;
        local.retain(|id, _| is_selected(id));
        self.rounds.copied.retain(|id, _| local.contains_key(id) || self.rounds.known.contains(id));
        let view = self.context.local.cluster.view();
        for (id, group) in &mut local {
            if group.has_moved || round.groups.may_lack(id) {
                continue;
            }
            let is_removable = |of: &Partition| match view.mirror_topic(of.topic).map(|copy| copy.revision) {
                // Consumers of an idle topic commit nothing, and may only be restarting.
                Some(1) => !group.has_had_members,
                // An adopted topic also has offsets that the source has never had.
                _ => self.rounds.copied.get(id).is_some_and(|copied| copied.contains(of)),
            };
            let at_source = round.groups.offsets.get(id);
            let mut missing: BTreeSet<Partition> = group.offsets.keys().copied().collect();
            missing.retain(|of| is_removable(of) && at_source.is_none_or(|offsets| !offsets.contains_key(of)));
            if !missing.is_empty() {
                match self.remove_offsets(metadata, round, id, missing).await {
                    Ok(removed) => group.offsets.retain(|partition, _| !removed.contains(partition)),
                    Err(e) => round.groups.add_error(id, &e),
                }
            }
        }
        self.context.groups.add_share_groups(&mut local, &round.groups).await?;
        for ((group, topic), found) in group_states(&round.groups, &local) {
            self.findings.of(topic).groups.insert(group.clone(), found.state);
        }
        Ok(())
    }

    /// Returns those whose deletion the source has confirmed.
    async fn remove_offsets(
        &self,
        metadata: &SourceMetadata,
        round: &Round,
        group: &str,
        mut partitions: BTreeSet<Partition>,
    ) -> anyhow::Result<BTreeSet<Partition>> {
        let offsets = self.source.offsets_of(metadata, group, &round.topics).await?;
        // Offsets also vanish with their topic, or with the permission for it.
        let topics: BTreeSet<TopicId> = partitions.iter().map(|partition| partition.topic).collect();
        let mut copies = self.copies(|_| true);
        copies.retain(|(topic, _)| topics.contains(&topic.id));
        let names: Vec<&str> = copies.iter().map(|(topic, _)| topic.name.as_str()).collect();
        let visible: BTreeSet<_> =
            local_ids(&self.source.metadata(Some(&names)).await?, &copies).into_values().collect();
        partitions.retain(|partition| visible.contains(&partition.topic) && !offsets.contains_key(partition));
        self.context.groups.change_offsets(group, partitions.clone(), OffsetChange::Remove).await?;
        Ok(partitions)
    }

    fn has_reached(&self, ends: &BTreeMap<TopicId, Option<Vec<Offset>>>) -> bool {
        ends.iter().all(|(id, ends)| {
            let Some(progress) = self.progress.get(id).filter(|progress| !progress.is_behind()) else { return true };
            progress
                .sample
                .as_ref()
                .zip(ends.as_ref())
                .is_some_and(|(now, ends)| now.has_reached(ends, |of| of.last_stable))
        })
    }

    /// Limits the offsets to the high watermarks. The last round before a promotion fences all earlier ones.
    pub async fn commit_round(&mut self, mut round: Round, is_last: bool) -> anyhow::Result<()> {
        let view = self.context.local.cluster.view();
        for offsets in round.groups.offsets.values_mut() {
            offsets.retain(|partition, (offset, _)| {
                let progress = self.progress.get(&partition.topic);
                let local = progress.and_then(|progress| progress.local_ends.get(partition.index as usize));
                local.inspect(|end| *offset = (**end).min(*offset)).is_some() && follows_source(&view, partition.topic)
            });
        }
        round.groups.offsets.retain(|_, offsets| !offsets.is_empty());
        let SourceGroups { offsets, share_groups, .. } = &mut round.groups;
        let shared = Vec::from_iter(offsets.extract_if(.., |id, _| share_groups.contains(id)));
        let id = (self.findings.term, round.number);
        let stored = self.context.groups.store_offsets(&self.source.name, id, &round.groups.offsets, is_last).await;
        stored.context("group offsets are not copied")?;
        for (group, offsets) in round.groups.offsets {
            self.rounds.copied.entry(group).or_default().extend(offsets.into_keys());
        }
        self.rounds.shared.retain(|id, _| self.rounds.known.contains(id));
        let mut result = Ok(());
        for (id, offsets) in shared {
            let before = self.rounds.shared.entry(id.clone()).or_default();
            // The first offset of a term does not show that the source has moved, so it must not undo a rewind.
            for (partition, offset) in &offsets {
                let revision = view.mirror_topic(partition.topic).map_or(0, |copy| copy.revision);
                if self.rounds.inherited.contains(&(partition.topic, revision)) {
                    before.entry(*partition).or_insert_with(|| offset.clone());
                }
            }
            let stored = self.context.groups.store_share_offsets(&id, [before, &offsets], is_last).await;
            let stored = stored.map(|()| before.extend(offsets));
            result = result.and(stored.with_context(|| format!("the offsets of share group {id:?} are not copied")));
        }
        result?;
        if round.groups.errors.is_empty() {
            self.findings.groups_read_at = round.read_at;
        }
        Ok(())
    }
}
