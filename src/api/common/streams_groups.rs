//! What the APIs of Streams groups (KIP-1071) have in common, and the topology in a heartbeat.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::streams_group_heartbeat_request as request;
use milepost_cluster::metadata::{STREAMS_VERSION, is_internal};
use milepost_coordinator::group::GroupError;
use milepost_coordinator::group::streams::{Reply, StreamsRequest, check_topology};
use milepost_security::{Operation, Permissions, Resource};
use milepost_shard::group::streams::{InternalTopic, Role, Subtopology, Tasks, Topology};
use milepost_wire::protocol::{ErrorCode, StrBytes, text};

use crate::common::topic_names;
use crate::{GroupService, RequestContext};

/// Each task of a description repeats it.
const SUBTOPOLOGY_ID_BYTES_MAX: usize = 255;

impl GroupService {
    pub(crate) async fn call_streams<T>(
        &self,
        group_id: &str,
        request: impl FnOnce(Reply<T>) -> StreamsRequest,
    ) -> Result<T, GroupError> {
        let location = self.locate(group_id).map_err(|error| (error, String::new()))?;
        self.coordinators.call_streams(location, group_id, request).await
    }
}

/// # Errors
/// The cluster has no Streams groups, or the client lacks the permission.
pub fn admit(context: &RequestContext, operation: Operation, group_id: &str) -> Result<(), GroupError> {
    if STREAMS_VERSION.level(&context.services.groups.cluster.view()) == 0 {
        let reason = "Streams groups need format level 3 (`milepost finalize-upgrade`) and streams.version=1.";
        return Err((ErrorCode::UnsupportedVersion, reason.into()));
    }
    let is_allowed = context.permissions.allows(operation, Resource::Group(group_id));
    if is_allowed { Ok(()) } else { Err((ErrorCode::GroupAuthorizationFailed, String::new())) }
}

/// # Errors
/// The client may not describe one of the topics.
pub fn authorize_topics(permissions: &Permissions, topology: &Topology) -> Result<(), GroupError> {
    if topology.topics().all(|name| permissions.allows(Operation::Describe, Resource::Topic(name))) {
        return Ok(());
    }
    Err((ErrorCode::TopicAuthorizationFailed, "The client may not describe all topics of the topology.".into()))
}

/// The partitions of the tasks with this role, by subtopology id.
pub fn by_subtopology(topology: &Topology, tasks: &Tasks, role: Role) -> impl Iterator<Item = (StrBytes, Vec<i32>)> {
    let mut partitions: BTreeMap<usize, Vec<i32>> = BTreeMap::new();
    for (task, _) in tasks.iter().filter(|(_, of)| **of == role) {
        partitions.entry(task.subtopology).or_default().push(task.partition);
    }
    partitions.into_iter().map(|(position, partitions)| (text(&topology.subtopologies[position].id), partitions))
}

/// # Errors
/// STREAMS_INVALID_TOPOLOGY, or INVALID_REQUEST for a pattern.
pub fn parse_topology(sent: &request::Topology) -> Result<Topology, GroupError> {
    if sent.subtopologies.iter().any(|subtopology| !subtopology.source_topic_regex.is_empty()) {
        let reason = "Source topics cannot be a pattern in a Streams group. Use group.protocol=classic.";
        return Err((ErrorCode::InvalidRequest, reason.into()));
    }
    let invalid = |reason| (ErrorCode::StreamsInvalidTopology, reason);
    let subtopologies: Result<Vec<_>, _> = sent.subtopologies.iter().map(parse_subtopology).collect();
    let mut topology = Topology { epoch: sent.epoch, subtopologies: subtopologies.map_err(invalid)? };
    topology.subtopologies.sort_by(|a, b| a.id.cmp(&b.id));
    check_topology(&topology).map_err(invalid)?;
    Ok(topology)
}

fn parse_subtopology(sent: &request::Subtopology) -> Result<Subtopology, String> {
    if sent.subtopology_id.len() > SUBTOPOLOGY_ID_BYTES_MAX {
        return Err(format!("The id of a subtopology has at most {SUBTOPOLOGY_ID_BYTES_MAX} bytes."));
    }
    let internal = sent.repartition_source_topics.iter().chain(&sent.state_changelog_topics).map(|topic| &topic.name);
    let mut names =
        sent.source_topics.iter().chain(&sent.repartition_sink_topics).chain(internal).map(|of| of.as_str());
    if let Some(name) = names.find(|name| is_internal(name) || topic_names::validate(name).is_err()) {
        return Err(format!("A topology cannot have a topic with the name {name:.300}."));
    }
    let mut copartitioned = BTreeSet::new();
    let mut joined = 0;
    for group in &sent.copartition_groups {
        let sources = group.source_topics.iter().map(|at| sent.source_topics.get(*at as usize));
        let repartitioned = group
            .repartition_source_topics
            .iter()
            .map(|at| Some(&sent.repartition_source_topics.get(*at as usize)?.name));
        let topics: Option<BTreeSet<String>> =
            sources.chain(repartitioned).map(|name| Some(name?.to_string())).collect();
        let topics = topics.ok_or("A copartition group has an index of no topic.")?;
        // An index of two bytes becomes a name.
        joined += topics.len();
        if joined > 16 * (sent.source_topics.len() + sent.repartition_source_topics.len()) {
            return Err("There are too many copartition groups.".into());
        }
        copartitioned.insert(topics);
    }
    Ok(Subtopology {
        id: sent.subtopology_id.to_string(),
        sources: sent.source_topics.iter().map(|name| name.to_string()).collect(),
        repartition_sources: sent.repartition_source_topics.iter().map(parse_topic).collect(),
        repartition_sinks: sent.repartition_sink_topics.iter().map(|name| name.to_string()).collect(),
        changelogs: sent.state_changelog_topics.iter().map(parse_topic).collect(),
        copartitioned,
    })
}

fn parse_topic(sent: &request::TopicInfo) -> (String, InternalTopic) {
    let request::TopicInfo { partitions, replication_factor, .. } = *sent;
    (sent.name.to_string(), InternalTopic { partitions, replication_factor, configs: parse_pairs(&sent.topic_configs) })
}

pub fn parse_pairs(pairs: &[request::KeyValue]) -> BTreeMap<String, String> {
    pairs.iter().map(|pair| (pair.key.to_string(), pair.value.to_string())).collect()
}
