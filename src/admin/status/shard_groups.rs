//! [`SHARD_GROUPS`](milepost_base::rpc::SHARD_GROUPS): the groups of a coordinator, in pages.

use std::collections::HashMap;

use bytes::Bytes;
use kafka_protocol::messages::ConsumerProtocolAssignment;
use milepost_coordinator::group::GroupListing;
use milepost_shard::ShardState;
use milepost_shard::group::streams::{Role, StoredStreamsGroup};
use milepost_shard::group::{Assignment, GroupKind, StoredGroup};
use milepost_types::{Offset, TopicId};
use milepost_wire::protocol::decode;
use serde::{Deserialize, Serialize};

use crate::status::lag::{Position, by_topic};

/// A page ends after the group with which it exceeds this estimated size.
const PAGE_BYTES: usize = 2 << 20;
const OFFSET_BYTES: usize = 20;
const GROUP_BYTES: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum GroupsRequest {
    /// The groups with a larger id than this one, or the first ones. Without members.
    #[serde(rename = "a")]
    After(Option<String>),
    /// This group, with its members.
    #[serde(rename = "o")]
    One(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupsPage {
    /// Ordered by id.
    pub groups: Vec<GroupStatus>,
    pub has_more: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupStatus {
    pub id: String,
    pub group_type: String,
    pub protocol_type: String,
    pub state: String,
    pub member_count: usize,
    pub members: Vec<MemberStatus>,
    /// By topic: partition index and committed offset.
    pub offsets: Vec<(TopicId, Vec<(i32, Offset)>)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberStatus {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub rack: Option<String>,
    pub assigned: Assignment,
    /// The classic protocol has names instead of topic ids.
    pub assigned_by_name: Vec<(String, Vec<i32>)>,
}

impl GroupStatus {
    pub fn offset_count(&self) -> usize {
        self.offsets.iter().map(|(_, offsets)| offsets.len()).sum()
    }
}

/// Handles a request. `listings` are from the coordinator, which alone has the states of groups.
pub(super) fn read_page(state: &ShardState, mut listings: Vec<GroupListing>, request: &GroupsRequest) -> GroupsPage {
    listings.retain(|listing| match request {
        GroupsRequest::After(after) => after.as_ref().is_none_or(|after| listing.id > *after),
        GroupsRequest::One(id) => listing.id == *id,
    });
    listings.sort_unstable_by(|a, b| a.id.cmp(&b.id));
    let stored: HashMap<&str, &StoredGroup> =
        state.groups().all().map(|(_, id, group)| (id.as_str(), group.as_ref())).collect();
    let streams: HashMap<_, _> = state.groups().streams_groups().map(|(_, id, group)| (id, group)).collect();
    let not_stored = StoredGroup::default();
    let mut page = GroupsPage::default();
    let mut bytes = 0;
    for listing in listings {
        if bytes > PAGE_BYTES {
            page.has_more = true;
            break;
        }
        let group = stored.get(listing.id.as_str()).copied().unwrap_or(&not_stored);
        // Kafka treats a negative offset as none.
        let committed = group.offsets.iter().filter(|(_, committed)| committed.offset >= Offset(0));
        let positions: Vec<Position> = committed.map(|(partition, committed)| (*partition, committed.offset)).collect();
        bytes += GROUP_BYTES + listing.id.len() + listing.protocol_type.len() + positions.len() * OFFSET_BYTES;
        let streams = streams.get(&listing.id);
        let members = || streams.map_or_else(|| members(&group.kind), |group| streams_members(group));
        page.groups.push(GroupStatus {
            id: listing.id,
            group_type: listing.group_type.to_owned(),
            protocol_type: listing.protocol_type,
            state: listing.state.to_owned(),
            member_count: streams.map_or(member_count(&group.kind), |group| group.members.len()),
            members: if matches!(request, GroupsRequest::One(_)) { members() } else { Vec::new() },
            offsets: by_topic(&positions),
        });
    }
    page
}

fn member_count(kind: &GroupKind) -> usize {
    match kind {
        GroupKind::Simple => 0,
        GroupKind::Classic(group) => group.members.len(),
        GroupKind::Consumer(group) => group.members.len(),
        GroupKind::Share(group) => group.members.len(),
    }
}

/// For a classic group, those of the last completed rebalance.
fn members(kind: &GroupKind) -> Vec<MemberStatus> {
    match kind {
        GroupKind::Simple => Vec::new(),
        GroupKind::Classic(group) => {
            let is_consumer = group.protocol_type == "consumer";
            let members = group.members.iter().map(|member| MemberStatus {
                id: member.id.clone(),
                instance_id: member.instance_id.clone(),
                client_id: member.client_id.clone(),
                host: member.client_host.clone(),
                assigned_by_name: decode_assignment(&member.assignment).filter(|_| is_consumer).unwrap_or_default(),
                ..MemberStatus::default()
            });
            members.collect()
        }
        GroupKind::Consumer(group) => {
            let members = group.members.iter().map(|(id, member)| MemberStatus {
                id: id.clone(),
                instance_id: member.metadata.instance_id.clone(),
                client_id: member.metadata.client_id.clone(),
                host: member.metadata.client_host.clone(),
                rack: member.metadata.rack.clone(),
                assigned: member.current.assigned.assignment(),
                assigned_by_name: Vec::new(),
            });
            members.collect()
        }
        GroupKind::Share(group) => {
            let members = group.members.iter().map(|(id, member)| MemberStatus {
                id: id.clone(),
                client_id: member.metadata.client_id.clone(),
                host: member.metadata.client_host.clone(),
                rack: member.metadata.rack.clone(),
                assigned: member.assigned.clone(),
                ..MemberStatus::default()
            });
            members.collect()
        }
    }
}

fn streams_members(group: &StoredStreamsGroup) -> Vec<MemberStatus> {
    let members = group.members.iter().map(|(id, member)| MemberStatus {
        id: id.clone(),
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        host: member.client_host.clone(),
        rack: member.rack.clone(),
        assigned_by_name: Vec::from_iter(group.topology.partitions_of(&member.assigned, Role::Active)),
        ..MemberStatus::default()
    });
    members.collect()
}

/// The bytes begin with a version. All versions have the fields of version 0 first.
fn decode_assignment(bytes: &[u8]) -> Option<Vec<(String, Vec<i32>)>> {
    let assignment: ConsumerProtocolAssignment = decode(0, Bytes::copy_from_slice(bytes.get(2..)?)).ok()?;
    Some(assignment.assigned_partitions.into_iter().map(|topic| (topic.topic.to_string(), topic.partitions)).collect())
}
