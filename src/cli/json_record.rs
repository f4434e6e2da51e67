//! A record as a line of JSON, for `read` and `write`. Bytes that are not UTF-8 are in a field that ends with `_base64`.

use std::io::{self, Write};

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use milepost_base::config::command_values;
use milepost_types::Timestamp;
use milepost_wire::batch::records::Record;
use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

const EXAMPLE: &str = r#"{"key":"k","value":"text","headers":[{"key":"h","value":"v"}]}"#;

pub(super) fn encode(out: &mut Vec<u8>, partition: i32, record: &milepost_reader::Record) -> io::Result<()> {
    let offset = record.offset;
    write!(out, r#"{{"partition":{partition},"offset":{offset},"timestamp":{},"#, record.timestamp)?;
    encode_pair(out, record.key.as_deref(), record.value.as_deref())?;
    out.write_all(br#","headers":["#)?;
    for (position, (key, value)) in record.headers.iter().enumerate() {
        out.write_all(if position == 0 { b"{" } else { b",{" })?;
        encode_pair(out, Some(key), value.as_deref())?;
        out.push(b'}');
    }
    out.write_all(b"]}")
}

fn encode_pair(out: &mut Vec<u8>, key: Option<&[u8]>, value: Option<&[u8]>) -> io::Result<()> {
    encode_field(out, "key", key)?;
    out.push(b',');
    encode_field(out, "value", value)
}

fn encode_field(out: &mut Vec<u8>, name: &str, bytes: Option<&[u8]>) -> io::Result<()> {
    let Ok(text) = bytes.map(str::from_utf8).transpose() else {
        return write!(out, r#""{name}_base64":"{}""#, BASE64.encode(bytes.unwrap_or_default()));
    };
    write!(out, r#""{name}":"#)?;
    Ok(serde_json::to_writer(out, &text)?)
}

/// The aliases and the last fields are those of `kcat -J`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    partition: Option<i32>,
    #[serde(rename = "offset")]
    _offset: Option<i64>,
    #[serde(alias = "ts")]
    timestamp: Option<Value>,
    key: Option<Value>,
    key_base64: Option<String>,
    /// A null value deletes its key from a compacted topic, so a missing field does not count as null.
    #[serde(default, alias = "payload", deserialize_with = "present")]
    value: Option<Option<Value>>,
    value_base64: Option<String>,
    headers: Option<Headers>,
    #[serde(rename = "topic")]
    _topic: Option<String>,
    #[serde(rename = "tstype")]
    _timestamp_type: Option<String>,
    #[serde(rename = "broker")]
    _broker: Option<i32>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct Header {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
}

/// A list of headers, or an object with a field for each. Both keep their order, and may repeat a key.
struct Headers(Vec<Header>);

impl<'de> Deserialize<'de> for Headers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Headers, D::Error> {
        deserializer.deserialize_any(Headers(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Headers {
    type Value = Headers;

    fn expecting(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str("a list or an object of headers")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Headers, A::Error> {
        while let Some(item) = list.next_element::<Value>()? {
            self.0.push(match item {
                // kcat lists keys and values in turn.
                Value::String(key) => {
                    let value = list.next_element()?.ok_or_else(|| A::Error::custom("a header has no value"))?;
                    Header { key: Some(key), value, ..Header::default() }
                }
                item => Header::deserialize(item).map_err(A::Error::custom)?,
            });
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Headers, A::Error> {
        while let Some((key, value)) = fields.next_entry()? {
            self.0.push(Header { key: Some(key), value, ..Header::default() });
        }
        Ok(self)
    }
}

fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<Value>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

/// Returns the record, and the partition if the line names one.
pub fn decode(json: &[u8], default_timestamp: Timestamp) -> anyhow::Result<(Record, Option<i32>)> {
    let line: Line = serde_json::from_slice(json).map_err(|e| {
        let reason = e.to_string().replace(" at line 1 ", " at ").replace(char::is_control, "?");
        anyhow!("{reason}; a record has the form {EXAMPLE}")
    })?;
    ensure!(line.value.is_some() || line.value_base64.is_some(), r#"there is no value; a tombstone has "value":null"#);
    let timestamp = match line.timestamp {
        None => Some(default_timestamp),
        Some(Value::String(text)) => command_values::timestamp(&text),
        Some(number) => number.as_i64(),
    };
    let timestamp = timestamp
        .context("the timestamp must be in milliseconds since 1970, or a time such as 2026-03-01T08:00:00Z")?;
    let mut headers = Vec::new();
    for header in line.headers.into_iter().flat_map(|headers| headers.0) {
        let key = decode_field("key", header.key, header.key_base64)?.context("a header has no key")?;
        headers.push((key, decode_field("value", header.value, header.value_base64)?));
    }
    let key = decode_field("key", text_of(line.key, json, &["key"])?, line.key_base64)?;
    let value = decode_field("value", text_of(line.value.flatten(), json, &["value", "payload"])?, line.value_base64)?;
    Ok((Record { offset_delta: 0, timestamp, key, value, headers }, line.partition))
}

/// Anything but a string stays as it is written in `object`, because a [`Value`] sorts fields and rounds numbers.
fn text_of(field: Option<Value>, mut object: &[u8], names: &[&str]) -> anyhow::Result<Option<String>> {
    match field {
        None => return Ok(None),
        Some(Value::String(text)) => return Ok(Some(text)),
        Some(_) => {}
    }
    while let Some((name, value)) = take_json(&mut object).zip(take_json(&mut object)) {
        if serde_json::from_slice::<String>(name).is_ok_and(|name| names.contains(&name.as_str())) {
            return Ok(Some(str::from_utf8(value)?.to_owned()));
        }
    }
    bail!("a record has the form {EXAMPLE}")
}

/// Skips a brace, colon or comma of a valid object, and takes the name or value after it.
fn take_json<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let text = rest.trim_ascii_start().get(1..)?.trim_ascii_start();
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    let (taken, after) = text.split_at(values.byte_offset());
    *rest = after;
    Some(taken)
}

fn decode_field(name: &str, text: Option<String>, base64: Option<String>) -> anyhow::Result<Option<Bytes>> {
    match (text, base64) {
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => Ok(Some(BASE64.decode(base64).with_context(|| format!("{name}_base64"))?.into())),
        (Some(_), Some(_)) => bail!("{name} cannot be combined with {name}_base64"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    fn field() -> impl Strategy<Value = Bytes> {
        prop_oneof![vec(any::<u8>(), 0..9).prop_map(Bytes::from), "(?s).{0,9}".prop_map(Bytes::from)]
    }

    proptest! {
        #[test]
        fn every_record_is_one_line_that_decodes_to_the_same_record(
            key in option::of(field()),
            value in option::of(field()),
            headers in vec((field(), option::of(field())), 0..3),
            timestamp: Timestamp,
        ) {
            let record = Record { offset_delta: 0, timestamp, key, value, headers };
            let mut line = Vec::new();
            let Record { key, value, headers, .. } = record.clone();
            encode(&mut line, 3, &milepost_reader::Record { offset: 7, timestamp, key, value, headers }).unwrap();
            assert!(!line.contains(&b'\n'));
            assert_eq!(decode(&line, 0).unwrap(), (record, Some(3)));
        }
    }

    #[test]
    fn the_json_of_other_tools_keeps_its_bytes() {
        for value in [r#"{"a":1}"#, r#"{"z": 1.10, "value":[123456789012345678901234567890,"}"]}"#, "1e3", "false"] {
            for line in [
                format!(r#" {{ "topic":"value", "key" : 7 ,"timestamp":"1970-01-01T00:00:01Z", "value" : {value} }}"#),
                format!(r#"{{"tstype":"create","ts":1000,"broker":1,"payload":{value},"key":"7"}}"#),
            ] {
                let (record, _) = decode(line.as_bytes(), 0).unwrap();
                assert_eq!((record.timestamp, record.key, record.value), (1000, Some("7".into()), Some(value.into())));
            }
        }
    }

    #[test]
    fn the_headers_of_other_tools_keep_their_order() {
        for headers in [r#"{"z":"1","a":null,"z":"2"}"#, r#"["z","1","a",null,"z","2"]"#] {
            let (record, _) = decode(format!(r#"{{"value":"v","headers":{headers}}}"#).as_bytes(), 0).unwrap();
            assert_eq!(
                record.headers,
                [("z".into(), Some("1".into())), ("a".into(), None), ("z".into(), Some("2".into()))]
            );
        }
    }

    #[test]
    fn a_line_that_could_be_misread_is_rejected() {
        for fields in [
            r#""key":"k""#,
            r#""value":"v","kye":"k""#,
            r#""value":"v","payload":"w""#,
            r#""value":"v","timestamp":"01/03/2026""#,
            r#""value":"v","value_base64":"dg==""#,
            r#""value_base64":"?""#,
            r#""value":"v","headers":["a"]"#,
            r#""value":"v","headers":[{"value":"v"}]"#,
        ] {
            assert!(decode(format!("{{{fields}}}").as_bytes(), 0).is_err(), "{fields}");
        }
    }
}
