//! Races: a broker starts with an empty disk and its old broker id; a data directory has lost its log; a new cluster
//! uses an existing bucket.
//!
//! Why it is safe: the Raft node id belongs to the data directory, not to the broker. An empty directory gets a new
//! node id and replaces the old node, first as a learner; the old id never votes again. A used directory does not start
//! without its log. The marker in the bucket names the one directory that created the cluster, and keys begin with the
//! id and the incarnation of the cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milepost::broker::StartError;
use milepost_cluster::metadata::JoinError;
use milepost_storage::{Durable, InMemoryStore, ObjectPaths, ObjectStore, StorageError};
use milepost_types::Offset;
use tokio::time::Instant;

use crate::races::shard_log::object;
use crate::races::three_brokers::ThreeBrokers;
use crate::support::{TestClient, TestTopic, batches, start_broker_with_store, wait_until};

const FLAGS: [&str; 1] = ["--store=memory://"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_with_an_empty_disk_joins_as_a_new_node_and_its_old_node_cannot_vote() {
    let mut three = ThreeBrokers::start().await;
    let topic = TestTopic::create_replicated(&mut three.client(0).await, 1, 3, &[]).await;
    for sequence in 0..3 {
        let response = topic.produce_idempotent(&mut three.client(0).await, 0, sequence, 1).await;
        assert_eq!((response.error_code, response.base_offset), (0, sequence.into()));
    }
    let emptied = three.brokers.pop().expect("three");
    let old = emptied.cluster().node_id();
    emptied.shut_down().await;
    std::fs::remove_dir_all(three.data_dir(2)).unwrap();
    let emptied = three.start_broker(2).await;
    let new = emptied.cluster().node_id();
    assert!(new > old, "ids are issued once: {old} and then {new}");
    three.brokers.push(emptied);
    // The voters of the root group, and those of the shard according to the cluster metadata.
    wait_until("the new node to replace the old one", async || {
        let voters = three.brokers.iter().map(|broker| broker.cluster().root().voters());
        let shard = three.brokers[0].cluster().view().shard(three.shard()).expect("placed").voters.clone();
        voters.clone().all(|v| v.contains(&new) && !v.contains(&old)) && shard.contains(&new) && !shard.contains(&old)
    })
    .await;
    let state = three.wait_for_equal_replicas().await;
    assert_eq!(state.partitions().next().expect("one").high_watermark, Offset(3));
    let mut client = three.client(2).await;
    wait_until("the emptied broker to serve all records", async || {
        batches(&topic.fetch_partition(&mut client, 12, 0, 1 << 20).await).len() == 3
    })
    .await;
    let response = topic.produce_idempotent(&mut client, 0, 3, 1).await;
    assert_eq!((response.error_code, response.base_offset), (0, 3));
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_lost_its_log_does_not_start() {
    let store = Arc::new(InMemoryStore::new());
    let dir = tempfile::tempdir().unwrap();
    start_broker_with_store(store.clone(), dir.path(), &FLAGS).await.unwrap().shut_down().await;
    start_broker_with_store(store.clone(), dir.path(), &FLAGS).await.unwrap().shut_down().await;
    std::fs::remove_dir_all(milepost_cluster::metadata::raft_dir(dir.path()).join("log")).unwrap();
    let error = start_broker_with_store(store, dir.path(), &FLAGS).await.err();
    assert!(matches!(error, Some(StartError::Raft(milepost_raft::NodeError::LogMissing(_)))), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_directory_cannot_create_a_cluster_in_a_used_bucket_and_a_used_directory_needs_its_own_bucket() {
    let store = Arc::new(InMemoryStore::new());
    let dir = tempfile::tempdir().unwrap();
    let broker = start_broker_with_store(store.clone(), dir.path(), &FLAGS).await.unwrap();
    let topic = TestTopic::create(&mut TestClient::connect(&broker).await, 1, &[]).await;
    topic.produce_idempotent(&mut TestClient::connect(&broker).await, 0, 0, 1).await;
    broker.shut_down().await;

    let new_dir = tempfile::tempdir().unwrap();
    let error = start_broker_with_store(store.clone(), new_dir.path(), &FLAGS).await.err();
    assert!(matches!(error, Some(StartError::Join(JoinError::NoSeeds { .. }))), "{error:?}");
    let error = start_broker_with_store(Arc::new(InMemoryStore::new()), dir.path(), &FLAGS).await.err();
    assert!(matches!(error, Some(StartError::Join(JoinError::NoMarker { .. }))), "{error:?}");

    // The failed starts have changed nothing.
    let broker = start_broker_with_store(store, dir.path(), &FLAGS).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let response = topic.produce_idempotent(&mut client, 0, 1, 1).await;
    assert_eq!((response.error_code, response.base_offset), (0, 1));
    broker.shut_down().await;
}

/// Even if an operator gives the new cluster the id of the old one and removes the marker, existing objects are not
/// overwritten.
#[tokio::test]
async fn clusters_have_different_keys_and_never_mistake_an_existing_object_for_their_own() {
    let id = object(0, 1, 1);
    let roots =
        [("a", 1), ("a", 11), ("a-1", 1), ("b", 1)].map(|(id, incarnation)| ObjectPaths::new(id, incarnation).unwrap());
    for (i, one) in roots.iter().enumerate() {
        for other in &roots[..i] {
            assert_ne!(one.key(id), other.key(id));
            assert_eq!(other.object_name(&one.key(id)), None);
        }
    }
    let store = InMemoryStore::new();
    let put = |bytes: &'static [u8]| {
        let deadline = Instant::now() + Duration::from_secs(30);
        Durable::put(&store, &roots[0], id, Bytes::from_static(bytes), deadline)
    };
    put(b"of the old cluster").await.unwrap();
    assert!(matches!(put(b"of the new cluster").await, Err(StorageError::AlreadyExists { .. })));
    assert_eq!(store.get(&roots[0].key(id)).await.unwrap(), "of the old cluster");
}
