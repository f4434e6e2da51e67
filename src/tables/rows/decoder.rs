//! Decodes the key and the value of a record into the fields of its row.

use std::borrow::Cow;

use anyhow::{Context, Result, bail, ensure};
use iceberg::spec::Schema;

use super::arrays::Kept;
use super::connect::{Connect, is_envelope};
use super::stored_error::{StoredError, WITHOUT_EXCLUDED};
use super::{
    Columns, DEPTH_MAX, DeclaredColumn, ErrorKind, ExcludedField, Fields, KEY_FIELDS, Layout, Row, RowError, Value,
    json_text, parse_any_json, parse_json,
};
use crate::args::{Format, RunArgs};
use crate::registry::{Framing, Message, Part, Registry, SchemaId};
use crate::table::Progress;
use crate::{Fatal, one_line};

enum Codec {
    Text,
    Json,
    Connect(Connect),
    Protobuf(Message),
    Registry(Box<Registry>),
}

/// For the key or the value.
struct PartDecoder {
    part: Part,
    /// `None` if the part stays bytes.
    codec: Option<Codec>,
    excluded: Vec<ExcludedField>,
}

pub struct Decoder {
    value: PartDecoder,
    key: PartDecoder,
    declared: Vec<DeclaredColumn>,
    layout: Layout,
}

impl PartDecoder {
    fn new(args: &RunArgs, topic: &str, part: Part) -> Result<PartDecoder> {
        let (format, message) =
            if part == Part::Key { (args.key_format, &args.key_message) } else { (args.format, &args.message) };
        let codec = match format {
            Format::Raw => None,
            Format::String => Some(Codec::Text),
            Format::Json => Some(Codec::Json),
            Format::ConnectJson => Some(Codec::Connect(Connect::default())),
            Format::Protobuf => {
                let path = args.descriptor.as_deref().context("--descriptor is missing")?;
                let load = || Message::of_descriptor_set(&std::fs::read(path)?, message.as_deref().unwrap_or_default());
                Some(Codec::Protobuf(load().with_context(|| format!("--descriptor {}", path.display()))?))
            }
            Format::Registry => Some(Codec::Registry(Box::new(Registry::new(
                args.registry_client()?,
                topic,
                part,
                &args.ignored_schemas,
            )))),
        };
        Ok(PartDecoder {
            part,
            codec,
            excluded: args.excluded.iter().filter(|field| field.part == part).cloned().collect(),
        })
    }

    fn registry(&self) -> Option<&Registry> {
        if let Some(Codec::Registry(registry)) = &self.codec { Some(registry) } else { None }
    }

    fn registry_mut(&mut self) -> Option<&mut Registry> {
        if let Some(Codec::Registry(registry)) = &mut self.codec { Some(registry) } else { None }
    }

    /// A struct or a union. A value that is no record gets one field. `example` is that of its JSON Schema.
    fn record<'a>(&self, value: Value<'a>, example: Option<&Value>) -> Result<Value<'a>> {
        let is_record = matches!(value, Value::Struct(_) | Value::Union(_));
        let mut record = if is_record { value } else { Value::Struct(vec![("value".into(), value)]) };
        // The parser of JSON has checked an object.
        let is_checked = is_record && matches!(self.codec, Some(Codec::Json));
        ensure!(is_checked || record.depth() <= DEPTH_MAX, "the value is deeper than {DEPTH_MAX}");
        self.excluded.iter().for_each(|field| field.remove_from(&mut record, example));
        Ok(record)
    }

    /// `None` without bytes or without a codec. `mismatch` is set if the result lacks a field.
    fn decode<'a>(
        &self,
        row: &'a Row,
        layout: Option<&Layout>,
        mismatch: &mut Option<String>,
    ) -> Option<Result<Value<'a>>> {
        let bytes = row.part(self.part)?;
        let value = match self.codec.as_ref()? {
            Codec::Text => str::from_utf8(bytes).map(|text| Value::Text(text.into())).context("the value is not UTF-8"),
            Codec::Json if self.part == Part::Key => json_text(bytes).and_then(parse_any_json),
            Codec::Json => parse_json(bytes).map(Value::Struct),
            Codec::Connect(connect) => connect.decode(bytes),
            Codec::Protobuf(message) => message.decode(bytes, mismatch),
            Codec::Registry(registry) => registry.decode(row, layout, mismatch),
        };
        let example = self.registry().filter(|_| !self.excluded.is_empty()).and_then(|of| of.json_example(row));
        Some(value.and_then(|value| self.record(value, example)))
    }

    fn examples(&self, rows: &[Row]) -> Vec<Value<'static>> {
        let examples = match &self.codec {
            Some(Codec::Connect(connect)) => {
                connect.examples(rows.iter().filter_map(|row| row.part(self.part))).collect()
            }
            Some(Codec::Protobuf(message)) => Vec::from_iter(message.example()),
            Some(Codec::Registry(registry)) => registry.examples(rows).collect(),
            _ => Vec::new(),
        };
        examples.into_iter().filter_map(|example| self.record(example, None).ok()).collect()
    }

    /// That of another format, for a part that does not decode.
    fn other_framing(&self, row: &Row) -> Option<Framing> {
        let framing = Framing::of(row.part(self.part)?, self.part, |key| row.header(key))?;
        let is_own = match (&self.codec, framing) {
            (Some(Codec::Json), Framing::Json) | (Some(Codec::Registry(_)), Framing::Confluent) => true,
            (Some(Codec::Connect(_)), Framing::Json) => row.part(self.part).is_some_and(is_envelope),
            (Some(Codec::Registry(registry)), Framing::Apicurio) => registry.is_apicurio(),
            _ => false,
        };
        (!is_own).then_some(framing)
    }

    fn describe(&self, row: &Row, error: &anyhow::Error) -> String {
        let part = if self.part == Part::Key { "key: " } else { "" };
        match self.other_framing(row) {
            Some(framing) => format!("{part}the bytes look like {}", framing.advice()),
            // A decoder may quote the bytes.
            None if !self.excluded.is_empty() => format!("{part}the bytes do not decode"),
            None => format!("{part}{}", one_line(error)),
        }
    }

    /// For a table in which this part has never been decoded. Fails if the flag is the likely reason that it does not decode now.
    /// A single record may be a stray one, unless its framing is unmistakable.
    fn check_format(&self, rows: &[Row], earlier_failures: u64) -> Result<()> {
        let mut failed = Vec::new();
        for row in rows {
            match self.decode(row, None, &mut None) {
                Some(Ok(_)) => return Ok(()),
                Some(Err(e)) if self.part == Part::Key || self.other_framing(row).is_some() => {
                    failed.push((self.other_framing(row), self.describe(row, &e)));
                }
                _ => {}
            }
        }
        let is_repeated = failed.len() as u64 + earlier_failures > 1;
        let flag = if self.part == Part::Key { "--key-format" } else { "--format" };
        match failed.iter().find(|(framing, _)| is_repeated || *framing == Some(Framing::Glue)) {
            Some((_, cause)) => bail!(Fatal(format!("no record fits {flag}: {cause}"))),
            None => Ok(()),
        }
    }
}

impl Decoder {
    pub fn new(args: &RunArgs, topic: &str) -> Result<Decoder> {
        Ok(Decoder {
            value: PartDecoder::new(args, topic, Part::Value)?,
            key: PartDecoder::new(args, topic, Part::Key)?,
            declared: args.columns.clone(),
            layout: Layout::default(),
        })
    }

    /// Only a mismatch shows that rows need another column, and [`Decoder::prepare`] has nothing to do.
    pub fn is_schemaless(&self, schema: &Schema) -> bool {
        let is_key_checked = self.key.codec.is_none() || schema.field_by_name(KEY_FIELDS).is_some();
        is_key_checked && !self.has_schemas()
    }

    pub fn has_schemas(&self) -> bool {
        [&self.value, &self.key].iter().any(|of| !matches!(of.codec, None | Some(Codec::Json | Codec::Text)))
    }

    pub(super) fn has_key_ids(&self) -> bool {
        self.key.registry().is_some()
    }

    /// Whether new rows have the bytes of their keys.
    pub(super) fn keeps_key(&self) -> bool {
        self.key.excluded.is_empty()
    }

    /// Must precede decoding for a table with this schema.
    pub fn use_schema(&mut self, schema: &Schema) {
        self.layout = Layout::of(schema.as_struct());
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The excluded fields that earlier rows may have.
    pub fn excluded_columns(&self, schema: &Schema) -> Vec<String> {
        let mut columns = Columns::of(schema);
        let excluded = self.value.excluded.iter().chain(&self.key.excluded);
        excluded
            .filter(|field| field.column.0.len() > 1 || field.part == Part::Value)
            .filter(|field| columns.has(&field.column))
            .map(|field| field.column.to_string())
            .collect()
    }

    /// Must precede the decoding of new rows. Fails if they show a fault of the flags or of a schema: see [`Registry::wait_for`].
    pub async fn prepare(&mut self, rows: &[Row], progress: &Progress, schema: &Schema) -> Result<()> {
        if let Some(registry) = self.value.registry_mut() {
            registry.wait_for(rows, progress.schema).await?;
        }
        let known = self.known_schema().or(progress.schema);
        if let Some(registry) = self.key.registry_mut() {
            registry.wait_for(rows, known).await?;
        }
        if !progress.has_decoded_rows() {
            self.value.check_format(rows, progress.errors_of(ErrorKind::Invalid))?;
            let first = rows.iter().find_map(|row| row.part(Part::Value));
            if matches!(self.value.codec, Some(Codec::Json)) && first.is_some_and(is_envelope) {
                tracing::warn!("the records have `schema` and `payload`: --format connect-json would use their types");
            }
        }
        if schema.field_by_name(KEY_FIELDS).is_none() {
            self.key.check_format(rows, 0)?;
        }
        Ok(())
    }

    /// Must precede the decoding of stored rows. Those whose schema is unknown do not decode.
    pub async fn load_schemas(&mut self, rows: &[Row]) -> Result<()> {
        for registry in [self.value.registry_mut(), self.key.registry_mut()].into_iter().flatten() {
            registry.load(rows).await?;
        }
        Ok(())
    }

    pub fn known_schema(&self) -> Option<SchemaId> {
        [&self.value, &self.key].iter().find_map(|of| of.registry()?.known_id())
    }

    pub fn declare_columns(&self, columns: &mut Columns) -> Result<()> {
        self.declared.iter().try_for_each(|flag| columns.declare(flag))
    }

    /// Adds those that the schemas of the rows state.
    pub fn add_stated_columns(&self, rows: &[Row], columns: &mut Columns) {
        let values = self.value.examples(rows).into_iter().map(without_key_column);
        values
            .chain(self.key.examples(rows).into_iter().map(key_column))
            .for_each(|example| columns.add_example(&example));
    }

    /// Must follow [`Decoder::add_stated_columns`].
    pub fn add_columns(&self, rows: &[Row], columns: &mut Columns) {
        // Each round settles at least one level.
        for _ in 0..=DEPTH_MAX {
            rows.iter().for_each(|row| columns.add(&self.decode(row).0));
            if columns.settle() {
                break;
            }
        }
    }

    /// A struct with the fields of the parts that decode, and the first error.
    pub(super) fn decode<'a>(&self, row: &'a Row) -> (Value<'a>, Option<RowError>) {
        let mut invalid = None;
        let (mut mismatch, mut key_mismatch) = (None, None);
        let mut decode = |of: &PartDecoder, layout, mismatch: &mut Option<String>| {
            let result = of.decode(row, layout, mismatch)?;
            result.map_err(|e| invalid.get_or_insert_with(|| of.describe(row, &e))).ok()
        };
        let value = decode(&self.value, Some(&self.layout), &mut mismatch);
        let key = decode(&self.key, self.layout.child(KEY_FIELDS), &mut key_mismatch);
        mismatch = key_mismatch.map(|text| format!("{KEY_FIELDS}: {text}")).or(mismatch);
        let mut fields = value.map(into_fields).unwrap_or_default();
        if fields.iter().any(|(name, _)| name == KEY_FIELDS) {
            fields.retain(|(name, _)| name != KEY_FIELDS);
            mismatch = Some(format!("{KEY_FIELDS} has no column"));
        }
        fields.extend(key.map(|key| (KEY_FIELDS.into(), Value::Struct(into_fields(key)))));
        let mut record = Value::Struct(fields);
        self.layout.apply(&mut record);
        // A field may have got the name of an excluded column.
        self.value.excluded.iter().for_each(|field| field.remove_from(&mut record, None));
        if let Value::Struct(fields) = &mut record
            && let Some((_, key)) = fields.last_mut().filter(|(name, _)| name == KEY_FIELDS)
        {
            self.key.excluded.iter().for_each(|field| field.remove_from(key, None));
        }
        let error = |kind, text: Option<String>| text.map(|text| RowError { kind, text });
        (record, error(ErrorKind::Invalid, invalid).or(error(ErrorKind::Mismatch, mismatch)))
    }

    /// `record` is from [`Decoder::decode`]. Bytes that may contain an excluded field are not kept.
    /// `needs_bytes` keeps them also without an error.
    pub(super) fn kept<'a>(
        &self,
        row: &'a Row,
        record: &Value,
        mut error: Option<String>,
        needs_bytes: bool,
    ) -> Kept<'a> {
        let key = row.key.as_deref().filter(|_| self.keeps_key());
        let value = match &mut error {
            None if self.value.codec.is_some() && !needs_bytes => None,
            // The value of such a row is a batch, with keys.
            _ if row.missing.is_some() && !(self.value.excluded.is_empty() && self.keeps_key()) => None,
            error if !self.value.excluded.is_empty() => {
                let is_decoded = matches!(self.value.decode(row, None, &mut None), Some(Ok(_)));
                is_decoded.then(|| {
                    error.iter_mut().for_each(|text| text.push_str(WITHOUT_EXCLUDED));
                    without_key_column(record.clone()).to_json().into_bytes().into()
                })
            }
            _ => row.value.as_deref().map(Cow::Borrowed),
        };
        Kept { key, value, error }
    }

    /// The fields of a stored row with this error. Its value may be the JSON that [`Decoder::kept`] writes instead of the bytes.
    pub(super) fn decode_kept<'a>(&self, row: &'a Row, error: Option<StoredError>) -> Fields<'a> {
        let (record, failure) = self.decode(row);
        let mut fields = into_fields(record);
        if failure.is_some()
            && error.is_none_or(|error| error.has_json_value)
            && matches!(self.value.decode(row, None, &mut None), Some(Err(_)))
        {
            fields.extend(row.part(Part::Value).and_then(|json| parse_json(json).ok()).into_iter().flatten());
        }
        fields
    }

    /// Whether the `_kafka_value` of a row with this error has the format of the records.
    pub(super) fn reads_kept_value(&self, error: StoredError) -> bool {
        match self.value.codec {
            None => false,
            Some(Codec::Json) => true,
            Some(_) => !error.has_json_value,
        }
    }

    /// A value that decodes to these fields. Only JSON has one without a schema.
    pub(super) fn encode(&self, record: Value) -> Option<Vec<u8>> {
        let record = self.value.record(record, None).ok().filter(|_| matches!(self.value.codec, Some(Codec::Json)))?;
        Some(record.to_json().into_bytes())
    }
}

fn into_fields(record: Value) -> Fields {
    if let Value::Struct(fields) | Value::Union(fields) = record { fields } else { Vec::new() }
}

fn without_key_column(record: Value) -> Value {
    Value::Struct(into_fields(record).into_iter().filter(|(name, _)| name != KEY_FIELDS).collect())
}

fn key_column(key: Value) -> Value {
    Value::Struct(vec![(KEY_FIELDS.into(), Value::Struct(into_fields(key)))])
}
