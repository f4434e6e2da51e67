//! Topics over a socket of a real broker: create, describe, extend and delete them.

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::*;
use milepost_wire::protocol::ErrorCode;

use crate::support::{TestClient, start_broker_in, str_bytes};

trait AdminRequests {
    async fn metadata(&mut self, version: i16, name: &'static str) -> MetadataResponseTopic;
    async fn create(&mut self, version: i16, topics: Vec<CreatableTopic>, validate_only: bool) -> CreateTopicsResponse;
}

impl AdminRequests for TestClient {
    async fn metadata(&mut self, version: i16, name: &'static str) -> MetadataResponseTopic {
        let topic = MetadataRequestTopic::default().with_name(Some(str_bytes(name).into()));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        let response: MetadataResponse = self.request(ApiKey::Metadata, version, &request).await;
        assert_eq!((response.brokers.len(), response.controller_id.0), (1, if version == 0 { -1 } else { 0 }));
        response.topics.into_iter().next().unwrap()
    }

    async fn create(&mut self, version: i16, topics: Vec<CreatableTopic>, validate_only: bool) -> CreateTopicsResponse {
        let request = CreateTopicsRequest::default().with_topics(topics).with_validate_only(validate_only);
        self.request(ApiKey::CreateTopics, version, &request).await
    }
}

fn creatable(name: &'static str, partitions: i32) -> CreatableTopic {
    let topic = CreatableTopic::default().with_name(str_bytes(name).into());
    topic.with_num_partitions(partitions).with_replication_factor(1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_are_usable_after_the_create_response_and_gone_after_the_delete_response() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &["--num-partitions=3"]).await;

    let validated = client.create(7, vec![creatable("t", 2)], true).await;
    assert_eq!((validated.topics[0].error_code, validated.topics[0].num_partitions), (0, 2));
    let created = client.create(7, vec![creatable("t", 2), creatable("u", -1), creatable("u", 1)], false).await;
    let codes: Vec<i16> = created.topics.iter().map(|topic| topic.error_code).collect();
    assert_eq!(codes, [0, ErrorCode::InvalidRequest.code()]);
    assert!(created.topics[0].configs.as_ref().is_some_and(|configs| configs.len() > 30));
    let again = client.create(2, vec![creatable("t", 2)], false).await;
    assert_eq!(again.topics[0].error_code, ErrorCode::TopicAlreadyExists.code());

    let topic = client.metadata(12, "t").await;
    assert_eq!((topic.error_code, topic.topic_id), (0, created.topics[0].topic_id));
    assert_eq!(topic.partitions.len(), 2);
    assert!(topic.partitions.iter().all(|p| p.leader_id.0 == 0 && p.leader_epoch > 0 && p.error_code == 0));

    let grow = CreatePartitionsTopic::default().with_name(str_bytes("t").into()).with_count(5).with_assignments(None);
    let grow = CreatePartitionsRequest::default().with_topics(vec![grow]).with_timeout_ms(30_000);
    let grown: CreatePartitionsResponse = client.request(ApiKey::CreatePartitions, 3, &grow).await;
    assert_eq!(grown.results[0].error_code, 0);
    assert_eq!(client.metadata(0, "t").await.partitions.len(), 5);
    let grown: CreatePartitionsResponse = client.request(ApiKey::CreatePartitions, 0, &grow).await;
    assert_eq!(grown.results[0].error_code, ErrorCode::InvalidPartitions.code());

    let by_id = DeleteTopicState::default().with_topic_id(topic.topic_id);
    let delete = DeleteTopicsRequest::default().with_topics(vec![by_id]).with_timeout_ms(30_000);
    let deleted: DeleteTopicsResponse = client.request(ApiKey::DeleteTopics, 6, &delete).await;
    assert_eq!((deleted.responses[0].error_code, deleted.responses[0].name.as_ref().unwrap().as_str()), (0, "t"));
    let deleted: DeleteTopicsResponse = client.request(ApiKey::DeleteTopics, 6, &delete).await;
    assert_eq!(deleted.responses[0].error_code, ErrorCode::UnknownTopicId.code());
    let by_name = DeleteTopicsRequest::default().with_topic_names(vec![str_bytes("t").into()]);
    let deleted: DeleteTopicsResponse = client.request(ApiKey::DeleteTopics, 1, &by_name).await;
    assert_eq!(deleted.responses[0].error_code, ErrorCode::UnknownTopicOrPartition.code());

    let created = client.create(5, vec![creatable("t", 1)], false).await;
    assert_eq!(created.topics[0].error_code, 0, "the name can be reused immediately");
    let again = client.metadata(13, "t").await;
    assert_ne!(again.topic_id, topic.topic_id);
    // Clients that have metadata of the deleted topic ignore metadata with a lower leader epoch.
    assert!(again.partitions[0].leader_epoch > topic.partitions[0].leader_epoch);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_creates_missing_topics() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &["--num-partitions=3"]).await;
    let topic = client.metadata(4, "made.on_demand").await;
    assert_eq!((topic.error_code, topic.partitions.len()), (0, 3));
    assert_eq!(client.metadata(13, "made_on.demand").await.error_code, ErrorCode::InvalidTopic.code());
    let all = MetadataRequest::default().with_topics(None);
    let all: MetadataResponse = client.request(ApiKey::Metadata, 9, &all).await;
    assert_eq!((all.topics.len(), all.brokers[0].rack.as_deref()), (1, Some("local")));

    let request =
        DescribeConfigsResource::default().with_resource_type(2).with_resource_name(str_bytes("made.on_demand"));
    let request = request.with_configuration_keys(Some(vec![str_bytes("retention.ms")]));
    let request = DescribeConfigsRequest::default().with_resources(vec![request]).with_include_synonyms(true);
    for version in 1..=4 {
        let response: DescribeConfigsResponse = client.request(ApiKey::DescribeConfigs, version, &request).await;
        assert_eq!((response.results[0].configs.len(), response.results[0].error_code), (1, 0));
        assert_eq!(response.results[0].configs[0].value.as_deref(), Some("604800000"));
    }
    for version in 0..=2 {
        let request = DescribeClusterRequest::default();
        let response: DescribeClusterResponse = client.request(ApiKey::DescribeCluster, version, &request).await;
        assert_eq!(
            (response.brokers.len(), response.error_code, Some(response.cluster_id)),
            (1, 0, all.cluster_id.clone())
        );
    }
    let mut ids = Vec::new();
    for version in 0..=5 {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        let response: InitProducerIdResponse = client.request(ApiKey::InitProducerId, version, &request).await;
        assert_eq!((response.error_code, response.producer_epoch), (0, 0));
        ids.push(response.producer_id.0);
    }
    ids.dedup();
    assert_eq!(ids.len(), 6, "every producer has its own id");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_and_feature_requests_that_kafka_rejects_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &[]).await;
    let created = client.create(7, vec![creatable("t", 1)], false).await;
    // Versions 10 and 11 have the topic id field, but reject requests that use it.
    for (version, error) in [(10, 42), (11, 42), (12, 0)] {
        let by_id = MetadataRequestTopic::default().with_name(None).with_topic_id(created.topics[0].topic_id);
        let by_id = if version < 12 { by_id.with_name(Some(str_bytes("t").into())) } else { by_id };
        let request = MetadataRequest::default().with_topics(Some(vec![by_id]));
        let response: MetadataResponse = client.request(ApiKey::Metadata, version, &request).await;
        assert_eq!(response.topics[0].error_code, error, "{version}");
    }
    let reserved = client.metadata(4, "__cluster_metadata").await;
    assert_eq!(
        reserved.error_code,
        ErrorCode::UnknownTopicOrPartition.code(),
        "reserved names are not created automatically"
    );
    let update = FeatureUpdateKey::default().with_feature(str_bytes("no.such.version")).with_max_version_level(1);
    let request = UpdateFeaturesRequest::default().with_feature_updates(vec![update]).with_timeout_ms(30_000);
    for version in 0..=2 {
        let response: UpdateFeaturesResponse = client.request(ApiKey::UpdateFeatures, version, &request).await;
        assert!(response.error_code != 0 && response.results.is_empty(), "{version}: {response:?}");
    }
    broker.shut_down().await;
}

/// Without an authorizer, clients are authorized for all operations (Kafka: `AuthHelper.authorizedOperations`).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_operations_are_authorized_without_an_authorizer() {
    const NOT_INCLUDED: i32 = i32::MIN;
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &[]).await;
    client.create(7, vec![creatable("t", 1)], false).await;
    let topics =
        ["t", "not/a/name"].map(|name| MetadataRequestTopic::default().with_name(Some(str_bytes(name).into())));
    for (version, included) in [(8, true), (10, true), (8, false), (13, false)] {
        let request = MetadataRequest::default()
            .with_topics(Some(topics.to_vec()))
            .with_include_topic_authorized_operations(included)
            .with_include_cluster_authorized_operations(included);
        let response: MetadataResponse = client.request(ApiKey::Metadata, version, &request).await;
        let on_topics: Vec<i32> = response.topics.iter().map(|topic| topic.topic_authorized_operations).collect();
        assert_eq!(on_topics, [if included { 0b1101_1111_1000 } else { NOT_INCLUDED }; 2], "version {version}");
        assert_eq!(response.cluster_authorized_operations, if included { 0b1_1111_1010_0000 } else { NOT_INCLUDED });
    }
    for (version, included) in [(0, true), (2, true), (1, false)] {
        let request = DescribeClusterRequest::default().with_include_cluster_authorized_operations(included);
        let response: DescribeClusterResponse = client.request(ApiKey::DescribeCluster, version, &request).await;
        assert_eq!(response.cluster_authorized_operations, if included { 0b1_1111_1010_0000 } else { NOT_INCLUDED });
    }
    let request = DescribeTopicPartitionsRequest::default().with_response_partition_limit(10);
    let response: DescribeTopicPartitionsResponse = client.request(ApiKey::DescribeTopicPartitions, 0, &request).await;
    assert_eq!(response.topics[0].topic_authorized_operations, 0b1101_1111_1000);
    broker.shut_down().await;
}
