//! Producers that their window limits, each with its remedy.

use std::collections::BTreeMap;

use maud::{Markup, html};
use serde::Serialize;

use super::Severity::Info;
use super::problems::Problems;
use super::{ROWS_PER_PAGE, capitalized};
use crate::console::access::Viewer;
use crate::console::collector::Histories;
use crate::console::html::parts::{table, topic_link};
use crate::console::html::units::{bytes, count, duration, quoted, shortened};
use crate::cost::LimitedProducer;
use crate::server::{WindowCause, WindowLimit};

/// Batches cannot grow much beyond this size with the default `max.message.bytes`.
const LARGE_BATCH_BYTES: u64 = 500_000;

#[derive(Serialize)]
pub(super) struct ProducerAdvice {
    #[serde(flatten)]
    producer: LimitedProducer,
    fix: &'static str,
}

/// A producer that several brokers report is returned once.
fn producers<'a>(histories: &'a Histories, viewer: &Viewer) -> impl ExactSizeIterator<Item = &'a LimitedProducer> {
    let all = histories.0.values().flat_map(|history| &history.limited_producers);
    let all = all.filter(|producer| viewer.sees_topic(&producer.topic));
    BTreeMap::from_iter(all.map(|producer| ((&producer.client_id, producer.address), producer))).into_values()
}

pub(super) fn advice(histories: &Histories, viewer: &Viewer) -> Vec<ProducerAdvice> {
    let listed = producers(histories, viewer).take(ROWS_PER_PAGE);
    listed.map(|producer| ProducerAdvice { producer: producer.clone(), fix: fix(&producer.window) }).collect()
}

fn fix(window: &WindowLimit) -> &'static str {
    match window.cause {
        WindowCause::FullBatches if window.batch_bytes < LARGE_BATCH_BYTES => {
            "raise its batch.size, up to 1000000, or set the topic config milepost.storage.class=journal"
        }
        WindowCause::FullBatches => "use more producers, or set the topic config milepost.storage.class=journal",
        WindowCause::OnePartitionPerRequest => {
            "set the topic config milepost.storage.class=journal, or write to fewer partitions with each producer"
        }
    }
}

fn describe(window: &WindowLimit) -> String {
    let requests = count(window.requests, "request");
    match window.cause {
        WindowCause::FullBatches => format!("{requests} with full batches of {}", bytes(window.batch_bytes as f64)),
        WindowCause::OnePartitionPerRequest => format!("{requests} with one partition each"),
    }
}

/// Nothing if there are no such producers.
pub(super) fn render(advice: &[ProducerAdvice]) -> Markup {
    let head = html! { th { "Client and fix" } th.wide { "Address" } th.wide { "Topic" } th { "In flight" } };
    let rows = html! {
        @for ProducerAdvice { producer, fix } in advice {
            tr {
                th scope="row" { bdi { (shortened(&producer.client_id)) } small.fix { (capitalized(fix)) } }
                td.wide { (producer.address.to_string()) }
                td.wide { (topic_link(&producer.topic)) }
                td { (describe(&producer.window)) small { "for " (duration(producer.window.latency_seconds)) } }
            }
        }
    };
    html! { @if !advice.is_empty() { (table("Producers that their window limits", html! {}, head, rows)) } }
}

impl Problems {
    pub fn check_producers(&mut self, histories: &Histories, viewer: &Viewer) {
        let mut producers = producers(histories, viewer);
        let Some(LimitedProducer { client_id, address, topic, window }) = producers.next() else { return };
        let title = format!("Producer {} at {address} is limited by its window.", quoted(client_id));
        let mut advice = format!(
            "It writes to {}, and waits after {}. {}.",
            quoted(topic),
            describe(window),
            capitalized(fix(window))
        );
        if producers.len() > 0 {
            advice += &format!(" Windows also limit {}.", count(producers.len(), "other producer"));
        }
        self.add(Info, title, &advice, None).link = Some("latency".to_owned());
    }
}
