//! The record browser, newest first over all partitions.

use serde_json::{Value, json};

use super::Http;
use super::records::{pages, start};
use crate::support::T0;

fn values(page: &Value) -> Vec<String> {
    let records = page["records"].as_array().unwrap().iter();
    records.map(|record| record["value"]["content"].as_str().unwrap().trim_end().to_owned()).collect()
}

async fn all_values(http: &Http, query: &str) -> Vec<String> {
    let (mut all, mut from) = (Vec::new(), Some(String::new()));
    while let Some(position) = from {
        let page = http.json(&format!("records?name=t&order=newest&{query}&from={position}")).await;
        all.extend(values(&page));
        from = page["next"].as_str().map(str::to_owned);
    }
    all
}

fn line(n: i64, time: i64, bytes: usize) -> String {
    format!("{}\n", json!({ "key": format!("k{n}"), "value": format!("v{n:<bytes$}"), "timestamp": T0 + time }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn among_1000_partitions_the_first_page_has_the_newest_record_or_the_key() {
    let (broker, _, shell, http, _resources) = start(1000).await;
    shell.feed("write t --format json", &(0..3000).map(|n| line(n, n, 0)).collect::<String>()).await;
    shell.feed("write t -p 570 --key elsewhere", "newest").await;
    for order in ["newest", "partition"] {
        for (query, expected) in [("", "newest"), ("key=k7", "v7")] {
            let page = http.json(&format!("records?name=t&order={order}&{query}")).await;
            assert!(values(&page).iter().any(|value| value == expected), "{order}, {query}");
        }
    }
    let page = http.json("records?name=t&order=newest").await;
    assert!(values(&page)[0] == "newest" && page["scanned_records"].as_u64().unwrap() < 500);
    let html = http.get("/records?name=t").await.body;
    assert!(html.split("<tr data-time").nth(1).unwrap().contains("<code>newest</code>"));
    let search = http.json("records?name=t&order=newest&text=absent").await;
    let [read, unread] = ["scanned_records", "unread_offsets"].map(|name| search[name].as_u64().unwrap());
    assert!(read > 0 && unread > 0 && read + unread == 3001, "{read}, {unread}");
    assert_eq!(all_values(&http, "key=elsewhere").await, ["newest"]);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_have_each_record_once_whatever_its_size_and_time() {
    let (broker, _, shell, http, _resources) = start(3).await;
    for (numbers, bytes) in [(0..150, 60_000), (150..400, 0)] {
        shell.feed("write t --format json", &numbers.map(|n| line(n, n, bytes)).collect::<String>()).await;
    }
    assert_eq!(all_values(&http, "").await, Vec::from_iter((0..400).rev().map(|n| format!("v{n}"))));
    shell.feed("write t --format json", &(400..600).map(|n| line(n, n % 3 * 300, 0)).collect::<String>()).await;
    for (query, prefix) in [("", "v"), ("text=V1", "v1"), ("text=k4", "v4")] {
        let mut expected = Vec::from_iter((0..600).map(|n| format!("v{n}")).filter(|value| value.starts_with(prefix)));
        let mut found = all_values(&http, query).await;
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "{query}");
    }
    assert_eq!(pages(&http, "text=v1").await.concat().len(), 111);
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tail_reads_only_new_records_and_counts_those_that_it_skips() {
    let (broker, _, shell, http, _resources) = start(1).await;
    let after = |page: &Value| format!("records?name=t&order=newest&after={}", page["tail"].as_str().unwrap());
    shell.feed("write t", "old").await;
    let first = http.json("records?name=t&order=newest").await;
    let idle = http.json(&after(&first)).await;
    assert_eq!([&idle["scanned_bytes"], &idle["tail"]], [&json!(0), &first["tail"]]);
    shell.ok("topics alter t --partitions 2").await;
    shell.feed("write t -p 1 --timestamp 1h", "late").await;
    let late = http.json(&after(&idle)).await;
    assert_eq!(values(&late), ["late"]);
    shell.feed("write t -p 0", &"many\n".repeat(80)).await;
    let many = http.json(&after(&late)).await;
    assert_eq!(values(&many).len() as u64 + many["unread_offsets"].as_u64().unwrap(), 80);

    let rest = format!("order=newest&from={}", many["next"].as_str().unwrap());
    shell.ok("topics trim t:0 --to-offset 81 --execute").await;
    assert!(values(&http.json(&format!("records?name=t&{rest}")).await).is_empty());
    shell.ok("topics create other").await;
    assert_eq!(http.get(&format!("/records?name=other&{rest}")).await.status, 410);
    for query in ["order=oldest", "order=newest&offset=1", "after=1", "from=0:0:2"] {
        assert_eq!(http.get(&format!("/api/v1/records?name=t&{query}")).await.status, 400, "{query}");
    }
    broker.shut_down().await;
}
