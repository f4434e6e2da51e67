//! Dynamic configs over a socket of a real broker: they can be changed, described, and take effect.

use std::time::Duration;

use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig as ReplacingConfig};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource as IncrementalResource, AlterableConfig,
};
use kafka_protocol::messages::*;
use milepost_cluster::dynamic_config::topic::TOPIC_CONFIGS;
use milepost_cluster::metadata::{ConfigResourceId, Configs, RootEntry};
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use milepost_wire::batch::{BatchHeader, Codec, records};
use milepost_wire::protocol::ErrorCode;

use crate::support::{T0, TOPIC, TestClient, TestTopic, record_batch, start_broker, str_bytes};

pub const TOPIC_RESOURCE: i8 = 2;
pub const BROKER_RESOURCE: i8 = 4;
const CLIENT_METRICS_RESOURCE: i8 = 16;
const BROKER_LOGGER_RESOURCE: i8 = 8;
pub const GROUP_RESOURCE: i8 = 32;
pub const SET: i8 = 0;
const DELETE: i8 = 1;

/// Changes one config and returns the error code.
pub async fn alter(
    client: &mut TestClient,
    kind: i8,
    name: &'static str,
    change: (&'static str, i8, &'static str),
) -> i16 {
    let (key, operation, value) = change;
    let value = (operation != DELETE).then(|| str_bytes(value));
    let config =
        AlterableConfig::default().with_name(str_bytes(key)).with_config_operation(operation).with_value(value);
    let resource = IncrementalResource::default()
        .with_resource_type(kind)
        .with_resource_name(str_bytes(name))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse = client.request(ApiKey::IncrementalAlterConfigs, 1, &request).await;
    response.responses[0].error_code
}

/// Describes one config: (value, source).
pub async fn describe(
    client: &mut TestClient,
    kind: i8,
    name: &'static str,
    key: &'static str,
) -> (Option<String>, i8) {
    let resource = DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(str_bytes(name));
    let resource = resource.with_configuration_keys(Some(vec![str_bytes(key)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response: DescribeConfigsResponse = client.request(ApiKey::DescribeConfigs, 4, &request).await;
    let config = &response.results[0].configs[0];
    (config.value.as_ref().map(ToString::to_string), config.config_source)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configs_are_set_and_described_for_every_resource_type() {
    let (broker, mut client, _dir) = start_broker().await;
    TestTopic::create(&mut client, 1, &[]).await;
    for (kind, name, key, value, source) in [
        (TOPIC_RESOURCE, TOPIC, "retention.ms", "5000", 1),
        (BROKER_RESOURCE, "", "log.retention.bytes", "7", 3),
        (BROKER_RESOURCE, "0", "log.flush.interval.messages", "5", 2),
        (GROUP_RESOURCE, "g", "consumer.session.timeout.ms", "50000", 8),
        (CLIENT_METRICS_RESOURCE, "m", "interval.ms", "1000", 7),
    ] {
        assert_eq!(alter(&mut client, kind, name, (key, SET, value)).await, 0, "{key}");
        assert_eq!(describe(&mut client, kind, name, key).await, (Some(value.to_owned()), source), "{key}");
    }
    // Topics inherit cluster-wide broker configs.
    assert_eq!(describe(&mut client, TOPIC_RESOURCE, TOPIC, "retention.bytes").await, (Some("7".to_owned()), 3));
    let listed: ListConfigResourcesResponse =
        client.request(ApiKey::ListConfigResources, 1, &ListConfigResourcesRequest::default()).await;
    assert_eq!(listed.config_resources.len(), 5, "the topic, the broker, its loggers, the subscription, the group");
    for (kind, code, count) in [(BROKER_LOGGER_RESOURCE, ErrorCode::None, 1), (3, ErrorCode::UnsupportedVersion, 0)] {
        let request = ListConfigResourcesRequest::default().with_resource_types(vec![kind]);
        let listed: ListConfigResourcesResponse = client.request(ApiKey::ListConfigResources, 1, &request).await;
        assert_eq!((listed.error_code, listed.config_resources.len()), (code.code(), count));
    }
    let rules: DescribeAclsResponse = client.request(ApiKey::DescribeAcls, 3, &DescribeAclsRequest::default()).await;
    let disabled = ErrorCode::SecurityDisabled.code();
    assert_eq!((rules.error_code, rules.resources.len()), (disabled, 0), "there are no rules, and no authorizer");
    let request = CreateAclsRequest::default().with_creations(vec![AclCreation::default(); 2]);
    let created: CreateAclsResponse = client.request(ApiKey::CreateAcls, 3, &request).await;
    assert_eq!(created.results.iter().map(|result| result.error_code).collect::<Vec<_>>(), [disabled; 2]);
    let request = DeleteAclsRequest::default().with_filters(vec![DeleteAclsFilter::default(); 2]);
    let deleted: DeleteAclsResponse = client.request(ApiKey::DeleteAcls, 3, &request).await;
    assert_eq!(deleted.filter_results.iter().map(|result| result.error_code).collect::<Vec<_>>(), [disabled; 2]);
    let request = DescribeUserScramCredentialsRequest::default();
    let users: DescribeUserScramCredentialsResponse =
        client.request(ApiKey::DescribeUserScramCredentials, 0, &request).await;
    assert_eq!((users.error_code, users.results.len()), (0, 0));
    assert_eq!(alter(&mut client, TOPIC_RESOURCE, TOPIC, ("retention.ms", DELETE, "")).await, 0);
    assert_eq!(describe(&mut client, TOPIC_RESOURCE, TOPIC, "retention.ms").await.1, 5);

    for (kind, name, key, value, error) in [
        (TOPIC_RESOURCE, TOPIC, "retention.ms", "-2", ErrorCode::InvalidConfig),
        (TOPIC_RESOURCE, "nowhere", "retention.ms", "1", ErrorCode::UnknownTopicOrPartition),
        (TOPIC_RESOURCE, "nowhere", "retention.ms", "x", ErrorCode::InvalidConfig),
        (BROKER_LOGGER_RESOURCE, "0", "kafka.server.KafkaApis", "DEBUG", ErrorCode::InvalidConfig),
        (BROKER_RESOURCE, "0", "broker.id", "4", ErrorCode::InvalidRequest),
        (BROKER_RESOURCE, "1", "log.retention.ms", "4", ErrorCode::InvalidRequest),
        (GROUP_RESOURCE, "", "consumer.session.timeout.ms", "50000", ErrorCode::InvalidRequest),
        (CLIENT_METRICS_RESOURCE, "m", "interval.ms", "1", ErrorCode::InvalidRequest),
    ] {
        assert_eq!(alter(&mut client, kind, name, (key, SET, value)).await, error.code(), "{key}");
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alter_configs_replaces_all_configs_and_validation_changes_nothing() {
    let (broker, mut client, _dir) = start_broker().await;
    TestTopic::create(&mut client, 1, &[("retention.ms", "5")]).await;
    for (version, validate_only, value) in [(0, true, "604800000"), (1, false, "604800000"), (2, false, "604800000")] {
        let config =
            ReplacingConfig::default().with_name(str_bytes("retention.bytes")).with_value(Some(str_bytes("7")));
        let resource =
            AlterConfigsResource::default().with_resource_type(TOPIC_RESOURCE).with_resource_name(str_bytes(TOPIC));
        let request = AlterConfigsRequest::default().with_resources(vec![resource.with_configs(vec![config])]);
        let request = request.with_validate_only(validate_only);
        let response: AlterConfigsResponse = client.request(ApiKey::AlterConfigs, version, &request).await;
        assert_eq!(response.responses[0].error_code, 0);
        let retention = describe(&mut client, TOPIC_RESOURCE, TOPIC, "retention.ms").await.0;
        assert_eq!(retention.as_deref(), Some(if validate_only { "5" } else { value }));
    }
    assert_eq!(describe(&mut client, TOPIC_RESOURCE, TOPIC, "retention.bytes").await, (Some("7".to_owned()), 1));
    assert!(TOPIC_CONFIGS.len() > 30);
    broker.shut_down().await;
}

/// An earlier version may have stored such a config.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn security_configs_are_rejected_never_returned_and_deletable() {
    const SECRET: &str = "ssl.key.password";
    let (broker, mut client, _dir) = start_broker().await;
    let refused = ErrorCode::InvalidRequest.code();
    for name in ["", "0"] {
        assert_eq!(alter(&mut client, BROKER_RESOURCE, name, (SECRET, SET, "letmein")).await, refused);
        let config = ReplacingConfig::default().with_name(str_bytes(SECRET)).with_value(Some(str_bytes("letmein")));
        let resource =
            AlterConfigsResource::default().with_resource_type(BROKER_RESOURCE).with_resource_name(str_bytes(name));
        let request = AlterConfigsRequest::default().with_resources(vec![resource.with_configs(vec![config])]);
        let response: AlterConfigsResponse = client.request(ApiKey::AlterConfigs, 2, &request).await;
        assert_eq!(response.responses[0].error_code, refused);
    }
    let after = Configs::from([(SECRET.to_owned(), "letmein".to_owned())]);
    let stored = RootEntry::AlterConfigs { resource: ConfigResourceId::AllBrokers, before: Configs::new(), after };
    broker.cluster().propose(stored, Duration::from_secs(30)).await.unwrap();
    assert_eq!(describe(&mut client, BROKER_RESOURCE, "", SECRET).await.0, None);
    assert_eq!(alter(&mut client, BROKER_RESOURCE, "", ("log.retention.bytes", SET, "7")).await, 0);
    assert_eq!(alter(&mut client, BROKER_RESOURCE, "", (SECRET, DELETE, "")).await, 0);
    let left = broker.cluster().view().configs(&ConfigResourceId::AllBrokers).cloned().unwrap_or_default();
    assert_eq!(left.keys().collect::<Vec<_>>(), ["log.retention.bytes"]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_timestamp_type_can_change() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let key = "message.timestamp.type";
    for (change, stamped) in [(("", SET, ""), false), ((key, SET, "LogAppendTime"), true), ((key, DELETE, ""), false)] {
        if !change.0.is_empty() {
            assert_eq!(alter(&mut client, TOPIC_RESOURCE, TOPIC, change).await, 0);
        }
        // The shards apply the change after the response.
        let mut applied = broker.cluster().root().applied();
        while broker.cluster().view().topic_by_name(TOPIC).unwrap().has_pending_changes() {
            applied.changed().await.unwrap();
        }
        let time = topic.produce_records(&mut client, 1).await.log_append_time_ms;
        assert_eq!(time > T0, stamped);
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_metrics_are_requested_and_accepted() {
    let (broker, mut client, _dir) = start_broker().await;
    // Without a subscription the API is not advertised, because librdkafka would log a message about it.
    let versions: ApiVersionsResponse = client.request(ApiKey::ApiVersions, 0, &ApiVersionsRequest::default()).await;
    assert!(versions.api_keys.iter().all(|api| api.api_key != ApiKey::PushTelemetry as i16));
    let request = GetTelemetrySubscriptionsRequest::default();
    let none: GetTelemetrySubscriptionsResponse = client.request(ApiKey::GetTelemetrySubscriptions, 0, &request).await;
    assert_eq!((none.error_code, none.push_interval_ms, none.requested_metrics.len()), (0, 300_000, 0));
    assert!(!none.client_instance_id.is_nil());
    assert_eq!(alter(&mut client, CLIENT_METRICS_RESOURCE, "m", ("metrics", SET, "a.,b.")).await, 0);
    let versions: ApiVersionsResponse = client.request(ApiKey::ApiVersions, 0, &ApiVersionsRequest::default()).await;
    assert!(versions.api_keys.iter().any(|api| api.api_key == ApiKey::PushTelemetry as i16));
    let request = request.with_client_instance_id(none.client_instance_id);
    let some: GetTelemetrySubscriptionsResponse = client.request(ApiKey::GetTelemetrySubscriptions, 0, &request).await;
    assert_eq!((some.client_instance_id, some.requested_metrics.len()), (none.client_instance_id, 2));
    for (subscription, error) in
        [(none.subscription_id, ErrorCode::UnknownSubscriptionId), (some.subscription_id, ErrorCode::None)]
    {
        let push = PushTelemetryRequest::default().with_client_instance_id(some.client_instance_id);
        let push = push.with_subscription_id(subscription).with_metrics(vec![7; 100].into());
        let response: PushTelemetryResponse = client.request(ApiKey::PushTelemetry, 0, &push).await;
        assert_eq!(response.error_code, error.code());
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_topic_configs_apply_to_the_next_batch() {
    let (broker, mut client, _dir) = start_broker().await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let codec_of = |partition: fetch_response::PartitionData| {
        BatchHeader::peek(&partition.records.unwrap()).unwrap().attributes.codec().unwrap()
    };
    let lz4 = record_batch(20, &BatchOptions { codec: Codec::Lz4, ..BatchOptions::default() });
    let codecs = [("zstd", Codec::Zstd), ("lz4", Codec::Lz4), ("uncompressed", Codec::None), ("producer", Codec::Lz4)];
    for (at, (value, codec)) in (0..).zip(codecs) {
        assert_eq!(alter(&mut client, TOPIC_RESOURCE, TOPIC, ("compression.type", SET, value)).await, 0);
        assert_eq!(topic.produce_batches(&mut client, 9, std::slice::from_ref(&lz4)).await.base_offset, 20 * at);
        let read = topic.fetch_partition(&mut client, 12, 20 * at, 1 << 20).await;
        assert_eq!(records::iter(read.records.as_ref().unwrap(), 1 << 20).unwrap().count(), 20);
        assert_eq!(codec_of(read), codec, "{value}");
    }
    // The compressed batch is small enough, but the stored one would be too large.
    assert_eq!(alter(&mut client, TOPIC_RESOURCE, TOPIC, ("max.message.bytes", SET, "1000")).await, 0);
    let large = topic
        .produce_batches(
            &mut client,
            9,
            &[record_batch(20, &BatchOptions { codec: Codec::Zstd, ..BatchOptions::default() })],
        )
        .await;
    assert_eq!(large.error_code, 0);
    assert_eq!(alter(&mut client, TOPIC_RESOURCE, TOPIC, ("compression.type", SET, "uncompressed")).await, 0);
    let large = topic
        .produce_batches(
            &mut client,
            9,
            &[record_batch(20, &BatchOptions { codec: Codec::Zstd, ..BatchOptions::default() })],
        )
        .await;
    assert_eq!(large.error_code, ErrorCode::MessageTooLarge.code());

    assert_eq!(alter(&mut client, TOPIC_RESOURCE, TOPIC, ("compression.type", DELETE, "")).await, 0);
    assert_eq!(alter(&mut client, TOPIC_RESOURCE, TOPIC, ("cleanup.policy", SET, "compact")).await, 0);
    let keyless = batch(&[NewRecord::new(b"k", b"v", T0), NewRecord::value(b"v", T0)], &BatchOptions::default());
    let refused = topic.produce_batches(&mut client, 9, std::slice::from_ref(&keyless)).await;
    assert_eq!((refused.error_code, refused.record_errors.len()), (ErrorCode::InvalidRecord.code(), 1));
    assert_eq!(refused.record_errors[0].batch_index, 1);
    assert_eq!(alter(&mut client, TOPIC_RESOURCE, TOPIC, ("message.timestamp.before.max.ms", SET, "1000")).await, 0);
    let refused = topic.produce_batches(&mut client, 9, &[keyless]).await;
    assert_eq!((refused.error_code, refused.record_errors.len()), (ErrorCode::InvalidTimestamp.code(), 2));
    assert!(refused.error_message.is_some_and(|message| message.ends_with("due to invalid timestamp")));
    broker.shut_down().await;
}
