//! A second region.

use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, GroupId, TopicName, alter_share_group_offsets_request as alter,
};
use kafka_protocol::messages::{ApiKey, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use milepost_wire::protocol::ErrorCode;
use serde_json::json;

use super::harness::*;
use crate::commands::Shell;
use crate::restore::harness::{Broker, topic};
use crate::support::share_member::{ShareTestMember, topic_id};
use crate::support::transactional_client::TransactionalClient;
use crate::support::{TOPIC, TestClient, TestTopic, str_bytes, wait_until};

/// The first has [`TOPIC`] with two records, and the second a mirror of it. Each has the other as its source `old`.
pub async fn start_regions() -> (Broker, Broker) {
    let (mut a, mut b) = (start_target(&[]).await, start_target(&[]).await);
    write_source_file(a.bucket.dir.path(), "old", b.server.address());
    write_source_file(b.bucket.dir.path(), "old", a.server.address());
    TestTopic::create(&mut a.client, 1, &[("retention.ms", "-1")]).await;
    a.find_coordinators().await;
    b.find_coordinators().await;
    a.write("ab").await;
    b.client.create_mirror("old").await;
    b.client.wait_for_end(2).await;
    (a, b)
}

/// Of the share group `g`.
async fn set_start(client: &mut TestClient, start: i64) {
    let partition = alter::AlterShareGroupOffsetsRequestPartition::default().with_start_offset(start);
    let topic = alter::AlterShareGroupOffsetsRequestTopic::default().with_topic_name(TopicName(TOPIC.into()));
    let request = AlterShareGroupOffsetsRequest::default().with_topics(vec![topic.with_partitions(vec![partition])]);
    assert_eq!(client.call(0, &request.with_group_id(GroupId("g".into()))).await.error_code, 0);
}

fn shell(broker: &Broker) -> Shell {
    Shell::new(broker.bucket.dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.server.address().to_string())])
}

/// Of the group `g`.
async fn start_of(broker: &Broker) -> i64 {
    let report = shell(broker).json("groups reset g --topic t --to-latest").await;
    report["partitions"][0]["committed_offset"].as_i64().unwrap_or(-1)
}

/// Written by a mirror.
async fn copied_objects(broker: &Broker) -> usize {
    broker.bucket.keys(".12288").await.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_switches_copy_no_record_again_and_move_the_group_each_time() {
    let (mut active, mut passive) = start_regions().await;
    for switch in 0..10 {
        let end = 2 + switch;
        active.client.commit(end).await;
        active.client.demote(TOPIC).await;
        assert_eq!(topic().produce_records(&mut active.client, 1).await.error_code, ErrorCode::PolicyViolation.code());
        assert_eq!(passive.client.promote(TOPIC, false).await["end_offsets"], json!([end]));
        assert_eq!(passive.client.fetch_offset("g").await, end);
        (active, passive) = (passive, active);
        active.write("x").await;
        passive.client.create_mirror("old").await;
        passive.client.wait_for_end(end + 1).await;
    }
    assert_eq!(read_batches(&mut active.client, 0).await, read_batches(&mut passive.client, 0).await);
    assert_eq!(copied_objects(&active).await + copied_objects(&passive).await, 1 + 10);
    active.client.wait_for_topic(TOPIC, |topic| topic["late_writes"] == json!([])).await;
    // Their running producers could meet.
    let ids = [active.client.init(4, "x", None).await.unwrap().id, passive.client.init(4, "x", None).await.unwrap().id];
    assert!(ids[0].abs_diff(ids[1]) > 1000, "{ids:?}");
    tokio::join!(active.stop(), passive.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_forced_promotion_the_former_source_keeps_its_records_until_it_is_copied_again() {
    let (mut a, mut b) = start_regions().await;
    b.client.pause_mirror(true).await;
    b.client.promote(TOPIC, true).await;
    a.write("c").await;
    b.write("d").await;
    a.client.demote(TOPIC).await;
    a.client.create_mirror("old").await;
    a.client.wait_for_problem("has records that the source lacks").await;
    assert_eq!(a.read(0).await, "a0 b1 c2");
    a.client.mirror(json!({ "recopy": { "mirror": "old", "topics": TOPIC } })).await;
    a.client.wait_for_end(3).await;
    assert_eq!(a.read(0).await, "a0 b1 d2");
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_demoted_topic_lets_its_open_transaction_end_and_can_become_writable_again() {
    let (mut a, mut b) = start_regions().await;
    let producer = a.client.init(4, "x", None).await.unwrap();
    assert_eq!(a.client.add_partition(3, "x", producer, TOPIC).await, 0);
    assert_eq!(a.client.produce(9, "x", producer, 0).await, Ok(2));
    a.client.demote(TOPIC).await;
    a.client.end(3, "x", producer, false).await.unwrap();
    wait_until("the marker", async || b.client.end_offset(1).await == 5).await;
    assert_eq!(read_batches(&mut a.client, 0).await, read_batches(&mut b.client, 0).await);
    assert_eq!(
        b.client.fetch_committed(0).await.aborted_transactions,
        a.client.fetch_committed(0).await.aborted_transactions
    );
    a.client.start_promotion(TOPIC, true).await;
    wait_until("a write", async || topic().produce_records(&mut a.client, 1).await.error_code == 0).await;
    b.client.wait_for_end(6).await;
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_group_continues_at_the_start_offset_of_the_source() {
    let (mut a, mut b) = start_regions().await;
    for start in [2, 1] {
        set_start(&mut a.client, start).await;
        b.client.wait_for_topic(TOPIC, |topic| topic["groups"]["g"] == "equal").await;
    }
    b.client.promote(TOPIC, false).await;
    let mut member = ShareTestMember::new(&b.server, "m", topic_id(&mut b.client).await).await;
    assert_eq!(member.acquire_until_found(10).await, [(1, 1, 1)]);
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_of_a_moved_share_group_stays_after_a_restart_until_the_source_moves() {
    let (mut a, mut b) = start_regions().await;
    set_start(&mut a.client, 1).await;
    b.client.wait_for_topic(TOPIC, |topic| topic["groups"]["g"] == "equal").await;
    for epoch in [0, -1] {
        let heartbeat = ShareGroupHeartbeatRequest::default()
            .with_group_id(str_bytes("g").into())
            .with_member_id(str_bytes("m"))
            .with_member_epoch(epoch)
            .with_subscribed_topic_names(Some(vec![str_bytes(TOPIC).into()]));
        let response: ShareGroupHeartbeatResponse = b.client.request(ApiKey::ShareGroupHeartbeat, 1, &heartbeat).await;
        assert_eq!(response.error_code, 0);
    }
    set_start(&mut b.client, 0).await;
    let bucket = b.bucket.clone();
    let mut b = bucket.start_with(b.stop().await).await;
    // A poll reports the groups after it has stored their offsets.
    b.client
        .wait_for_report(|mirrors| {
            let is_done =
                !mentions(&mirrors[0]["problems"], "offsets") && mirrors[0]["topics"][0]["groups"]["g"].is_string();
            is_done.then_some(json!(0))
        })
        .await;
    assert_eq!(start_of(&b).await, 0);
    set_start(&mut a.client, 2).await;
    wait_until("the new start offset", async || start_of(&b).await == 2).await;
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn recopy_refuses_to_drop_a_share_group_and_copy_back_returns_it() {
    let (mut a, mut b) = start_regions().await;
    let recopy = json!({ "recopy": { "mirror": "old", "topics": TOPIC } });
    set_start(&mut b.client, 2).await;
    let refusal = b.client.try_mirror(recopy.clone()).await.unwrap_err();
    assert!(refusal.contains("has offset 2 in t-0 here, and no offset at the source"), "{refusal}");
    b.client.promote(TOPIC, false).await;
    set_start(&mut a.client, 1).await;
    b.write("cd").await;
    set_start(&mut b.client, 3).await;
    let output = shell(&b).ok("mirror copy-back old --topics t --source-file old.properties").await;
    assert!(output.ends_with("1 group set\n"), "{output}");
    assert_eq!(start_of(&a).await, 3);
    b.client.mirror(recopy).await;
    b.client.wait_for_end(4).await;
    wait_until("the start offset", async || start_of(&b).await == 3).await;
    tokio::join!(a.stop(), b.stop());
}
