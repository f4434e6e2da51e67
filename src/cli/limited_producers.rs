//! The table of producers that their window limits, in `milepost cluster` and `milepost cost`.

use milepost_cluster::cost::LimitedProducer;

use crate::table::table;

/// A table after an empty line, or nothing if there are no such producers.
pub(super) fn format_limited(producers: &[LimitedProducer]) -> String {
    if producers.is_empty() {
        return String::new();
    }
    let rows = producers.iter().map(|producer| {
        let in_cluster = match (producer.command(), producer.journal_dollars_per_month) {
            (Some(command), _) => format!("milepost {command}"),
            (None, Some(dollars)) => format!("the class auto uses the journal, for at least ${dollars:.2} a month"),
            (None, None) => "the class is right, but the journal is slow or unavailable".to_owned(),
        };
        vec![
            producer.client_id.clone(),
            producer.address.to_string(),
            producer.topic.clone(),
            producer.window.cause.name().to_owned(),
            producer.window.client_setting().unwrap_or("more producers").to_owned(),
            in_cluster,
        ]
    });
    let header = ["LIMITED PRODUCER", "ADDRESS", "TOPIC", "CAUSE", "FIX IN THE CLIENT", "FIX IN THE CLUSTER"];
    format!("\n{}", table(&header, &rows.collect::<Vec<_>>()))
}
