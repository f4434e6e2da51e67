//! The input of commands: properties, times, and records as JSON.

use milepost_admin::reports::ReportRequest;
use milepost_base::config::PointInTime;
use milepost_base::kafka_client::Properties;
use milepost_cli::json_record;
use milepost_cli::topic_names::TopicNames;
use milepost_cluster::dynamic_config::typed::ConfigsOf;
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};

use super::unchanged;

const LIMIT: AllocationLimit = AllocationLimit { base: 256 << 10, factor: 128 };

#[test]
fn input_of_commands() {
    let mut fuzz = Fuzzer::new(12);
    let texts =
        ["a = \\u00e9\\\r\n b\n#c\nd:\\\\", r#"M required a="b\"" c='d';"#, "2026-03-01 08:00:00.5+02:00", "1h 5min"];
    fuzz.run("text", &texts.map(Vec::from), LIMIT, unchanged, |bytes| {
        let text = String::from_utf8_lossy(&bytes);
        drop((Properties::decode(&bytes), Properties::parse_jaas(&text)));
        assert!(text.parse::<PointInTime>().ok().is_none_or(|time| time.timestamp(1) >= 0));
    });
    let typed = ["7d,cleanup.policy=[Compact,delete],retention.bytes=1.5GiB", "1 MB/s", "07:04:10 UTC", "a.b, c-d,"];
    fuzz.run("typed values", &typed.map(Vec::from), LIMIT, unchanged, |bytes| {
        let text = String::from_utf8_lossy(&bytes);
        drop(ConfigsOf::Topic.values(&[("retention.ms".to_owned(), text.to_string())], drop));
        drop(ConfigsOf::Broker.values(&[("leader.replication.throttled.rate".to_owned(), text.to_string())], drop));
        assert!(text.parse::<PointInTime>().ok().is_none_or(|time| time.timestamp(1) >= 0));
    });
    // The engine of regular expressions has its own limit.
    let limit = AllocationLimit { base: 64 << 20, ..LIMIT };
    fuzz.run("topics", &["a.b, c-d,", "a-.*,!a.b"].map(Vec::from), limit, unchanged, |bytes| {
        let named = TopicNames::parse(&String::from_utf8_lossy(&bytes)).and_then(|names| names.named());
        assert!(named.ok().is_none_or(|names| !names.is_empty()));
    });
    let json = [
        r#"{"key":1,"value":{"a":["}"]}}"#,
        r#"{"timestamp":1,"value_base64":"/w==","headers":[{"key":"a"}]}"#,
        r#"{"group":{"id":"a"}}"#,
    ];
    fuzz.run("JSON", &json.map(Vec::from), LIMIT, unchanged, |bytes| {
        drop((json_record::decode(&bytes, 0), serde_json::from_slice::<ReportRequest>(&bytes)));
    });
    fuzz.finish("commands");
}
