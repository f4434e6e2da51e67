//! A second region.

use kafka_latest::messages::{
    AlterShareGroupOffsetsRequest, GroupId, TopicName, alter_share_group_offsets_request as alter,
};
use milepost::protocol::ErrorCode;
use serde_json::json;

use super::harness::*;
use crate::restore::harness::{Broker, topic};
use crate::support::share_member::{ShareTestMember, topic_id};
use crate::support::transactional_client::TransactionalClient;
use crate::support::{TOPIC, TestTopic, wait_until};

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
        let partition = alter::AlterShareGroupOffsetsRequestPartition::default().with_start_offset(start);
        let topic = alter::AlterShareGroupOffsetsRequestTopic::default().with_topic_name(TopicName(TOPIC.into()));
        let request =
            AlterShareGroupOffsetsRequest::default().with_topics(vec![topic.with_partitions(vec![partition])]);
        assert_eq!(a.client.call(0, &request.with_group_id(GroupId("g".into()))).await.error_code, 0);
        b.client.wait_for_topic(TOPIC, |topic| topic["groups"]["g"] == "equal").await;
    }
    b.client.promote(TOPIC, false).await;
    let mut member = ShareTestMember::new(&b.server, "m", topic_id(&mut b.client).await).await;
    assert_eq!(member.acquire_until_found(10).await, [(1, 1, 1)]);
    tokio::join!(a.stop(), b.stop());
}
