//! What does one record contain?

use axum::http::StatusCode;
use maud::{Markup, html};
use serde::Serialize;

use super::records::Records;
use super::{Answer, Failure, Params, Screen, Severity};
use crate::console::access::Viewer;
use crate::console::collector::Collector;
use crate::console::html::record::record_card;
use crate::console::html::units::{count, quoted};
use crate::console::records::query::Query;
use crate::console::records::row::RecordRow;

/// Of the key and of the value. Escaping makes them up to six times as long, for each connection.
const SHOWN_BYTES: usize = 64_000;

#[derive(Serialize)]
pub struct RecordDetail {
    answer: Answer,
    record: RecordRow,
}

impl Screen for RecordDetail {
    const PATH: &'static str = "record";
    const SECTION: &'static str = "Topics";
    const QUESTION: &'static str = "What does this record contain?";
    const REFRESHES: bool = false;

    fn authorize(viewer: &Viewer, params: &Params) -> Result<(), Failure> {
        Records::authorize(viewer, params)
    }

    async fn collect(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<RecordDetail, Failure> {
        let record = read(collector, Query::single(params, SHOWN_BYTES)?, viewer).await?;
        let value = record.value.as_ref().map(|value| format!("a value of {}", count(value.bytes, "byte")));
        let headline =
            format!("This record of {} has {}.", quoted(params.get("name")), value.as_deref().unwrap_or("no value"));
        Ok(RecordDetail { answer: Answer::new(Severity::Info, headline, ""), record })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let download = html! {
            @if self.record.value.is_some() { a.button href=(params.link("api/v1/record.bin", &[])) { "Download value" } }
        };
        html! {
            (record_card(&self.record, download))
            div.controls { a.button href=(params.link("records", &[])) { "Records from here on" } }
        }
    }
}

/// The whole value, for a viewer that may read the topic.
pub async fn value(collector: &Collector, params: &Params, viewer: &Viewer) -> Result<Vec<u8>, Failure> {
    let value = read(collector, Query::single(params, usize::MAX)?, viewer).await?.value;
    value.map(|value| value.prefix).ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, "This record has no value.", ""))
}

async fn read(collector: &Collector, query: Query, viewer: &Viewer) -> Result<RecordRow, Failure> {
    let mut found = collector.records.search(query, viewer).await?;
    let causes = "It was deleted, is not written or committed, or is a transaction marker.";
    let detail = found.skipped.as_deref().unwrap_or(causes);
    found
        .records
        .pop()
        .ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, "There is no record to show at this offset.", detail))
}
