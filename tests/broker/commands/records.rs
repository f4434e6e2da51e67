//! `write`, `read`, and the deletion of records and offsets.

use std::fs;

use milepost::broker::BrokerServer;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use super::Shell;
use crate::support::transactional_client::{TransactionalClient, start_coordinator};
use crate::support::{TEST_TIMEOUT, TestClient, TestCluster, shut_down_all, wait_for_replicas};

/// The broker has the topic `t`.
pub(super) async fn start() -> (Shell, BrokerServer, TestClient, TempDir) {
    let (broker, client, dir) = start_coordinator().await;
    (Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.address().to_string())]), broker, client, dir)
}

async fn offsets(shell: &Shell, flags: &str) -> Vec<i64> {
    let lines = shell.ok(&format!("read --format JSON {flags}")).await;
    lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["offset"].as_i64().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_read_as_they_were_written() {
    let (shell, broker, _, _dir) = start().await;
    for (day, codec) in (1..).zip(["none", "gzip", "snappy", "lz4", "zstd"]) {
        let line = format!("write t -p 0 --key-separator \\t -H h=v --timestamp 2020-01-0{day} --compression {codec}");
        shell.feed(&line, "\u{feff}k\t a\tb \r\n\r\nk\t").await;
    }
    assert_eq!(shell.ok("read t").await, " a\tb \n\n".repeat(5));
    let headers = json!([{ "key": "h", "value": "v" }]);
    let first = json!({ "partition": 0, "offset": 0, "timestamp": 1_577_836_800_000_i64, "key": "k", "value": " a\tb ", "headers": headers });
    assert_eq!(shell.json("read t -n 1").await, first);
    assert_eq!(offsets(&shell, "t --from 2020-01-02 --to 2020-01-03T02:00+02:00").await, [2, 3]);
    assert_eq!(offsets(&shell, "t:0 --from-offset 3 --count 2").await, [3, 4]);

    shell.feed("write t -p 0 --format json", r#"{"key_base64":"/w==","value":null}"#).await;
    let all = shell.ok("read t --json").await;
    assert!(all.contains(r#""key_base64":"/w==","value":null"#));
    shell.ok("topics create copy --partitions 3 --config max.message.bytes=120 --config retention.ms=-1").await;
    shell.feed("write copy --format json --keep-partitions", &all).await;
    assert_eq!(shell.ok("read copy --json").await, all);

    shell.rejects("write copy -p 1", &[b'x'; 200], "max.message.bytes").await;
    shell.rejects("write copy -p 1", b"\xff\xfea\0", "UTF-16").await;
    shell.rejects("write copy -p 1 --key-separator :", b"a:1\nb:2\nc\nd:4", "writing 2 lines: line 3").await;
    assert_eq!(shell.ok("read copy:1").await, "1\n2\n");
    shell.warns("write copy -p 2", "a\rb\r", "CR alone").await;
    shell.feed("write copy -p 2 --key-separator :", "k:c\n \n").await;
    let in_seconds = "{\"value\":\"d\",\"timestamp\":1772323200}\n".repeat(2);
    shell.warns("write copy -p 2 --format json", &in_seconds, "milliseconds").await;
    assert_eq!(shell.ok("read copy:2").await, "a\rb\r\nc\nd\nd\n");
    shell.fails("write copy -p 3", "no partition 3").await;
    shell.fails("write missing", "does not exist").await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aborted_and_open_transactions_are_read_only_on_request() {
    let (shell, broker, mut client, _dir) = start().await;
    let mut producer = client.init(5, "a", None).await.unwrap();
    for commit in [true, false, true, false] {
        client.produce(12, "a", producer, 0).await.unwrap();
        producer = client.end(5, "a", producer, commit).await.unwrap();
        client.wait_for_completion("a").await;
    }
    client.produce(12, "a", producer, 0).await.unwrap();
    assert_eq!(offsets(&shell, "t").await, [0, 1, 6, 7]);
    assert_eq!(offsets(&shell, "t:0 --from-offset 4").await, [6, 7]);
    assert_eq!(offsets(&shell, "t --last 3").await, [1, 6, 7]);
    assert_eq!(offsets(&shell, "t --last 3 --isolation read_uncommitted").await, [10, 12, 13]);
    assert_eq!(offsets(&shell, "t --isolation read_uncommitted").await, [0, 1, 3, 4, 6, 7, 9, 10, 12, 13]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_continues_exactly_and_never_skips_deleted_records() {
    const EXPORT: &str = "read t --output out --format value";
    let (shell, broker, _, dir) = start().await;
    let file = dir.path().join("out/t-0.txt");
    shell.feed("write t -p 0", "a\nb").await;
    shell.ok(EXPORT).await;
    fs::write(&file, "a\nb\nwritten after the checkpoint").unwrap();
    shell.feed("write t -p 0", "c").await;
    assert_eq!(shell.json(EXPORT).await, json!({ "topic": "t", "records": 1, "bytes": 6, "complete": true }));
    shell.fails("read t --output out", "another --format").await;

    shell.feed("write t -p 0", "d\ne").await;
    shell.ok("topics trim t --to-latest").await;
    shell.fails("topics trim t:0 --to-offset 6 --execute", "ends at offset 5").await;
    shell.ok("topics trim t:0 --to-offset 4 --execute").await;
    shell.fails("topics trim t --to-time 0 --execute", "ambiguous").await;
    shell.ok("topics trim t --to-time 1h --execute").await;
    shell.ok("topics trim t:0 --to-offset 1 --execute").await;
    assert_eq!(shell.ok("read t").await, "e\n");
    shell.fails(EXPORT, "from 3 on were deleted").await;
    shell.ok("topics delete t").await;
    shell.ok("topics create t --partitions 2").await;
    shell.fails(EXPORT, "another topic").await;
    fs::remove_file(dir.path().join("out/t.checkpoint")).unwrap();
    shell.fails(EXPORT, "exists already").await;
    assert_eq!(fs::read_to_string(file).unwrap(), "a\nb\nc\n");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_selected_offsets_of_a_group_are_deleted() {
    let (shell, broker, _, _dir) = start().await;
    shell.ok("topics create u --partitions 3").await;
    shell.ok("groups reset g --topic u:0 --topic u:1,2 --to-latest --execute").await;
    shell.ok("groups delete g --topic u:0,2").await;
    let left = &shell.json("groups describe g").await["topics"][0]["partitions"];
    assert_eq!((&left[0]["partition"], &left[1]), (&json!(1), &Value::Null));
    shell.fails("groups delete missing", "does not exist").await;
    assert_eq!(shell.json("groups delete missing --if-exists").await["changed"], false);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writing_and_following_continue_without_their_broker_until_the_topic_is_deleted() {
    let cluster = TestCluster::new(3);
    let mut brokers = cluster.start_all(&[0]).await;
    let at =
        |id: usize| Shell::new(&cluster.data_dir(0), &[("MILEPOST_BOOTSTRAP", &brokers[id].address().to_string())]);
    let (staying, stopping) = (at(0), at(2));
    staying.ok("topics create t --partitions 1").await;
    wait_for_replicas(&brokers).await;
    let (mut writer, mut reader) = (stopping.spawn("write t"), stopping.spawn("read t --follow"));
    let mut lines = BufReader::new(reader.stdout.take().unwrap()).lines();
    let mut next_line = async || timeout(TEST_TIMEOUT, lines.next_line()).await.unwrap().unwrap();
    writer.stdin.as_mut().unwrap().write_all(b"before\n").await.unwrap();
    assert_eq!(next_line().await.unwrap(), "before");
    brokers.pop().unwrap().shut_down().await;
    writer.stdin.take().unwrap().write_all(b"after\n").await.unwrap();
    assert_eq!(next_line().await.unwrap(), "after");
    assert!(writer.wait().await.unwrap().success());
    staying.ok("topics alter t --partitions 2").await;
    staying.feed("write t -p 1", "new partition").await;
    assert_eq!(next_line().await.unwrap(), "new partition");
    staying.ok("topics delete t").await;
    assert_eq!(next_line().await, None);
    assert_eq!(reader.wait().await.unwrap().code(), Some(1));
    shut_down_all(brokers).await;
}
