//! Protobuf messages, decoded with the schema of their writer.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::prost::Message;
use prost_reflect::prost::encoding::decode_varint;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, ReflectMessage, Value as Proto,
};
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};

use super::Ancestors;
use crate::rows::{DEPTH_MAX, Fields, Value};

const ROOT_FILE: &str = "registered schema";
const TIMESTAMP: &str = "google.protobuf.Timestamp";

/// By name: the text of a file, or its descriptor in base64.
struct Files(BTreeMap<String, String>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let known = super::known_types::source(name);
        let text = self.0.get(name).or(known.as_ref()).ok_or_else(|| protox::Error::file_not_found(name))?;
        match BASE64_STANDARD.decode(text).ok().and_then(|bytes| FileDescriptorProto::decode(&bytes[..]).ok()) {
            Some(file) => {
                Ok(File::from_file_descriptor_proto(FileDescriptorProto { name: Some(name.to_owned()), ..file }))
            }
            None => File::from_source(name, text),
        }
    }
}

pub fn compile(text: String, mut references: BTreeMap<String, String>) -> Result<FileDescriptor> {
    references.insert(ROOT_FILE.to_owned(), text);
    let mut files = ChainFileResolver::new();
    files.add(GoogleFileResolver::new());
    files.add(Files(references));
    let pool = protox::Compiler::with_file_resolver(files).open_file(ROOT_FILE)?.descriptor_pool();
    pool.get_file_by_name(ROOT_FILE).context("the schema has no file")
}

/// A count and the indexes, as zigzag varints. A count of 0 stands for the first message.
pub fn take_indexes(bytes: &mut &[u8]) -> Result<Vec<usize>> {
    let mut next = || decode_varint(bytes).ok().filter(|zigzag| zigzag % 2 == 0).map(|zigzag| (zigzag / 2) as usize);
    let indexes = match next() {
        Some(0) => Some(vec![0]),
        Some(count @ ..=DEPTH_MAX) => (0..count).map(|_| next()).collect(),
        _ => None,
    };
    indexes.context("the message indexes are malformed")
}

fn message_type(file: &FileDescriptor, indexes: &[usize]) -> Result<MessageDescriptor> {
    let outer = file.messages().nth(indexes[0]);
    let child =
        |parent: MessageDescriptor, index: &usize| parent.child_messages().filter(|of| !of.is_map_entry()).nth(*index);
    outer.and_then(|outer| indexes[1..].iter().try_fold(outer, child)).context("the schema has no such message")
}

pub fn decode(file: &FileDescriptor, indexes: &[usize], bytes: &[u8]) -> Result<Value<'static>> {
    convert_message(&DynamicMessage::decode(message_type(file, indexes)?, bytes)?, &mut Ancestors::default())
}

fn timestamp(message: &DynamicMessage) -> Option<Value<'static>> {
    let seconds = message.get_field_by_number(1)?.as_i64()?;
    let nanos = message.get_field_by_number(2)?.as_i32().filter(|nanos| (0..1_000_000_000).contains(nanos))?;
    let micros = seconds.checked_mul(1_000_000)?.checked_add(i64::from(nanos / 1000))?;
    Some(Value::Timestamptz { micros, nanos: nanos as u32 % 1000 })
}

fn convert_message(message: &DynamicMessage, ancestors: &mut Ancestors) -> Result<Value<'static>> {
    let descriptor = message.descriptor();
    ensure!(
        message.unknown_fields().next().is_none(),
        "{} has a field that is not in its schema",
        descriptor.full_name()
    );
    if descriptor.full_name() == TIMESTAMP
        && let Some(time) = timestamp(message)
    {
        return Ok(time);
    }
    ancestors.within(descriptor.full_name(), |ancestors| {
        let mut fields = Fields::new();
        for field in descriptor.fields() {
            let is_absent = field.supports_presence() && !message.has_field(&field);
            let value = if is_absent {
                Value::Null
            } else {
                convert(&message.get_field(&field), &item_kind(&field), ancestors)?
            };
            fields.push((field.name().to_owned().into(), value));
        }
        for (extension, value) in message.extensions() {
            fields.push((extension.name().to_owned().into(), convert(value, &extension.kind(), ancestors)?));
        }
        Ok(fields)
    })
}

/// For a map, that of its values.
fn item_kind(field: &FieldDescriptor) -> Kind {
    match field.kind() {
        Kind::Message(entry) if field.is_map() => entry.map_entry_value_field().kind(),
        other => other,
    }
}

fn convert(value: &Proto, kind: &Kind, ancestors: &mut Ancestors) -> Result<Value<'static>> {
    Ok(match value {
        Proto::Bool(value) => Value::Bool(*value),
        Proto::I32(value) => Value::Int(*value),
        Proto::I64(value) => Value::Long(*value),
        Proto::U32(value) => Value::Long(i64::from(*value)),
        Proto::U64(value) => Value::Decimal { unscaled: i128::from(*value), precision: 20, scale: 0 },
        Proto::F32(value) => Value::Float(*value),
        Proto::F64(value) => Value::Double(*value),
        Proto::String(text) => Value::Text(text.clone().into()),
        Proto::Bytes(bytes) => Value::Binary(bytes.to_vec().into()),
        Proto::EnumNumber(number) => {
            let known = kind.as_enum().and_then(|values| values.get_value(*number));
            Value::Text(known.map_or(number.to_string(), |known| known.name().to_owned()).into())
        }
        Proto::Message(message) => convert_message(message, ancestors)?,
        Proto::List(items) => {
            Value::List(items.iter().map(|item| convert(item, kind, ancestors)).collect::<Result<_>>()?)
        }
        Proto::Map(pairs) => {
            let mut fields = Fields::new();
            for (key, value) in BTreeMap::from_iter(pairs) {
                let key = match convert(&key.clone().into(), kind, ancestors)? {
                    Value::Text(text) => text,
                    other => other.to_json().into(),
                };
                fields.push((key, convert(value, kind, ancestors)?));
            }
            Value::Map(fields)
        }
    })
}

pub fn example(file: &FileDescriptor, indexes: &[usize]) -> Result<Value<'static>> {
    example_of(&Kind::Message(message_type(file, indexes)?), &mut Ancestors::default())
}

fn example_of(kind: &Kind, ancestors: &mut Ancestors) -> Result<Value<'static>> {
    let Some(message) = kind.as_message().filter(|message| message.full_name() != TIMESTAMP) else {
        return convert(&Proto::default_value(kind), kind, ancestors);
    };
    ancestors.example(message.full_name(), |ancestors| {
        let fields = message.fields().map(|field| {
            let value = match example_of(&item_kind(&field), ancestors)? {
                item if field.is_map() => Value::Map(vec![("".into(), item)]),
                item if field.is_list() => Value::List(vec![item]),
                item => item,
            };
            Ok((field.name().to_owned().into(), value))
        });
        fields.collect()
    })
}
