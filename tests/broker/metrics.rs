//! The metrics of a running broker.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use milepost::broker::BrokerServer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use uuid::Uuid;

use crate::support::{ReservedPort, TestClient, TestTopic, record_batch, start_broker_in, wait_until};

const DOCUMENT: &str = include_str!("../../docs/metrics.md");

async fn read_metrics(address: SocketAddr) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// The value of a series. `name` includes its labels, if it has any.
pub async fn read_gauge(address: SocketAddr, name: &str) -> f64 {
    let response = read_metrics(address).await;
    let value = response.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.expect("exported").parse().unwrap()
}

pub async fn start_broker_with_metrics(dir: &Path) -> (BrokerServer, TestClient, SocketAddr, ReservedPort) {
    let port = ReservedPort::new();
    let address = SocketAddr::from(([127, 0, 0, 1], port.number));
    let (broker, client) = start_broker_in(dir, &[&format!("--metrics-listen={address}")]).await;
    (broker, client, address, port)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_exported_metric_is_documented_and_all_names_are_unique() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, _client, address, _port) = start_broker_with_metrics(dir.path()).await;
    let response = read_metrics(address).await;
    let mut names = BTreeSet::new();
    for line in response.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, _) = line.split_once(' ').unwrap();
        assert!(DOCUMENT.contains(&format!("`{name}`")), "{name} is not in docs/metrics.md");
        // In OpenMetrics, the name of a counter is without the suffix of its samples.
        assert!(names.insert(name.trim_end_matches("_total")), "{name} is exported twice");
    }
    assert!(names.contains("milepost_ready"));
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_counted_by_error_and_their_stages_add_up() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client, address, _port) = start_broker_with_metrics(dir.path()).await;
    let topic = TestTopic::create(&mut client, 1, &[]).await;
    topic.produce_records(&mut client, 3).await;
    let read = async |name: &str| read_gauge(address, &format!("milepost_{name}")).await;
    let mut stages = 0.0;
    for stage in ["admit", "buffer", "put", "commit", "respond"] {
        stages += read(&format!("produce_stage_seconds_sum{{stage=\"{stage}\",class=\"regional\"}}")).await;
    }
    let whole = read(r#"request_seconds_sum{api="Produce"}"#).await;
    assert!(whole > 0.0 && (whole - stages).abs() < 1e-5, "{whole} s, but the stages took {stages} s");

    topic.fetch_partition(&mut client, 12, 0, 1 << 20).await;
    assert_eq!(read(r#"fetch_stage_seconds_count{stage="cache"}"#).await, 1.0);
    let unknown = TestTopic::with_id(Uuid::from_u128(7));
    unknown.fetch_partition(&mut client, 13, 0, 1 << 20).await;
    unknown.produce_batches(&mut client, 13, &[record_batch(1, &Default::default())]).await;
    for (api, error) in [("Produce", "NONE"), ("Produce", "UNKNOWN_TOPIC_ID"), ("Fetch", "UNKNOWN_TOPIC_ID")] {
        assert_eq!(read(&format!("requests_total{{api=\"{api}\",error=\"{error}\"}}")).await, 1.0, "{api} {error}");
    }
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_has_a_size_and_an_age() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, _client, address, _port) = start_broker_with_metrics(dir.path()).await;
    assert_eq!(read_gauge(address, "milepost_snapshot_bytes").await, 0.0);
    broker.cluster().root().snapshot_now().await.unwrap();
    let age = r#"milepost_snapshot_age_seconds{shard="0"}"#;
    wait_until("a snapshot", async || read_metrics(address).await.contains(age)).await;
    assert!(read_gauge(address, age).await < 3600.0);
    assert!(read_gauge(address, "milepost_snapshot_bytes").await > 0.0);
    broker.shut_down().await;
}
