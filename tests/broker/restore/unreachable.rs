//! Brokers and buckets that the restore cannot reach.

use std::sync::Arc;

use milepost_admin::restore;
use milepost_storage::fault::StoreOperation::{Get, Head, List, Put};
use milepost_storage::fault::{FaultyStore, StoreFault};
use milepost_storage::zonal::ZoneBucket;
use milepost_storage::{ClassRouter, ObjectStore, ZonalStore};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use super::harness::{Bucket, WRITE_AHEAD, execute};
use crate::support::TEST_TIMEOUT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_handshake_is_a_sign_of_life() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let bucket = Bucket::new().with_flags(&[&format!("--internal-advertise={}", listener.local_addr().unwrap())]);
    let bucket = bucket.create("a").await.crash().await;
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    bucket.expect_refusal(execute(), "accepts connections").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_behind_a_firewall_is_running_until_its_claim_is_overdue() {
    // With a full backlog, a port neither accepts nor refuses.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let silent = socket.listen(0).unwrap();
    let address = silent.local_addr().unwrap();
    let _queued = TcpStream::connect(address).await.unwrap();
    let bucket = Bucket::new().with_flags(&[&format!("--internal-advertise={address}"), "--gc-interval=10s"]);
    let broker = bucket.create("a").await;
    let refusal = bucket.run(execute()).await.unwrap_err().to_string();
    assert!(refusal.contains("renews its claim"), "{refusal}");
    broker.stop().await;
    assert_eq!(bucket.run(execute()).await.unwrap().restored_as, Some(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_bucket_of_a_zone_is_left_out_and_named() {
    let lost = Bucket::after_crash("a", "b").await;
    let hanging = Arc::new(FaultyStore::new(lost.copy().await.store, 1));
    for operation in [Put, Get, Head, List] {
        hanging.inject_at_rate(operation, 1.0, StoreFault::Hang);
    }
    let buckets = vec![
        ZoneBucket { zone: "az1".into(), store: hanging },
        ZoneBucket { zone: "az2".into(), store: lost.copy().await.store },
        ZoneBucket { zone: "az3".into(), store: lost.store.clone() },
    ];
    // The PUT of the tail has reached one bucket. The restored cluster must not depend on that one.
    let tail =
        lost.keys(WRITE_AHEAD).await.into_iter().max_by_key(|key| key.as_str().rsplit('/').next().map(str::to_owned));
    lost.store.delete(tail.as_slice()).await.unwrap();
    let store = Arc::new(ClassRouter::new(None, ZonalStore::new(buckets, None)));
    let report = timeout(TEST_TIMEOUT, Box::pin(restore::run(store, &lost.config(), &execute(), &drop))).await;
    assert!(report.unwrap().unwrap().to_string().contains("the bucket of az1 does not respond"));
    lost.start().await.expect_records_and_stop("a0 b2").await;
}
