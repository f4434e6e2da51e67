//! A record as a line of JSON, for `read` and `write`. Bytes that are not UTF-8 are in a field that ends with `_base64`.

use std::io::{self, Write};

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::{Deserialize, Deserializer};

use crate::batch::records::Record;
use crate::types::Timestamp;

const EXAMPLE: &str = r#"{"key":"k","value":"text","headers":[{"key":"h","value":"v"}]}"#;
/// The end of the year 9999.
const TIMESTAMP_MAX: Timestamp = 253_402_300_799_999;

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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    partition: Option<i32>,
    #[serde(rename = "offset")]
    _offset: Option<i64>,
    timestamp: Option<Timestamp>,
    key: Option<String>,
    key_base64: Option<String>,
    /// A null value deletes its key from a compacted topic, so a missing field does not count as null.
    #[serde(default, deserialize_with = "present")]
    value: Option<Option<String>>,
    value_base64: Option<String>,
    headers: Option<Vec<Header>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
}

fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

/// Returns the record, and the partition if the line names one.
pub(crate) fn decode(line: &[u8], default_timestamp: Timestamp) -> anyhow::Result<(Record, Option<i32>)> {
    let line: Line = serde_json::from_slice(line).map_err(|e| {
        let reason = e.to_string().replace(" at line 1 ", " at ").replace(char::is_control, "?");
        anyhow!("{reason}; a record has the form {EXAMPLE}")
    })?;
    ensure!(line.value.is_some() || line.value_base64.is_some(), r#"there is no value; a tombstone has "value":null"#);
    let timestamp = line.timestamp.unwrap_or(default_timestamp);
    ensure!((-1..=TIMESTAMP_MAX).contains(&timestamp), "the timestamp must be in milliseconds since 1970");
    let mut headers = Vec::new();
    for header in line.headers.into_iter().flatten() {
        let key = decode_field("key", header.key, header.key_base64)?.context("a header has no key")?;
        headers.push((key, decode_field("value", header.value, header.value_base64)?));
    }
    let key = decode_field("key", line.key, line.key_base64)?;
    let value = decode_field("value", line.value.flatten(), line.value_base64)?;
    Ok((Record { offset_delta: 0, timestamp, key, value, headers }, line.partition))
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
        ) {
            let record = Record { offset_delta: 0, timestamp: 5, key, value, headers };
            let mut line = Vec::new();
            let Record { key, value, headers, .. } = record.clone();
            encode(&mut line, 3, &milepost_reader::Record { offset: 7, timestamp: 5, key, value, headers }).unwrap();
            assert!(!line.contains(&b'\n'));
            assert_eq!(decode(&line, 0).unwrap(), (record, Some(3)));
        }
    }

    #[test]
    fn a_line_that_could_be_misread_is_rejected() {
        for fields in [
            r#""key":"k""#,
            r#""value":"v","kye":"k""#,
            r#""value":{"a":1}"#,
            r#""value":"v","value_base64":"dg==""#,
            r#""value_base64":"?""#,
            r#""value":"v","timestamp":1772323200000000"#,
            r#""value":"v","headers":[{"value":"v"}]"#,
        ] {
            assert!(decode(format!("{{{fields}}}").as_bytes(), 0).is_err(), "{fields}");
        }
    }
}
