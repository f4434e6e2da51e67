//! Which records does a topic have: the newest, from an offset or a time on, or with a key or a text?

use maud::{Markup, html};
use milepost_security::{Operation, Resource};
use milepost_wire::protocol::ApiKey;
use serde::Serialize;

use super::{Answer, Failure, Params, ROWS_PER_PAGE, Screen, Severity};
use crate::console::access::Viewer;
use crate::console::collector::Collector;
use crate::console::html::record::record_line;
use crate::console::html::units::{bytes, count, named, number, quoted};
use crate::console::records::Found;
use crate::console::records::query::Query;

/// Parameter, label and placeholder.
const INPUTS: [(&str, &str, &str); 5] = [
    ("text", "Contains", "text in any field"),
    ("key", "Key", "exact, or 0x00ff"),
    ("partition", "Partition", "all"),
    ("offset", "From offset", ""),
    ("time", "Or from time (UTC)", "2026-03-01 08:00, or 15min"),
];

#[derive(Serialize)]
pub struct Records {
    answer: Answer,
    #[serde(flatten)]
    found: Found,
    #[serde(skip)]
    query: Query,
}

impl Screen for Records {
    const PATH: &'static str = "records";
    const SECTION: &'static str = "Topics";
    const QUESTION: &'static str = "Which records does this topic have?";
    const REFRESHES: bool = false;

    fn authorize(viewer: &Viewer, params: &Params) -> Result<(), Failure> {
        viewer.require_private(ApiKey::Fetch, Operation::Read, Resource::Topic(params.get("name")))
    }

    fn set_page_defaults(params: &mut Params) {
        if ["order", "offset", "time", "from"].iter().all(|name| params.get(name).trim().is_empty()) {
            params.values.insert("order".to_owned(), "newest".to_owned());
        }
    }

    async fn collect(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<Records, Failure> {
        let query = Query::list(params)?;
        let found = collector.records.search(query.clone(), viewer).await?;
        Ok(Records { answer: answer(&found, &query, params), found, query })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn form(params: &Params) -> Markup {
        html! {
            form.card.fields.filters role="search" {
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

    /// `records.js` continues the list from the attributes of `#records`.
    fn evidence(&self, params: &Params) -> Markup {
        let found = &self.found;
        let is_search = self.query.filter.is_set();
        let earlier = self.earlier_offset().filter(|_| !is_search);
        let next = found.next.as_deref().map(|next| params.link("", &[("from", next)]));
        let tail = found.tail.as_deref().map(|tail| params.link("", &[("after", tail)]));
        html! {
            (Records::form(params))
            div.card id="records" data-subject=(subject(params)) data-search[is_search] data-next=[next.as_deref()]
                data-tail=[tail] data-records=(found.scanned_records) data-bytes=(found.scanned_bytes)
                data-unread=[found.unread_offsets] data-skipped=[found.skipped.as_deref()] data-blocked=[blocked(found)]
            {
                div.heading {
                    p.note id="progress" role="status" { (progress(found)) }
                    button id="stop" type="button" hidden { "Stop" }
                    button id="follow" type="button" aria-pressed="false" hidden { "Live tail" }
                }
                p id="notice" {}
                table aria-label="Records" {
                    thead {
                        tr {
                            th { "Time (UTC)" } th.n { "Partition" } th.n { "Offset" } th { "Key" } th { "Value" }
                            th.n.wide { "Headers" }
                        }
                    }
                    tbody {
                        @for row in &found.records {
                            (record_line(row, &link("record", params, row.partition, row.offset)))
                        }
                    }
                }
            }
            nav.pager aria-label="Pages" {
                @if let Some((partition, offset)) = earlier {
                    a.button href=(link("", params, partition, offset)) rel="prev" { "Earlier" }
                }
                a.button id="more" href=[next.as_deref()] rel="next" hidden[next.is_none()] { "Continue" }
            }
            p.note { "The time of a record opens it. Records of open and aborted transactions are left out." }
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

/// The headline after the number of records.
fn subject(params: &Params) -> String {
    let filters = [("key", params.get("key")), ("text", params.get("text").trim())];
    let set = filters.into_iter().filter(|(_, value)| !value.is_empty());
    let filters: Vec<String> = set.map(|(name, value)| format!("the {name} {}", quoted(value))).collect();
    let with = if filters.is_empty() { "" } else { " with " };
    format!("of {}{with}{}", quoted(params.get("name")), filters.join(" and "))
}

fn progress(found: &Found) -> String {
    let read = format!("Read {} ({}).", count(found.scanned_records, "record"), bytes(found.scanned_bytes as f64));
    match (&found.next, found.unread_offsets) {
        (None, _) => format!("Reached the end. {read}"),
        (Some(_), Some(left)) => format!("{read} Not read yet: {}.", count(left as usize, "offset")),
        (Some(_), None) => format!("{read} More are not read yet."),
    }
}

fn blocked(found: &Found) -> Option<String> {
    let blocked = found.partitions.iter().filter(|own| own.last_stable_offset < own.high_watermark);
    let blocked: Vec<i32> = blocked.map(|own| own.partition).collect();
    (!blocked.is_empty()).then(|| format!("An open transaction hides the end of {}.", named("partition", &blocked)))
}

fn answer(found: &Found, query: &Query, params: &Params) -> Answer {
    let so_far = if query.filter.is_set() && found.next.is_some() { ", so far" } else { "" };
    let headline = format!("{} {}{so_far}.", count(found.records.len(), "record"), subject(params));
    let order = if query.is_newest_first { "Newest first" } else { "Oldest first" };
    let mut details = Vec::from_iter(found.skipped.clone());
    details.push(match &found.partitions[..] {
        [only] if query.partition.is_some() => {
            let [start, end] = [only.log_start_offset, only.high_watermark].map(|offset| number(offset as u64));
            format!("{order}. Partition {} begins at offset {start}, and its next offset is {end}.", only.partition)
        }
        all if query.is_newest_first => format!("{order}, over {}.", count(all.len(), "partition")),
        _ => format!("{order}, partition by partition."),
    });
    details.extend(blocked(found));
    let severity = if found.skipped.is_some() { Severity::Warning } else { Severity::Info };
    Answer::new(severity, headline, details.join(" "))
}
