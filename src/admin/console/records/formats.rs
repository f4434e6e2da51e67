//! What can be recognized in a key or value without its schema.

use serde::de::IgnoredAny;
use uuid::Uuid;

/// Deep nesting would multiply the length.
const INDENTED_BYTES_MAX: usize = 256_000;

/// The id that serializers for Confluent's schema registry put first, and the bytes after it. Other binary data can
/// begin in the same way.
pub fn schema_prefix(bytes: &[u8]) -> Option<(i32, &[u8])> {
    let (id, rest) = bytes.strip_prefix(b"\0")?.split_first_chunk::<4>()?;
    let id = i32::from_be_bytes(*id);
    (id > 0).then_some((id, rest))
}

/// From the value of the header `__key_schema_id` or `__value_schema_id`.
pub fn schema_of_header(bytes: &[u8]) -> Option<String> {
    match bytes.strip_prefix(b"\x01") {
        Some(rest) => Some(Uuid::from_bytes(*rest.first_chunk::<16>()?).to_string()),
        None => Some(schema_prefix(bytes)?.0.to_string()),
    }
}

/// `None` unless it is a JSON object or array. Only white space changes: a parsed value would lose the digits of long
/// numbers, and repeated names.
pub fn indented_json(text: &str) -> Option<String> {
    if !text.trim_start().starts_with(['{', '[']) || serde_json::from_str::<IgnoredAny>(text).is_err() {
        return None;
    }
    let (mut out, mut depth) = (String::new(), 0);
    let (mut is_in_string, mut is_escaped) = (false, false);
    for c in text.chars() {
        if is_in_string {
            is_in_string = is_escaped || c != '"';
            is_escaped = !is_escaped && c == '\\';
        } else if c.is_whitespace() {
            continue;
        } else {
            let (has_opened, closes) = (out.ends_with(['{', '[']), matches!(c, '}' | ']'));
            depth = depth + usize::from(has_opened) - usize::from(closes);
            if has_opened != closes || out.ends_with(',') {
                out.push('\n');
                out.extend(std::iter::repeat_n("  ", depth));
            } else if out.ends_with(':') {
                out.push(' ');
            }
            is_in_string = c == '"';
        }
        out.push(c);
        if out.len() > INDENTED_BYTES_MAX {
            return None;
        }
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indenting_changes_only_white_space() {
        let text = r#" {"b":1.10, "b":[12345678901234567890123,{ }],"a":"\\\" ,{\\"}"#;
        let expected = r#"{
  "b": 1.10,
  "b": [
    12345678901234567890123,
    {}
  ],
  "a": "\\\" ,{\\"
}"#;
        assert_eq!(indented_json(text).unwrap(), expected);
        let deep = "[".repeat(30_000) + &"]".repeat(30_000);
        assert!(["1", "{", "{}}", "[a]", deep.as_str()].into_iter().all(|text| indented_json(text).is_none()));
    }

    #[test]
    fn a_small_number_is_no_schema_id() {
        assert_eq!(schema_prefix(b"\0\0\0\0\x11a"), Some((17, &b"a"[..])));
        assert!(schema_prefix(&17_i64.to_be_bytes()).is_none() && schema_prefix(&17_i32.to_be_bytes()).is_none());
        assert_eq!(schema_of_header(&[1; 17]).unwrap(), "01010101-0101-0101-0101-010101010101");
    }
}
