use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::streams_group_heartbeat_request::TaskOffset;
use kafka_protocol::messages::streams_group_heartbeat_response as response;
use kafka_protocol::messages::{StreamsGroupHeartbeatRequest as Request, StreamsGroupHeartbeatResponse as Response};
use milepost_cluster::dynamic_config::StreamsConfig;
use milepost_cluster::metadata::RootState;
use milepost_coordinator::group::GroupError;
use milepost_coordinator::group::consumer::LEAVE_GROUP_STATIC_MEMBER_EPOCH;
use milepost_coordinator::group::streams::{Heartbeat, HeartbeatReply, Layout, Status, StreamsRequest};
use milepost_security::Operation;
use milepost_shard::group::streams::{Role, Tasks, Topology};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode, text};
use tokio::time::Instant;

use crate::common::error::error_message;
use crate::common::mutation_quota::MutationQuota;
use crate::common::streams_groups::{admit, authorize_topics, by_subtopology, parse_pairs, parse_topology};
use crate::common::topics::{creatable, map_concurrently};
use crate::{ApiResult, PARTITIONS_PER_REQUEST_MAX, RequestContext, create_topics};

/// The ids, endpoint and tags of a member, which each of its changes repeats in the log.
const METADATA_BYTES_MAX: usize = 4096;
/// The session runs meanwhile. A creation continues after that.
const CREATION_WAIT_MAX: Duration = Duration::from_secs(3);

/// StreamsGroupHeartbeat (API 88, KIP-1071): joins and leaves a group, reports tasks, and creates internal topics.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn streams_group_heartbeat(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let response = handle(context, version, decode(version, body)?).await.unwrap_or_else(|(error, message)| {
        Response::default().with_error_code(error.code()).with_error_message(error_message(message))
    });
    encode(version, &response)
}

async fn handle(context: &RequestContext, version: i16, request: Request) -> Result<Response, GroupError> {
    let groups = &context.services.groups;
    let group_id = request.group_id.clone();
    admit(context, Operation::Read, &group_id)?;
    let topology = request.topology.as_ref().map(parse_topology).transpose()?;
    topology.iter().try_for_each(|topology| authorize_topics(&context.permissions, topology))?;
    let client_id = context.client.client_id.as_deref().unwrap_or_default();
    if let Some(reason) = invalid_field(&request, client_id) {
        return Err((ErrorCode::InvalidRequest, reason.into()));
    }
    let response = Response::default().with_member_id(request.member_id.clone());
    let heartbeat = Box::new(Heartbeat {
        topology: topology.map(Arc::new),
        client_id: client_id.to_owned(),
        // The format of Java's InetAddress.
        client_host: format!("/{}", context.client.address.ip()),
        ..parse_heartbeat(request)
    });
    let mut reply = groups.call_streams(&group_id, |reply| StreamsRequest::Heartbeat(heartbeat, reply)).await?;
    let response = response.with_member_epoch(reply.epoch);
    if reply.epoch < 0 {
        return Ok(response);
    }
    let view = groups.cluster.view();
    let config = StreamsConfig::of(&group_id, &view);
    if let Some((_, detail)) = reply.statuses.iter_mut().find(|(status, _)| *status == Status::MissingInternalTopics) {
        let deadline = Instant::now() + CREATION_WAIT_MAX.min(config.session_timeout / 4);
        detail.extend(Box::pin(create_missing(context, &reply.layout, deadline)).await);
    }
    reply.statuses.retain(|(status, _)| version >= 1 || *status != Status::MissingClientTags);
    Ok(with_assignment(response, &reply, &view)
        .with_heartbeat_interval_ms(config.heartbeat_interval_ms)
        .with_task_offset_interval_ms(config.task_offset_interval_ms)
        .with_acceptable_recovery_lag(config.acceptable_recovery_lag))
}

/// The rules of Kafka's `throwIfStreamsGroupHeartbeatRequestIsInvalid`.
fn invalid_field(request: &Request, client_id: &str) -> Option<&'static str> {
    let ids = [&request.group_id.0, &request.member_id].into_iter().chain(&request.instance_id).chain(&request.rack_id);
    let tags = request.client_tags.iter().flatten().flat_map(|tag| [&tag.key, &tag.value]);
    let texts =
        ids.clone().chain(tags).chain(&request.process_id).chain(request.user_endpoint.iter().map(|of| &of.host));
    let bytes = client_id.len() + texts.map(|text| 1 + text.len()).sum::<usize>();
    let tasks =
        [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks].map(|of| of.as_ref().map(Vec::len));
    let epoch = request.member_epoch;
    let rules = [
        (
            ids.clone().any(|id| id.trim().is_empty()),
            "The ids of the group, member, instance and rack must not be empty.",
        ),
        (bytes > METADATA_BYTES_MAX, "The ids, endpoint and tags of a member have at most 4096 bytes."),
        (epoch < LEAVE_GROUP_STATIC_MEMBER_EPOCH, "The member epoch is below -2."),
        (epoch == LEAVE_GROUP_STATIC_MEMBER_EPOCH && request.instance_id.is_none(), "Epoch -2 needs an instance id."),
        (epoch == 0 && request.rebalance_timeout_ms == -1, "A member joins with a rebalance timeout."),
        (epoch == 0 && tasks != [Some(0); 3], "A member joins with empty lists of tasks."),
        ((epoch == 0) != request.topology.is_some(), "A member sends its topology when it joins, and only then."),
        (tasks.contains(&None) && tasks != [None; 3], "A member sends all three lists of tasks, or none."),
    ];
    rules.into_iter().find_map(|(is_broken, reason)| is_broken.then_some(reason))
}

fn parse_heartbeat(request: Request) -> Heartbeat {
    let string = |text: StrBytes| text.to_string();
    let offsets =
        |all: Vec<TaskOffset>| all.into_iter().map(|of| (string(of.subtopology_id), of.partition, of.offset)).collect();
    let has_tasks = request.active_tasks.is_some();
    let owned = [(Role::Active, request.active_tasks), (Role::Standby, request.standby_tasks)].into_iter();
    let owned = owned.flat_map(|(role, all)| {
        all.into_iter().flatten().map(move |of| (string(of.subtopology_id), role, of.partitions))
    });
    Heartbeat {
        member_id: string(request.member_id),
        epoch: request.member_epoch,
        endpoints_epoch: request.endpoint_information_epoch,
        instance_id: request.instance_id.map(string),
        rack: request.rack_id.map(string),
        process_id: request.process_id.map(string),
        endpoint: request.user_endpoint.map(|endpoint| (string(endpoint.host), endpoint.port)),
        tags: request.client_tags.as_deref().map(parse_pairs),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms != -1),
        owned: has_tasks.then(|| owned.collect()),
        offsets: request.task_offsets.map(offsets),
        end_offsets: request.task_end_offsets.map(offsets),
        requests_shutdown: request.shutdown_application,
        ..Heartbeat::default()
    }
}

/// As a CreateTopics request of the member. Returns the first failure, for its log.
async fn create_missing(context: &RequestContext, layout: &Layout, deadline: Instant) -> Option<String> {
    let view = context.services.admin.cluster.view();
    let mut requests = Vec::new();
    let mut partitions = 0;
    for (name, topic) in layout.missing.iter().filter(|(name, _)| view.topic_by_name(name).is_none()) {
        if partitions < PARTITIONS_PER_REQUEST_MAX {
            partitions += topic.partitions;
            requests.push(creatable(name, topic));
        }
    }
    let mutations = &MutationQuota::new(context, true);
    let failures = map_concurrently(requests, |request| async move {
        let error = create_topics::create(context, mutations, &request, false, deadline).await.err()?;
        let is_pending = matches!(error.code(), ErrorCode::TopicAlreadyExists | ErrorCode::RequestTimedOut);
        (!is_pending).then(|| format!("; {} cannot be created: {error}", request.name.as_str()))
    });
    failures.await.into_iter().flatten().next()
}

fn with_assignment(mut response: Response, reply: &HeartbeatReply, view: &RootState) -> Response {
    let topology = &reply.topology;
    let statuses = reply.statuses.iter().map(|(status, detail)| {
        response::Status::default().with_status_code(*status as i8).with_status_detail(text(detail))
    });
    if let Some(tasks) = &reply.tasks {
        let ids = |(id, partitions)| response::TaskIds::default().with_subtopology_id(id).with_partitions(partitions);
        response.active_tasks = Some(by_subtopology(topology, tasks, Role::Active).map(ids).collect());
        response.standby_tasks = Some(by_subtopology(topology, tasks, Role::Standby).map(ids).collect());
        response.warmup_tasks = Some(Vec::new());
    }
    let endpoint = |((host, port), tasks): &((String, u16), Tasks)| {
        response::EndpointToPartitions::default()
            .with_user_endpoint(response::Endpoint::default().with_host(text(host)).with_port(*port))
            .with_active_partitions(partitions(view, topology, tasks, Role::Active))
            .with_standby_partitions(partitions(view, topology, tasks, Role::Standby))
    };
    response
        .with_status(Some(statuses.collect()))
        .with_endpoint_information_epoch(reply.endpoints_epoch)
        .with_partitions_by_user_endpoint(reply.endpoints.as_ref().map(|all| all.iter().map(endpoint).collect()))
}

fn partitions(view: &RootState, topology: &Topology, tasks: &Tasks, role: Role) -> Vec<response::TopicPartition> {
    let topics = topology.partitions_of(tasks, role).into_iter().filter_map(|(name, mut partitions)| {
        let count = view.topic_by_name(&name)?.live_partitions;
        partitions.retain(|index| *index < count);
        let topic = response::TopicPartition::default().with_topic(text(&name).into());
        (!partitions.is_empty()).then(|| topic.with_partitions(partitions))
    });
    topics.collect()
}
