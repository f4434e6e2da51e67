//! The input of commands: properties, times, and records as JSON.

use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};

use super::unchanged;
use crate::cli::json_record;
use crate::config::PointInTime;
use crate::kafka_client::Properties;
use crate::reports::ReportRequest;

const LIMIT: AllocationLimit = AllocationLimit { base: 256 << 10, factor: 128 };

#[test]
fn input_of_commands() {
    let mut fuzz = Fuzzer::new(12);
    let texts =
        ["a = \\u00e9\\\r\n b\n#c\nd:\\\\", r#"M required a="b\"" c='d';"#, "2026-03-01 08:00:00.5+02:00", "1h 5min"];
    fuzz.run("text", &texts.map(Vec::from), LIMIT, unchanged, |bytes| {
        let text = String::from_utf8_lossy(&bytes);
        drop((Properties::parse(&text), Properties::parse_jaas(&text)));
        assert!(text.parse::<PointInTime>().ok().is_none_or(|time| time.timestamp(1) >= 0));
    });
    let json = [r#"{"timestamp":1,"value_base64":"/w==","headers":[{"key":"a"}]}"#, r#"{"group":{"id":"a"}}"#];
    fuzz.run("JSON", &json.map(Vec::from), LIMIT, unchanged, |bytes| {
        drop((json_record::decode(&bytes, 0), serde_json::from_slice::<ReportRequest>(&bytes)));
    });
    fuzz.finish("commands");
}
