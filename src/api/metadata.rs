use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{MetadataResponseBroker, MetadataResponseTopic};
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use milepost_cluster::metadata::{BrokerRegistration, MetadataError, RootRejection, RootState, Topic};
use milepost_cluster::zone::known_zones;
use milepost_security::{Operation, Permissions, Resource};
use milepost_wire::protocol::metadata::TopicMetadata;
use milepost_wire::protocol::{ErrorCode, StrBytes, TopicRef, decode, encode, metadata};
use tokio::time::Instant;

use crate::common::advertised_brokers::rack;
use crate::common::authorized_operations::{CLUSTER_OPERATIONS, TOPIC_OPERATIONS};
use crate::common::leader_epochs::{LeaderEpochs, all_live};
use crate::common::topic_description::{TopicDescriber, begins_with_leader, failed_topic};
use crate::common::topic_names::distinct;
use crate::common::{internal_topics, partition_leaders, topics};
use crate::{AdminError, ApiResult, RequestContext};

/// How long to wait for a topic that is being created. Clients retry immediately, so waiting here is faster.
const CREATION_WAIT: Duration = Duration::from_secs(5);
/// Null requests all topics since this version. In version 0 an empty list does.
const NULL_MEANS_ALL_SINCE: i16 = 1;
/// Topics can be requested by id since this version (KIP-516). Versions 10 and 11 have the field, but as in Kafka,
/// requests that use it are rejected.
const IDS_SINCE: i16 = 12;

/// Metadata (API 3). Creates missing topics if the request and the broker's config allow it.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn metadata(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let client = &context.client;
    let permissions = &context.permissions;
    let request: MetadataRequest = decode(version, body)?;
    if let Some(topics) = request.topics.as_deref().filter(|topics| has_unsupported_topic_ids(version, topics)) {
        let rejected = topics.iter().map(|topic| {
            let rejected = MetadataResponseTopic::default().with_error_code(ErrorCode::InvalidRequest.code());
            rejected.with_name(Some(topic.name.clone().unwrap_or_default())).with_topic_id(topic.topic_id)
        });
        return encode(version, &MetadataResponse::default().with_topics(rejected.collect()));
    }
    let mut requested = requested_topics(version, request.topics);
    let create = request.allow_auto_topic_creation && admin.config.auto_create_topics;
    let view = admin.cluster.view();
    let denied = requested.as_mut().map(|requested| take_denied(&view, requested, create, permissions));
    let failed = wait_until_ready(context, view, requested.as_deref().unwrap_or_default(), create).await;

    let view = admin.cluster.view();
    let topics_to_describe: Vec<&Arc<Topic>> = match &requested {
        None => {
            let may_describe = |name: &str| permissions.includes(Operation::Describe, Resource::Topic(name));
            view.live_topics().filter(|topic| may_describe(&topic.name)).collect()
        }
        Some(requested) => requested.iter().filter_map(|topic_ref| view.resolve_topic(topic_ref)).collect(),
    };
    let epochs = LeaderEpochs::collect(admin, topics_to_describe.iter().map(|topic| (*topic, all_live(topic)))).await;
    let zone = client.zone(&view, &admin.config.zone_mapping);
    let mut shards = partition_leaders::advertised_replicas(&view, zone, epochs.leaders());
    let client_rack = Some(context.connection.state.rack()).filter(|rack| !rack.is_empty());
    if let Some(zone) = client_rack.and_then(|rack| admin.config.zone_mapping.resolve(rack, &known_zones(&view))) {
        partition_leaders::add_read_replicas(&mut shards, &view, zone);
    }
    let describer =
        TopicDescriber { view: &view, shards, leader_epoch: |shard, topic: &_| epochs.advertised(&view, shard, topic) };
    let mut topics: Vec<TopicMetadata> = match requested {
        None => topics_to_describe.into_iter().map(|topic| describer.topic(topic)).collect(),
        Some(requested) => requested.iter().map(|topic| describer.requested_topic(topic, &failed)).collect(),
    };
    if request.include_topic_authorized_operations {
        topics.iter_mut().for_each(|topic| add_authorized_operations(&mut topic.topic, permissions));
    }
    topics.extend(denied.unwrap_or_default());
    let response = MetadataResponse::default()
        .with_brokers(brokers(&admin.advertised_brokers.list(&view, Instant::now()), &client.listener))
        .with_cluster_id(Some(StrBytes::from_string(admin.cluster.cluster_id().to_string())))
        .with_controller_id(admin.controller(&view).0.into());
    let response = if !request.include_cluster_authorized_operations {
        response
    } else if permissions.allows(Operation::Describe, Resource::Cluster) {
        let operations = permissions.authorized_operations(CLUSTER_OPERATIONS, Resource::Cluster);
        response.with_cluster_authorized_operations(operations)
    } else {
        response.with_cluster_authorized_operations(0)
    };
    metadata::encode(version, &response, &topics, |topic, index| {
        view.topic(topic.topic_id.into()).is_some_and(|topic| begins_with_leader(&view, topic, index))
    })
}

/// As in Kafka, a topic that does not exist has operations too, but not an unknown id.
fn add_authorized_operations(topic: &mut MetadataResponseTopic, permissions: &Permissions) {
    if let Some(name) = &topic.name {
        topic.topic_authorized_operations = permissions.authorized_operations(TOPIC_OPERATIONS, Resource::Topic(name));
    }
}

fn has_unsupported_topic_ids(version: i16, topics: &[MetadataRequestTopic]) -> bool {
    version < IDS_SINCE && topics.iter().any(|topic| topic.name.is_none() || !topic.topic_id.is_nil())
}

/// The requested topics without duplicates; `None` requests all topics.
fn requested_topics(version: i16, topics: Option<Vec<MetadataRequestTopic>>) -> Option<Vec<TopicRef>> {
    let topics = topics.filter(|topics| version >= NULL_MEANS_ALL_SINCE || !topics.is_empty())?;
    let requested = topics.into_iter().map(|topic| match topic.name {
        _ if version >= IDS_SINCE && !topic.topic_id.is_nil() => TopicRef::Id(topic.topic_id.into()),
        name => TopicRef::Name(name.unwrap_or_default().0),
    });
    Some(distinct(requested, TopicRef::clone).collect())
}

/// Removes the topics that the client may not see or may not create, and returns them with an error. Unknown ids are
/// removed too, because permissions cannot be checked before their topics appear.
fn take_denied(
    view: &RootState,
    requested: &mut Vec<TopicRef>,
    create: bool,
    permissions: &Permissions,
) -> Vec<TopicMetadata> {
    if permissions.is_unrestricted() {
        return Vec::new();
    }
    let may_create_all = !create || permissions.has(Operation::Create, Resource::Cluster);
    let may_create = |name: &str| {
        let topic = Resource::Topic(name);
        // Logs only denials. `auto_create` logs the created topics.
        may_create_all || permissions.has(Operation::Create, topic) || permissions.allows(Operation::Create, topic)
    };
    let mut denied = Vec::new();
    requested.retain(|topic_ref| {
        let found = view.authorized_topic(topic_ref, Operation::Describe, permissions);
        let error = match (found, topic_ref) {
            (Ok(_), _) => return true,
            (Err(ErrorCode::UnknownTopicOrPartition), TopicRef::Name(name)) if may_create(name) => return true,
            (Err(ErrorCode::UnknownTopicOrPartition), _) => ErrorCode::TopicAuthorizationFailed,
            (Err(error), _) => error,
        };
        denied.push(failed_topic(topic_ref, error));
        false
    });
    denied
}

/// Creates missing topics, and waits for topics that are being created. Returns the errors of topics that are not ready
/// in time.
async fn wait_until_ready(
    context: &RequestContext,
    view: Arc<RootState>,
    requested: &[TopicRef],
    create: bool,
) -> HashMap<TopicRef, ErrorCode> {
    let admin = &context.services.admin;
    let deadline = Instant::now() + CREATION_WAIT;
    let may_create = |topic_ref: &TopicRef| match topic_ref {
        TopicRef::Name(name) => create && internal_topics::reject_reserved(name).is_ok(),
        TopicRef::Id(_) => false,
    };
    let not_ready = requested.iter().filter(|topic_ref| match view.resolve_topic(topic_ref) {
        Some(topic) => topic.live_partitions == 0,
        None => may_create(topic_ref),
    });
    let not_ready: Vec<TopicRef> = not_ready.cloned().collect();
    let results = topics::map_concurrently(not_ready, async |topic_ref: TopicRef| {
        let ready = match (&topic_ref, view.resolve_topic(&topic_ref)) {
            (_, Some(topic)) => admin.wait_until_live(topic.id, 1, deadline).await,
            (TopicRef::Name(name), None) => auto_create(context, name, deadline).await,
            (TopicRef::Id(_), None) => return None,
        };
        Some((topic_ref, creation_error_code(&ready.err()?)))
    });
    results.await.into_iter().flatten().collect()
}

async fn auto_create(context: &RequestContext, name: &StrBytes, deadline: Instant) -> Result<Arc<Topic>, AdminError> {
    if !context.permissions.allows_in_cluster(Operation::Create, Resource::Topic(name)) {
        return Err(AdminError::TopicAuthorizationFailed);
    }
    let admin = &context.services.admin;
    if let Some(mirrors) = &admin.mirrors
        && mirrors.reserves(name).await
    {
        return Err(RootRejection::UnknownTopic.into());
    }
    let request = CreatableTopic::default().with_name(name.clone().into());
    let request = request.with_num_partitions(-1).with_replication_factor(-1);
    let created = match topics::validate_new_topic(&admin.cluster.view(), &admin.config, &request) {
        Ok(new) => admin.create_topic(new, deadline).await,
        Err(e) => Err(e),
    };
    match created {
        // Another client has created the topic in the meantime.
        Err(AdminError::Cluster(MetadataError::Rejected(RootRejection::TopicExists))) => {
            let id =
                admin.cluster.view().topic_by_name(name).map(|topic| topic.id).ok_or(RootRejection::UnknownTopic)?;
            admin.wait_until_live(id, 1, deadline).await
        }
        created => created,
    }
}

/// The error code of a topic that is not ready. Clients retry, unless the topic cannot be created.
fn creation_error_code(e: &AdminError) -> ErrorCode {
    // Too many brokers are down.
    if matches!(e, AdminError::Cluster(MetadataError::Rejected(RootRejection::NoShard))) {
        return ErrorCode::UnknownTopicOrPartition;
    }
    match e.code() {
        ErrorCode::NotController | ErrorCode::RequestTimedOut => ErrorCode::LeaderNotAvailable,
        code => code,
    }
}

fn brokers(brokers: &[&Arc<BrokerRegistration>], listener: &str) -> Vec<MetadataResponseBroker> {
    let brokers = brokers.iter().filter_map(|broker| {
        let (host, port) = broker.address_for(listener)?;
        let described = MetadataResponseBroker::default()
            .with_node_id(broker.id.0.into())
            .with_host(StrBytes::from_string(host.to_owned()))
            .with_port(port.into())
            .with_rack(rack(broker));
        Some(described)
    });
    brokers.collect()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::common::sample;

    fn named(name: &'static str) -> MetadataRequestTopic {
        MetadataRequestTopic::default().with_name(Some(StrBytes::from_static_str(name).into()))
    }

    fn by_name(name: &'static str) -> TopicRef {
        TopicRef::Name(StrBytes::from_static_str(name))
    }

    #[test]
    fn all_topics_are_requested_by_null_and_in_version_zero_by_an_empty_list() {
        assert_eq!(requested_topics(0, Some(vec![])), None);
        assert_eq!(requested_topics(1, Some(vec![])), Some(vec![]));
        assert_eq!(requested_topics(1, None), None);
        assert_eq!(requested_topics(0, Some(vec![named("a")])), Some(vec![by_name("a")]));
    }

    #[test]
    fn topics_are_requested_by_name_or_id_without_duplicates() {
        let id = Uuid::from_bytes([3; 16]);
        let with_id = MetadataRequestTopic::default().with_name(None).with_topic_id(id);
        let nameless = MetadataRequestTopic::default().with_name(None);
        let topics = vec![named("a"), with_id.clone(), named("a"), with_id.clone(), nameless];
        assert_eq!(requested_topics(12, Some(topics)), Some(vec![by_name("a"), TopicRef::Id(id.into()), by_name("")]));
        assert_eq!(requested_topics(11, Some(vec![with_id.with_name(named("b").name)])), Some(vec![by_name("b")]));
    }

    /// Name, id and error code of a topic.
    type Denied = (Option<String>, Uuid, i16);

    /// Requests an existing topic by name and by id, an unknown name and an unknown id. Returns the remaining topics,
    /// and those that were removed.
    fn take(create: bool, permissions: &Permissions) -> (Vec<TopicRef>, Vec<Denied>) {
        let mut view = sample::cluster(&["a"]);
        let id = sample::topic(&mut view, "t", 1, 1, 1);
        let mut requested = vec![by_name("t"), TopicRef::Id(id), by_name("new"), TopicRef::Id(sample::topic_id(9))];
        let denied = take_denied(&view, &mut requested, create, permissions).into_iter().map(|denied| {
            let MetadataResponseTopic { name, topic_id, error_code, .. } = denied.topic;
            (name.map(|name| name.to_string()), topic_id, error_code)
        });
        let denied = denied.collect();
        (requested, denied)
    }

    #[test]
    fn denied_topics_show_only_what_was_requested() {
        let id = |byte| sample::topic_id(byte).into();
        let unknown_id = (None, id(9), ErrorCode::UnknownTopicId.code());
        let denied = ErrorCode::TopicAuthorizationFailed.code();
        let by_name = |name: &str| (Some(name.to_owned()), Uuid::nil(), denied);
        let all = vec![by_name("t"), (None, id(1), denied), by_name("new"), unknown_id];
        assert_eq!(take(true, &sample::permissions(&[])), (vec![], all));
        assert!(take(true, &Permissions::unrestricted()).1.is_empty());
    }

    #[test]
    fn topics_have_authorized_operations_even_if_they_do_not_exist() {
        let permissions = sample::permissions(&[(Operation::Describe, Resource::Topic("t"))]);
        let operations = |topic_ref: TopicRef| {
            let mut topic = failed_topic(&topic_ref, topic_ref.unknown_topic_error()).topic;
            add_authorized_operations(&mut topic, &permissions);
            topic.topic_authorized_operations
        };
        assert_eq!(operations(by_name("t")), 1 << Operation::Describe.code());
        assert_eq!(operations(TopicRef::Id(sample::topic_id(9))), i32::MIN);
    }

    #[test]
    fn missing_topics_are_created_with_permission_for_the_cluster_or_the_topic() {
        let (topic, new) = (Resource::Topic("t"), Resource::Topic("new"));
        let describe = [(Operation::Describe, topic), (Operation::Describe, new)];
        let remaining = |create, allowed: &[(Operation, Resource<'static>)]| {
            let (remaining, _) = take(create, &sample::permissions(&[&describe[..], allowed].concat()));
            remaining.contains(&by_name("new"))
        };
        assert!(remaining(false, &[]));
        assert!(!remaining(true, &[(Operation::Create, topic)]));
        assert!(remaining(true, &[(Operation::Create, new)]));
        assert!(remaining(true, &[(Operation::Create, Resource::Cluster)]));
    }
}
