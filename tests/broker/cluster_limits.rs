//! Limits that an operator sets for the whole cluster, and the identity that clients can ask for.

use kafka_protocol::messages::{ApiVersionsRequest, DeleteTopicsRequest, TopicName};
use milepost_wire::protocol::ErrorCode;

use crate::configs::{BROKER_RESOURCE, GROUP_RESOURCE, SET, alter};
use crate::support::{TOPIC, start_broker};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_can_widen_the_range_of_a_group_config_and_forbid_deletions() {
    let (broker, mut client, _dir) = start_broker().await;
    let lock = ("share.record.lock.duration.ms", SET, "3600000");
    let limit = ("group.share.max.record.lock.duration.ms", SET, "3600000");
    assert_eq!(alter(&mut client, GROUP_RESOURCE, "g", lock).await, ErrorCode::InvalidConfig.code());
    assert_eq!(alter(&mut client, BROKER_RESOURCE, "0", limit).await, ErrorCode::InvalidRequest.code());
    assert_eq!(alter(&mut client, BROKER_RESOURCE, "", limit).await, 0);
    assert_eq!(alter(&mut client, GROUP_RESOURCE, "g", lock).await, 0);
    assert_eq!(alter(&mut client, BROKER_RESOURCE, "", (limit.0, SET, "60000")).await, 0);
    assert_eq!(alter(&mut client, GROUP_RESOURCE, "g", ("share.delivery.count.limit", SET, "3")).await, 0);
    client.create_topic(TOPIC, 1).await;
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![TopicName(TOPIC.into())]).with_timeout_ms(60_000);
    for (value, error) in [("FALSE", ErrorCode::TopicDeletionDisabled), ("true", ErrorCode::None)] {
        assert_eq!(alter(&mut client, BROKER_RESOURCE, "", ("delete.topic.enable", SET, value)).await, 0);
        assert_eq!(client.call(5, &delete).await.responses[0].error_code, error.code());
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_expects_another_cluster_or_broker_has_to_bootstrap_again() {
    let (broker, mut client, _dir) = start_broker().await;
    let own = broker.cluster().cluster_id();
    for (cluster, node, error) in [
        (Some(own), 0, ErrorCode::None),
        (Some(own), 1, ErrorCode::RebootstrapRequired),
        (Some("other"), 0, ErrorCode::RebootstrapRequired),
        (None, 0, ErrorCode::InvalidRequest),
    ] {
        let request = ApiVersionsRequest::default()
            .with_client_software_name("a".into())
            .with_client_software_version("1".into());
        let request = request.with_cluster_id(cluster.map(|id| id.to_owned().into())).with_node_id(node);
        assert_eq!(client.call(5, &request).await.error_code, error.code());
    }
    broker.shut_down().await;
}
