//! ACLs: what they deny, when changes take effect, and the APIs that manage them.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::*;
use milepost_security::{Operation, PatternType, PermissionType, ResourceType};
use milepost_wire::protocol::ErrorCode;

use crate::support::{TOPIC, TestClient, TestTopic, start_broker_in, str_bytes};

/// ACLs decide. The test client is anonymous, and can manage ACLs because there is none for the cluster.
const FLAGS: &[&str] = &["--authorizer=acl", "--allow-everyone-if-no-acl-found=true"];
const CREATED: i16 = 0;
const DENIED: i16 = ErrorCode::TopicAuthorizationFailed as i16;
const INVALID: i16 = ErrorCode::InvalidRequest as i16;

// Codes in filters.
const ANY: i8 = 1;
const MATCH: i8 = 2;

/// Allows a user to read a topic.
fn acl(principal: &'static str, topic: &'static str) -> AclCreation {
    AclCreation::default()
        .with_resource_type(ResourceType::Topic.code())
        .with_resource_name(str_bytes(topic))
        .with_resource_pattern_type(PatternType::Literal.code())
        .with_principal(str_bytes(principal))
        .with_host(str_bytes("*"))
        .with_operation(Operation::Read.code())
        .with_permission_type(PermissionType::Allow.code())
}

/// Returns the error code of each ACL.
async fn create_acls(client: &mut TestClient, acls: Vec<AclCreation>) -> Vec<i16> {
    let request = CreateAclsRequest::default().with_creations(acls);
    let response: CreateAclsResponse = client.request(ApiKey::CreateAcls, 3, &request).await;
    response.results.iter().map(|result| result.error_code).collect()
}

/// Deletes the ACLs of a user, and returns their number.
async fn delete_acls(client: &mut TestClient, principal: &'static str) -> usize {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(Some(str_bytes(principal)))
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let request = DeleteAclsRequest::default().with_filters(vec![filter]);
    let response: DeleteAclsResponse = client.request(ApiKey::DeleteAcls, 3, &request).await;
    assert_eq!(response.filter_results[0].error_code, 0);
    response.filter_results[0].matching_acls.len()
}

/// Returns the names and principals of the ACLs for topics that the filter selects.
async fn describe_acls(client: &mut TestClient, pattern_type: i8, topic: Option<&'static str>) -> Vec<String> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ResourceType::Topic.code())
        .with_resource_name_filter(topic.map(str_bytes))
        .with_pattern_type_filter(pattern_type)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let response: DescribeAclsResponse = client.request(ApiKey::DescribeAcls, 3, &request).await;
    assert_eq!(response.error_code, 0);
    let acls = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|acl| format!("{} {}", resource.resource_name.as_str(), acl.principal.as_str()))
    });
    let mut acls: Vec<String> = acls.collect();
    acls.sort();
    acls
}

async fn topic_count(client: &mut TestClient) -> usize {
    let response: MetadataResponse =
        client.request(ApiKey::Metadata, 12, &MetadataRequest::default().with_topics(None)).await;
    response.topics.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_without_permissions_sees_no_topics_and_no_records() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FLAGS).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    assert_eq!(topic_count(&mut client).await, 1);

    assert_eq!(create_acls(&mut client, vec![acl("User:other", TOPIC)]).await, [CREATED]);
    assert_eq!(topic_count(&mut client).await, 0);
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, DENIED);
    let fetched = topic.fetch_partition(&mut client, 12, 0, 1 << 20).await;
    assert_eq!((fetched.error_code, fetched.records.unwrap_or_default().len()), (DENIED, 0));

    assert_eq!(create_acls(&mut client, vec![acl("User:ANONYMOUS", TOPIC)]).await, [CREATED]);
    assert_eq!(topic_count(&mut client).await, 1);
    assert_eq!(topic.fetch_partition(&mut client, 12, 0, 1 << 20).await.error_code, 0);
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, DENIED);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_takes_effect_with_the_next_request_of_a_fetch_session() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FLAGS).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let open = topic.fetch_request(12, 0, 1 << 20, 0).with_session_epoch(0);
    let opened: FetchResponse = client.request(ApiKey::Fetch, 12, &open).await;
    let mut epoch = 0;
    // Returns the error codes of the partitions in the response.
    let mut poll = async |client: &mut TestClient| -> Vec<i16> {
        epoch += 1;
        let request = topic.fetch_request(12, 0, 1 << 20, 0).with_topics(vec![]);
        let request = request.with_session_id(opened.session_id).with_session_epoch(epoch);
        let response: FetchResponse = client.request(ApiKey::Fetch, 12, &request).await;
        assert_eq!(response.error_code, 0);
        response.responses.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code).collect()
    };
    for _ in 0..2 {
        // After some polls without news, the broker no longer reads the partitions.
        for _ in 0..4 {
            assert_eq!(poll(&mut client).await, [] as [i16; 0]);
        }
        let deny = acl("User:ANONYMOUS", TOPIC).with_permission_type(PermissionType::Deny.code());
        assert_eq!(create_acls(&mut client, vec![deny]).await, [CREATED]);
        assert_eq!(poll(&mut client).await, [DENIED]);
        assert_eq!(poll(&mut client).await, [DENIED]);
        assert_eq!(delete_acls(&mut client, "User:ANONYMOUS").await, 1);
        assert_eq!(poll(&mut client).await, [0]);
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_select_acls() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FLAGS).await;
    let prefixed = acl("User:a", "lo").with_resource_pattern_type(PatternType::Prefixed.code());
    let acls = vec![acl("User:a", "logs"), acl("User:b", "logs"), prefixed, acl("User:b", "*"), acl("User:a", "other")];
    assert_eq!(create_acls(&mut client, acls.clone()).await, [CREATED; 5]);
    assert_eq!(create_acls(&mut client, acls).await, [CREATED; 5], "existing ACLs are no error");

    assert_eq!(describe_acls(&mut client, ANY, None).await.len(), 5);
    assert_eq!(describe_acls(&mut client, ANY, Some("logs")).await, ["logs User:a", "logs User:b"]);
    let matching = ["* User:b", "lo User:a", "logs User:a", "logs User:b"];
    assert_eq!(describe_acls(&mut client, MATCH, Some("logs")).await, matching);
    assert_eq!(describe_acls(&mut client, PatternType::Prefixed.code(), None).await, ["lo User:a"]);

    assert_eq!(delete_acls(&mut client, "User:a").await, 3);
    assert_eq!(delete_acls(&mut client, "User:a").await, 0);
    assert_eq!(describe_acls(&mut client, ANY, None).await, ["* User:b", "logs User:b"]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_acls_are_rejected_and_the_others_created() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FLAGS).await;
    let acls = vec![
        acl("User:a", "t").with_resource_type(ResourceType::Cluster.code()),
        acl("User:a", ""),
        acl("a", "t"),
        acl("User:a", "t").with_operation(99),
        acl("User:a", "t").with_resource_type(99),
        acl("User:a", "t"),
    ];
    assert_eq!(create_acls(&mut client, acls).await, [INVALID, INVALID, INVALID, INVALID, INVALID, CREATED]);
    assert_eq!(describe_acls(&mut client, ANY, None).await, ["t User:a"]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_report_mode_denies_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &["--authorizer=report"]).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    let deny = acl("User:*", "*").with_permission_type(PermissionType::Deny.code());
    assert_eq!(create_acls(&mut client, vec![deny]).await, [CREATED]);
    assert_eq!(topic_count(&mut client).await, 1);
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0);
    assert_eq!(topic.fetch_partition(&mut client, 12, 0, 1 << 20).await.error_code, 0);
    broker.shut_down().await;
}

async fn set_group_config(client: &mut TestClient, name: &'static str, value: &'static str) -> i16 {
    const GROUP: i8 = 32;
    let config = AlterableConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)));
    let resource = AlterConfigsResource::default().with_resource_type(GROUP).with_resource_name(str_bytes("g"));
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource.with_configs(vec![config])]);
    let response: IncrementalAlterConfigsResponse = client.request(ApiKey::IncrementalAlterConfigs, 1, &request).await;
    response.responses[0].error_code
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_are_directed_only_with_read_on_the_group_and_write_on_the_topic() {
    const TARGET: &str = "errors.deadletterqueue.topic.name";
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), FLAGS).await;
    create_acls(&mut client, vec![acl("User:other", "dlq.other")]).await;
    assert_eq!(set_group_config(&mut client, TARGET, "dlq.other").await, DENIED);
    assert_eq!(set_group_config(&mut client, TARGET, "dlq.own").await, 0);

    let of_group = acl("User:ANONYMOUS", "g").with_resource_type(ResourceType::Group.code());
    create_acls(&mut client, vec![of_group.with_operation(Operation::AlterConfigs.code())]).await;
    for (name, value) in [(TARGET, "dlq.second"), ("errors.deadletterqueue.copy.record.enable", "true")] {
        assert_eq!(set_group_config(&mut client, name, value).await, ErrorCode::GroupAuthorizationFailed.code());
    }
    assert_eq!(
        set_group_config(&mut client, "share.auto.offset.reset", "earliest").await,
        0,
        "the stored target stays"
    );
    broker.shut_down().await;
}
