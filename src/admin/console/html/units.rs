//! Numbers for people: about three significant digits, and a unit that suits the value.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

/// `1,234,567`.
pub fn number(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// `1 topic`, `1,200 topics`.
pub fn count(value: usize, noun: &str) -> String {
    format!("{} {noun}{}", number(value as u64), if value == 1 { "" } else { "s" })
}

/// `a`, `a and b`, `a, b and c`, `a, b, c, d, e and 7 more`.
pub fn list<T: Display>(items: &[T]) -> String {
    const NAMED_MAX: usize = 5;
    let mut names: Vec<String> = items.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if items.len() > NAMED_MAX {
        names.push(format!("{} more", number((items.len() - NAMED_MAX) as u64)));
    }
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

/// `broker 2`, `brokers 2 and 3`.
pub fn named<T: Display>(noun: &str, items: &[T]) -> String {
    format!("{noun}{} {}", if items.len() == 1 { "" } else { "s" }, list(items))
}

/// One decimal below 10, unless it is 0.
pub fn rounded(value: f64) -> String {
    let text = if value < 9.95 { format!("{value:.1}") } else { number(value.round() as u64) };
    text.trim_end_matches(".0").to_owned()
}

/// Decimal units, as in the setting `prices_file`.
pub fn bytes(mut value: f64) -> String {
    for unit in ["B", "kB", "MB", "GB", "TB"] {
        if value < 999.5 {
            return format!("{}\u{a0}{unit}", rounded(value));
        }
        value /= 1000.0;
    }
    format!("{}\u{a0}PB", rounded(value))
}

pub fn byte_rate(per_second: f64) -> String {
    format!("{}/s", bytes(per_second))
}

/// With cents, so that the decimal points of a column are aligned.
pub fn dollars(value: f64) -> String {
    let cents = (value * 100.0).round() as u64;
    if cents == 0 && value > 0.0 { "<$0.01".to_owned() } else { format!("${}.{:02}", number(cents / 100), cents % 100) }
}

/// Without cents from $10 on.
pub fn round_dollars(value: f64) -> String {
    if value < 10.0 { dollars(value) } else { format!("${}", number(value.round() as u64)) }
}

pub fn percent(part: f64, whole: f64) -> String {
    let value = if whole > 0.0 { 100.0 * part / whole } else { 0.0 };
    if value > 0.0 && value < 0.5 { "<1\u{a0}%".to_owned() } else { format!("{value:.0}\u{a0}%") }
}

pub fn duration(seconds: f64) -> String {
    let (value, unit) = match seconds {
        ..=0.0 => (0.0, "s"),
        ..0.9995 => (seconds * 1000.0, "ms"),
        ..120.0 => (seconds, "s"),
        ..7200.0 => (seconds / 60.0, "min"),
        ..172_800.0 => (seconds / 3600.0, "h"),
        _ => (seconds / 86_400.0, "days"),
    };
    format!("{}\u{a0}{unit}", rounded(value))
}

/// `2026-01-31T07:04:10Z`.
pub fn timestamp(ms: i64) -> String {
    /// The formatter fails after the year 9999.
    const MS_MAX: i64 = 253_402_300_799_000;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.clamp(0, MS_MAX) as u64)).to_string()
}

/// `07:04:10 UTC`, as in the logs.
pub fn clock(ms: i64) -> String {
    format!("{}\u{a0}UTC", &timestamp(ms)[11..19])
}

/// A name that a client has chosen, for use inside a sentence.
pub fn quoted(name: &str) -> String {
    format!("“{}”", shortened(name))
}

/// Ids of groups and clients may have 32,767 bytes.
pub fn shortened(name: &str) -> String {
    printable(name, 80)
}

/// A message that may contain text of another cluster.
pub fn sentence(text: &str) -> String {
    printable(text, 500)
}

/// Control characters could hide or reverse the text around them.
fn printable(name: &str, chars_max: usize) -> String {
    let is_hidden = |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let mut text: String = name.chars().take(chars_max).map(|c| if is_hidden(c) { '\u{fffd}' } else { c }).collect();
    if name.chars().nth(chars_max).is_some() {
        text.push('…');
    }
    if text.trim().is_empty() { "(empty)".to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_rounds_up_gets_the_next_unit() {
        let plain = |text: String| text.replace('\u{a0}', " ");
        assert_eq!([0.0, 999.4, 999.6, 1_250_001.0].map(bytes).map(plain), ["0 B", "999 B", "1 kB", "1.3 MB"]);
        assert_eq!([0.0, 0.0312, 0.9996, 240.0].map(duration).map(plain), ["0 s", "31 ms", "1 s", "4 min"]);
        assert_eq!([0.0, 0.001, 0.999, 1380.5].map(dollars), ["$0.00", "<$0.01", "$1.00", "$1,380.50"]);
    }

    #[test]
    fn long_lists_and_names_are_cut() {
        assert_eq!(named("broker", &[2]), "broker 2");
        assert_eq!(named("shard", &[1, 2, 3, 4, 5, 6, 7]), "shards 1, 2, 3, 4, 5 and 2 more");
        assert_eq!(shortened(&"ä".repeat(1000)).chars().count(), 81);
        assert_eq!(shortened("a\u{202e}b\n"), "a\u{fffd}b\u{fffd}");
    }
}
