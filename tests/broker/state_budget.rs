//! A broker refuses new replicated state when its memory is full, and existing clients continue.
//! The kinds in the root shard are tested in `metadata/state/memory_test.rs`.

use bytes::Bytes;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use milepost::broker::BrokerServer;
use milepost_cluster::metadata::{Admission, StateFull, StateKind};
use milepost_shard::memory::PARTITION_BYTES;
use milepost_wire::protocol::ErrorCode;
use tempfile::TempDir;

use crate::support::share_member::{ShareTestMember, topic_id};
use crate::support::transactional_client::{BROKER_ARGS, TransactionalClient, transactional_id};
use crate::support::{
    GROUP_KEY, TOPIC, TRANSACTION_KEY, TestClient, TestTopic, start_broker_in, str_bytes, wait_until,
};

const LIMIT: usize = 256 << 10;
const NOT_AVAILABLE: i16 = ErrorCode::CoordinatorNotAvailable as i16;

/// The partitions that take this part of the memory. The topics of [`start`] take 7 %.
fn partitions(percent: usize) -> i32 {
    (LIMIT * percent / 100 / PARTITION_BYTES) as i32
}

async fn start() -> (BrokerServer, TestClient, TestTopic, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let flags = [BROKER_ARGS, &["--state-bytes=256KiB", "--group-initial-rebalance-delay=0s"]].concat();
    let (broker, mut client) = start_broker_in(dir.path(), &flags).await;
    let topic = TestTopic::create(&mut client, 20, &[]).await;
    wait_until("the coordinators", async || {
        client.find_coordinator(GROUP_KEY, "g").await.0 == 0
            && client.find_coordinator(TRANSACTION_KEY, "t").await.0 == 0
    })
    .await;
    (broker, client, topic, dir)
}

/// Adds the nth thing until a count finds the state full. Before it, the bytes that were admitted may be too many.
async fn flood(broker: &BrokerServer, kind: StateKind, error: ErrorCode, mut add: impl AsyncFnMut(usize) -> i16) {
    let budget = broker.cluster().state_budget();
    let mut n = 0;
    wait_until("a full state", async || {
        loop {
            let refusals = budget.refusals(kind);
            let code = add(n).await;
            if budget.refusals(kind) > refusals {
                assert_eq!(code, error.code(), "number {n}");
                return !budget.counted().has_room(kind, LIMIT / 20, Admission::New);
            }
            assert_eq!(code, 0, "number {n}");
            n += 1;
            assert!(n < 2000, "{kind} have no limit");
        }
    })
    .await;
    assert!(n > 10, "{kind} were refused after {n}");
}

/// The count agrees with what was admitted.
fn assert_full(broker: &BrokerServer, kind: StateKind) {
    let usage = broker.cluster().state_budget().usage();
    assert!(usage.is_nearly_full() && usage.size.total() < LIMIT / 4 * 5 && usage.size.largest() == kind, "{usage:?}");
}

fn long_name(n: usize) -> &'static str {
    format!("{n:02000}").leak()
}

async fn commit(client: &mut TestClient, group: &'static str, partitions: i32, metadata_len: usize) -> i16 {
    let offsets = (0..partitions).map(|index| {
        let offset = OffsetCommitRequestPartition::default().with_partition_index(index);
        offset.with_committed_metadata(Some(StrBytes::from_string("m".repeat(metadata_len))))
    });
    let topic =
        OffsetCommitRequestTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(offsets.collect());
    let request = OffsetCommitRequest::default().with_group_id(str_bytes(group).into()).with_topics(vec![topic]);
    let response: OffsetCommitResponse = client.request(ApiKey::OffsetCommit, 8, &request).await;
    response.topics[0].partitions[0].error_code
}

async fn heartbeat(
    client: &mut TestClient,
    group: &'static str,
    member: &'static str,
) -> ConsumerGroupHeartbeatResponse {
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(str_bytes(group).into())
        .with_member_id(str_bytes(member))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![str_bytes(TOPIC).into()]))
        .with_topic_partitions(Some(Vec::new()));
    client.request(ApiKey::ConsumerGroupHeartbeat, 1, &request).await
}

async fn create_topic(client: &mut TestClient, name: &'static str, partitions: i32) -> (i16, Option<String>) {
    let topic = CreatableTopic::default().with_name(str_bytes(name).into()).with_num_partitions(partitions);
    let request = CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(1)]);
    let response: CreateTopicsResponse =
        client.request(ApiKey::CreateTopics, 7, &request.with_timeout_ms(60_000)).await;
    (response.topics[0].error_code, response.topics[0].error_message.as_deref().map(str::to_owned))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_producers_are_refused_until_there_is_memory_again() {
    let (broker, mut client, topic, _dir) = start().await;
    client.create_topic("ballast", partitions(85)).await;
    let produce = async |n| topic.produce_idempotent(&mut client, n as i64, 0, 1).await.error_code;
    flood(&broker, StateKind::Producers, ErrorCode::NotEnoughReplicas, produce).await;
    assert_eq!(topic.produce_idempotent(&mut client, 0, 1, 1).await.error_code, 0, "an existing producer");
    assert_eq!(topic.produce_records(&mut client, 1).await.error_code, 0, "one without idempotence");
    let mut id = 10_000;
    wait_until("a refusal", async || {
        id += 1;
        let message = topic.produce_idempotent(&mut client, id, 0, 1).await.error_message;
        message.is_some_and(|message| *message == StateFull(StateKind::Producers).to_string())
    })
    .await;
    assert_eq!(client.init(4, long_name(0), None).await.err(), Some(NOT_AVAILABLE), "its markers would add producers");
    client.delete_topic("ballast").await;
    wait_until("memory", async || topic.produce_idempotent(&mut client, id, 0, 1).await.error_code == 0).await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_transactional_ids_are_refused_and_existing_ones_continue() {
    let (broker, mut client, _topic, _dir) = start().await;
    wait_until("the first id", async || client.init(4, "t", None).await.is_ok()).await;
    let init = async |n| client.init(4, long_name(n), None).await.err().unwrap_or(0);
    flood(&broker, StateKind::TransactionalIds, ErrorCode::CoordinatorNotAvailable, init).await;
    assert_full(&broker, StateKind::TransactionalIds);
    let producer = client.init(4, "t", None).await.unwrap();
    assert_eq!(client.add_partition(3, "t", producer, TOPIC).await, 0);
    assert!(client.produce(9, "t", producer, 0).await.is_ok());
    assert!(client.end(3, "t", producer, true).await.is_ok());
    assert_eq!(commit(&mut client, "g", 1, 0).await, 0, "a little of another kind");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_markers_of_existing_transactional_ids_add_no_producers_without_a_limit() {
    let (broker, mut client, _topic, _dir) = start().await;
    wait_until("the first id", async || client.init(4, "t", None).await.is_ok()).await;
    let mut producers = Vec::new();
    for n in 0..100 {
        let id: &'static str = format!("t{n}").leak();
        producers.push((id, client.init(4, id, None).await.unwrap()));
    }
    let abort_in_all_partitions = async |n: usize| {
        let (id, producer) = producers[n];
        let topic = AddPartitionsToTxnTopic::default().with_name(str_bytes(TOPIC).into());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(transactional_id(id))
            .with_v3_and_below_producer_id(producer.id.into())
            .with_v3_and_below_producer_epoch(producer.epoch)
            .with_v3_and_below_topics(vec![topic.with_partitions((0..20).collect())]);
        let added: AddPartitionsToTxnResponse = client.request(ApiKey::AddPartitionsToTxn, 3, &request).await;
        let code = added.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code;
        assert!(code != 0 || client.end(3, id, producer, false).await.is_ok());
        code
    };
    flood(&broker, StateKind::Producers, ErrorCode::CoordinatorNotAvailable, abort_in_all_partitions).await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_groups_are_refused_first_and_new_offsets_of_existing_groups_later() {
    let (broker, mut client, _topic, _dir) = start().await;
    wait_until("the first commit", async || commit(&mut client, "g", 1, 0).await == 0).await;
    let add = async |n| commit(&mut client, long_name(n), 1, 0).await;
    flood(&broker, StateKind::Groups, ErrorCode::CoordinatorNotAvailable, add).await;
    assert_full(&broker, StateKind::Groups);
    assert_eq!(commit(&mut client, "g", 20, 1000).await, 0);
    assert_eq!(commit(&mut client, "g", 20, 4000).await, NOT_AVAILABLE);
    assert_eq!(commit(&mut client, "g", 20, 1000).await, 0, "the same offsets again");
    let refused = heartbeat(&mut client, "new", "a").await;
    assert_eq!(refused.error_code, NOT_AVAILABLE);
    assert_eq!(refused.error_message.as_deref(), Some(&*StateFull(StateKind::Groups).to_string()));
    assert_eq!(heartbeat(&mut client, "g", "a").await.error_code, 0, "a consumer of an existing group starts");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_never_sync_count_too() {
    let (broker, mut client, _topic, _dir) = start().await;
    wait_until("the first commit", async || commit(&mut client, "g", 1, 0).await == 0).await;
    let join = async |n| {
        let protocol = JoinGroupRequestProtocol::default().with_name(str_bytes("p"));
        let request = JoinGroupRequest::default()
            .with_group_id(StrBytes::from_string(format!("g{n}")).into())
            .with_session_timeout_ms(600_000)
            .with_rebalance_timeout_ms(600_000)
            .with_protocol_type(str_bytes("other"))
            .with_protocols(vec![protocol.with_metadata(Bytes::from(vec![0; 8000]))]);
        client.request::<JoinGroupResponse>(ApiKey::JoinGroup, 3, &request).await.error_code
    };
    flood(&broker, StateKind::Members, ErrorCode::CoordinatorNotAvailable, join).await;
    // No group is stored, so only a count sets this kind to what `g` takes.
    let budget = broker.cluster().state_budget();
    wait_until("a count", async || budget.usage().size[StateKind::Groups] < 2000).await;
    assert!(budget.usage().size[StateKind::Members] > LIMIT / 4 * 3, "{:?}", budget.usage());
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn share_groups_get_no_state_in_further_partitions() {
    let (broker, mut client, _topic, _dir) = start().await;
    let topic = topic_id(&mut client).await;
    let member = ShareTestMember::new(&broker, "a", topic).await;
    let fetch = async |n| {
        let request =
            member.fetch_request(1, 0, &[]).with_group_id(Some(StrBytes::from_string(format!("{n:0250}")).into()));
        let response: ShareFetchResponse = client.request(ApiKey::ShareFetch, 1, &request).await;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.error_code).max().unwrap_or(response.error_code)
    };
    flood(&broker, StateKind::SharePartitions, ErrorCode::None, fetch).await;
    assert_full(&broker, StateKind::SharePartitions);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_oldest_deleted_topic_makes_room_for_new_ones() {
    let (broker, mut client, _topic, _dir) = start().await;
    let mut deleted = Vec::new();
    for (name, partitions) in [("older", partitions(55)), ("newer", partitions(2))] {
        deleted.push(milepost_types::TopicId::from_bytes(*client.create_topic(name, partitions).await.as_bytes()));
        // Until the next count, a change during a count can be in the usage twice.
        wait_until("a count", async || !broker.cluster().state_budget().usage().is_nearly_full()).await;
        client.delete_topic(name).await;
    }
    let is_kept = |position: usize| broker.cluster().view().topic(deleted[position]).is_some();
    let refusal = (ErrorCode::PolicyViolation.code(), Some(StateFull(StateKind::Topics).to_string()));
    assert_eq!(create_topic(&mut client, "large", partitions(60)).await, refusal);
    assert!(is_kept(0) && !broker.cluster().state_budget().usage().is_nearly_full());
    wait_until("room for a topic", async || create_topic(&mut client, "medium", partitions(25)).await.0 == 0).await;
    wait_until("the purge", async || !is_kept(0)).await;
    assert!(is_kept(1));
    broker.shut_down().await;
}
