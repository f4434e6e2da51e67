use std::time::Duration;

use milepost_storage::fault::StoreOperation::Put;
use milepost_types::BrokerId;
use milepost_wire::protocol::ErrorCode;
use tokio::time::{sleep, timeout};

use super::harness::{Brokers, receive, send};
use crate::support::{TestClient, wait_for_metadata};

const EARLY: (&str, &str) = ("milepost.acks.early", "true");
const NO_OFFSET: Result<i64, i16> = Ok(-1);

async fn produce(client: &mut TestClient, acks: i16, key: char) -> Result<i64, i16> {
    send(client, acks, key).await;
    receive(client).await
}

/// Brokers 0 and 3 are in the client's zone. Returns the one that has acknowledged `a`, and the other one.
async fn write_at_serving_broker(brokers: &mut Brokers) -> (usize, usize) {
    brokers.configs[3].zone = Some("z0".into());
    brokers.launch(&[3]).await;
    for (serving, other) in [(0, 3), (3, 0)].into_iter().cycle().take(10) {
        if produce(&mut brokers.client(serving).await, 1, 'a').await == NO_OFFSET {
            return (serving, other);
        }
    }
    panic!("no broker serves the client")
}

#[tokio::test]
async fn early_batches_outlast_a_failed_put_which_refuses_the_others() {
    let brokers = Brokers::start(EARLY, &["--hedge-percent=0"]).await;
    let (mut puts, mut client) = (brokers.stores[0].hold(Put, "/wal/"), brokers.client(0).await);
    assert_eq!(produce(&mut client, 1, 'a').await, NO_OFFSET);
    assert_eq!(brokers.read(0).await.as_deref(), Ok(""));
    let refused = tokio::select! {
        result = produce(&mut client, -1, 'x') => result,
        () = async { loop { puts.request().await; } } => unreachable!(),
    };
    assert_eq!(refused, Err(ErrorCode::NotEnoughReplicas.code()));
    drop(puts);
    assert_eq!(produce(&mut client, -1, 'b').await, Ok(1));
    brokers.expect(1, "ab").await;
}

#[tokio::test]
async fn responses_wait_while_a_batch_is_older_than_a_second() {
    let brokers = Brokers::start(EARLY, &["--hedge-percent=0"]).await;
    let (mut puts, mut client) = (brokers.stores[0].hold(Put, "/wal/"), brokers.client(0).await);
    assert_eq!(produce(&mut brokers.client(1).await, 1, 'x').await, Err(ErrorCode::NotLeaderOrFollower.code()));
    assert_eq!(produce(&mut client, 1, 'a').await, NO_OFFSET);
    let first = puts.request().await;
    sleep(Duration::from_secs(1)).await;
    send(&mut client, 1, 'b').await;
    puts.request().await.release();
    first.release();
    assert_eq!(receive(&mut client).await, Ok(1));
}

#[tokio::test]
async fn the_next_serving_broker_waits_for_the_batches_of_one_that_stops() {
    let mut brokers = Brokers::start(EARLY, &[]).await;
    let mut puts = brokers.hold_puts("/wal/");
    let (old, new) = write_at_serving_broker(&mut brokers).await;
    puts.remove(new);
    let stopping = brokers.stop(old);
    brokers.wait_for_alive().await;
    let mut client = brokers.client(new).await;
    send(&mut client, 1, 'b').await;
    assert!(timeout(Duration::from_millis(1500), receive(&mut client)).await.is_err());
    drop(puts);
    assert_eq!(receive(&mut client).await, NO_OFFSET);
    stopping.await.unwrap();
    brokers.expect(1, "ab").await;
}

#[tokio::test]
async fn the_batches_of_a_broker_that_was_cut_off_follow_newer_ones() {
    let mut brokers = Brokers::start(EARLY, &[]).await;
    let puts = brokers.hold_puts("/wal/");
    let (old, new) = write_at_serving_broker(&mut brokers).await;
    let frozen = brokers.freeze(old);
    drop(puts);
    wait_for_metadata(brokers.server(new), |view| !view.broker(BrokerId(old as i32)).unwrap().alive).await;
    assert_eq!(produce(&mut brokers.client(new).await, 1, 'b').await, NO_OFFSET);
    brokers.expect(1, "b").await;
    drop(frozen);
    brokers.expect(1, "ba").await;
}
