use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_protocol::messages::streams_group_describe_response as response;
use kafka_protocol::messages::{GroupId, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};
use milepost_cluster::metadata::RootState;
use milepost_coordinator::group::GroupError;
use milepost_coordinator::group::streams::{Description, StreamsRequest, TaskOffsets};
use milepost_security::{Operation, Resource};
use milepost_shard::group::streams::{InternalTopic, Role, StreamsMember, Task, Tasks, Topology};
use milepost_wire::protocol::{ErrorCode, decode, encode, text};

use crate::common::authorized_operations::GROUP_OPERATIONS;
use crate::common::error::error_message;
use crate::common::streams_groups::{admit, authorize_topics, by_subtopology};
use crate::common::topic_names::distinct;
use crate::{ApiResult, RequestContext};

/// The status of a requested description of the topology (KIP-1331).
const NOT_STORED: i8 = 1;

/// StreamsGroupDescribe (API 89, KIP-1071).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn streams_group_describe(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: StreamsGroupDescribeRequest = decode(version, body)?;
    let mut groups = Vec::new();
    for id in distinct(request.group_ids, GroupId::clone) {
        let mut group = describe(context, &id).await.unwrap_or_else(|(error, message)| {
            response::DescribedGroup::default().with_error_code(error.code()).with_error_message(error_message(message))
        });
        if group.error_code == 0 && request.include_authorized_operations {
            group.authorized_operations =
                context.permissions.authorized_operations(GROUP_OPERATIONS, Resource::Group(&id));
        }
        if group.error_code == 0 && request.include_topology_description {
            group.topology_description_status = NOT_STORED;
        }
        groups.push(group.with_group_id(id));
    }
    encode(version, &StreamsGroupDescribeResponse::default().with_groups(groups))
}

async fn describe(context: &RequestContext, id: &str) -> Result<response::DescribedGroup, GroupError> {
    admit(context, Operation::Describe, id)?;
    if id.is_empty() {
        return Err((ErrorCode::InvalidGroupId, String::new()));
    }
    let groups = &context.services.groups;
    let Description { state, group, offsets } = groups.call_streams(id, StreamsRequest::Describe).await?;
    authorize_topics(&context.permissions, &group.topology)?;
    let members =
        group.members.iter().map(|(id, of)| member(&group.topology, of, &offsets[id]).with_member_id(text(id)));
    Ok(response::DescribedGroup::default()
        .with_group_state(text(state))
        .with_group_epoch(group.header.epoch)
        .with_assignment_epoch(group.header.assignment_epoch)
        .with_assignor_name(Some(text("sticky")))
        .with_topology(Some(topology(&group.topology, &groups.cluster.view())))
        .with_members(members.collect()))
}

fn topology(topology: &Topology, view: &RootState) -> response::Topology {
    let names = |names: &BTreeSet<String>| names.iter().map(|name| text(name).into()).collect();
    let internal = |(name, topic): (&String, &InternalTopic)| {
        response::TopicInfo::default()
            .with_name(text(name).into())
            .with_partitions(view.topic_by_name(name).map_or(topic.partitions, |found| found.live_partitions))
            .with_replication_factor(topic.replication_factor)
            .with_topic_configs(pairs(&topic.configs))
    };
    let subtopologies = topology.subtopologies.iter().map(|of| {
        response::Subtopology::default()
            .with_subtopology_id(text(&of.id))
            .with_source_topics(names(&of.sources))
            .with_repartition_sink_topics(names(&of.repartition_sinks))
            .with_repartition_source_topics(of.repartition_sources.iter().map(internal).collect())
            .with_state_changelog_topics(of.changelogs.iter().map(internal).collect())
    });
    response::Topology::default().with_epoch(topology.epoch).with_subtopologies(Some(subtopologies.collect()))
}

fn member(topology: &Topology, member: &StreamsMember, reported: &TaskOffsets) -> response::Member {
    let ids = |(id, partitions)| response::TaskIds::default().with_subtopology_id(id).with_partitions(partitions);
    let assignment = |tasks: &Tasks| {
        response::Assignment::default()
            .with_active_tasks(by_subtopology(topology, tasks, Role::Active).map(ids).collect())
            .with_standby_tasks(by_subtopology(topology, tasks, Role::Standby).map(ids).collect())
    };
    let offset = |(task, offset): (&Task, &i64)| {
        let id = text(&topology.subtopologies[task.subtopology].id);
        response::TaskOffset::default().with_subtopology_id(id).with_partition(task.partition).with_offset(*offset)
    };
    let endpoint = |(host, port): &(String, u16)| response::Endpoint::default().with_host(text(host)).with_port(*port);
    response::Member::default()
        .with_member_epoch(member.epoch)
        .with_instance_id(member.instance_id.as_deref().map(text))
        .with_rack_id(member.rack.as_deref().map(text))
        .with_client_id(text(&member.client_id))
        .with_client_host(text(&member.client_host))
        .with_topology_epoch(member.topology_epoch)
        .with_process_id(text(&member.process_id))
        .with_user_endpoint(member.endpoint.as_ref().map(endpoint))
        .with_client_tags(pairs(&member.tags))
        .with_task_offsets(reported.offsets.iter().map(offset).collect())
        .with_task_end_offsets(reported.end_offsets.iter().map(offset).collect())
        .with_assignment(assignment(&member.assigned))
        .with_target_assignment(assignment(&member.target))
}

fn pairs(map: &BTreeMap<String, String>) -> Vec<response::KeyValue> {
    map.iter().map(|(key, value)| response::KeyValue::default().with_key(text(key)).with_value(text(value))).collect()
}
