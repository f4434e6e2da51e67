//! Shards that move between brokers under load, leader elections, and removed brokers.

use std::time::Duration;

use kafka_protocol::messages::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use kafka_protocol::messages::create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic};
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::*;
use milepost::broker::{BrokerServer, StartError};
use milepost_cli::args::ClusterArgs;
use milepost_cluster::metadata::{RegistrationError, RootState};
use milepost_raft::ClosedGroup;
use milepost_types::BrokerId;
use milepost_wire::protocol::ErrorCode;
use tokio::time::{sleep, timeout};

use crate::support::{
    TEST_TIMEOUT, TOPIC, TestClient, TestCluster, TestTopic, batches, shut_down_all, str_bytes, wait_for_metadata,
    wait_for_replicas, wait_until,
};

/// A running cluster with a topic of one partition.
async fn start_cluster(broker_count: usize, replication_factor: i16) -> (TestCluster, Vec<BrokerServer>, TestTopic) {
    let cluster = TestCluster::new(broker_count);
    let brokers = cluster.start_all(&[0]).await;
    let mut client = TestClient::connect(&brokers[0]).await;
    let topic = TestTopic::create_replicated(&mut client, 1, replication_factor, &[]).await;
    wait_for_replicas(&brokers).await;
    (cluster, brokers, topic)
}

fn voters(view: &RootState) -> Vec<i32> {
    let shard = view.shard(view.topic_by_name(TOPIC).unwrap().placement[0]).unwrap();
    shard.voters.iter().map(|node| view.broker_by_node(*node).unwrap().id.0).collect()
}

fn is_move_complete(view: &RootState) -> bool {
    view.shard(view.topic_by_name(TOPIC).unwrap().placement[0]).unwrap().moving_from.is_empty()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_broker_can_be_stopped() {
    let (_cluster, mut brokers, topic) = start_cluster(4, 3).await;
    let mut records = 0;
    write_and_read(&topic, &brokers, &mut records).await;
    let drained = voters(&brokers[0].cluster().view())[0] as usize;
    let bootstrap = vec![brokers[0].address().to_string().parse().unwrap()];
    let access = ClusterArgs { bootstrap, ..ClusterArgs::default() };
    let drain = milepost_cli::drain::drain(BrokerId(drained as i32), access, false, false);
    timeout(TEST_TIMEOUT, drain).await.expect("the broker cannot be stopped").unwrap();
    let view = brokers[0].cluster().view();
    let node = view.broker(BrokerId(drained as i32)).unwrap().node;
    assert!(view.shards().all(|shard| shard.members().all(|member| member != node)));
    brokers.remove(drained).shut_down().await;
    write_and_read(&topic, &brokers, &mut records).await;
    shut_down_all(brokers).await;
}

async fn alter(client: &mut TestClient, replicas: Option<&[i32]>) -> i16 {
    let replicas = replicas.map(|all| all.iter().map(|id| (*id).into()).collect());
    let partition = ReassignablePartition::default().with_partition_index(0).with_replicas(replicas);
    let topic = ReassignableTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000);
    let response: AlterPartitionReassignmentsResponse =
        client.request(ApiKey::AlterPartitionReassignments, 1, &request).await;
    response.responses[0].partitions[0].error_code
}

async fn listed(client: &mut TestClient) -> usize {
    let request = ListPartitionReassignmentsRequest::default().with_topics(None);
    let response: ListPartitionReassignmentsResponse =
        client.request(ApiKey::ListPartitionReassignments, 0, &request).await;
    response.topics.len()
}

/// (number of log directories, bytes of the topic) in a DescribeLogDirs response.
async fn log_dir(client: &mut TestClient) -> (usize, Option<i64>) {
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let response: DescribeLogDirsResponse = client.request(ApiKey::DescribeLogDirs, 4, &request).await;
    let sizes = response.results[0].topics.iter().map(|topic| topic.partitions[0].partition_size);
    (response.results.len(), sizes.reduce(|a, b| a + b))
}

/// Writes ten more records through every broker, then reads all of them. Retries while a shard has no leader.
async fn write_and_read(topic: &TestTopic, brokers: &[BrokerServer], expected_records: &mut i64) {
    for broker in brokers {
        let mut client = TestClient::connect(broker).await;
        let produced = async {
            loop {
                let response = topic.produce_records(&mut client, 10).await;
                if response.error_code == 0 {
                    return response.base_offset;
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        assert!(
            timeout(TEST_TIMEOUT, produced).await.expect("the produce request never succeeded") >= *expected_records
        );
        *expected_records += 10;
    }
    for broker in brokers {
        let mut client = TestClient::connect(broker).await;
        let read = async {
            loop {
                let response = topic.fetch_partition(&mut client, 12, 0, 1 << 20).await;
                let records: i32 = batches(&response).iter().map(|(_, _, count)| count).sum();
                if i64::from(records) >= *expected_records {
                    return;
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TEST_TIMEOUT, read).await.expect("some records were never read");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_of_a_shard_can_move_to_another_broker_and_back() {
    let (_cluster, brokers, topic) = start_cluster(2, 1).await;
    let mut expected_records = 0;
    write_and_read(&topic, &brokers, &mut expected_records).await;
    let old = voters(&brokers[0].cluster().view())[0] as usize;
    let new = 1 - old;
    let shard = brokers[0].cluster().view().topic_by_name(TOPIC).unwrap().placement[0];
    let mut at_old = TestClient::connect(&brokers[old]).await;
    let mut at_new = TestClient::connect(&brokers[new]).await;
    let (dirs, bytes) = log_dir(&mut at_old).await;
    assert!(dirs == 1 && bytes.is_some_and(|bytes| bytes > 0));
    assert_eq!(log_dir(&mut at_new).await, (1, None), "a broker without a replica has only the directory");

    for (from, to) in [(old, new), (new, old)] {
        assert_eq!(alter(&mut at_new, Some(&[to as i32])).await, 0);
        write_and_read(&topic, &brokers, &mut expected_records).await;
        for broker in &brokers {
            wait_for_metadata(broker, |view| voters(view) == [to as i32] && is_move_complete(view)).await;
        }
        assert_eq!(listed(&mut at_old).await, 0);
        write_and_read(&topic, &brokers, &mut expected_records).await;
        let closed = async {
            while brokers[from].shards().get(shard).is_some() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TEST_TIMEOUT, closed).await.expect("the old replica was never closed");
        let deleted = async {
            let expected = ClosedGroup { id: shard, is_retired: true };
            while !brokers[from].cluster().node().closed_groups().contains(&expected) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TEST_TIMEOUT, deleted).await.expect("the log of the old replica was never deleted");
        write_and_read(&topic, &brokers, &mut expected_records).await;
    }
    assert!(log_dir(&mut at_old).await.1 > bytes);
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shard_of_manually_assigned_replicas_is_deleted_with_its_last_topic() {
    let cluster = TestCluster::new(2);
    let mut brokers = cluster.start_all(&[0]).await;
    let mut client = TestClient::connect(&brokers[0]).await;
    let assignment = CreatableReplicaAssignment::default().with_broker_ids(vec![0.into(), 1.into()]);
    let topic = CreatableTopic::default()
        .with_name(str_bytes(TOPIC).into())
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(vec![assignment]);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000);
    let response: CreateTopicsResponse = client.request(ApiKey::CreateTopics, 5, &request).await;
    assert_eq!(response.topics[0].error_code, 0);
    let shard = brokers[0].cluster().view().topic_by_name(TOPIC).unwrap().placement[0];
    let is_on_disk = |broker: &BrokerServer| broker.cluster().node().groups_on_disk().contains(&shard);
    let wait_until_removed = async |broker: &BrokerServer| {
        let removed = async {
            while is_on_disk(broker) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TEST_TIMEOUT, removed).await.expect("the replica was never removed");
    };
    wait_for_metadata(&brokers[1], |view| view.shard(shard).is_some()).await;
    assert!(is_on_disk(&brokers[0]) && is_on_disk(&brokers[1]));

    // The shard needs both replicas to delete the topic. Then one broker is stopped before it has removed its data.
    crate::undelete::topics(&brokers[0], &["delete", TOPIC, "--purge"]).await.unwrap();
    wait_for_metadata(&brokers[0], |view| view.was_dropped(shard)).await;
    brokers.remove(1).shut_down().await;
    wait_until_removed(&brokers[0]).await;
    brokers.push(cluster.start(1, &[0]).await);
    wait_until_removed(&brokers[1]).await;
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_does_not_shrink_to_a_stopped_broker() {
    let cluster = TestCluster::new(3);
    let mut brokers = cluster.start_all(&[0]).await;
    wait_until("three voters", async || brokers[0].cluster().root().voters().len() == 3).await;
    let mut client = TestClient::connect(&brokers[0]).await;
    let assignment = CreatableReplicaAssignment::default().with_broker_ids(vec![2.into(), 0.into(), 1.into()]);
    let topic = CreatableTopic::default().with_name(str_bytes(TOPIC).into()).with_assignments(vec![assignment]);
    let topic = topic.with_num_partitions(-1).with_replication_factor(-1);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    let response: CreateTopicsResponse = client.request(ApiKey::CreateTopics, 7, &request).await;
    let topic = TestTopic::with_id(response.topics[0].topic_id);
    brokers.pop().unwrap().shut_down().await;
    // The leader of the shard counts a voter as running for three seconds.
    sleep(Duration::from_secs(4)).await;

    assert_eq!(alter(&mut client, Some(&[2])).await, 0);
    sleep(Duration::from_secs(2)).await;
    let mut records = 0;
    write_and_read(&topic, &brokers, &mut records).await;
    assert_eq!((listed(&mut client).await, alter(&mut client, None).await), (1, 0));
    wait_for_metadata(&brokers[0], |view| voters(view).len() == 3 && is_move_complete(view)).await;

    crate::undelete::topics(&brokers[0], &["alter", TOPIC, "--replication-factor", "1"]).await.unwrap();
    assert_eq!(voters(&brokers[0].cluster().view()), [0]);
    write_and_read(&topic, &brokers, &mut records).await;
    shut_down_all(brokers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_moves_away_from_its_leader_and_an_impossible_move_is_cancelled() {
    let (_cluster, mut brokers, topic) = start_cluster(4, 3).await;
    let mut expected_records = 0;
    write_and_read(&topic, &brokers, &mut expected_records).await;
    let before = voters(&brokers[0].cluster().view());
    let without_replica = (0..4).find(|id| !before.contains(id)).unwrap();
    // The first broker is preferred and leads, or will lead soon.
    let after = [without_replica, before[1], before[2]];
    let mut client = TestClient::connect(&brokers[without_replica as usize]).await;
    assert_eq!(alter(&mut client, Some(&after)).await, 0);
    write_and_read(&topic, &brokers, &mut expected_records).await;
    wait_for_metadata(&brokers[0], |view| voters(view) == after && is_move_complete(view)).await;
    write_and_read(&topic, &brokers, &mut expected_records).await;

    // A move to a stopped broker can't finish.
    let stopped = before[0] as usize;
    brokers.remove(stopped).shut_down().await;
    let mut client = TestClient::connect(&brokers[0]).await;
    wait_for_metadata(&brokers[0], |view| !view.broker(BrokerId(stopped as i32)).unwrap().alive).await;
    let to_the_dead = [without_replica, before[1], stopped as i32];
    assert_eq!(alter(&mut client, Some(&to_the_dead)).await, 0);
    assert_eq!(alter(&mut client, Some(&before)).await, ErrorCode::ReassignmentInProgress.code());
    assert_eq!(listed(&mut client).await, 1);
    assert_eq!(alter(&mut client, None).await, 0);
    assert_eq!(alter(&mut client, None).await, ErrorCode::NoReassignmentInProgress.code());
    wait_for_metadata(&brokers[0], |view| voters(view) == after && is_move_complete(view)).await;
    write_and_read(&topic, &brokers, &mut expected_records).await;
    shut_down_all(brokers).await;
}

async fn elect(client: &mut TestClient, election: i8, named: Option<&'static str>) -> Vec<i16> {
    let partitions =
        |name| vec![TopicPartitions::default().with_topic(str_bytes(name).into()).with_partitions(vec![0])];
    let request = ElectLeadersRequest::default()
        .with_election_type(election)
        .with_topic_partitions(named.map(partitions))
        .with_timeout_ms(10_000);
    let response: ElectLeadersResponse = client.request(ApiKey::ElectLeaders, 2, &request).await;
    assert_eq!(response.error_code, if election > 1 { ErrorCode::InvalidRequest.code() } else { 0 });
    let results = response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
    results.map(|result| result.error_code).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_preferred_leader_is_elected_on_request_and_never_uncleanly() {
    let (_cluster, brokers, _topic) = start_cluster(3, 3).await;
    let mut client = TestClient::connect(&brokers[0]).await;
    let not_needed = ErrorCode::ElectionNotNeeded.code();
    assert_eq!(elect(&mut client, 1, Some(TOPIC)).await, [not_needed]);
    assert_eq!(elect(&mut client, 0, Some("u")).await, [ErrorCode::UnknownTopicOrPartition.code()]);
    assert_eq!(elect(&mut client, 7, Some(TOPIC)).await, [ErrorCode::InvalidRequest.code()]);
    let mut order = voters(&brokers[0].cluster().view());
    order.rotate_left(1);
    assert_eq!(alter(&mut client, Some(&order)).await, 0);
    // The leader may already have transferred leadership on its own, or does not have the latest metadata yet.
    let elected = async {
        loop {
            match elect(&mut client, 0, Some(TOPIC)).await[..] {
                [0] => return,
                [code] if code == not_needed => sleep(Duration::from_millis(50)).await,
                ref codes => panic!("{codes:?}"),
            }
            if elect(&mut client, 0, None).await.is_empty() && elect(&mut client, 0, Some(TOPIC)).await == [not_needed]
            {
                return;
            }
        }
    };
    timeout(TEST_TIMEOUT, elected).await.expect("never elected");
    shut_down_all(brokers).await;
}

async fn quorum(client: &mut TestClient, version: i16) -> describe_quorum_response::PartitionData {
    use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
    let topic = TopicData::default()
        .with_topic_name(str_bytes("__cluster_metadata").into())
        .with_partitions(vec![PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
    let response: DescribeQuorumResponse = client.request(ApiKey::DescribeQuorum, version, &request).await;
    assert_eq!(response.error_code, 0);
    assert_eq!(response.nodes.is_empty(), version < 2);
    response.topics[0].partitions[0].clone()
}

pub async fn unregister(client: &mut TestClient, broker: i32) -> i16 {
    let request = UnregisterBrokerRequest::default().with_broker_id(broker.into());
    let response: UnregisterBrokerResponse = client.request(ApiKey::UnregisterBroker, 0, &request).await;
    response.error_code
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_broker_describes_the_quorum_and_a_stopped_broker_can_be_unregistered() {
    let (cluster, mut brokers, topic) = start_cluster(4, 3).await;
    let described = async {
        loop {
            let mut status = Vec::new();
            for (broker, version) in brokers.iter().zip([2, 1, 0, 2]) {
                let partition = quorum(&mut TestClient::connect(broker).await, version).await;
                assert!(partition.current_voters.iter().any(|v| v.replica_id == partition.leader_id));
                status.push((partition.current_voters.len(), partition.observers.len(), partition.high_watermark > 0));
            }
            if status == [(3, 1, true); 4] {
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TEST_TIMEOUT, described).await.expect("never three voters and one observer");
    let request = DescribeQuorumRequest::default();
    let mut client = TestClient::connect(&brokers[3]).await;
    let nothing: DescribeQuorumResponse = client.request(ApiKey::DescribeQuorum, 2, &request).await;
    assert_eq!((nothing.error_code, nothing.topics.len()), (0, 0));

    let removed = voters(&brokers[0].cluster().view())[1];
    let invalid = ErrorCode::InvalidRequest.code();
    assert_eq!(unregister(&mut client, removed).await, invalid, "it is alive");
    assert_eq!(unregister(&mut client, 77).await, ErrorCode::BrokerIdNotRegistered.code());
    brokers.remove(removed as usize).shut_down().await;
    wait_for_metadata(&brokers[0], |view| view.broker(BrokerId(removed)).is_none_or(|broker| !broker.alive)).await;
    let mut client = TestClient::connect(&brokers[0]).await;
    assert_eq!(unregister(&mut client, removed).await, 0);
    // The broker without a replica replaces it.
    wait_for_metadata(&brokers[0], |view| voters_with_brokers(view).is_some_and(|voters| !voters.contains(&removed)))
        .await;
    let mut expected_records = 0;
    write_and_read(&topic, &brokers, &mut expected_records).await;
    let restarted =
        timeout(TEST_TIMEOUT, cluster.start_in(&cluster.data_dir(removed as usize), removed as usize, &[0, 1, 2, 3]))
            .await;
    assert!(matches!(
        restarted.expect("it never returns"),
        Err(StartError::Registration(RegistrationError::Replaced { .. }))
    ));
    shut_down_all(brokers).await;
}

/// `None` while a voter does not belong to any broker.
fn voters_with_brokers(view: &RootState) -> Option<Vec<i32>> {
    let shard = view.shard(view.topic_by_name(TOPIC)?.placement[0])?;
    shard.voters.iter().map(|node| Some(view.broker_by_node(*node)?.id.0)).collect()
}

/// The first replica and the leader of each partition.
async fn first_replicas(client: &mut TestClient) -> Vec<(i32, i32)> {
    let response: MetadataResponse =
        client.request(ApiKey::Metadata, 12, &MetadataRequest::default().with_topics(None)).await;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|partition| (partition.replica_nodes[0].0, partition.leader_id.0)).collect()
}

/// As the end-to-end probe of KMinion does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_broker_can_become_the_first_replica_of_a_partition() {
    let cluster = TestCluster::new(3);
    let brokers = cluster.start_all(&[0]).await;
    let mut client = TestClient::connect(&brokers[0]).await;
    for factor in [1, 3] {
        let replicas = |first: i32| Vec::from_iter((first..first + factor).map(|id| (id % 3).into()));
        TestTopic::create_replicated(&mut client, 3, factor as i16, &[]).await;
        let partitions = (0..3)
            .map(|at| ReassignablePartition::default().with_partition_index(at).with_replicas(Some(replicas(at))));
        let topic =
            ReassignableTopic::default().with_name(str_bytes(TOPIC).into()).with_partitions(partitions.collect());
        let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000);
        let response: AlterPartitionReassignmentsResponse =
            client.request(ApiKey::AlterPartitionReassignments, 1, &request).await;
        assert!(response.responses[0].partitions.iter().all(|partition| partition.error_code == 0), "{response:?}");
        assert_eq!(listed(&mut client).await, 0, "no shard moves");

        let added = (0..3).map(|first| CreatePartitionsAssignment::default().with_broker_ids(replicas(first)));
        let topic = CreatePartitionsTopic::default().with_name(str_bytes(TOPIC).into()).with_count(6);
        let request =
            CreatePartitionsRequest::default().with_topics(vec![topic.with_assignments(Some(added.collect()))]);
        let response: CreatePartitionsResponse =
            client.request(ApiKey::CreatePartitions, 3, &request.with_timeout_ms(20_000)).await;
        assert_eq!(response.results[0].error_code, 0);
        let (first, _): (Vec<_>, Vec<_>) = first_replicas(&mut client).await.into_iter().unzip();
        assert_eq!(first, [0, 1, 2, 0, 1, 2], "factor {factor}");
        wait_until("the first replicas to lead the added partitions", async || {
            first_replicas(&mut client).await[3..] == [(0, 0), (1, 1), (2, 2)]
        })
        .await;
        client.delete_topic(TOPIC).await;
    }
    shut_down_all(brokers).await;
}
