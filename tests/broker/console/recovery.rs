//! The answer to "could I restore?".

use futures::future::join_all;
use milepost_base::config::Config;
use milepost_storage::fault::StoreOperation::Put;

use super::Http;
use crate::commands::Shell;
use crate::restore::harness::{Broker, Bucket, CHECKPOINTS, WRITE_AHEAD};
use crate::support::{ReservedPort, TOPIC, wait_until};

async fn wait_for_answer(port: &ReservedPort, part: &str) -> String {
    let mut body = String::new();
    wait_until(part, async || {
        body = Http::plain(port).get("/api/v1/recovery").await.body;
        body.contains(part)
    })
    .await;
    body
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_answer_is_no_while_a_checkpoint_is_damaged() {
    let port = ReservedPort::new();
    let listen = format!("--metrics-listen=127.0.0.1:{}", port.number);
    let bucket = Bucket::new().with_flags(&["--gc-interval=1s", "--restore-window=1h", &listen]);
    let broker = bucket.create("a").await;
    wait_for_answer(&port, "Yes, to now").await;
    let repair = bucket.store.hold(Put, CHECKPOINTS);
    bucket.damage(CHECKPOINTS).await;
    wait_for_answer(&port, "No: the rehearsal").await;
    drop(repair);
    let headline = async || {
        let body = wait_for_answer(&port, "restore point was loaded").await;
        serde_json::from_str::<serde_json::Value>(&body).unwrap()["answer"]["headline"].clone()
    };
    let before = headline().await;
    let file = broker.config.data_dir.join("damage.json");
    let is_stored = || std::fs::read_to_string(&file).is_ok_and(|json| !json.contains(&i64::MAX.to_string()));
    wait_until("the result on disk", async || is_stored()).await;
    let broker = bucket.start_with(broker.stop().await).await;
    assert_eq!(headline().await, before, "the restore points before the damage stay excluded after a restart");
    broker.stop().await;
    bucket.restore().await.expect_records_and_stop("a0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_topic_that_stops_garbage_collection_is_named_with_a_command_that_helps() {
    let (port, bucket) = (ReservedPort::new(), Bucket::new());
    let mut first = bucket.create("a").await;
    let seeds = format!("--seeds={}", first.server.cluster().node().listen_addr());
    let mut others = Vec::new();
    for (id, port) in [("--broker-id=1", port.number), ("--broker-id=2", 0)] {
        let flags = [id, &seeds, "--gc-interval=1s", &format!("--metrics-listen=127.0.0.1:{port}")];
        let config = bucket.with_flags(&flags).config();
        others.push(bucket.start_with(Config { archive_interval: config.gc_interval, ..config }).await);
    }
    let root = first.server.cluster().root();
    wait_until("three root voters", async || root.voters().len() == 3 && root.is_membership_stable()).await;
    first.client.delete_topic(TOPIC).await;
    first.stop().await;
    let answer = wait_for_answer(&port, "deleted topic").await;
    let records = bucket.keys(WRITE_AHEAD).await;
    let command = answer.split('`').find_map(|part| part.strip_prefix("milepost topics")).unwrap();
    Shell::new(bucket.dir.path(), &[]).ok(&format!("topics{command} --bootstrap {}", others[0].server.address())).await;
    let cycles = bucket.keys("/sweep/").await;
    wait_until("garbage collection", async || bucket.keys("/sweep/").await != cycles).await;
    assert!(!records.is_empty(), "they stay while the topic can be undeleted");
    bucket.verify().await;
    join_all(others.into_iter().map(Broker::stop)).await;
}
