//! Producers that their window limits, each with its remedy.

use std::collections::BTreeMap;

use maud::{Markup, html};
use milepost_cluster::cost::LimitedProducer;
use milepost_wire::server::{WindowCause, WindowLimit};
use serde::Serialize;

use super::Severity::Info;
use super::problems::Problems;
use super::{ROWS_PER_PAGE, capitalized};
use crate::console::access::Viewer;
use crate::console::collector::Histories;
use crate::console::html::parts::{table, topic_link};
use crate::console::html::units::{bytes, count, duration, quoted, round_dollars, shortened};

/// `milepost cluster` has all producers.
const NOTICES_MAX: usize = 5;

#[derive(Serialize)]
pub(super) struct ProducerAdvice {
    #[serde(flatten)]
    producer: LimitedProducer,
    fix: String,
}

impl Histories {
    /// A producer that several brokers report is returned once. Those that are still limited come first.
    pub fn limited_producers(&self, sees_topic: impl Fn(&str) -> bool) -> Vec<LimitedProducer> {
        let mut producers = BTreeMap::<_, LimitedProducer>::new();
        let all = self.0.values().flat_map(|history| &history.limited_producers);
        for producer in all.filter(|producer| sees_topic(&producer.topic)) {
            let dollars = producer.journal_dollars_per_month;
            let add = |known: &mut LimitedProducer| {
                known.journal_dollars_per_month = known.journal_dollars_per_month.zip(dollars).map(|(a, b)| a + b);
            };
            producers
                .entry((&producer.client_id, producer.address))
                .and_modify(add)
                .or_insert_with(|| producer.clone());
        }
        let mut producers = Vec::from_iter(producers.into_values());
        producers.sort_by_key(|producer| producer.journal_dollars_per_month.is_some());
        producers
    }
}

pub(super) fn advice(histories: &Histories, viewer: &Viewer) -> Vec<ProducerAdvice> {
    let listed = histories.limited_producers(|topic| viewer.sees_topic(topic)).into_iter().take(ROWS_PER_PAGE);
    listed.map(|producer| ProducerAdvice { fix: fix(&producer), producer }).collect()
}

fn fix(producer: &LimitedProducer) -> String {
    let in_client = match (producer.window.client_setting(), producer.window.cause) {
        (None, _) => "use more producers".to_owned(),
        (Some(setting), WindowCause::FullBatches) => format!("set {setting} in the client"),
        (Some(setting), WindowCause::OnePartitionPerRequest) => {
            format!(
                "write to fewer partitions with each producer, or set {setting} if retries may duplicate and reorder records"
            )
        }
    };
    match producer.journal_dollars_per_month {
        None if producer.allows_journal => format!("find out why the journal is slow or unavailable. Or {in_client}"),
        None => format!(
            "set the topic config milepost.storage.class=auto if the brokers have persistent disks. Or {in_client}"
        ),
        Some(dollars) => format!(
            "the class auto keeps its topics on the journal, for at least {} a month. To end that, {in_client}",
            round_dollars(dollars)
        ),
    }
}

fn describe(window: &WindowLimit) -> String {
    let requests = count(window.requests, "request");
    match window.cause {
        WindowCause::FullBatches if window.has_full_requests => format!("{requests} without room for more records"),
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
    pub fn check_producers(&mut self, histories: &Histories, sees_topic: impl Fn(&str) -> bool) {
        let mut producers = histories.limited_producers(sees_topic);
        producers.retain(|producer| producer.journal_dollars_per_month.is_none());
        for producer in producers.iter().take(NOTICES_MAX) {
            let LimitedProducer { client_id, address, topic, window, .. } = producer;
            let title = format!("Producer {} at {address} is limited by its window.", quoted(client_id));
            let advice = format!(
                "It writes to {}, and waits after {}. {}.",
                quoted(topic),
                describe(window),
                capitalized(&fix(producer))
            );
            self.add(Info, title, &advice, producer.command().as_deref()).link = Some("latency".to_owned());
        }
        if producers.len() > NOTICES_MAX {
            let title = format!("Windows also limit {}.", count(producers.len() - NOTICES_MAX, "other producer"));
            self.add(Info, title, "This command lists all.", Some("cluster")).link = Some("latency".to_owned());
        }
    }
}
