//! A record as HTML. Its bytes are always shown as text.

use maud::{Markup, html};

use super::units::{bytes, count, number, timestamp};
use crate::console::records::formats::{indented_json, schema_of_header, schema_prefix};
use crate::console::records::row::{Field, RecordRow};

/// Longer binary data has two columns.
const INLINE_BINARY_BYTES_MAX: usize = 32;
/// Longer text scrolls.
const INLINE_TEXT_BYTES_MAX: usize = 1024;
/// In a table, the text beside them needs the room.
const CELL_HEX_BYTES_MAX: usize = 8;

/// A row of the table of records. `link` opens the record.
pub fn record_line(row: &RecordRow, link: &str) -> Markup {
    let [key_schema, value_schema] = schemas(row);
    html! {
        tr data-time=(row.timestamp) {
            th scope="row" { a href=(link) { (time(row).unwrap_or_else(|| row.timestamp.to_string())) } }
            td.n { (row.partition) }
            td.n { (number(row.offset as u64)) }
            td { (key_schema) (cell(row.key.as_ref())) }
            td { (value_schema) (cell(row.value.as_ref())) }
            td.n.wide.muted { @if row.header_count > 0 { (number(row.header_count as u64)) } }
        }
    }
}

/// `action` is a link beside the heading.
pub fn record_card(row: &RecordRow, action: Markup) -> Markup {
    let [key_schema, value_schema] = schemas(row);
    let omitted = row.header_count - row.headers.len();
    html! {
        article.card.record {
            div.heading {
                h2 { "Partition " (row.partition) ", offset " (number(row.offset as u64)) }
                span.note { @if let Some(time) = time(row) { (time) " UTC" } @else { "Timestamp " (row.timestamp) } }
                (action)
            }
            dl {
                dt { "Key" } dd { (field(row.key.as_ref(), false)) " " (key_schema) }
                dt { "Value" } dd { (field(row.value.as_ref(), true)) " " (value_schema) }
                @if row.header_count > 0 { dt { "Headers" } }
                @for header in &row.headers {
                    dd { (field(header.key.as_ref(), false)) " = " (field(header.value.as_ref(), false)) }
                }
                @if omitted > 0 { dd.muted { (count(omitted, "more header")) } }
            }
        }
    }
}

/// `2026-01-31 07:04:10.000`.
fn time(row: &RecordRow) -> Option<String> {
    const YEAR_10000: i64 = 253_402_300_800_000;
    let ms = row.timestamp;
    (0..YEAR_10000).contains(&ms).then(|| format!("{}.{:03}", timestamp(ms)[..19].replace('T', " "), ms % 1000))
}

/// The labels of the key and of the value.
fn schemas(row: &RecordRow) -> [Markup; 2] {
    [(&row.key, "__key_schema_id"), (&row.value, "__value_schema_id")].map(|(field, name)| {
        let header = row.headers.iter().rfind(|header| header.key.as_ref().and_then(Field::text) == Some(name));
        let id = header.and_then(|header| schema_of_header(&header.value.as_ref()?.prefix));
        let id = id.or_else(|| Some(schema_prefix(&field.as_ref()?.prefix)?.0.to_string()));
        html! { @if let Some(id) = id { span.badge.info { "schema " (id) } " " } }
    })
}

fn cell(field: Option<&Field>) -> Markup {
    let Some(field) = field else { return html! { span.muted { "null" } } };
    let head = &field.prefix[..field.prefix.len().min(CELL_HEX_BYTES_MAX)];
    html! {
        @if field.bytes == 0 {
            span.muted { "empty" }
        } @else if let Some(text) = field.text() {
            code { (without_direction_marks(text)) }
        } @else {
            code { "0x" (hex::encode(head)) @if field.bytes > head.len() { "…" } }
            " " code.muted { (printable(&field.prefix)) }
        }
        @if field.is_truncated() { "…" }
    }
}

/// A key is not indented, because a search needs its exact text.
fn field(field: Option<&Field>, indents: bool) -> Markup {
    let Some(field) = field else { return html! { span.muted { "null" } } };
    let payload = schema_prefix(&field.prefix).map_or(&field.prefix[..], |(_, rest)| rest);
    let json = str::from_utf8(payload).ok().filter(|_| indents).and_then(indented_json);
    let text = json.as_deref().or(field.text());
    let is_long = json.is_some() || field.prefix.len() > INLINE_TEXT_BYTES_MAX;
    html! {
        @if let Some(text) = text {
            code.long[is_long] tabindex=[is_long.then_some(0)] { (without_direction_marks(text)) }
        } @else if field.bytes <= INLINE_BINARY_BYTES_MAX {
            code { "0x" (field.hex()) } " " code.muted { (printable(&field.prefix)) }
        } @else {
            div.long.dump tabindex="0" {
                code { @for byte in &field.prefix { (format!("{byte:02x} ")) } }
                code.muted { (printable(&field.prefix)) }
            }
        }
        @if field.bytes == 0 { span.muted { "empty" } }
        @if json.is_some() { " " span.badge.info { "JSON, indented" } }
        @if text.is_none() { " " span.badge.info { "binary" } }
        @if field.is_truncated() {
            " " span.badge.info { "first " (bytes(field.prefix.len() as f64)) " of " (bytes(field.bytes as f64)) }
        }
    }
}

/// One character for each byte.
fn printable(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| if matches!(*byte, b' '..=b'~') { char::from(*byte) } else { '.' }).collect()
}

/// They would reverse the text after them.
fn without_direction_marks(text: &str) -> String {
    text.replace(|c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'), "\u{fffd}")
}
