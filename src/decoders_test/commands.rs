//! The input of commands: properties, times, records as JSON, and fetched batches.

use kafka_protocol::messages::fetch_response::PartitionData;
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};

use super::unchanged;
use crate::batch::build::{end_transaction_marker, write_crc};
use crate::batch::{HEADER_BYTES, NO_PRODUCER};
use crate::cli::json_record;
use crate::cli::properties::Properties;
use crate::cli::read::chunk::Chunk;
use crate::config::PointInTime;
use crate::reports::ReportRequest;
use crate::types::LeaderEpoch;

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
    let marker = end_transaction_marker(NO_PRODUCER, false, LeaderEpoch(0), 0).to_vec();
    let fix_crc = |batch: &mut Vec<u8>| {
        if batch.len() >= HEADER_BYTES {
            write_crc(batch);
        }
    };
    fuzz.run("batches", &[marker], LIMIT, fix_crc, |bytes| {
        let chunk = Chunk::new(PartitionData::default().with_records(Some(bytes)), &(5..9));
        assert!(chunk.ok().is_none_or(|chunk| (5..=9).contains(&chunk.offsets.end)));
    });
    fuzz.finish("commands");
}
