//! The warnings of `verify` and `promote`: what differs from the source besides records, and what could not be compared.

use milepost_admin::mirror::{Comparison, MirrorRequest, TopicReport};
use milepost_types::with_causes;

use super::requests::read;
use super::{counted, lines};
use crate::any_broker::AnyBroker;

pub(super) async fn compare(broker: &AnyBroker, mirror: &str, topics: &str) -> Comparison {
    let request = MirrorRequest::Compare { mirror: mirror.to_owned(), topics: topics.to_owned() };
    read(broker, &request).await.unwrap_or_else(|e| not_compared(&with_causes(e.as_ref())))
}

pub(super) fn not_compared(reason: &str) -> Comparison {
    Comparison {
        unknown: vec![format!("configs, groups and ACLs are not compared: {reason}")],
        ..Comparison::default()
    }
}

/// Includes skipped records, which neither cluster has any more.
pub(super) fn warnings<'a>(comparison: Comparison, topics: impl IntoIterator<Item = &'a TopicReport>) -> Vec<String> {
    let skipped = topics.into_iter().filter(|topic| topic.skipped_records > 0).map(|topic| {
        format!("topic {} lacks {} that the source has deleted", topic.name, counted(topic.skipped_records, "record"))
    });
    skipped.chain(comparison.differences).chain(comparison.unknown).collect()
}

pub(super) fn print_warnings(warnings: &[String]) {
    eprint!("{}", lines(warnings.iter().map(|warning| format!("warning: {warning}"))));
}

pub(super) fn print_comparison(warnings: &[String]) {
    print_warnings(warnings);
    if warnings.is_empty() {
        eprintln!("note: configs, group offsets and ACLs agree with the source");
    }
}
