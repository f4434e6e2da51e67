//! `milepost cluster`, `milepost topics describe` and `milepost audit` against running brokers.

use milepost::broker::BrokerServer;
use milepost_types::BrokerId;
use milepost_wire::batch::build::BatchOptions;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::support::{
    FAST, TOPIC, TestClient, TestCluster, TestTopic, config, record_batch, shut_down_all, wait_for_metadata, wait_until,
};

/// The JSON output of the program. The first bootstrap address is unreachable.
async fn run_milepost(arguments: &[&str], port: u16) -> Value {
    let bootstrap = format!("--bootstrap=127.0.0.0:1,127.0.0.1:{port}");
    let output = Command::new(env!("CARGO_BIN_EXE_milepost")).args(arguments).args([&bootstrap, "--json"]).output();
    let output = output.await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_through_any_address_contains_leaders_and_partitions() {
    let cluster = TestCluster::new(1);
    let broker = cluster.start(0, &[0]).await;
    let mut client = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 2, &[]).await;
    for _ in 0..3 {
        let batch = record_batch(10, &BatchOptions::default());
        assert_eq!(topic.produce_batches(&mut client, 9, &[batch]).await.error_code, 0);
    }

    let status = run_milepost(&["cluster"], broker.address().port()).await;
    let shards = status["shards"].as_array().unwrap();
    let topic_shard = broker.cluster().view().topic_by_name(TOPIC).unwrap().placement[0].0;
    for id in [0, topic_shard] {
        let shard = shards.iter().find(|shard| shard["shard"] == id).expect("every shard is listed");
        assert_eq!(shard["leader"], 0, "the only broker leads all shards");
        assert_eq!(shard["replicas"], json!([{ "broker": 0, "voter": true, "lag": 0, "silent_ms": 0 }]));
    }
    let zones: Vec<&Value> = status["zones"].as_array().unwrap().iter().map(|zone| &zone["zone"]).collect();
    assert_eq!(zones, ["z0"]);

    let status = run_milepost(&["topics", "describe", TOPIC], broker.address().port()).await;
    let partitions = status["partitions"].as_array().unwrap();
    assert_eq!(partitions.len(), 2);
    let first = &partitions[0];
    assert_eq!((&first["log_start_offset"], &first["high_watermark"]), (&json!(0), &json!(30)));
    let number = |name: &str| first[name].as_u64().unwrap();
    assert!(number("objects") > 0 && number("pointers") >= number("objects") && number("bytes") > 30 * 60);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_audit_reports_an_unreachable_broker_and_checks_the_others() {
    let cluster = TestCluster::new(2);
    let first = cluster.start(0, &[0]).await;
    let mut client = TestClient::connect(&first).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    assert_eq!(topic.produce_records(&mut client, 10).await.error_code, 0);
    let mut flags = cluster.flags(1, "z1", &[0]);
    flags.push("--advertise=127.0.0.1:1".to_owned());
    let unreachable = BrokerServer::start(config(&cluster.data_dir(1), &flags)).await.unwrap();
    wait_for_metadata(&first, |view| view.broker(BrokerId(1)).is_some_and(|broker| broker.alive)).await;

    let bootstrap = format!("--bootstrap={}", first.address());
    let audit = Command::new(env!("CARGO_BIN_EXE_milepost")).args(["audit", &bootstrap]).output().await.unwrap();
    let errors = String::from_utf8_lossy(&audit.stderr);
    assert_eq!(audit.status.code(), Some(1), "{errors}");
    assert!(errors.contains("fault: broker 1 is unreachable: "), "{errors}");
    let summary = String::from_utf8_lossy(&audit.stdout);
    assert!(summary.contains(" 10 records, ") && summary.ends_with(": 1 faults\n"), "{summary}");
    shut_down_all(vec![unreachable, first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_bytes_are_either_live_or_unreferenced() {
    let cluster = TestCluster::new(1);
    let mut flags = cluster.flags(0, "z0", &[0]);
    flags.extend(FAST.iter().map(ToString::to_string));
    let broker = BrokerServer::start(config(&cluster.data_dir(0), &flags)).await.unwrap();
    let mut client = TestClient::connect(&broker).await;
    let topic = TestTopic::create(&mut client, 1, &[("retention.ms", "-1")]).await;
    assert_eq!(topic.produce_records(&mut client, 10).await.error_code, 0);
    wait_until("a garbage collection after the last change", async || {
        let status = run_milepost(&["topics", "describe", TOPIC], broker.address().port()).await;
        let store = |name: &str| status["store"][name].as_u64().unwrap_or(0);
        // The footer of an object is never referenced.
        store("unreferenced_bytes") > 0 && status["bytes"] == store("bytes") - store("unreferenced_bytes")
    })
    .await;
    broker.shut_down().await;
}
