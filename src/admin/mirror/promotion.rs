//! Decides on planned promotions. `writers.rs` carries them out.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use milepost_base::kafka_client::requests::PartitionAtLeader;
use milepost_cluster::metadata::{MirrorSettings, MirrorState, Promotion, Topic};
use milepost_records::fetch::PartitionLocation;
use milepost_records::fetch::timestamp_search::LATEST;
use milepost_types::Partition;
use tracing::info;

use super::divergence::CopyEnd;
use super::groups::Round;
use super::poll::{Copy, Poller};
use super::progress::{Sample, stale_after_ms};
use super::source::{SourceMetadata, text};
use super::source_groups::{SourceGroups, group_selection, local_ids};

impl Poller<'_> {
    /// Call after [`Poller::measure_progress`].
    pub async fn promote(&mut self, settings: &MirrorSettings, round: Option<&Round>) {
        let mut promotions: BTreeMap<Promotion, Vec<Copy>> = BTreeMap::new();
        for (topic, copy) in self.copies(|_| true) {
            if let MirrorState::Promoting(promotion) = &copy.state {
                promotions.entry(promotion.clone()).or_default().push((topic, copy.clone()));
            }
        }
        for (promotion, copies) in promotions {
            let mut is_ready = true;
            for (topic, _) in &copies {
                let mut obstacles = Vec::from_iter(self.check_topic(topic, &promotion).err().as_ref().map(text));
                obstacles.extend(round.into_iter().flat_map(|round| group_obstacles(&round.groups, topic, &promotion)));
                obstacles.extend(settings.is_paused.then(|| "the mirror is paused".to_owned()));
                is_ready &= obstacles.is_empty();
                self.findings.of(topic.id).waiting_for = obstacles;
            }
            if is_ready && let Err(e) = self.decide(settings, &promotion, &copies).await {
                copies.iter().for_each(|(topic, _)| self.findings.of(topic.id).waiting_for = vec![text(&e)]);
            }
        }
    }

    fn check_topic(&self, topic: &Topic, promotion: &Promotion) -> anyhow::Result<&Sample> {
        let name = &topic.name;
        let progress = self.progress.get(&topic.id).and_then(|of| Some((of.sample.as_ref()?, of.unchanged.1)));
        let Some((sample, unchanged_since)) = progress else { bail!("the offsets of {name} are unknown") };
        let has_all = topic.is_live() && [topic.placement.len(), sample.local.len()] == [sample.source_ends.len(); 2];
        ensure!(has_all, "{name} has not the partitions of its source yet");
        for (index, (local, end)) in sample.local.iter().zip(&sample.source_ends).enumerate() {
            ensure!(local.end >= *end, "records of {name}-{index} are not copied yet");
            ensure!(local.end == *end, "the source's log ends before the copy of {name}-{index}");
            ensure!(local.last_stable == *end, "a transaction is open in {name}-{index}");
        }
        let quiet = Duration::from_millis(promotion.quiet_ms);
        ensure!(unchanged_since.elapsed() >= quiet, "{name} must get no records at the source for {quiet:?}");
        Ok(sample)
    }

    /// Copies configs and group offsets a last time, checks that the source has not changed meanwhile, and stores the decision.
    async fn decide(
        &mut self,
        settings: &MirrorSettings,
        promotion: &Promotion,
        copies: &[Copy],
    ) -> anyhow::Result<()> {
        let metadata = self.source.metadata(None).await?;
        let errors = self.copy_configs(copies, &metadata).await?;
        ensure!(errors.is_empty(), errors.join("; "));
        self.check_other_groups(settings, &metadata, promotion, copies).await?;
        let last_round = self.read_last_round(settings, &metadata, promotion, copies).await?;
        if let Some(mut round) = last_round {
            // It is older, and the shards would reject it.
            self.rounds.waiting = None;
            self.reconcile_groups(settings, &metadata, &mut round).await?;
            check_groups(&round.groups, copies, promotion)?;
            self.commit_round(round.clone(), true).await?;
            let again = self.read_last_round(settings, &metadata, promotion, copies).await?;
            let [first, again] = [round, again.unwrap_or_default()].map(|mut round| {
                round.groups.offsets.retain(|group, _| !promotion.ignored_groups.contains(group));
                round.groups.offsets
            });
            ensure!(first == again, "groups still commit offsets at the source");
        }
        self.remember_commits(&metadata, copies).await;
        let metadata = self.source.metadata(None).await?;
        let names: Vec<&str> = copies.iter().map(|(topic, _)| topic.name.as_str()).collect();
        let ends = self.source.topic_offsets(&metadata, &names, LATEST).await;
        for (topic, _) in copies {
            let ends = ends[&topic.name].as_ref().map_err(|e| anyhow!("{}: {e}", topic.name))?;
            ensure!(
                *ends == self.check_topic(topic, promotion)?.source_ends,
                "{} still gets records at the source",
                topic.name
            );
        }
        self.check_divergence(&metadata, promotion, copies).await?;
        // Fails if the promotion was cancelled, or a topic has failed.
        self.context
            .local
            .update(copies.iter().map(|(topic, copy)| (topic.id, copy.with_state(MirrorState::Promoted))).collect())
            .await?;
        info!(mirror = self.source.name, topics = names.len(), "topics promoted");
        Ok(())
    }

    /// Consumers that stay at the source get no more records, whether or not their offsets are copied.
    async fn check_other_groups(
        &self,
        settings: &MirrorSettings,
        metadata: &SourceMetadata,
        promotion: &Promotion,
        copies: &[Copy],
    ) -> anyhow::Result<()> {
        let is_selected = group_selection(settings)?;
        let mut others = self.source.read_groups(metadata, &local_ids(metadata, copies), &|id| !is_selected(id)).await;
        // The mirror needs no permission for them. The command names those that it cannot read.
        others.errors.retain(|(group, _)| group.is_none());
        check_groups(&others, copies, promotion).context("not selected by --groups")
    }

    /// With the offsets of these topics only.
    async fn read_last_round(
        &mut self,
        settings: &MirrorSettings,
        metadata: &SourceMetadata,
        promotion: &Promotion,
        copies: &[Copy],
    ) -> anyhow::Result<Option<Round>> {
        let Some(round) = self.read_round(settings, metadata, copies).await? else { return Ok(None) };
        check_groups(&round.groups, copies, promotion)?;
        Ok(Some(round))
    }

    /// The source may have replaced its tail by as many other records.
    async fn check_divergence(
        &self,
        metadata: &SourceMetadata,
        promotion: &Promotion,
        copies: &[Copy],
    ) -> anyhow::Result<()> {
        let mut by_leader: BTreeMap<i32, (Vec<CopyEnd>, Vec<&Copy>)> = BTreeMap::new();
        for of_topic @ (topic, copy) in copies {
            let source = metadata.topic(&topic.name).map_err(|e| anyhow!("{}: {e}", topic.name))?;
            ensure!(source.id == copy.source_id, "the source has another topic {}", topic.name);
            let local = &self.check_topic(topic, promotion)?.local;
            let is_compacted =
                stale_after_ms(topic, self.context.local.resolver(&self.context.local.cluster.view())).is_some();
            for ((index, local), &(leader, leader_epoch)) in (0..).zip(local).zip(&source.partitions) {
                let Some(epoch) = local.last_epoch else { continue };
                let partition = PartitionAtLeader { topic: &topic.name, index, leader_epoch };
                let (ends, copies) = by_leader.entry(leader).or_default();
                let (id, shard) = (Partition { topic: topic.id, index }, topic.placement[index as usize]);
                let (offset, local) = (local.end, PartitionLocation { partition: id, shard });
                ends.push(CopyEnd {
                    partition,
                    source_id: source.id,
                    local,
                    is_compacted,
                    is_empty: false,
                    follows_restore: false,
                    offset,
                    epoch,
                });
                copies.push(of_topic);
            }
        }
        for (leader, (ends, copies)) in by_leader {
            let results = self.context.logs.find_divergence(self.source, metadata.leader(leader)?, &ends).await?;
            for ((end, (topic, copy)), result) in ends.iter().zip(copies).zip(results) {
                if let Some(reason) = result? {
                    let reason = format!("partition {}: {reason}", end.partition.index);
                    self.context.local.fail_topic(topic.id, copy.revision, &reason).await?;
                    bail!("{} has failed", topic.name);
                }
            }
        }
        Ok(())
    }
}

fn check_groups(groups: &SourceGroups, copies: &[Copy], promotion: &Promotion) -> anyhow::Result<()> {
    let mut obstacles = copies.iter().flat_map(|(topic, _)| group_obstacles(groups, topic, promotion));
    obstacles.next().map_or(Ok(()), |obstacle| Err(anyhow!(obstacle)))
}

fn group_obstacles(groups: &SourceGroups, topic: &Topic, promotion: &Promotion) -> Vec<String> {
    let with_members = groups.active.iter().filter(|group| {
        !promotion.ignored_groups.contains(group)
            && groups.offsets[*group].keys().any(|partition| partition.topic == topic.id)
    });
    let with_members = with_members.map(|group| format!("group {group:?} has members at the source"));
    let errors = groups
        .errors
        .iter()
        .filter(|(group, _)| group.as_ref().is_none_or(|id| !promotion.ignored_groups.contains(id)));
    with_members.chain(errors.take(1).map(|(_, error)| error.clone())).collect()
}
