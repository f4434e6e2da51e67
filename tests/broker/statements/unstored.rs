//! Acknowledged records that the bucket lacks hold up a drain and a rolling restart.

use std::path::Path;

use milepost_storage::fault::StoreOperation::Put;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::timeout;

use super::{get, wait_for_health, wait_for_page};
use crate::commands::Shell;
use crate::journal::harness::{Brokers, JOURNAL, SEGMENT, receive, send};
use crate::support::{ReservedPort, TEST_TIMEOUT};

async fn launch_with_console(brokers: &mut Brokers, n: usize) -> ReservedPort {
    let port = ReservedPort::new();
    brokers.configs[n].metrics_listen = format!("127.0.0.1:{}", port.number).parse().ok();
    brokers.launch(&[n]).await;
    port
}

/// The drain of broker 0 must print `reason`, and end only after `release`.
async fn drain_waits(brokers: &Brokers, reason: &str, release: impl Future<Output = ()>) {
    let line = format!("brokers drain 0 --bootstrap {}", brokers.server(1).address());
    let mut drain = Shell::new(Path::new("."), &[]).spawn(&line);
    let mut lines = BufReader::new(drain.stdout.take().unwrap()).lines();
    while !timeout(TEST_TIMEOUT, lines.next_line()).await.unwrap().unwrap().expect(reason).contains(reason) {}
    assert!(drain.try_wait().unwrap().is_none());
    release.await;
    assert!(timeout(TEST_TIMEOUT, drain.wait()).await.unwrap().unwrap().success());
}

#[tokio::test]
async fn a_broker_with_early_records_cannot_be_stopped() {
    let mut brokers = Brokers::start(("milepost.acks.early", "true"), &[]).await;
    brokers.stop(2).await.unwrap();
    let console = launch_with_console(&mut brokers, 2).await;
    let puts = brokers.stores[0].hold(Put, "/wal/");
    let mut client = brokers.client(0).await;
    send(&mut client, 1, 'a').await;
    assert_eq!(receive(&mut client).await, Ok(-1));
    drain_waits(&brokers, "only in its memory", async {
        wait_for_page(&console, "/api/v1/brokers", "The bucket lacks acknowledged records of broker 0").await;
        wait_for_health(brokers.server(1), "critical: Acknowledged records are only in the memory of broker 0").await;
        drop(puts);
    })
    .await;
    brokers.kill(0);
    brokers.expect(1, "a").await;
}

#[tokio::test]
async fn a_drain_waits_for_journal_segments_and_health_names_them() {
    let brokers = Brokers::start(JOURNAL, &[]).await;
    let puts = brokers.hold_puts(SEGMENT);
    brokers.write(0, "a").await;
    drain_waits(&brokers, "in its journal", async {
        wait_for_health(brokers.server(1), "do not reach the bucket").await;
        drop(puts);
    })
    .await;
    assert!(brokers.files(0).is_empty());
}

#[tokio::test]
async fn an_emptied_writer_or_backup_is_not_ready_while_a_segment_has_one_copy() {
    for (emptied, other) in [(0, 1), (1, 0)] {
        let mut brokers = Brokers::start(JOURNAL, &[]).await;
        let puts = brokers.hold_puts(SEGMENT);
        brokers.write(0, "a").await;
        brokers.kill(emptied);
        brokers.replace_disk(emptied);
        let port = launch_with_console(&mut brokers, emptied).await;
        wait_for_page(&port, "/ready", &format!("broker {other} may have the only copy")).await;
        wait_for_health(brokers.server(2), &format!("warning: Broker {emptied} is not ready")).await;
        assert!(get(&port, "/ready").await.contains(" 503 "));
        drop(puts);
        wait_for_page(&port, "/ready", " 200 ").await;
        assert!(!brokers.keys(SEGMENT).await.is_empty());
    }
}
