//! Copies committed offsets in rounds.
//!
//! A round reads the source's committed offsets, then its end offsets. It is committed when the local last stable offsets
//! have reached those. So a group is ahead of neither its input nor the output that it has written.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context, ensure};
use futures::future::join_all;
use futures::{StreamExt, stream};
use kafka_protocol::messages::{FindCoordinatorRequest, ListGroupsRequest, OffsetFetchRequest};

use super::poll::{Copy, Poller};
use super::progress::BEHIND_MS;
use super::source::{Source, SourceMetadata, check, text};
use super::stored_offsets::GroupOffsets;
use super::{GroupState, NamePattern};
use crate::config::HostPort;
use crate::metadata::{CONSUMER_OFFSETS, MirrorSettings};
use crate::protocol::StrBytes;
use crate::runtime::now_ms;
use crate::types::{Offset, Partition, Timestamp, TopicId};

/// To the source.
const CONCURRENT_REQUESTS: usize = 8;

pub(super) struct SourceGroup {
    pub id: String,
    coordinator: HostPort,
    has_members: bool,
    is_share_group: bool,
}

/// The committed offsets of the source in copied topics.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Round {
    pub number: u64,
    read_at: Timestamp,
    pub groups: GroupOffsets,
    pub with_members: BTreeSet<String>,
    /// Why a group, or any group, may be missing.
    pub errors: Vec<(Option<String>, String)>,
    /// Groups that are never copied.
    pub notices: Vec<String>,
}

/// The end offsets that a round waits for. `None` for a topic whose offsets were not read.
type AwaitedEnds = BTreeMap<TopicId, Option<Vec<Offset>>>;

#[derive(Default)]
pub(super) struct Rounds {
    /// The groups that had offsets. One that is no longer listed may be between two coordinators.
    known: BTreeSet<String>,
    pub waiting: Option<(Round, AwaitedEnds)>,
    committed: GroupOffsets,
    /// Groups with topics in which a client has committed.
    local: BTreeSet<(String, TopicId)>,
}

impl Source {
    /// Also returns why groups may be missing.
    pub async fn list_groups(
        &self,
        metadata: &SourceMetadata,
        pattern: &NamePattern,
    ) -> (Vec<SourceGroup>, Vec<String>) {
        let requests = metadata.brokers.values().map(|broker| async move {
            let response = self.send(&broker.address, &ListGroupsRequest::default()).await?;
            check(response.error_code, "Describe")?;
            let groups =
                response.groups.iter().filter(|group| pattern.matches(&group.group_id)).map(|group| SourceGroup {
                    id: group.group_id.to_string(),
                    coordinator: broker.address.clone(),
                    has_members: !["Empty", "Dead"].iter().any(|state| group.group_state.eq_ignore_ascii_case(state)),
                    is_share_group: group.protocol_type.as_str() == "share",
                });
            anyhow::Ok(groups.collect::<Vec<_>>())
        });
        let (mut groups, mut errors) = (Vec::new(), Vec::new());
        for result in join_all(requests).await {
            match result {
                Ok(listed) => groups.extend(listed),
                Err(e) => errors.push(format!("groups are not listed: {}", text(&e))),
            }
        }
        // No broker lists their groups.
        let partitions = metadata.topic(CONSUMER_OFFSETS).into_iter().flat_map(|topic| &topic.partitions);
        if partitions.into_iter().any(|(leader, _)| metadata.leader(*leader).is_err()) {
            errors.push(format!("a partition of {CONSUMER_OFFSETS} has no leader at the source"));
        }
        (groups, errors)
    }

    /// Fails unless the group's coordinator has no offsets of it.
    async fn confirm_deletion(
        &self,
        metadata: &SourceMetadata,
        id: &str,
        ids: &BTreeMap<String, TopicId>,
    ) -> anyhow::Result<()> {
        let request = FindCoordinatorRequest::default().with_key(StrBytes::from_string(id.to_owned()));
        let found = self.send(&metadata.address, &request).await?;
        check(found.error_code, "Describe")?;
        let coordinator = HostPort { host: found.host.to_string(), port: found.port as u16 };
        let group = SourceGroup { id: id.to_owned(), coordinator, has_members: false, is_share_group: false };
        ensure!(self.committed_offsets(&group, ids, false).await?.is_empty(), "its coordinator has changed");
        Ok(())
    }

    /// In the topics that have one of these local ids.
    async fn committed_offsets(
        &self,
        group: &SourceGroup,
        ids: &BTreeMap<String, TopicId>,
        require_stable: bool,
    ) -> anyhow::Result<BTreeMap<Partition, (Offset, String)>> {
        let request = OffsetFetchRequest::default().with_group_id(StrBytes::from_string(group.id.clone()).into());
        let response =
            self.send(&group.coordinator, &request.with_topics(None).with_require_stable(require_stable)).await?;
        check(response.error_code, "Describe")?;
        let mut offsets = BTreeMap::new();
        for (topic, id) in response.topics.iter().filter_map(|topic| Some((topic, *ids.get(topic.name.as_str())?))) {
            for found in &topic.partitions {
                check(found.error_code, "Describe")?;
                ensure!(found.partition_index >= 0, "the source returns a negative partition");
                let committed =
                    (Offset(found.committed_offset), found.metadata.as_deref().unwrap_or_default().to_owned());
                if committed.0 >= Offset(0) {
                    offsets.insert(Partition { topic: id, index: found.partition_index }, committed);
                }
            }
        }
        Ok(offsets)
    }
}

impl Poller<'_> {
    /// `None` if the mirror copies no groups.
    pub async fn read_round(
        &mut self,
        settings: &MirrorSettings,
        metadata: &SourceMetadata,
        copies: &[Copy],
        require_stable: bool,
    ) -> Option<Round> {
        let pattern = NamePattern::parse(settings.groups.as_ref()?).ok()?;
        let is_same =
            |(topic, copy): &&Copy| metadata.topic(&topic.name).is_ok_and(|source| source.id == copy.source_id);
        let ids: BTreeMap<_, _> =
            copies.iter().filter(is_same).map(|(topic, _)| (topic.name.clone(), topic.id)).collect();
        let number = self.mirrors.round_count.fetch_add(1, Relaxed);
        let mut round = Round { number, read_at: now_ms(), ..Round::default() };
        if ids.is_empty() {
            return Some(round);
        }
        let (source, ids) = (self.source, &ids);
        let (groups, errors) = source.list_groups(metadata, &pattern).await;
        round.errors.extend(errors.into_iter().map(|error| (None, error)));
        let failed =
            |id: &str, e| (Some(id.to_owned()), format!("the offsets of group {id:?} are not copied: {}", text(&e)));
        let listed: BTreeSet<String> = groups.iter().map(|group| group.id.clone()).collect();
        // After an error, too many may be missing.
        let unlisted = self.rounds.known.difference(&listed).filter(|_| round.errors.is_empty());
        for id in unlisted.cloned().collect::<Vec<_>>() {
            let result = if pattern.matches(&id) { source.confirm_deletion(metadata, &id, ids).await } else { Ok(()) };
            match result {
                Ok(()) => drop(self.rounds.known.remove(&id)),
                Err(e) => round.errors.push(failed(&id, e)),
            }
        }
        let (share_groups, groups): (Vec<_>, Vec<_>) = groups.into_iter().partition(|group| group.is_share_group);
        round.notices.extend(share_groups.iter().map(|group| format!("share group {:?} is not copied", group.id)));
        let requests = groups.into_iter().map(|group| async move {
            let offsets = source.committed_offsets(&group, ids, require_stable).await;
            (group, offsets)
        });
        let mut responses = stream::iter(requests.collect::<Vec<_>>()).buffer_unordered(CONCURRENT_REQUESTS);
        while let Some((group, offsets)) = responses.next().await {
            match offsets {
                Ok(offsets) if offsets.is_empty() => {}
                Ok(offsets) => {
                    round.with_members.extend(group.has_members.then(|| group.id.clone()));
                    self.rounds.known.insert(group.id.clone());
                    round.groups.insert(group.id, offsets);
                }
                Err(e) => round.errors.push(failed(&group.id, e)),
            }
        }
        Some(round)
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
        let result = match ready {
            Some(round) => self.commit_round(round, false).await,
            None => Ok(()),
        };
        for (group, offsets) in &latest.groups {
            let committed = self.rounds.committed.get(group);
            for (partition, offset) in offsets {
                let state = if self.rounds.local.contains(&(group.clone(), partition.topic)) {
                    GroupState::Local
                } else if committed.and_then(|committed| committed.get(partition)) == Some(offset) {
                    GroupState::Equal
                } else {
                    GroupState::Behind
                };
                let of_topic = self.findings.of(partition.topic).groups.entry(group.clone()).or_insert(state);
                if state == GroupState::Behind {
                    *of_topic = state;
                }
            }
        }
        result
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
        let view = self.mirrors.cluster.view();
        for offsets in round.groups.values_mut() {
            offsets.retain(|partition, (offset, _)| {
                let progress = self.progress.get(&partition.topic);
                let local = progress.and_then(|progress| progress.local_ends.get(partition.index as usize));
                local.inspect(|end| *offset = (**end).min(*offset)).is_some()
                    && view.mirror_topic(partition.topic).is_some_and(|copy| copy.is_copying())
            });
        }
        round.groups.retain(|_, offsets| !offsets.is_empty());
        let id = (self.findings.term, round.number);
        let stored = self.mirrors.store_offsets(&self.source.name, id, &round.groups, is_last).await;
        self.rounds.local = stored.context("group offsets are not copied")?;
        self.rounds.committed = round.groups;
        if round.errors.is_empty() {
            self.findings.groups_read_at = round.read_at;
        }
        Ok(())
    }
}
