//! Deleted topics: `milepost topics list --deleted`, `undelete` and `delete --purge`.

use std::time::Duration;

use kafka_protocol::messages::*;
use milepost::broker::BrokerServer;
use milepost_admin::restore::{self, RestoreOptions};
use milepost_security::ResourceType;
use milepost_wire::protocol::ErrorCode;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::strict_topics::{WITH_ACLS, call, commit, reserve, start, start_in};
use crate::support::transactional_client::{TransactionalClient, start_coordinator};
use crate::support::{
    FEW_PARTITIONS, GROUP_KEY, TOPIC, TestClient, TestTopic, batches, config, str_bytes, wait_for_metadata,
};

/// Runs `milepost topics`. Returns its JSON, or its error message.
pub async fn topics(broker: &BrokerServer, arguments: &[&str]) -> Result<Value, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_milepost"));
    command.arg("topics").args(arguments).args(["--json", "--bootstrap", &broker.address().to_string()]);
    let output = command.output().await.unwrap();
    if !output.status.success() {
        return Err(String::from_utf8(output.stderr).unwrap());
    }
    Ok(serde_json::from_slice(&output.stdout).unwrap())
}

async fn assert_fails(broker: &BrokerServer, arguments: &[&str], expected: &str) {
    let message = topics(broker, arguments).await.unwrap_err();
    assert!(message.contains(expected), "{message}");
}

async fn deleted_ids(broker: &BrokerServer) -> Vec<String> {
    let list = topics(broker, &["list", "--deleted"]).await.unwrap();
    list["topics"].as_array().unwrap().iter().map(|topic| topic["id"].as_str().unwrap().to_owned()).collect()
}

async fn offsets(broker: &BrokerServer) -> Vec<(String, i64)> {
    let request = OffsetFetchRequest::default().with_group_id(str_bytes("readers").into()).with_topics(None);
    let response = call(broker, 7, request).await;
    assert_eq!(response.error_code, 0);
    response.topics.iter().map(|topic| (topic.name.to_string(), topic.partitions[0].committed_offset)).collect()
}

async fn leader_epoch(broker: &BrokerServer) -> i32 {
    call(broker, 12, MetadataRequest::default().with_topics(None)).await.topics[0].partitions[0].leader_epoch
}

fn partitions_in_shards(broker: &BrokerServer) -> usize {
    broker.shards().all().iter().map(|shard| shard.replica().read(|state| state.partitions().count())).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_topic_returns_with_its_records_configs_and_offsets_also_after_a_restore() {
    let (broker, mut client, store, dir) = start(FEW_PARTITIONS).await;
    let topic = TestTopic::create(&mut client, 2, &[("retention.ms", "-1")]).await;
    topic.produce_records(&mut client, 3).await;
    client.find_coordinator(GROUP_KEY, "readers").await;
    assert_eq!(commit(&broker, TOPIC).await, 0);
    client.delete_topic(TOPIC).await;
    assert_eq!(topic.fetch_partition(&mut client, 13, 0, 1000).await.error_code, ErrorCode::UnknownTopicId.code());
    assert_eq!(topics(&broker, &["list"]).await.unwrap()["topics"], json!([]));
    assert_eq!(offsets(&broker).await, []);
    broker.shut_down().await;

    std::fs::remove_dir_all(dir.path()).unwrap();
    let options = RestoreOptions { execute: true, fence_wait: Some(Duration::ZERO), ..RestoreOptions::default() };
    restore::run(store.clone(), &config(dir.path(), FEW_PARTITIONS), &options, &drop).await.unwrap();
    let broker = start_in(store, &dir, FEW_PARTITIONS).await;
    let mut client = TestClient::connect(&broker).await;
    client.create_topic(TOPIC, 1).await;
    assert_fails(&broker, &["undelete", TOPIC], "--as").await;
    assert_fails(&broker, &["undelete", TOPIC, "--as=__transaction_state"], "internal").await;
    assert_fails(&broker, &["undelete", TOPIC, "--as=a/b"], "InvalidTopic").await;
    topics(&broker, &["undelete", TOPIC, "--as=old"]).await.unwrap();
    assert!(matches!(batches(&topic.fetch_partition(&mut client, 13, 0, 1000).await)[..], [(0, _, 3)]));
    assert_eq!(offsets(&broker).await, [("old".to_owned(), 1)]);
    assert_eq!(topics(&broker, &["describe", "old"]).await.unwrap()["configs"], json!({ "retention.ms": "-1" }));
    assert!(deleted_ids(&broker).await.is_empty());
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_of_one_name_are_selected_by_id_and_its_leader_epochs_only_grow() {
    let (broker, mut client, _store, _dir) = start(&[]).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    topic.produce_records(&mut client, 3).await;
    let first_epoch = topic.list_offsets(&mut client, -1).await.leader_epoch;
    client.delete_topic(TOPIC).await;
    client.create_topic(TOPIC, 1).await;
    let second_epoch = leader_epoch(&broker).await;
    assert_fails(&broker, &["delete", TOPIC, "--purge"], "--id").await;
    client.delete_topic(TOPIC).await;
    assert_fails(&broker, &["undelete", TOPIC], "--id").await;
    let ids = deleted_ids(&broker).await;
    for changed in [true, false] {
        topics(&broker, &["undelete", TOPIC, "--id", &ids[0]]).await.unwrap();
        let purged = topics(&broker, &["delete", TOPIC, "--purge", "--if-exists", "--id", &ids[1]]).await;
        assert_eq!(purged.unwrap()["changed"], changed);
    }
    assert_fails(&broker, &["undelete", TOPIC], "undeleted already").await;
    let epoch = topic.list_offsets(&mut client, -1).await.leader_epoch;
    assert!(epoch > second_epoch && leader_epoch(&broker).await >= epoch);
    topic.produce_records(&mut client, 1).await;
    assert_eq!(batches(&topic.fetch_partition(&mut client, 12, 0, 10_000).await), [(0, first_epoch, 3), (3, epoch, 1)]);
    topics(&broker, &["delete", TOPIC, "--purge"]).await.unwrap();
    wait_for_metadata(&broker, |view| view.topics().count() == 0).await;
    assert_eq!(partitions_in_shards(&broker), 0);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_are_removed_only_when_the_end_of_the_retention_is_archived() {
    let (broker, mut client, store, _dir) = start(&["--deleted-topic-retention=1s"]).await;
    client.create_topic(TOPIC, 2).await;
    store.stall(true);
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![str_bytes(TOPIC).into()]);
    call(&broker, 5, delete).await;
    wait_for_metadata(&broker, |view| view.pending_topics().count() == 1).await;
    assert_fails(&broker, &["undelete", TOPIC], "purged").await;
    assert_eq!(partitions_in_shards(&broker), 2);
    store.stall(false);
    wait_for_metadata(&broker, |view| view.topics().count() == 0).await;
    assert_eq!(partitions_in_shards(&broker), 0);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_ends_while_its_topic_is_deleted_does_not_block_readers_afterwards() {
    let (broker, mut client, _dir) = start_coordinator().await;
    let producer = client.init(5, "x", None).await.unwrap();
    client.produce(12, "x", producer, 0).await.unwrap();
    let end = client.end_offset(0).await;
    client.delete_topic(TOPIC).await;
    client.end(5, "x", producer, true).await.unwrap();
    client.wait_for_completion("x").await;
    topics(&broker, &["undelete", TOPIC]).await.unwrap();
    assert_eq!(client.end_offset(1).await, end + 1);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undelete_needs_a_permission_on_the_cluster_and_purge_one_on_the_topic() {
    let (broker, mut client, _store, _dir) = start(WITH_ACLS).await;
    for name in ["own", "reserved"] {
        client.create_topic(name, 1).await;
        client.delete_topic(name).await;
    }
    let ids = deleted_ids(&broker).await;
    assert_eq!(reserve(&broker, ResourceType::Topic, "reserved").await, 0);
    assert_eq!(reserve(&broker, ResourceType::Cluster, "kafka-cluster").await, 0);
    assert_fails(&broker, &["undelete", "own"], "ClusterAuthorizationFailed").await;
    assert_fails(&broker, &["delete", "reserved", "--purge"], "TopicAuthorizationFailed").await;
    assert_fails(&broker, &["delete", "own", "--purge", "--id", &ids[1]], "does not exist").await;
    topics(&broker, &["delete", "own", "--purge"]).await.unwrap();
    broker.shut_down().await;
}
