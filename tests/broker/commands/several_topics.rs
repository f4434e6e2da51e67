//! Lists and patterns of topics, and the last records of several partitions.

use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::timeout;

use super::records::start;
use crate::support::TEST_TIMEOUT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pattern_changes_topics_only_with_execute_and_a_mistake_changes_none() {
    let (shell, broker, _, _dir) = start().await;
    shell.fails("topics create new,t", "already exists").await;
    assert_eq!(shell.listed("topics create a-1,a-2,a.1 -p 3 -r 1", "partitions").await, [3, 3, 3]);
    shell.ok("topics alter a-2 -p 5").await;
    shell.fails("topics alter a-1,a-2 -p 4", "InvalidPartitions").await;
    assert_eq!(shell.listed("topics alter a-.* -p 6", "changed").await, [false, false]);
    assert_eq!(shell.listed("topics list a.*", "partitions").await, [3, 5, 3]);
    shell.ok("topics alter a-.* -p 6 --execute").await;
    assert_eq!(shell.listed("topics list a.*", "partitions").await, [6, 6, 3]);
    assert_eq!(shell.listed("topics describe a.1,t.*", "topic").await, ["a.1", "t"]);
    shell.warns("topics list b.*", "", "no topic matches").await;

    for (arguments, reason) in [
        ("a-1,missing", "nothing was deleted"),
        ("a-1,missing --purge", "nothing was purged"),
        ("a.*,!A-1 --if-exists --execute", "no topic matches"),
        ("a* --execute", "write .*"),
        (".* --execute", "empty variable"),
        ("b.* --execute", "no topic matches"),
        ("a.* --purge --execute", "takes no pattern"),
    ] {
        shell.fails(&format!("topics delete {arguments}"), reason).await;
    }
    shell.ok("topics delete b.* --if-exists --execute").await;
    assert_eq!(shell.listed("topics delete .*", "topic").await, ["a-1", "a-2", "a.1", "t"]);
    shell.ok("topics delete a.*,!a.1 --execute").await;
    assert_eq!(shell.listed("topics list", "topic").await, ["a.1", "t"]);
    shell.fails("topics undelete a-1,a-2 --as b", "single topic").await;
    shell.ok("topics undelete a-1,a-2").await;
    shell.ok("topics delete a.1,t").await;
    assert_eq!(shell.listed("topics list", "topic").await, ["a-1", "a-2"]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_topics_are_read_reset_and_trimmed() {
    let (shell, broker, _, dir) = start().await;
    shell.ok("topics create a,b -p 1").await;
    shell.feed("write a", "1\n2").await;
    shell.feed("write b", "3").await;
    assert_eq!(shell.ok("read a,b").await, "1\n2\n3\n");
    assert_eq!(shell.json("read [ab] --last 1").await["topic"], "b");
    shell.fails("read a,b:0", "single topic").await;
    shell.ok("read a,b --output out --format value").await;
    assert_eq!(std::fs::read_to_string(dir.path().join("out/b-0.txt")).unwrap(), "3\n");

    shell.fails("groups reset g --topic .* --to-latest --execute", "empty variable").await;
    shell.ok("groups reset g --topic .+ --to-latest --execute").await;
    shell.fails("groups delete g --topic .*", "takes no pattern").await;
    shell.ok("groups delete g --topic a,t").await;
    let left = &shell.json("groups describe g").await["topics"];
    assert_eq!((&left[0]["topic"], &left[1]), (&json!("b"), &json!(null)));

    shell.fails("topics trim a,b --to-offset 2 --execute", "b:0 ends at").await;
    shell.fails("topics trim .* --to-latest --execute", "empty variable").await;
    assert_eq!(shell.listed("topics trim a|b --to-offset 1 --execute", "topic").await, ["a", "b"]);
    let mut reader = shell.spawn("read a,b --last 5 --follow");
    let mut lines = BufReader::new(reader.stdout.take().unwrap()).lines();
    let mut next_line = async || timeout(TEST_TIMEOUT, lines.next_line()).await.unwrap().unwrap().unwrap();
    assert_eq!(next_line().await, "2");
    shell.feed("write b", "4").await;
    assert_eq!(next_line().await, "4");
    drop(reader);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_records_are_the_newest_of_all_partitions() {
    let (shell, broker, _, _dir) = start().await;
    shell.ok("topics create u -p 5 -c retention.ms=-1").await;
    assert_eq!(shell.ok("read u --last 3").await, "");
    let partition = |n: usize| if n.is_multiple_of(7) { n % 3 } else { 3 };
    let records =
        (0..60).map(|n| json!({ "partition": partition(n), "timestamp": n * 1000, "value": n }).to_string() + "\n");
    shell.feed("write u --format json --keep-partitions", &records.collect::<String>()).await;
    for count in [1, 4, 25, 60, 61] {
        let expected: String = (i32::max(60 - count, 0)..60).map(|n| n.to_string() + "\n").collect();
        assert_eq!(shell.ok(&format!("read u --last {count}")).await, expected);
    }
    assert_eq!(shell.ok("read u --last 2 --to 1970-01-01T00:00:15Z").await, "13\n14\n");
    assert_eq!(shell.ok("read u:3 --from-offset -2").await, "58\n59\n");
    assert_eq!(shell.ok("read u:0 --from-offset -10").await, "0\n21\n42\n");
    shell.feed("write u -p 3 --timestamp 1970-01-01", "late").await;
    assert_eq!(shell.ok("read u:3 --last 2").await, "59\nlate\n");
    broker.shut_down().await;
}
