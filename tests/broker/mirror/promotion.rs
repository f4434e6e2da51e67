//! Group offsets, and the conditions of a promotion.

use kafka_protocol::messages::{ApiKey, OffsetFetchRequest, OffsetFetchResponse};
use milepost::broker::BrokerServer;
use milepost_wire::protocol::ErrorCode;
use serde_json::json;

use super::harness::*;
use super::scripted_source::{Group, ScriptedSource};
use crate::restore::harness::topic;
use crate::support::transactional_client::TransactionalClient;
use crate::support::{
    TOPIC, TestClient, TestCluster, call_group_coordinator, config, shut_down_all, str_bytes, wait_until,
};

fn set_group(source: &ScriptedSource, has_members: bool, offset: i64) {
    source.state().groups.insert("g".into(), Group { has_members, offsets: [(TOPIC, offset)].into() });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_offset_waits_for_the_output_of_its_group_and_yields_to_a_local_commit() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]).append(plain(10));
    source.state().create("output", 1, &[]);
    set_group(&source, false, 3);
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_topic(TOPIC, |topic| topic["groups"]["g"] == "equal").await;
    assert_eq!(target.client.fetch_offset("g").await, 3);

    // Its rounds must not be older than those of the deleted one.
    target.client.mirror(json!({ "delete": { "mirror": "old" } })).await;
    target.client.create_mirror("old").await;
    source.state().log("output").append(transactional(1, 1));
    set_group(&source, false, 7);
    target
        .client
        .wait_for_topic("output", |topic| topic["progress"]["records"] == 1 && topic["progress"]["lag_records"] == 0)
        .await;
    target.client.wait_for_topic(TOPIC, |topic| topic["groups"]["g"] == "behind").await;
    assert_eq!(target.client.fetch_offset("g").await, 3);
    source.state().log("output").append(marker(1, true));
    target.client.wait_for_topic(TOPIC, |topic| topic["groups"]["g"] == "equal").await;
    assert_eq!(target.client.fetch_offset("g").await, 7);

    set_group(&source, true, 99);
    wait_until("the high watermark", async || target.client.fetch_offset("g").await == 10).await;
    target.client.commit(8).await;
    set_group(&source, false, 9);
    target.client.wait_for_topic(TOPIC, |topic| topic["groups"]["g"] == "local").await;
    target.client.promote(TOPIC, false).await;
    assert_eq!(target.client.fetch_offset("g").await, 8);
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_waits_for_each_condition_and_keeps_the_order_of_a_waiting_producer() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]).append(transactional(1, 2));
    set_group(&source, true, 1);
    let mut target = mirror_of(&source, &[]).await;
    let client = &mut target.client;
    client.wait_for_end(2).await;
    client.start_promotion(TOPIC, false).await;
    client.mirror(json!({ "cancel_promotion": { "topics": TOPIC } })).await;
    assert_eq!(topic().produce_records(client, 1).await.error_code, ErrorCode::PolicyViolation.code());
    client.start_promotion(TOPIC, false).await;
    client.wait_for_topic(TOPIC, |topic| mentions(&topic["waiting_for"], "a transaction is open in t-0")).await;
    source.state().log(TOPIC).append(marker(1, true));
    client
        .wait_for_topic(TOPIC, |topic| topic["waiting_for"] == json!(["group \"g\" has members at the source"]))
        .await;

    // The producer has the id of a copied batch.
    let retriable = ErrorCode::NotEnoughReplicas.code();
    assert_eq!(topic().produce_idempotent(client, 1, 0, 1).await.error_code, retriable);
    set_group(&source, false, 3);
    assert_eq!(client.wait_for_topic(TOPIC, |topic| topic["state"] == "promoted").await["end_offsets"], json!([3]));
    assert_eq!(client.fetch_offset("g").await, 3);
    assert_eq!(topic().produce_idempotent(client, 1, 1, 1).await.error_code, retriable);
    assert_eq!(topic().produce_idempotent(client, 1, 0, 1).await.base_offset, 3);
    assert_eq!(topic().produce_idempotent(client, 1, 1, 1).await.base_offset, 4);
    assert!(topic().list_offsets(client, -1).await.leader_epoch > 1 << 20);

    source.state().log(TOPIC).append(plain(4));
    let late = json!([{ "partition": 0, "first_offset": 3, "end_offset": 7 }]);
    client.wait_for_topic(TOPIC, |topic| topic["late_writes"] == late).await;
    assert_eq!(client.end_offset(0).await, 5);

    // A promoted topic does not come back.
    client.delete_topic(TOPIC).await;
    source.state().create("later", 1, &[]);
    client.wait_for_topic("later", |topic| topic["state"] == "mirroring").await;
    assert!(target.server.cluster().view().topic_by_name(TOPIC).is_none());
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tail_that_was_replaced_by_as_many_records_ends_the_promotion_of_all_its_topics() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]).append(plain(2));
    source.state().create("other", 1, &[]);
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_end(2).await;
    {
        let mut state = source.state();
        state.log(TOPIC).truncate(0);
        state.log(TOPIC).append(plain(2));
    }
    target.client.wait_for_topic("other", |topic| topic["state"] == "mirroring").await;
    target.client.start_promotion(".*", false).await;
    target.client.wait_for_failure(TOPIC, "has diverged").await;
    target.client.wait_for_topic("other", |topic| topic["state"] == "mirroring").await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_controller_continues_the_copy_and_the_promotion() {
    let (source, cluster, sources) = (ScriptedSource::start().await, TestCluster::new(3), tempfile::tempdir().unwrap());
    source.state().create(TOPIC, 12, &[]);
    let append = || source.state().topics.get_mut(TOPIC).unwrap().logs.iter_mut().for_each(|log| log.append(plain(5)));
    append();
    set_group(&source, false, 2);
    write_source_file(sources.path(), "old", source.address);
    let mut brokers = Vec::new();
    for id in 0..3 {
        let mut flags = cluster.flags(id, &format!("z{id}"), &[0]);
        flags.extend([
            format!("--mirror-sources-dir={}", sources.path().display()),
            "--offsets-topic-partitions=3".into(),
        ]);
        brokers.push(BrokerServer::start(config(&cluster.data_dir(id), &flags)).await.unwrap());
    }
    wait_until("three voters", async || brokers[0].cluster().root().voters().len() == 3).await;
    let mut client = TestClient::connect(&brokers[2]).await;
    client.create_mirror("old").await;
    client.wait_for_topic(TOPIC, |topic| topic["groups"]["g"] == "equal").await;
    set_group(&source, true, 2);
    client.start_promotion(TOPIC, false).await;
    client.wait_for_topic(TOPIC, |topic| mentions(&topic["waiting_for"], "has members")).await;

    drop(client);
    let controller = brokers[0].cluster().controller().unwrap();
    brokers.remove(controller.0 as usize).shut_down().await;
    append();
    set_group(&source, false, 9);
    let mut client = TestClient::connect(&brokers[0]).await;
    let promoted = client.wait_for_topic(TOPIC, |topic| topic["state"] == "promoted").await;
    assert_eq!(promoted["end_offsets"], json!(vec![10; 12]));
    let batches = source.state().log(TOPIC).batches.clone();
    assert_eq!(read_batches(&mut client, 0).await, batches);
    let request = OffsetFetchRequest::default().with_group_id(str_bytes("g").into());
    let (key, request) = (ApiKey::OffsetFetch, request.with_topics(None));
    let fetch = async |client: &mut TestClient| client.request(key, 7, &request).await;
    let offsets: OffsetFetchResponse =
        call_group_coordinator(&brokers, &mut client, fetch, |response: &OffsetFetchResponse| response.error_code)
            .await;
    let offset = &offsets.topics[0].partitions[0];
    assert_eq!(
        (offset.committed_offset, offset.committed_leader_epoch, offset.metadata.as_deref()),
        (9, -1, Some("note"))
    );
    drop(client);
    shut_down_all(brokers).await;
}
