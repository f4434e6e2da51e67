//! Where serializers put the id of a schema.
//!
//! | serializer | in a header | or before the payload |
//! |---|---|---|
//! | Confluent | `__value_schema_id`, with the prefix | 0 and 4 bytes; or 1 and a GUID |
//! | Apicurio | `apicurio.value.globalId` or `contentId`, 8 bytes | 0 and 8 bytes; since version 3, 0 and 4 bytes |
//! | Glue | | 3, the compression, and a UUID |

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::rows::DEPTH_MAX;

#[derive(Clone, Copy, PartialEq)]
pub enum Part {
    Key,
    Value,
}

/// The keys of the headers for a part.
struct Headers {
    confluent: &'static str,
    global_id: &'static str,
    content_id: &'static str,
    message: &'static str,
    /// Early versions name a message only by its class in Java.
    class: &'static str,
    encoding: &'static str,
}

macro_rules! headers {
    ($part:literal, $suffix:literal) => {
        Headers {
            confluent: concat!("__", $part, "_schema_id"),
            global_id: concat!("apicurio.", $part, ".globalId"),
            content_id: concat!("apicurio.", $part, ".contentId"),
            message: concat!("apicurio.protobuf.type", $suffix),
            class: concat!("apicurio.", $part, ".msgType"),
            encoding: concat!("apicurio.", $part, ".encoding"),
        }
    };
}

impl Part {
    pub fn name(self) -> &'static str {
        if self == Part::Key { "key" } else { "value" }
    }

    fn headers(self) -> &'static Headers {
        if self == Part::Key { &headers!("key", ".key") } else { &headers!("value", "") }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SchemaId {
    /// Apicurio calls it the content id.
    Number(i32),
    Guid(Uuid),
    /// Of a version in Apicurio.
    Global {
        global: i64,
    },
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            SchemaId::Number(id) => id.fmt(f),
            SchemaId::Guid(id) => id.fmt(f),
            SchemaId::Global { global } => write!(f, "global:{global}"),
        }
    }
}

impl FromStr for SchemaId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<SchemaId, Self::Err> {
        let global = || Some(SchemaId::Global { global: text.strip_prefix("global:")?.parse().ok()? });
        let id = text.parse().map(SchemaId::Number).ok().or(text.parse().map(SchemaId::Guid).ok()).or_else(global);
        id.ok_or("expected a number, a GUID or global:NUMBER")
    }
}

pub struct Frame<'a> {
    pub id: SchemaId,
    /// The rest of the header, if the id is in a header.
    header_rest: Option<&'a [u8]>,
    /// Of Protobuf, from a header of Apicurio.
    message_name: Option<&'a [u8]>,
    pub is_json_encoded: bool,
    pub payload: &'a [u8],
}

/// A registry may answer an id below 1 with another error, for which the table would wait.
fn split_id(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    match bytes {
        [0, 0, 0, 0, 0, rest @ ..] => {
            let (id, rest) = rest.split_first_chunk()?;
            Some((SchemaId::Global { global: Some(i64::from(u32::from_be_bytes(*id))).filter(|id| *id > 0)? }, rest))
        }
        [0, rest @ ..] => {
            let (id, rest) = rest.split_first_chunk()?;
            Some((SchemaId::Number(Some(i32::from_be_bytes(*id)).filter(|id| *id > 0)?), rest))
        }
        [1, rest @ ..] => rest.split_first_chunk().map(|(id, rest)| (SchemaId::Guid(Uuid::from_bytes(*id)), rest)),
        _ => None,
    }
}

fn take_varint(bytes: &mut &[u8]) -> Option<usize> {
    const BYTES_MAX: usize = 4;
    let (own, rest) = bytes.split_at(1 + bytes.iter().take(BYTES_MAX).position(|byte| *byte < 0x80)?);
    *bytes = rest;
    Some(own.iter().rev().fold(0, |number, byte| number << 7 | usize::from(byte & 0x7f)))
}

fn take_delimited<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_varint(bytes)?;
    bytes.split_off(..length)
}

impl<'a> Frame<'a> {
    /// `header` returns the last one with a key.
    pub fn of(bytes: &'a [u8], part: Part, header: impl Fn(&str) -> Option<&'a [u8]>) -> Option<Frame<'a>> {
        let keys = part.headers();
        let long = |key| Some(i64::from_be_bytes(header(key)?.try_into().ok()?)).filter(|id| *id > 0);
        let global = long(keys.global_id).map(|global| SchemaId::Global { global });
        let (id, header_rest, payload) = if let Some(prefix) = header(keys.confluent) {
            split_id(prefix).map(|(id, rest)| (id, Some(rest), bytes))?
        } else if let Some(id) = global.or_else(|| long(keys.content_id)?.try_into().ok().map(SchemaId::Number)) {
            (id, Some(&[][..]), bytes)
        } else {
            split_id(bytes).map(|(id, rest)| (id, None, rest))?
        };
        let message_name =
            header(keys.message).or_else(|| header(keys.class)).filter(|_| header_rest.is_some_and(<[u8]>::is_empty));
        Some(Frame { id, header_rest, message_name, is_json_encoded: header(keys.encoding) == Some(b"JSON"), payload })
    }

    /// Any bytes may look like this frame, so an unknown id does not show that the registry is the wrong one.
    pub fn may_be_stray(&self) -> bool {
        self.header_rest.is_none() && !matches!(self.id, SchemaId::Number(_))
    }

    /// Apicurio's serializer names a Protobuf message: in a header, or in a message with one string before the payload.
    /// `None` if the frame has indexes instead.
    pub fn take_message_name<T>(&mut self, find: impl Fn(&[u8]) -> Option<T>) -> Option<Option<T>> {
        const FIRST_STRING: u8 = 0x0a;
        if let Some(name) = self.message_name {
            return Some(name.rsplit(|byte| b".$".contains(byte)).next().and_then(find));
        }
        let mut rest = self.header_rest.is_none().then_some(self.payload)?;
        let mut reference = take_delimited(&mut rest)?.strip_prefix(&[FIRST_STRING])?;
        let found = take_delimited(&mut reference).filter(|_| reference.is_empty()).and_then(find)?;
        self.payload = rest;
        Some(Some(found))
    }

    /// A count and the indexes of a Protobuf message, as zigzag varints. A count of 0 stands for the first message.
    pub fn take_indexes(&mut self) -> Option<Vec<usize>> {
        let bytes = self.header_rest.as_mut().unwrap_or(&mut self.payload);
        let mut next = || take_varint(bytes).filter(|zigzag| zigzag % 2 == 0).map(|zigzag| zigzag / 2);
        match next()? {
            0 => Some(vec![0]),
            count @ ..=DEPTH_MAX => (0..count).map(|_| next()).collect(),
            _ => None,
        }
    }
}

/// The detected framing of a key or a value.
#[derive(Clone, Copy, PartialEq)]
pub enum Framing {
    Confluent,
    Apicurio,
    Glue,
    Json,
}

impl Framing {
    pub fn of<'a>(bytes: &'a [u8], part: Part, header: impl Fn(&str) -> Option<&'a [u8]>) -> Option<Framing> {
        let is_random_uuid =
            |id: &[u8]| id.first_chunk().is_some_and(|id| Uuid::from_bytes(*id).get_version_num() == 4);
        match (Frame::of(bytes, part, header), bytes) {
            (Some(Frame { id: SchemaId::Global { .. }, .. }), _) => Some(Framing::Apicurio),
            (Some(Frame { id: SchemaId::Guid(_), header_rest: None, .. }), _) => None,
            (Some(_), _) => Some(Framing::Confluent),
            (None, [3, 0 | 5, id @ ..]) if is_random_uuid(id) => Some(Framing::Glue),
            (None, [b'{', ..]) if bytes.trim_ascii_end().ends_with(b"}") => Some(Framing::Json),
            _ => None,
        }
    }

    pub fn advice(self) -> &'static str {
        match self {
            Framing::Confluent => "those of Confluent's serializers, which need the format registry",
            Framing::Apicurio => {
                "those of Apicurio's serializers, which need the format registry, with a URL that ends with /apis/ccompat/v6 or v7"
            }
            Framing::Glue => {
                "those of the serializers of AWS Glue's schema registry, which is not supported: the format raw keeps them"
            }
            Framing::Json => "JSON without a schema, which needs the format json",
        }
    }
}
