//! The records, offsets and metadata of a restored cluster.

use std::collections::BTreeMap;

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{
    ApiKey, CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, FetchResponse,
};
use milepost_admin::restore::RestoreOptions;
use milepost_cluster::metadata::{ConfigResourceId, QuotaEntity, QuotaEntityName, QuotaLimit, RootEntry};
use milepost_security::{Operation, PatternType, PermissionType, ResourceType};
use milepost_wire::protocol::ErrorCode;

use super::harness::{Broker, Bucket, accept_loss, execute, topic};
use crate::delete_records::delete;
use crate::leader_epochs::end_of_epoch;
use crate::support::{T0, TEST_TIMEOUT, TOPIC, TestClient, str_bytes, wait_until};

const ACLS: &[&str] = &["--authorizer=acl", "--allow-everyone-if-no-acl-found=true"];
const COMPACTION: &[&str] = &["--compaction-delay-max=1s"];

async fn create_acl(broker: &mut Broker) {
    let acl = AclCreation::default()
        .with_resource_type(ResourceType::Topic.code())
        .with_resource_name(str_bytes("other"))
        .with_resource_pattern_type(PatternType::Literal.code())
        .with_principal(str_bytes("User:alice"))
        .with_host(str_bytes("*"))
        .with_operation(Operation::Read.code())
        .with_permission_type(PermissionType::Allow.code());
    let request = CreateAclsRequest::default().with_creations(vec![acl]);
    let response: CreateAclsResponse = broker.client.request(ApiKey::CreateAcls, 3, &request).await;
    assert_eq!(response.results[0].error_code, 0);
}

async fn delete_acl(broker: &mut Broker) {
    const ANY: i8 = 1;
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let request = DeleteAclsRequest::default().with_filters(vec![filter]);
    let response: DeleteAclsResponse = broker.client.request(ApiKey::DeleteAcls, 3, &request).await;
    assert_eq!(response.filter_results[0].matching_acls.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_and_restored_cluster_has_equal_state() {
    let bucket = Bucket::new().with_flags(ACLS);
    let mut broker = bucket.create("abc").await;
    broker.set_broker_config("log.retention.ms", "-1").await;
    create_acl(&mut broker).await;
    let entity = QuotaEntity { user: Some(QuotaEntityName::Named("alice".into())), ..QuotaEntity::default() };
    let changes = BTreeMap::from([("producer_byte_rate".to_owned(), Some(QuotaLimit::new(1e6)))]);
    broker.server.cluster().propose(RootEntry::AlterQuotas { entity, changes }, TEST_TIMEOUT).await.unwrap();
    assert_eq!(delete(&mut broker.client, 2, &[(0, 1)]).await[0].error_code, 0);
    assert_eq!(topic().produce_idempotent(&mut broker.client, 7, 0, 2).await.base_offset, 3);
    let (before, mut partition) = (broker.server.cluster().view(), (*broker.partition()).clone());
    let fetched = topic().fetch_partition(&mut broker.client, 12, 1, 1 << 20).await;
    broker.stop().await;

    let mut broker = bucket.restore().await;
    let after = broker.server.cluster().view();
    assert_eq!((after.acls(), after.quotas()), (before.acls(), before.quotas()));
    for resource in [ConfigResourceId::AllBrokers, ConfigResourceId::Topic(before.topic_by_name(TOPIC).unwrap().id)] {
        assert_eq!(after.configs(&resource).unwrap(), before.configs(&resource).unwrap());
    }
    assert!(broker.partition().epoch_base > partition.leader_epochs.last().unwrap().0);
    // All objects are settled now, so the pointers below the log start offset are gone.
    assert!(broker.partition().pointers.iter().eq(partition.pointers.from_offset(partition.log_start_offset)));
    partition.pointers = broker.partition().pointers.clone();
    partition.epoch_base = broker.partition().epoch_base;
    assert_eq!(*broker.partition(), partition);
    assert_eq!(topic().fetch_partition(&mut broker.client, 12, 1, 1 << 20).await.records, fetched.records);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_whose_position_was_in_the_tail_reads_all_of_it() {
    let mut broker = Bucket::after_crash("a", "bcd").await.restore().await;
    for position in 1..=4 {
        assert_eq!(broker.read(position).await, "b4 c5 d6");
    }
    broker.expect_records_and_stop("a0 b4 c5 d6").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_gets_the_tail_only_after_it_knows_the_new_leader_epoch() {
    let mut broker = Bucket::after_crash("a", "bcd").await.restore().await;
    let old_epoch = broker.partition().leader_epochs[0].0.0;
    let new_epoch = topic().list_offsets(&mut broker.client, -1).await.leader_epoch;
    let (fenced, served) = ((ErrorCode::FencedLeaderEpoch.code(), false), (0, true));
    for (epoch, expected) in [(old_epoch, fenced), (new_epoch, served), (0, served), (-1, served)] {
        let mut fetch = topic().fetch_request(12, 1, 1 << 20, 60_000);
        fetch.topics[0].partitions[0].current_leader_epoch = epoch;
        let response: FetchResponse = broker.client.request(ApiKey::Fetch, 12, &fetch).await;
        let partition = &response.responses[0].partitions[0];
        let has_records = partition.records.as_ref().is_some_and(|records| !records.is_empty());
        assert_eq!((partition.error_code, has_records), expected, "epoch {epoch}");
    }
    // After a Fetch with an older epoch, librdkafka must ask again. It then sees the restore.
    let mut fetch = topic().fetch_request(12, 1, 1 << 20, 60_000);
    fetch.topics[0].partitions[0].current_leader_epoch = new_epoch - 1;
    let _: FetchResponse = broker.client.request(ApiKey::Fetch, 12, &fetch).await;
    let end = end_of_epoch(&mut broker.client, 4, old_epoch, new_epoch).await;
    assert_eq!(end, (0, broker.partition().leader_epochs[1].1.0));
    let refused = (ErrorCode::NotLeaderOrFollower.code(), -1);
    for expected in [refused, refused, refused, end] {
        assert_eq!(end_of_epoch(&mut broker.client, 2, old_epoch, new_epoch).await, expected);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_is_archived_as_held_follows_its_predecessor_from_the_tail() {
    let mut broker = Bucket::new().create("").await;
    let (topic, mut client) = (topic(), TestClient::connect(&broker.server).await);
    assert_eq!(topic.produce_idempotent(&mut client, 7, 0, 1).await.error_code, 0);
    // On a slow machine, the wait of the batch can end before the round.
    let _segments = loop {
        let archive_held = async {
            let is_held = || !broker.partition().producer(7).unwrap().held_batches.is_empty();
            wait_until("a held batch", async || is_held()).await;
            broker.archive().await;
            let segments = broker.bucket.hold_segments();
            is_held().then_some(segments)
        };
        if let (_, Some(segments)) = tokio::join!(topic.produce_idempotent(&mut client, 7, 2, 3), archive_held) {
            break segments;
        }
    };
    assert_eq!(topic.produce_idempotent(&mut broker.client, 7, 1, 1).await.error_code, 0);

    // The archive has the entry of its object, so only the state of the producer leads to the held batch.
    let mut broker = broker.crash().await.restore().await;
    assert_eq!(broker.read(0).await, "key0 key5 key6 key7 key8");
    assert_eq!(topic.produce_idempotent(&mut broker.client, 7, 2, 3).await.base_offset, 6);
    broker.stop().await;
}

async fn check_lifecycle_with_gap(offset_gap: Option<u64>) {
    let bucket = Bucket::after_crash("ab", "a").await;
    bucket.run(RestoreOptions { offset_gap, ..accept_loss() }).await.unwrap();
    let mut broker = bucket.with_flags(COMPACTION).start().await;
    let tail = 3 + offset_gap.unwrap_or(0) as i64;
    assert_eq!(topic().offset_for_timestamp(&mut broker.client, T0 + 2).await, (tail, T0 + 2));
    broker.write("z").await;
    broker.wait_for_compaction().await;
    let after_gap = format!("a{tail} z{}", tail + 1);
    assert_eq!(broker.read(0).await, format!("a0 b1 {after_gap}"));
    assert_eq!(broker.read(tail - 1).await, after_gap);
    assert_eq!(topic().offset_for_timestamp(&mut broker.client, T0 + 2).await, (tail, T0 + 2));

    broker.set_topic_config("min.cleanable.dirty.ratio", "0").await;
    broker.set_topic_config("cleanup.policy", "compact").await;
    wait_until("log cleaning", async || broker.read(0).await == format!("b1 {after_gap}")).await;
    broker.set_topic_config("cleanup.policy", "delete").await;
    broker.set_topic_config("retention.ms", "1").await;
    wait_until("retention", async || broker.partition().log_start_offset.0 == tail + 2).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_compaction_cleaning_and_retention_pass_a_gap() {
    check_lifecycle_with_gap(None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_compaction_cleaning_and_retention_pass_the_gap_of_a_copy() {
    check_lifecycle_with_gap(Some(1 << 30)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_earlier_point_undoes_retention_but_reuses_no_offset_and_no_revoked_acl() {
    let bucket = Bucket::new().with_flags(&[ACLS, COMPACTION].concat());
    let mut broker = bucket.create("ab").await;
    create_acl(&mut broker).await;
    broker.archive().await;
    let point = bucket.verify().await;
    assert_eq!(point.acls, 1);
    delete_acl(&mut broker).await;
    broker.write("c").await;
    broker.set_topic_config("retention.ms", "1").await;
    wait_until("retention", async || broker.partition().log_start_offset.0 == 3).await;
    broker.archive().await;
    let _segments = bucket.hold_segments();
    broker.write("d").await;

    let bucket = broker.crash().await;
    bucket.run(RestoreOptions { to: Some(point.time_ms), ..execute() }).await.unwrap();
    let mut broker = bucket.start().await;
    let view = broker.server.cluster().view();
    assert_eq!(view.acls().len(), 0);
    assert_eq!(view.configs(&ConfigResourceId::Topic(broker.partition().id.topic)).unwrap()["retention.ms"], "-1");
    broker.write("e").await;
    broker.expect_records_and_stop("a0 b1 e4").await;
}
