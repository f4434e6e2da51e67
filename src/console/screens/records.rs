//! Which records does a topic have at an offset, from a time on, or with a key?

use maud::{Markup, html};
use serde::Serialize;

use super::{Answer, Failure, Params, ROWS_PER_PAGE, Screen, Severity};
use crate::console::access::Viewer;
use crate::console::collector::Collector;
use crate::console::html::record::record_card;
use crate::console::html::units::{count, named, number, quoted};
use crate::console::records::Found;
use crate::console::records::query::Query;
use crate::protocol::ApiKey;
use crate::security::{Operation, Resource};

/// Parameter, label and placeholder.
const INPUTS: [(&str, &str, &str); 4] = [
    ("partition", "Partition", "all"),
    ("offset", "From offset", ""),
    ("time", "Or from time (UTC)", "2026-03-01 08:00, or 15min"),
    ("key", "Key", "exact text, or 0x00ff"),
];

#[derive(Serialize)]
pub struct Records {
    answer: Answer,
    #[serde(flatten)]
    found: Found,
}

impl Screen for Records {
    const PATH: &'static str = "records";
    const SECTION: &'static str = "Topics";
    const QUESTION: &'static str = "Which records does this topic have?";
    const REFRESHES: bool = false;

    fn authorize(viewer: &Viewer, params: &Params) -> Result<(), Failure> {
        viewer.require_private(ApiKey::Fetch, Operation::Read, Resource::Topic(params.get("name")))
    }

    async fn collect(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<Records, Failure> {
        let found = collector.records.search(Query::list(params)?, viewer).await?;
        Ok(Records { answer: answer(&found, params), found })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn form(params: &Params) -> Markup {
        html! {
            form.card.fields role="search" {
                input type="hidden" name="name" value=(params.get("name"));
                @for (name, label, placeholder) in INPUTS {
                    label {
                        (label)
                        input name=(name) value=(params.get(name)) placeholder=(placeholder) autocapitalize="none";
                    }
                }
                button.primary { "Show" }
            }
        }
    }

    fn evidence(&self, params: &Params) -> Markup {
        let earlier = self.earlier_offset().filter(|_| params.get("key").is_empty());
        html! {
            (Records::form(params))
            @for row in &self.found.records {
                (record_card(row, html! { a href=(link("record", params, row.partition, row.offset)) { "Open" } }))
            }
            nav.pager aria-label="Pages" {
                @if let Some((partition, offset)) = earlier {
                    a.button href=(link("", params, partition, offset)) rel="prev" { "Earlier" }
                }
                @if let Some(next) = self.found.next {
                    a.button href=(params.link("", &[("from", &next.to_string())])) rel="next" { "Continue" }
                }
            }
            p.note {
                "Without an offset or a time, the list has the latest records of each partition, and a key is searched \
                 from the beginning. Records of open and aborted transactions are left out."
            }
        }
    }
}

impl Records {
    /// With its partition, if the page has only one.
    fn earlier_offset(&self) -> Option<(i32, i64)> {
        let [bounds] = &self.found.partitions[..] else { return None };
        let first = self.found.start_offset;
        (first > bounds.log_start_offset).then(|| (bounds.partition, (first - ROWS_PER_PAGE as i64).max(0)))
    }
}

fn link(path: &str, params: &Params, partition: i32, offset: i64) -> String {
    let (partition, offset) = (partition.to_string(), offset.to_string());
    super::query(path, [("name", params.get("name")), ("partition", &partition), ("offset", &offset)])
}

fn answer(found: &Found, params: &Params) -> Answer {
    let mut headline = format!("{} of {}", count(found.records.len(), "record"), quoted(params.get("name")));
    let mut details = Vec::from_iter(found.skipped.clone());
    if !params.get("key").is_empty() {
        headline += &format!(" with the key {}", quoted(params.get("key")));
        let state = if found.next.is_some() { "is not finished: continue below" } else { "has reached the end" };
        details.push(format!("The search has read {}, and {state}.", count(found.scanned_records, "record")));
    }
    details.push(match &found.partitions[..] {
        [only] => {
            let [start, end] = [only.log_start_offset, only.high_watermark].map(|offset| number(offset as u64));
            format!("Partition {} begins at offset {start}, and its next offset is {end}.", only.partition)
        }
        all => {
            format!("This page is from {}.", named("partition", &Vec::from_iter(all.iter().map(|own| own.partition))))
        }
    });
    let blocked = found.partitions.iter().filter(|own| own.last_stable_offset < own.high_watermark);
    let blocked: Vec<i32> = blocked.map(|own| own.partition).collect();
    if !blocked.is_empty() {
        details.push(format!("An open transaction hides the end of {}.", named("partition", &blocked)));
    }
    let severity = if found.skipped.is_some() { Severity::Warning } else { Severity::Info };
    Answer::new(severity, headline + ".", details.join(" "))
}
