//! The commands that delete a copy or a mirror, and the names of topics without a copy.

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse};
use milepost_wire::protocol::ErrorCode;

use super::commands::*;
use super::harness::*;
use super::scripted_source::ScriptedSource;
use crate::restore::harness::Broker;
use crate::support::transactional_client::TransactionalClient;
use crate::support::{TOPIC, str_bytes, wait_until};

async fn auto_create(broker: &mut Broker, name: &'static str) -> i16 {
    let topic = MetadataRequestTopic::default().with_name(Some(str_bytes(name).into()));
    let request = MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(true);
    let response: MetadataResponse = broker.client.request(ApiKey::Metadata, 12, &request).await;
    response.topics[0].error_code
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_does_not_create_a_topic_that_a_mirror_will_copy() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]).append(plain(2));
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_end(2).await;
    target.client.pause_mirror(true).await;
    // A poll has seen the pause.
    source.state().is_down = true;
    target.client.wait_for_problem("the source is unreachable").await;
    target.client.delete_topic(TOPIC).await;
    for is_down in [true, false] {
        source.state().is_down = is_down;
        // The source may get the second topic later.
        for name in [TOPIC, "next"] {
            assert_eq!(auto_create(&mut target, name).await, ErrorCode::UnknownTopicOrPartition.code());
        }
    }
    target
        .client
        .mirror(serde_json::json!({ "alter": { "mirror": "old", "options": { "topics": ".*,!next" } } }))
        .await;
    wait_until("a topic that is not selected", async || auto_create(&mut target, "next").await == 0).await;
    target.client.pause_mirror(false).await;
    target.client.wait_for_end(2).await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recopy_refuses_until_the_source_has_the_offsets_of_moved_groups() {
    let (source, mut target) = start_pair().await;
    start_mirror(&mut target, "--topics t --groups .*").await;
    target.client.commit(3).await;
    fails(&target, RECOPY, &["nothing was deleted", "group \"g\" has offset 3 in t-0 here, and no offset"]).await;
    ok(&target, COPY_BACK).await;
    ok(&target, RECOPY).await;
    target.client.wait_for_topic(TOPIC, |topic| topic["groups"]["g"] == "equal").await;
    assert_eq!(target.client.fetch_offset("g").await, 3);

    ok(&target, "topics alter t --config milepost.latency=relaxed").await;
    target.client.pause_mirror(true).await;
    fails(&target, RECOPY, &["would lose milepost.latency=relaxed", "the mirror is paused"]).await;
    says(&target, &format!("{RECOPY} --force"), &["t deleted"]).await;
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn recopy_does_not_delete_the_original_of_its_source() {
    let (mut a, mut b) = start_pair().await;
    start_mirror(&mut b, "--topics t").await;
    a.client.demote(TOPIC).await;
    a.client.create_mirror("old").await;
    fails(&a, RECOPY, &["the source's t is only a copy of this one"]).await;
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn recopy_does_not_delete_what_the_mirror_may_no_longer_read() {
    let source = ScriptedSource::start().await;
    source.state().create(TOPIC, 1, &[]).append(plain(2));
    let mut target = mirror_of(&source, &[]).await;
    target.client.wait_for_end(2).await;
    source.state().topics.get_mut(TOPIC).unwrap().fetch_error = ErrorCode::TopicAuthorizationFailed.code();
    fails(&target, RECOPY, &["lacks the permission Read on t"]).await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn promote_and_delete_name_the_topics_that_have_not_moved() {
    let source = ScriptedSource::start().await;
    for name in [TOPIC, "taken", "other"] {
        source.state().create(name, 1, &[]);
    }
    let mut target = start_target(&[]).await;
    target.client.create_topic("taken", 1).await;
    write_source_file(target.bucket.dir.path(), "old", source.address);
    start_mirror(&mut target, "--topics .*").await;
    says(&target, "mirror promote --topics t.* --quiet 0s", &["warning: topic taken of the source has no copy"]).await;
    source.state().log(TOPIC).append(plain(1));
    source.state().create("other", 1, &[]);
    target.client.wait_for_failure("other", "created another one").await;
    says(&target, "mirror promote --topics other --dry-run", &["topic other has failed", "is not compared"]).await;
    target.client.wait_for_topic(TOPIC, |topic| topic["late_writes"][0].is_object()).await;
    says(&target, "mirror delete old", &["warning: other is not promoted", "warning: t has late writes"]).await;
    target.stop().await;
}
