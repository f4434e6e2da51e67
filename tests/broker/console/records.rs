//! The record browser, on a cluster without security.

use kafka_protocol::messages::{ApiKey, ProduceResponse};
use milepost::broker::BrokerServer;
use milepost_wire::batch::Codec;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
use serde_json::json;
use tempfile::TempDir;

use super::{Http, listen_flag};
use crate::commands::Shell;
use crate::support::transactional_client::{BROKER_ARGS, TransactionalClient};
use crate::support::{ReservedPort, T0, TRANSACTION_KEY, TestClient, TestTopic, start_broker_in, wait_until};

/// With the topic `t`.
pub(super) async fn start(partitions: usize) -> (BrokerServer, TestClient, Shell, Http, (TempDir, ReservedPort)) {
    let (dir, port) = (tempfile::tempdir().unwrap(), ReservedPort::new());
    let (broker, client) = start_broker_in(dir.path(), &[BROKER_ARGS, &[listen_flag(&port).as_str()]].concat()).await;
    let shell = Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.address().to_string())]);
    shell.ok(&format!("topics create t --partitions {partitions} --config retention.ms=-1")).await;
    (broker, client, shell, Http::plain(&port), (dir, port))
}

/// The offsets of the records on each page.
pub(super) async fn pages(http: &Http, query: &str) -> Vec<Vec<i64>> {
    let (mut pages, mut from) = (Vec::new(), Some(String::new()));
    while let Some(position) = from {
        let page = http.json(&format!("records?name=t&{query}&from={position}")).await;
        pages.push(
            page["records"].as_array().unwrap().iter().map(|record| record["offset"].as_i64().unwrap()).collect(),
        );
        from = page["next"].as_str().map(str::to_owned);
        assert_ne!(from, Some(position));
    }
    pages
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_found_by_offset_time_and_key() {
    let (broker, _, shell, http, _resources) = start(70).await;
    let line = |n: i64| format!("{}\n", json!({ "key": format!("k{}", n % 50), "value": "v", "timestamp": T0 + n }));
    shell.feed("write t -p 0 --format json --compression zstd", &(0..120).map(line).collect::<String>()).await;
    shell.feed("write t -p 69 --format json", &line(7)).await;
    assert_eq!(pages(&http, "partition=0&offset=3").await, [3..53, 53..103, 103..120].map(Vec::from_iter));
    assert_eq!(pages(&http, "partition=0").await, [Vec::from_iter(70..120)]);
    assert_eq!(pages(&http, &format!("partition=0&time={}", T0 + 118)).await, [[118, 119]]);
    assert_eq!(pages(&http, "partition=0&time=2023-11-14+22:13:20.119+UTC").await, [[119]]);
    assert!(http.get("/records?name=t&partition=0&offset=999").await.body.contains(r#"offset=70" rel="prev""#));
    for query in ["time=2999-01-01", "offset=+1,000", "offset=9223372036854775807", "key=k"] {
        assert!(pages(&http, &format!("partition=0&{query}")).await.concat().is_empty(), "{query}");
    }
    // It begins with the partition of the key, so 69 comes before 0.
    let by_key = pages(&http, "key=k7").await;
    assert!(by_key.len() > 1 && by_key.concat() == [0, 7, 57, 107], "{by_key:?}");
    assert_eq!(http.json("records?name=t&key=k7&from=0:8").await["records"][0]["offset"], 57);
    shell.ok("topics trim t:0 --to-offset 10 --execute").await;
    assert_eq!(pages(&http, "partition=0&key=0x6B37").await, [[57, 107]]);
    assert_eq!(http.get("/record?name=t&partition=0&offset=9").await.status, 404);
    for query in
        ["partition=70", "partition=-1", "offset=x", "time=30M", "time=0", "offset=1&time=1h", "from=70:0", "from=1"]
    {
        let response = http.get(&format!("/records?name=t&{query}")).await;
        assert!(response.status == 400 && response.body.contains("<form"), "{query}");
    }
    for (host, status) in [("127.0.0.1:1", 200), ("[::1]:1", 200), ("localhost.test:1", 403)] {
        let http = Http { headers: format!("Host: {host}\r\n"), ..http.clone() };
        assert_eq!(http.get("/api/v1/records?name=t&partition=0").await.status, status, "{host}");
        http.json("topics").await;
    }
    // Another broker may have a listener for this user.
    shell.feed("users create alice --password-file -", "secret").await;
    assert_eq!(http.get("/records?name=t").await.status, 403);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn markup_binary_data_and_large_values_stay_text() {
    let (broker, _, shell, http, _resources) = start(1).await;
    let large = "€".repeat(333_334);
    let lines = [
        json!({ "key": "<i>", "value": "<i>\u{202e}", "headers": vec![json!({ "key": "<i>", "value": "<i>" }); 1000] }),
        json!({ "key_base64": "AP8=", "value": null }),
        json!({ "key": "", "value": large }),
    ];
    shell.feed("write t --format json", &lines.map(|line| line.to_string()).join("\n")).await;
    let list = http.get("/records?name=t&text=%3Ci%3E").await.body;
    assert!(!list.contains("<i>") && list.contains("&lt;i&gt;\u{fffd}"), "{list}");
    let page = http.get("/record?name=t&partition=0&offset=0").await.body;
    assert!(!page.contains("<i>") && page.contains("&lt;i&gt;\u{fffd}") && page.contains("968 more headers"), "{page}");
    let records = &http.json("records?name=t").await["records"];
    assert_eq!(records[1]["key"], json!({ "encoding": "hex", "content": "00ff", "bytes": 2, "truncated": false }));
    assert_eq!([&records[1]["value"], &records[2]["key"]["content"]], [&json!(null), &json!("")]);
    let expected = json!({ "encoding": "text", "content": "€".repeat(85), "bytes": large.len(), "truncated": true });
    assert_eq!(records[2]["value"], expected);
    let download = http.get("/api/v1/record.bin?name=t&partition=0&offset=2").await;
    assert!(download.body == large && download.header("content-disposition").unwrap().starts_with("attachment"));
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_decompresses_a_limited_amount_and_names_a_batch_that_is_too_large() {
    let (broker, mut client, _, http, _resources) = start(1).await;
    let options = BatchOptions { codec: Codec::Zstd, ..BatchOptions::default() };
    for bytes in [17 << 20, 17 << 20, 33 << 20, 1] {
        let batch = batch(&[NewRecord::new(b"k", &vec![0; bytes], T0)], &options);
        let request = TestTopic::with_id(uuid::Uuid::nil()).produce_request(9, -1, &[batch]);
        let response: ProduceResponse = client.request(ApiKey::Produce, 9, &request).await;
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }
    assert_eq!(pages(&http, "key=k").await, [vec![0, 1], vec![], vec![3]]);
    assert_eq!(pages(&http, "key=k&order=newest").await.concat(), [3, 1, 0]);
    assert!(http.get("/records?name=t&offset=2").await.body.contains("offsets 2 to 2 of partition 0 cannot be shown"));
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aborted_and_open_transactions_are_left_out() {
    let (broker, mut client, _, http, _resources) = start(1).await;
    wait_until("a coordinator", async || client.find_coordinator(TRANSACTION_KEY, "id").await.0 == 0).await;
    let mut producer = client.init(5, "id", None).await.unwrap();
    for commit in [true, false, true] {
        client.produce(12, "id", producer, 0).await.unwrap();
        producer = client.end(5, "id", producer, commit).await.unwrap();
        client.wait_for_completion("id").await;
    }
    client.produce(12, "id", producer, 0).await.unwrap();
    for start in 0..11 {
        let expected = Vec::from_iter([0, 1, 6, 7].into_iter().filter(|offset| *offset >= start));
        assert_eq!(pages(&http, &format!("offset={start}")).await, [expected]);
    }
    assert_eq!(pages(&http, "order=newest").await.concat(), [7, 6, 1, 0]);
    assert!(http.get("/records?name=t").await.body.contains("An open transaction hides the end of partition 0"));
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_caller_gets_metrics_but_no_records_unless_a_setting_allows_it() {
    for (setting, status) in [("false", 403), ("true", 200)] {
        let (dir, port) = (tempfile::tempdir().unwrap(), ReservedPort::new());
        let setting = format!("--allow-remote-records-without-login={setting}");
        let (broker, _) = start_broker_in(dir.path(), &[&listen_flag(&port), &setting]).await;
        let shell = Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.address().to_string())]);
        shell.ok("topics create t").await;
        shell.feed("write t", "salary\n").await;
        let local = Http::plain(&port);
        let remote = local.with("X-Forwarded-For: 192.0.2.1");
        let rebound = Http { headers: "Host: other.example\r\n".to_owned(), ..local.clone() };
        for page in ["records?name=t", "record?name=t&partition=0&offset=0", "configs", "users", "acls"] {
            for path in [format!("/{page}"), format!("/api/v1/{page}")] {
                for (http, expected) in [(&local, 200), (&remote, status), (&rebound, 403)] {
                    assert_eq!(http.get(&path).await.status, expected, "{setting} {path} {}", http.headers);
                }
            }
        }
        assert_eq!(remote.get("/metrics").await.status, 200);
        remote.json("topics").await;
        broker.shut_down().await;
    }
}
