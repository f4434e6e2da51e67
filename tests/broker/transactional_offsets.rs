//! OffsetFetch while a transaction has committed offsets and is still open.

use std::sync::Arc;

use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::*;
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::metadata::CONSUMER_OFFSETS;
use milepost_cluster::replica::LocalShards;
use milepost_coordinator::coordinator_partition;
use milepost_records::commit::{TxnMarker, TxnMarkerClient};
use milepost_shard::ShardEntry;
use milepost_shard::group::{CommittedOffset, GroupChange, GroupEntry};
use milepost_types::{LeaderEpoch, Offset, Partition, Producer};
use milepost_wire::protocol::ErrorCode;

use crate::support::{GROUP_KEY, TEST_TIMEOUT, TestClient, call_shard, start_broker_in, str_bytes};

const PRODUCER: Producer = Producer { id: 7, epoch: 0 };

/// Returns the offset and the error code of both partitions of the topic, or of all partitions with an offset.
async fn fetch_offsets(client: &mut TestClient, version: i16, stable: bool, all: bool) -> Vec<(i64, i16)> {
    let request = OffsetFetchRequest::default().with_require_stable(stable);
    let request = match version {
        ..8 => {
            let topic =
                OffsetFetchRequestTopic::default().with_name(str_bytes("t").into()).with_partition_indexes(vec![0, 1]);
            request.with_group_id(str_bytes("g").into()).with_topics((!all).then(|| vec![topic]))
        }
        8.. => {
            let topic =
                OffsetFetchRequestTopics::default().with_name(str_bytes("t").into()).with_partition_indexes(vec![0, 1]);
            let group = OffsetFetchRequestGroup::default().with_group_id(str_bytes("g").into());
            request.with_groups(vec![group.with_topics((!all).then(|| vec![topic]))])
        }
    };
    let response: OffsetFetchResponse = client.request(ApiKey::OffsetFetch, version, &request).await;
    match version {
        ..8 => response.topics[0].partitions.iter().map(|p| (p.committed_offset, p.error_code)).collect(),
        8.. => response.groups[0].topics[0].partitions.iter().map(|p| (p.committed_offset, p.error_code)).collect(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_of_an_open_transaction_are_unstable() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &["--offsets-topic-partitions=5"]).await;
    client.create_topic("t", 2).await;
    client.find_coordinator(GROUP_KEY, "g").await;
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(5);
    let topic = OffsetCommitRequestTopic::default().with_name(str_bytes("t").into()).with_partitions(vec![partition]);
    let commit = OffsetCommitRequest::default().with_group_id(str_bytes("g").into()).with_topics(vec![topic]);
    let mut committed = ErrorCode::CoordinatorLoadInProgress.code();
    while committed == ErrorCode::CoordinatorLoadInProgress.code() || committed == ErrorCode::NotCoordinator.code() {
        let response: OffsetCommitResponse = client.request(ApiKey::OffsetCommit, 8, &commit).await;
        committed = response.topics[0].partitions[0].error_code;
    }
    assert_eq!(committed, 0);

    let view = broker.cluster().view();
    let (shard, group_partition) = coordinator_partition(view.topic_by_name(CONSUMER_OFFSETS).unwrap(), "g").unwrap();
    let replica = broker.shards().get(shard).unwrap();
    let slot = replica.replica().read(|state| state.partition(&group_partition).unwrap().slot);
    let topic = view.topic_by_name("t").unwrap().id;
    let offsets = [0, 1].map(|index| {
        let committed =
            CommittedOffset { offset: Offset(9), leader_epoch: LeaderEpoch(-1), ..CommittedOffset::default() };
        (Partition { topic, index }, committed)
    });
    let mut term = 0;
    loop {
        let change =
            GroupChange::CommitTransactionalOffsets { producer: PRODUCER, txn_no: 1, offsets: offsets.to_vec() };
        let entry = ShardEntry::Group(GroupEntry { slot, term, clock_ms: 0, group_id: "g".into(), change });
        match call_shard(&broker, rpc::PROPOSE_SHARD_ENTRY, shard, &entry.encode()).await {
            RpcResponse::Done(rejection) if rejection.is_empty() => break,
            _ => term += 1,
        }
    }

    let unstable = (-1, ErrorCode::UnstableOffsetCommit.code());
    for version in 7..=9 {
        assert_eq!(fetch_offsets(&mut client, version, true, false).await, [unstable, unstable]);
        assert_eq!(fetch_offsets(&mut client, version, true, true).await, [unstable]);
        assert_eq!(fetch_offsets(&mut client, version, false, false).await, [(5, 0), (-1, 0)]);
    }
    let marker_client = TxnMarkerClient::new(broker.cluster().clone(), Arc::new(LocalShards::default()));
    let marker = TxnMarker { producer: PRODUCER, txn_no: 1, commit: true, coordinator_epoch: LeaderEpoch(1) };
    assert_eq!(marker_client.write(shard, &marker, &[group_partition], TEST_TIMEOUT).await.unwrap(), [Ok(())]);
    for stable in [true, false] {
        assert_eq!(fetch_offsets(&mut client, 9, stable, false).await, [(9, 0), (9, 0)]);
    }
    broker.shut_down().await;
}
