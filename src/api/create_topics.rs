use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use milepost_cluster::dynamic_config::{self, ConfigResolver, ConfigSource};
use milepost_cluster::metadata::NewTopic;
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::TopicId;
use milepost_wire::batch::BufList;
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};
use tokio::time::Instant;

use crate::common::error::code_and_message;
use crate::common::internal_topics::CLUSTER_METADATA;
use crate::common::mutation_quota::MutationQuota;
use crate::common::{topic_names, topics};
use crate::{AdminError, ApiResult, PARTITIONS_PER_REQUEST_MAX, RequestContext};

/// Clients support THROTTLING_QUOTA_EXCEEDED since this version (KIP-599).
const QUOTA_EXCEEDED_SINCE: i16 = 6;

/// CreateTopics (API 19, KIP-4). Responds when all partitions are live. Also returns the throttle time of the client.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn create_topics(context: &RequestContext, version: i16, body: Bytes) -> ApiResult<(BufList, Duration)> {
    let admin = &context.services.admin;
    let permissions = &context.permissions;
    let request: CreateTopicsRequest = decode(version, body)?;
    let deadline = topics::deadline(request.timeout_ms);
    let may_create_all = permissions.has(Operation::Create, Resource::Cluster);
    let may_create = |topic: &&CreatableTopic| {
        may_create_all || permissions.includes(Operation::Create, Resource::Topic(&topic.name))
    };
    let new_partitions = count_partitions(request.topics.iter().filter(may_create), admin.config.num_partitions);
    let validate_only = request.validate_only;
    let mutations = MutationQuota::new(context, version >= QUOTA_EXCEEDED_SINCE);
    let view = admin.cluster.view();
    let resolver = admin.config_resolver(&view);
    let topics = topic_names::mark_duplicates(request.topics, |topic| topic.name.clone());
    let results = topics::map_concurrently(topics, async |(topic, is_duplicate)| {
        let created = if new_partitions > i64::from(PARTITIONS_PER_REQUEST_MAX) {
            Err(AdminError::PolicyViolation("Excessively large number of partitions per request."))
        } else if is_duplicate {
            Err(topics::duplicate_name())
        } else {
            create(context, &mutations, &topic, validate_only, deadline).await
        };
        encode_result(resolver, permissions, topic, created)
    });
    let response = CreateTopicsResponse::default().with_topics(results.await);
    let throttle_time = mutations.throttle_time();
    Ok((encode(version, &response.with_throttle_time_ms(throttle_time.as_millis() as i32))?, throttle_time))
}

/// The number of partitions that a request creates. Invalid topics count at least one, because each topic takes some
/// kilobytes of the response.
fn count_partitions<'a>(topics: impl IntoIterator<Item = &'a CreatableTopic>, default: i32) -> i64 {
    let partitions_of = |topic: &CreatableTopic| match topic.num_partitions {
        _ if !topic.assignments.is_empty() => topic.assignments.len() as i64,
        -1 => default.into(),
        requested => requested.max(1).into(),
    };
    topics.into_iter().map(partitions_of).sum()
}

/// # Errors
/// The client may not create the topic.
fn authorize(permissions: &Permissions, name: &str) -> Result<(), AdminError> {
    // As in Kafka, every client gets another error for the name of the cluster metadata.
    let is_allowed =
        name == CLUSTER_METADATA || permissions.allows_in_cluster(Operation::Create, Resource::Topic(name));
    if is_allowed { Ok(()) } else { Err(AdminError::TopicAuthorizationFailed) }
}

pub(super) async fn create(
    context: &RequestContext,
    mutations: &MutationQuota,
    request: &CreatableTopic,
    validate_only: bool,
    deadline: Instant,
) -> Result<NewTopic, AdminError> {
    authorize(&context.permissions, &request.name)?;
    let admin = &context.services.admin;
    // An earlier attempt may have timed out. A live topic is in the archive.
    if !validate_only
        && admin.cluster.view().topic_by_name(&request.name).is_some_and(|topic| topic.live_partitions == 0)
    {
        admin.wait_for_archive(&[], deadline).await?;
    }
    let new = topics::validate_new_topic(&admin.cluster.view(), &admin.config, request);
    let new = new.and_then(|new| admin.with_enough_replicas(new)).map_err(|e| e.with_topic_name(&request.name))?;
    mutations.record(new.partitions as usize)?;
    if validate_only {
        // The nil id, because no topic was created.
        return Ok(NewTopic { id: TopicId::ZERO, ..new });
    }
    admin.create_topic(new.clone(), deadline).await.map_err(|e| e.with_topic_name(&request.name))?;
    Ok(new)
}

fn encode_result(
    resolver: ConfigResolver<'_>,
    permissions: &Permissions,
    request: CreatableTopic,
    created: Result<NewTopic, AdminError>,
) -> CreatableTopicResult {
    let (code, message) = code_and_message(&created);
    let result = CreatableTopicResult::default()
        .with_name(request.name)
        .with_error_code(code)
        .with_error_message(message)
        .with_configs(None);
    let Ok(new) = created else { return result };
    let result = result.with_topic_id(new.id.into());
    if !permissions.includes(Operation::DescribeConfigs, Resource::Topic(&new.name)) {
        let denied = ErrorCode::TopicAuthorizationFailed.code();
        return result.with_topic_config_error_code(denied).with_configs(Some(Vec::new()));
    }
    let configs = dynamic_config::topic::described(&new.configs).filter_map(|config| {
        let (_, value, source) = resolver.synonyms(Some((&new.configs, ConfigSource::DynamicTopic)), config).next()?;
        let described = CreatableTopicConfigs::default()
            .with_name(StrBytes::from_static_str(config.name))
            .with_value(Some(StrBytes::from_string(value.to_string())))
            .with_config_source(source as i8);
        Some(described)
    });
    result
        .with_num_partitions(new.partitions)
        .with_replication_factor(new.replication_factor as i16)
        .with_configs(Some(configs.collect()))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
    use milepost_cluster::dynamic_config::StaticBrokerConfigs;
    use milepost_cluster::metadata::Configs;
    use milepost_types::BrokerId;

    use super::*;
    use crate::common::sample;

    #[test]
    fn the_partitions_of_a_request_are_counted() {
        let topic = |partitions| CreatableTopic::default().with_num_partitions(partitions);
        let assigned = topic(-1).with_assignments(vec![CreatableReplicaAssignment::default(); 3]);
        assert_eq!(count_partitions(&[topic(5), topic(-1), topic(-7), assigned], 4), 5 + 4 + 1 + 3);
        assert_eq!(count_partitions(&[topic(i32::MAX), topic(i32::MAX)], 1), 2 * i64::from(i32::MAX));
    }

    #[test]
    fn topics_are_created_with_a_permission_on_the_cluster_or_the_topic() {
        let on_topic = sample::permissions(&[(Operation::Create, Resource::Topic("t"))]);
        let on_cluster = sample::permissions(&[(Operation::Create, Resource::Cluster)]);
        assert!(authorize(&on_topic, "t").is_ok() && authorize(&on_cluster, "t").is_ok());
        assert_eq!(authorize(&on_topic, "u").unwrap_err().code(), ErrorCode::TopicAuthorizationFailed);
        assert!(authorize(&on_topic, CLUSTER_METADATA).is_ok());
    }

    #[test]
    fn only_clients_that_may_describe_configs_get_those_of_the_new_topic() {
        let view = sample::cluster(&["a"]);
        let static_configs = StaticBrokerConfigs::default();
        let resolver = static_configs.resolver(&view, BrokerId(0));
        let result = |permissions: &Permissions| {
            let new = NewTopic {
                id: sample::topic_id(1),
                name: "t".into(),
                partitions: 2,
                replication_factor: 1,
                configs: Configs::new(),
                assignments: Vec::new(),
            };
            let result = encode_result(resolver, permissions, CreatableTopic::default(), Ok(new));
            assert_eq!((result.error_code, result.topic_id), (0, sample::topic_id(1).into()));
            (result.topic_config_error_code, result.num_partitions, result.replication_factor, result.configs.unwrap())
        };
        let (code, partitions, replication_factor, configs) =
            result(&sample::permissions(&[(Operation::DescribeConfigs, Resource::Topic("t"))]));
        assert_eq!((code, partitions, replication_factor, configs.is_empty()), (0, 2, 1, false));
        assert_eq!(result(&sample::permissions(&[(Operation::Create, Resource::Topic("t"))])), (29, -1, -1, vec![]));
    }
}
