//! A record as HTML. Its bytes are always shown as text.

use maud::{Markup, html};

use super::units::{bytes, count, number};
use crate::console::records::row::{Field, RecordRow};

/// `action` is a link beside the heading.
pub fn record_card(row: &RecordRow, action: Markup) -> Markup {
    let time = chrono::DateTime::from_timestamp_millis(row.timestamp).filter(|_| row.timestamp >= 0);
    let omitted = row.header_count - row.headers.len();
    html! {
        article.card.record {
            div.heading {
                h2 { "Partition " (row.partition) ", offset " (number(row.offset as u64)) }
                span.note { @if let Some(time) = time { (time) } @else { "Timestamp " (row.timestamp) } }
                (action)
            }
            dl {
                dt { "Key" } dd { (field(row.key.as_ref())) }
                dt { "Value" } dd { (field(row.value.as_ref())) }
                @if row.header_count > 0 { dt { "Headers" } }
                @for header in &row.headers { dd { (field(header.key.as_ref())) " = " (field(header.value.as_ref())) } }
                @if omitted > 0 { dd.muted { (count(omitted, "more header")) } }
            }
        }
    }
}

fn field(field: Option<&Field>) -> Markup {
    /// Longer content scrolls.
    const INLINE_BYTES_MAX: usize = 1024;
    let Some(field) = field else { return html! { span.muted { "null" } } };
    let (is_long, text) = (field.prefix.len() > INLINE_BYTES_MAX, field.text());
    html! {
        code.long[is_long] tabindex=[is_long.then_some(0)] {
            @if let Some(text) = text { (without_direction_marks(text)) } @else { "0x" (field.hex()) }
        }
        @if field.bytes == 0 { span.muted { "empty" } }
        @if text.is_none() { " " span.badge.info { "binary" } }
        @if field.is_truncated() {
            " " span.badge.info { "first " (bytes(field.prefix.len() as f64)) " of " (bytes(field.bytes as f64)) }
        }
    }
}

/// They would reverse the text after them.
fn without_direction_marks(text: &str) -> String {
    text.replace(|c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'), "\u{fffd}")
}
