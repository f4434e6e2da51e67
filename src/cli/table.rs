//! Output of commands: tables, or JSON with the same data and exact numbers.

use std::fmt::Display;
use std::io::{ErrorKind, Write};

use serde::Serialize;

/// A longer cell does not widen the other rows.
const COLUMN_CHARS_MAX: usize = 100;

/// Prints a report as JSON, or as the text that `format` returns. It is no error if a pipe is closed early.
pub(crate) fn print_report<T: Serialize>(
    report: &T,
    json: bool,
    format: impl FnOnce(&T) -> String,
) -> anyhow::Result<()> {
    let text = if json { escaped(&serde_json::to_string_pretty(report)?) + "\n" } else { format(report) };
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(e) if e.kind() != ErrorKind::BrokenPipe => Err(e.into()),
        _ => Ok(()),
    }
}

pub fn warn(warning: impl Display) {
    eprintln!("warning: {warning}");
}

/// Text that cannot control a terminal. JSON keeps its meaning.
pub fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_hidden(c) && !matches!(c, '\t' | '\n') {
            escaped += &format!("\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Formats a table with two spaces between the columns and numbers right-aligned. Control characters are
/// replaced, because clients choose some of the texts.
pub fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let columns = 0..header.len();
    let cell =
        |row: &Vec<String>, column: usize| row.get(column).map(|cell| cell.replace(is_hidden, "?")).unwrap_or_default();
    let width = |column: usize| {
        let cells = rows.iter().map(|row| cell(row, column).chars().count().min(COLUMN_CHARS_MAX));
        cells.chain([header[column].chars().count()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = columns.clone().map(width).collect();
    let is_number = |column: usize| {
        let cells = || rows.iter().map(|row| cell(row, column)).filter(|cell| !cell.is_empty());
        cells().next().is_some() && cells().all(|cell| cell.chars().all(|c| c.is_ascii_digit() || "-.~".contains(c)))
    };
    let right: Vec<bool> = columns.clone().map(is_number).collect();
    let line = |cells: Vec<String>| {
        let padded = cells.into_iter().enumerate().map(|(column, cell)| {
            let gap = " ".repeat(widths[column].saturating_sub(cell.chars().count()));
            if right[column] { gap + &cell } else { cell + &gap }
        });
        padded.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    let first = line(header.iter().map(|name| (*name).to_owned()).collect());
    let rest = rows.iter().map(|row| line(columns.clone().map(|column| cell(row, column)).collect()));
    first + &rest.collect::<String>()
}

/// Control characters, and those that change the direction of the text after them.
pub(crate) fn is_hidden(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// For a name that a client has chosen. JSON has the exact name.
pub(crate) fn shortened(name: &str) -> String {
    let mut chars = name.chars();
    let start: String = chars.by_ref().take(COLUMN_CHARS_MAX - 1).collect();
    start.replace(is_hidden, "?") + chars.next().map_or("", |_| "…")
}

/// `-` for `None`.
pub(crate) fn optional(value: Option<impl Display>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

/// Formats a number of bytes with at most three significant digits, for example `1.5 MiB`.
pub(crate) fn bytes(count: u64) -> String {
    const UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut value = count as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 || value >= 99.95 {
        format!("{value:.0} {}", UNITS[unit])
    } else {
        format!("{value:.1} {}", UNITS[unit])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_left_aligned_and_numbers_are_right_aligned() {
        let rows = [vec!["az1".to_owned(), "5".to_owned()], vec!["a-long-zone".to_owned(), "12345".to_owned()]];
        let expected = "ZONE          GETS\naz1              5\na-long-zone  12345\n";
        assert_eq!(table(&["ZONE", "GETS"], &rows), expected);
        assert_eq!(table(&["ZONE", "GETS"], &[]), "ZONE  GETS\n");
    }

    #[test]
    fn bytes_have_at_most_three_significant_digits() {
        let cases = [(0, "0 B"), (1023, "1023 B"), (1024, "1.0 KiB"), (150 << 20, "150 MiB"), (u64::MAX, "16384 PiB")];
        for (count, expected) in cases {
            assert_eq!(bytes(count), expected);
        }
    }
}
