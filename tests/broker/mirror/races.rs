//! Races of requests with a promotion or demotion, and a decreasing high watermark at the source.

use milepost_storage::fault::StoreOperation::Put;
use serde_json::json;

use super::harness::*;
use super::scripted_source::ScriptedSource;
use crate::restore::harness::{Broker, WRITE_AHEAD, topic};
use crate::support::{TOPIC, TestClient, TestTopic};

/// The copy has two records.
pub async fn start_copy() -> (ScriptedSource, Broker) {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[("retention.ms", "-1")]).append(plain(2));
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_end(2).await;
    (source, target)
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_records_that_arrive_after_the_promotion_are_rejected() {
    let (source, mut target) = start_copy().await;
    let mut puts = target.bucket.store.hold(Put, ".12288");
    source.state().log(TOPIC).append(plain(3));
    let copied = puts.request().await;
    assert_eq!(target.client.promote(TOPIC, true).await["end_offsets"], json!([2]));
    target.bucket.store.complete_put(copied).await;
    // Commits keep their order, so the first one has ended when this topic has its record.
    drop(puts);
    source.state().create("later", 1, &[]).append(plain(1));
    let copied = json!({ "records": 1, "lag_records": 0, "seconds_left": null });
    target.client.wait_for_topic("later", |topic| topic["progress"] == copied).await;
    assert_eq!(target.bucket.keys(".12288").await.len(), 3);
    target.write("c").await;
    assert_eq!(target.read(2).await, "c2");
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_of_a_client_that_arrives_after_the_demotion_is_rejected() {
    let mut broker = start_target(&[]).await;
    TestTopic::create(&mut broker.client, 1, &[("retention.ms", "-1")]).await;
    broker.write("ab").await;
    let (mut puts, mut producer) =
        (broker.bucket.store.hold(Put, WRITE_AHEAD), TestClient::connect(&broker.server).await);
    let demote = async {
        let put = puts.request().await;
        broker.client.demote(TOPIC).await;
        put.release();
    };
    let topic = topic();
    let (produced, ()) = tokio::join!(topic.produce_records(&mut producer, 1), demote);
    assert_ne!(produced.error_code, 0);
    drop((puts, producer));
    broker.expect_records_and_stop("a0 b1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watermark_that_falls_after_an_election_only_delays_copy_and_promotion() {
    let (source, mut target) = start_copy().await;
    {
        let mut state = source.state();
        (state.log(TOPIC).epoch, state.log(TOPIC).uncommitted) = (1, 2);
    }
    target.client.start_promotion(TOPIC, false).await;
    let reason = "the source's log ends before the copy";
    let waits =
        |topic: &serde_json::Value| mentions(&topic["waiting_for"], reason) && mentions(&topic["problems"], reason);
    target.client.wait_for_topic(TOPIC, waits).await;
    {
        let mut state = source.state();
        state.log(TOPIC).uncommitted = 0;
        state.log(TOPIC).append(plain(1));
    }
    let promoted = target.client.wait_for_topic(TOPIC, |topic| topic["state"] == "promoted").await;
    assert_eq!(promoted["end_offsets"], json!([3]));
    target.stop().await;
}
