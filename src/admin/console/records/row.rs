//! The part of a record that the console shows. It is a copy, so that it keeps no batch in memory.

use milepost_types::Timestamp;
use milepost_wire::batch::varint;
use serde::{Serialize, Serializer};

use super::query::Position;

/// A record can have millions. Further ones are not decoded.
const HEADERS_MAX: usize = 32;
const HEADER_BYTES_MAX: usize = 1024;

#[derive(Serialize)]
pub struct RecordRow {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: Timestamp,
    pub key: Option<Field>,
    pub value: Option<Field>,
    pub headers: Vec<Header>,
    pub header_count: usize,
}

#[derive(Serialize)]
pub struct Header {
    pub key: Option<Field>,
    pub value: Option<Field>,
}

pub struct Field {
    pub prefix: Vec<u8>,
    /// The whole length.
    pub bytes: usize,
}

impl RecordRow {
    /// `fields` are the key, the value and the headers with their lengths. `None` if they are truncated.
    pub fn decode(at: Position, timestamp: Timestamp, mut fields: &[u8], bytes_max: usize) -> Option<RecordRow> {
        let rest = &mut fields;
        let (key, value) = (Field::decode(rest, bytes_max)?, Field::decode(rest, bytes_max)?);
        let header_count = usize::try_from(varint::get_i32(rest)?).ok()?;
        let bytes_max = HEADER_BYTES_MAX.min(bytes_max / 4);
        let header = |_| Some(Header { key: Field::decode(rest, bytes_max)?, value: Field::decode(rest, bytes_max)? });
        let headers = (0..header_count.min(HEADERS_MAX)).map(header).collect::<Option<_>>()?;
        Some(RecordRow { partition: at.partition, offset: at.offset, timestamp, key, value, headers, header_count })
    }
}

impl Field {
    /// `Some(None)` for null.
    fn decode(rest: &mut &[u8], bytes_max: usize) -> Option<Option<Field>> {
        let Ok(bytes) = usize::try_from(varint::get_i32(rest)?) else { return Some(None) };
        let whole = rest.split_off(..bytes)?;
        Some(Some(Field { prefix: whole[..bytes.min(bytes_max)].to_vec(), bytes }))
    }

    pub fn is_truncated(&self) -> bool {
        self.prefix.len() < self.bytes
    }

    /// `None` unless it is UTF-8 without other control characters than tabs and line ends.
    pub fn text(&self) -> Option<&str> {
        let end = match str::from_utf8(&self.prefix) {
            Err(cut) if cut.error_len().is_none() && self.is_truncated() => cut.valid_up_to(),
            _ => self.prefix.len(),
        };
        let is_binary = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r');
        str::from_utf8(&self.prefix[..end]).ok().filter(|text| !text.contains(is_binary))
    }

    pub fn hex(&self) -> String {
        let digits = self.prefix.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
    }
}

impl Serialize for Field {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (encoding, content) = self.text().map_or_else(|| ("hex", self.hex()), |text| ("text", text.to_owned()));
        let (bytes, truncated) = (self.bytes, self.is_truncated());
        serde_json::json!({ "encoding": encoding, "content": content, "bytes": bytes, "truncated": truncated })
            .serialize(serializer)
    }
}
