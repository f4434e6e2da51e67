//! Reads the groups of a source, with their committed offsets.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use futures::future::join_all;
use futures::{StreamExt, stream};
use kafka_protocol::messages::{DescribeClusterRequest, FindCoordinatorRequest, ListGroupsRequest, OffsetFetchRequest};
use milepost_base::config::HostPort;
use milepost_base::kafka_client::requests::host_port;
use milepost_client::BrokerError;
use milepost_cluster::metadata::{CONSUMER_OFFSETS, MirrorSettings};
use milepost_security::Operation;
use milepost_types::{Offset, Partition, TopicId};
use milepost_wire::protocol::StrBytes;

use super::NamePattern;
use super::poll::Copy;
use super::source::{Source, SourceMetadata, check, text};
use super::stored_offsets::GroupOffsets;

const CONCURRENT_REQUESTS: usize = 8;

pub(super) struct SourceGroup {
    pub id: String,
    coordinator: HostPort,
    has_members: bool,
    is_share_group: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SourceGroups {
    pub listed: BTreeSet<String>,
    /// In the requested topics.
    pub offsets: GroupOffsets,
    /// Those among them that have members, or offsets in an open transaction.
    pub active: BTreeSet<String>,
    /// Why a group, or any group, may be missing.
    pub errors: Vec<(Option<String>, String)>,
    /// Their `offsets` are start offsets.
    pub share_groups: BTreeSet<String>,
}

impl SourceGroups {
    pub fn add_error(&mut self, id: &str, error: &anyhow::Error) {
        self.errors.push((Some(id.to_owned()), format!("the offsets of group {id:?} are not copied: {}", text(error))));
    }

    pub fn may_lack(&self, id: &str) -> bool {
        self.errors.iter().any(|(group, _)| group.as_ref().is_none_or(|group| group == id))
    }
}

/// Whether `--groups` selects a group.
pub(super) fn group_selection(
    settings: &MirrorSettings,
) -> anyhow::Result<impl Fn(&str) -> bool + Send + Sync + use<>> {
    let pattern = settings.groups.as_deref().map(NamePattern::parse).transpose()?;
    Ok(move |id: &str| pattern.as_ref().is_some_and(|pattern| pattern.matches(id)))
}

/// By name, of the copies whose topics the source still has.
pub(super) fn local_ids(metadata: &SourceMetadata, copies: &[Copy]) -> BTreeMap<String, TopicId> {
    let is_same = |(topic, copy): &&Copy| metadata.topic(&topic.name).is_ok_and(|source| source.id == copy.source_id);
    copies.iter().filter(is_same).map(|(topic, _)| (topic.name.clone(), topic.id)).collect()
}

fn is_unstable(error: &anyhow::Error) -> bool {
    error.downcast_ref::<BrokerError>().is_some_and(|e| e.code == kafka_protocol::ResponseError::UnstableOffsetCommit)
}

impl Source {
    /// Members are read before offsets, so the offsets of a group that is not active are final.
    pub async fn read_groups(
        &self,
        metadata: &SourceMetadata,
        ids: &BTreeMap<String, TopicId>,
        is_read: &(dyn Fn(&str) -> bool + Sync),
    ) -> SourceGroups {
        let (groups, errors) = self.list_groups(metadata, is_read).await;
        let mut found = SourceGroups::default();
        found.errors.extend(errors.into_iter().map(|error| (None, error)));
        found.listed.extend(groups.iter().map(|group| group.id.clone()));
        found.share_groups.extend(groups.iter().filter(|group| group.is_share_group).map(|group| group.id.clone()));
        let requests = groups.into_iter().map(|mut group| async move {
            let mut offsets = self.committed_offsets(&group, ids, !group.has_members).await;
            if offsets.as_ref().is_err_and(is_unstable) {
                group.has_members = true;
                offsets = self.committed_offsets(&group, ids, false).await;
            }
            (group, offsets)
        });
        let mut responses = stream::iter(requests.collect::<Vec<_>>()).buffer_unordered(CONCURRENT_REQUESTS);
        while let Some((group, offsets)) = responses.next().await {
            match offsets {
                Ok(offsets) if offsets.is_empty() => {}
                Ok(offsets) => {
                    found.active.extend(group.has_members.then(|| group.id.clone()));
                    found.offsets.insert(group.id, offsets);
                }
                Err(e) => found.add_error(&group.id, &e),
            }
        }
        found
    }

    /// Why the list may be incomplete. Without Describe on the cluster, ListGroups leaves groups out and returns no error.
    pub async fn hidden_groups(&self, metadata: &SourceMetadata) -> Option<String> {
        let request = DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
        let reason = match self.send(&metadata.address, &request).await {
            Ok(response) if response.cluster_authorized_operations & (1 << Operation::Describe.code()) != 0 => {
                return None;
            }
            Ok(_) => "the mirror's user lacks the permission Describe on the cluster at the source".to_owned(),
            Err(e) => text(&e),
        };
        Some(format!("groups may be missing: {reason}"))
    }

    /// Also returns why groups may be missing.
    pub async fn list_groups(
        &self,
        metadata: &SourceMetadata,
        is_read: &(dyn Fn(&str) -> bool + Sync),
    ) -> (Vec<SourceGroup>, Vec<String>) {
        let requests = metadata.brokers.values().map(|broker| async move {
            let response = self.send(&broker.address, &ListGroupsRequest::default()).await?;
            check(response.error_code, "Describe")?;
            let groups = response.groups.iter().filter(|group| is_read(&group.group_id)).map(|group| SourceGroup {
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

    /// Asks the group's coordinator. A group that no broker lists may be hidden, or between two coordinators.
    pub async fn offsets_of(
        &self,
        metadata: &SourceMetadata,
        id: &str,
        ids: &BTreeMap<String, TopicId>,
    ) -> anyhow::Result<BTreeMap<Partition, (Offset, String)>> {
        let request = FindCoordinatorRequest::default().with_key(StrBytes::from_string(id.to_owned()));
        let found = self.send(&metadata.address, &request).await?;
        check(found.error_code, "Describe")?;
        let coordinator = host_port(&found.host, found.port);
        let group = SourceGroup { id: id.to_owned(), coordinator, has_members: false, is_share_group: false };
        self.committed_offsets(&group, ids, true).await
    }

    /// In the topics that have one of these local ids.
    async fn committed_offsets(
        &self,
        group: &SourceGroup,
        ids: &BTreeMap<String, TopicId>,
        require_stable: bool,
    ) -> anyhow::Result<BTreeMap<Partition, (Offset, String)>> {
        if group.is_share_group {
            return self.share_offsets(&group.coordinator, &group.id, ids).await;
        }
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
