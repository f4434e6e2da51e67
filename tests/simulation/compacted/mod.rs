//! A topic with `cleanup.policy=compact`. Producers write values and tombstones, with and without transactions.
//! Consumers read it with `read_committed` while it is cleaned, and compare it with a model.

mod consumer;
mod model;
mod producer;

pub use consumer::{fetch_records, final_scan, scan_repeatedly, visible_records};
pub use model::Model;
pub use producer::KeyedProducer;

pub const TOPIC: &str = "compacted";
const DELETE_RETENTION_MS: i64 = 3_000;

pub fn topic_configs() -> Vec<(&'static str, String)> {
    let lag_ms = if rand::random_bool(0.3) { 2_000 } else { 0 };
    vec![
        ("cleanup.policy", "compact".to_owned()),
        ("min.cleanable.dirty.ratio", "0".to_owned()),
        ("min.compaction.lag.ms", lag_ms.to_string()),
        ("delete.retention.ms", DELETE_RETENTION_MS.to_string()),
    ]
}
