//! The archive when the controller changes.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use milepost_base::config::Config;
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::metadata::RootEntry;
use serde::Deserialize;

use super::harness::{Broker, Bucket, SEGMENTS};
use crate::support::{TEST_TIMEOUT, TestTopic, wait_until};

/// The first one is the controller.
pub async fn three_brokers(bucket: &Bucket, archive_interval: Duration) -> Vec<Broker> {
    let mut first = bucket.start_with(Config { archive_interval, ..bucket.config() }).await;
    TestTopic::create(&mut first.client, 1, &[("retention.ms", "-1")]).await;
    let seeds = format!("--seeds={}", first.server.cluster().node().listen_addr());
    let mut brokers = vec![first];
    for id in ["--broker-id=1", "--broker-id=2"] {
        let config = bucket.with_flags(&[id, &seeds]).config();
        brokers.push(bucket.start_with(Config { archive_interval, ..config }).await);
    }
    let root = brokers[0].server.cluster().root();
    wait_until("three root voters", async || root.voters().len() == 3 && root.is_membership_stable()).await;
    elect(&brokers, 0).await;
    brokers[0].archive().await;
    brokers
}

async fn elect(brokers: &[Broker], position: usize) {
    let next = &brokers[position];
    let leads = |broker: &&Broker| broker.server.cluster().root().leadership().borrow().is_ready;
    wait_until("the election", async || {
        if let Some(leader) = brokers.iter().find(leads).filter(|_| !leads(&next)) {
            let _ = leader.server.cluster().root().transfer_leader(next.server.cluster().node_id()).await;
        }
        leads(&next)
    })
    .await;
}

async fn lag_ms(broker: &Broker) -> u64 {
    #[derive(Deserialize)]
    struct Status {
        lag_ms: u64,
    }
    let cluster = broker.server.cluster();
    let response = cluster.node().call(cluster.node_id(), rpc::ARCHIVE_STATUS, Bytes::new(), TEST_TIMEOUT).await;
    let Ok(RpcResponse::Done(status)) = RpcResponse::decode(response.unwrap()) else { panic!("no status") };
    rmp_serde::from_slice::<Status>(&status).unwrap().lag_ms
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lag_of_a_stalled_archive_continues_after_each_election() {
    const STALL_MS: u64 = 3000;
    let bucket = Bucket::new();
    let mut brokers = three_brokers(&bucket, Duration::from_millis(200)).await;
    let segments = bucket.hold_segments();
    brokers[0].write("a").await;
    wait_until("a lag", async || lag_ms(&brokers[0]).await >= STALL_MS).await;
    for position in [1, 2, 0] {
        elect(&brokers, position).await;
        let lag = lag_ms(&brokers[position]).await;
        assert!(lag >= STALL_MS, "broker {position} has a lag of {lag} ms");
    }
    drop(segments);
    // Otherwise the next election would fire the alert.
    for broker in &brokers {
        wait_until("the end of the lag", async || lag_ms(broker).await < STALL_MS).await;
    }
    join_all(brokers.into_iter().map(Broker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_segment_that_a_former_controller_stores_ends_no_round_and_the_higher_term_wins() {
    let bucket = Bucket::new();
    let mut brokers = three_brokers(&bucket, Duration::from_secs(3600)).await;
    let mut segments = bucket.hold_segments();
    brokers[0].write("a").await;
    brokers[0].request_round().await;
    let late = segments.request().await;
    let late_key = late.key.clone();
    brokers[0].write("b").await;
    elect(&brokers, 1).await;
    let root = brokers[1].server.cluster().root();
    let elected_at = root.applied().borrow().index;
    let has_round_ended = || {
        let applied = root.applied().borrow().index;
        let (entries, _) = root.applied_entries(elected_at, applied, 1 << 20).unwrap();
        entries.iter().any(|(_, entry)| matches!(RootEntry::decode(entry), Ok(RootEntry::AdvanceArchive(_))))
    };

    bucket.store.complete_put(late).await;
    // The pauses after these failed rounds leave the former controller time for a proposal.
    for _ in 0..4 {
        drop(segments.request().await);
    }
    assert!(bucket.keys(SEGMENTS).await.contains(&late_key));
    assert!(!has_round_ended());

    // This segment has the same number as the late one, and both records.
    segments.request().await.release();
    wait_until("a round", async || has_round_ended()).await;
    let copy = bucket.copy().await;
    drop(segments);
    join_all(brokers.into_iter().map(Broker::stop)).await;
    let report = copy.verify().await;
    assert_eq!((report.objects_referenced, report.tail_records), (2, 0));
}
