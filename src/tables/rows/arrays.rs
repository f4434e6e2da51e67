//! Builds Arrow arrays, column by column. A value that does not fit becomes null, and its row gets an error.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use anyhow::{Result, bail};
use arrow_array::types::{
    Date32Type, Decimal128Type, Float32Type, Float64Type, Int32Type, Int64Type, Time64MicrosecondType,
    TimestampMicrosecondType,
};
use arrow_array::{
    ArrayRef, ArrowPrimitiveType, BooleanArray, LargeBinaryArray, ListArray, MapArray, PrimitiveArray, RecordBatch,
    StringArray, StructArray, new_null_array,
};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::{DataType, Field, FieldRef, SchemaRef};

use super::notes::Notes;
use super::{
    Decoder, EmptyFields, ErrorKind, Fields, Header, KEY_FIELDS, Row, RowError, TIMESTAMP_COLUMN, Value,
    is_record_column,
};
use crate::Fatal;

const ERROR_CHARS_MAX: usize = 500;
/// Each item of a list takes a cell in each of its columns, also if it is empty. A row may have so many for each of its bytes.
const CELLS_PER_BYTE_MAX: usize = 16;
const WRONG_TIME: &str = "is not in the years 1 to 9999";
const WRONG_OFFSET: &str = "the record has a wrong offset in its batch";
const WRONG_HEADER: &str = "the key of a header is not UTF-8, and is escaped";
static NULL: Value = Value::Null;

/// The part of a record that has a mismatch. Of several, a row names the greatest, so that the repair of another one does not clear it.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Concern {
    Value,
    /// The row may lack its bytes.
    Key,
    /// The row lacks the data to detect this mismatch again.
    Record,
}

impl Concern {
    pub fn of(text: &str) -> Concern {
        if [WRONG_TIME, WRONG_OFFSET, WRONG_HEADER].iter().any(|known| text.contains(known)) {
            Concern::Record
        } else if text.starts_with(KEY_FIELDS) {
            Concern::Key
        } else {
            Concern::Value
        }
    }
}

pub type ErrorCounts = BTreeMap<ErrorKind, ErrorCount>;

/// One for each row: the first, unless a later one has a greater [`Concern`].
type RowErrors = Vec<Option<Arc<RowError>>>;

pub struct ErrorCount {
    pub count: u64,
    /// An example for the log.
    pub first: String,
}

#[derive(Clone, Copy)]
struct Cell<'a> {
    row: usize,
    value: &'a Value<'a>,
}

struct Builder {
    errors: RowErrors,
    /// By row.
    cells_left: Vec<usize>,
    /// By row: the value of the record has an empty value without a column.
    needs_bytes: Vec<bool>,
    /// The rows have the bytes of their keys.
    keeps_key: bool,
    empty_fields: EmptyFields,
}

/// The last two are by row.
pub(super) struct BuiltColumn {
    pub array: ArrayRef,
    pub errors: RowErrors,
    pub needs_bytes: Vec<bool>,
}

pub fn record_batch(
    schema: &SchemaRef,
    rows: &[&Row],
    decoder: &Decoder,
    counts: &mut ErrorCounts,
    empty_fields: &mut EmptyFields,
) -> Result<RecordBatch> {
    let is_reserved = |field: &FieldRef| is_record_column(field.name());
    let (reserved, of_values): (Vec<_>, Vec<_>) = schema.fields().iter().cloned().partition(is_reserved);
    let mut builder = Builder::for_rows(rows.iter().copied(), decoder.keeps_key());
    let decoded: Vec<Value> =
        rows.iter().enumerate().map(|(position, row)| builder.decode(position, row, decoder)).collect();
    let mut of_values = builder.children(&of_values, "", &cells(&decoded))?.into_iter();
    empty_fields.extend(builder.empty_fields);

    let mut values = Vec::with_capacity(rows.len());
    for (position, (row, decoded)) in rows.iter().zip(&decoded).enumerate() {
        let text = builder.errors[position].take().map(|error| {
            let first = || format!("partition {}, offset {}: {}", row.partition, row.offset, error.text);
            counts.entry(error.kind).or_insert_with(|| ErrorCount { count: 0, first: first() }).count += 1;
            format!("{}: {}", error.kind.name(), error.text)
        });
        values
            .push(Value::Struct(reserved_fields(row, decoder.kept(row, decoded, text, builder.needs_bytes[position]))));
    }
    builder.cells_left.fill(usize::MAX);
    let mut reserved = builder.children(&reserved, "", &cells(&values))?.into_iter();
    if let Some(error) = builder.errors.iter().flatten().next() {
        bail!(Fatal(format!("a column of this program was changed: {}", error.text)));
    }
    let arrays =
        schema.fields().iter().filter_map(|field| if is_reserved(field) { reserved.next() } else { of_values.next() });
    Ok(RecordBatch::try_new(schema.clone(), arrays.collect())?)
}

/// The columns `fields` of these structs, and the error of each struct.
pub(super) fn arrays(fields: &[FieldRef], values: &[Value]) -> Result<(Vec<ArrayRef>, RowErrors)> {
    let mut builder = Builder::new(vec![None; values.len()], vec![usize::MAX; values.len()], false);
    let arrays = builder.children(fields, "", &cells(values))?;
    // These values were stored, so their rows lack the bytes.
    for row in 0..values.len() {
        if builder.needs_bytes[row] {
            builder.mismatch(row, format_args!("an empty list or object has no column"));
        }
    }
    Ok((arrays, builder.errors))
}

/// The column `field` of these structs. Each is from the stored bytes of one of `rows`.
pub(super) fn column_array<'a>(
    field: &FieldRef,
    values: &[Value],
    rows: impl Iterator<Item = &'a Row>,
) -> Result<BuiltColumn> {
    let mut builder = Builder::for_rows(rows, true);
    let array = builder.children(std::slice::from_ref(field), "", &cells(values))?.remove(0);
    Ok(BuiltColumn { array, errors: builder.errors, needs_bytes: builder.needs_bytes })
}

/// The raw bytes that a row keeps of its record, and its error.
pub(super) struct Kept<'a> {
    pub key: Option<&'a [u8]>,
    pub value: Option<Cow<'a, [u8]>>,
    pub error: Option<String>,
}

fn cells<'a>(values: &'a [Value]) -> Vec<Cell<'a>> {
    values.iter().enumerate().map(|(row, value)| Cell { row, value }).collect()
}

fn reserved_fields<'a>(row: &'a Row, kept: Kept<'a>) -> Fields<'a> {
    let binary =
        |bytes: &'a Option<Box<[u8]>>| bytes.as_deref().map_or(Value::Null, |bytes| Value::Binary(bytes.into()));
    let header = |header: &'a Header| {
        let key = str::from_utf8(&header.key).map_or_else(|_| header.key.escape_ascii().to_string().into(), Cow::from);
        Value::Struct(vec![("key".into(), Value::Text(key)), ("value".into(), binary(&header.value))])
    };
    vec![
        ("_kafka_partition".into(), Value::Int(row.partition)),
        ("_kafka_offset".into(), Value::Long(row.offset)),
        (TIMESTAMP_COLUMN.into(), row.time().map_or(Value::Null, Value::timestamptz)),
        ("_kafka_key".into(), kept.key.map_or(Value::Null, |bytes| Value::Binary(bytes.into()))),
        ("_kafka_headers".into(), Value::List(row.headers.iter().map(header).collect())),
        ("_kafka_tombstone".into(), Value::Bool(row.value.is_none() && row.missing.is_none())),
        ("_kafka_value".into(), kept.value.map_or(Value::Null, Value::Binary)),
        ("_kafka_error".into(), kept.error.map_or(Value::Null, |text| Value::Text(text.into()))),
    ]
}

/// None of its values is null.
pub(super) fn example_of_reserved() -> Fields<'static> {
    static ROW: std::sync::LazyLock<Row> = std::sync::LazyLock::new(|| {
        let empty = || Some(Box::default());
        Row { headers: [Header { key: Box::default(), value: empty() }].into(), ..Row::default() }
    });
    reserved_fields(&ROW, Kept { key: Some(&[]), value: Some(Cow::default()), error: Some(String::new()) })
}

/// The cells of one value, without the items of its lists.
fn width(field: &FieldRef) -> usize {
    if let DataType::Struct(fields) = field.data_type() { fields.iter().map(width).sum() } else { 1 }
}

fn nulls<T>(values: &[Option<T>]) -> Option<NullBuffer> {
    Some(values.iter().map(Option::is_some).collect())
}

fn offsets<T>(lists: &[Option<&Vec<T>>]) -> OffsetBuffer<i32> {
    OffsetBuffer::from_lengths(lists.iter().map(|list| list.map_or(0, Vec::len)))
}

/// The items of all lists, with their rows.
fn items<'a, T>(cells: &[Cell], lists: &[Option<&'a Vec<T>>], value: fn(&'a T) -> &'a Value<'a>) -> Vec<Cell<'a>> {
    let lists = cells.iter().zip(lists).filter_map(|(cell, list)| Some((cell.row, (*list)?)));
    lists.flat_map(|(row, list)| list.iter().map(move |item| Cell { row, value: value(item) })).collect()
}

/// The entries for a map column.
fn pairs<'a>(value: &'a Value<'a>) -> Option<&'a Fields<'a>> {
    let is_unique = |fields: &Fields| fields.iter().map(|(name, _)| name).collect::<HashSet<_>>().len() == fields.len();
    match value {
        Value::Map(fields) | Value::Struct(fields) if is_unique(fields) => Some(fields),
        _ => None,
    }
}

/// The content of a value, if it has this variant.
macro_rules! content_of {
    ($variant:path) => {
        |value| if let $variant(content) = value { Some(content) } else { None }
    };
}

/// The cells of a column, and its name for errors.
struct Column<'a, 'b> {
    field: &'b Field,
    path: &'b str,
    notes: &'b Notes,
    cells: &'b [Cell<'a>],
}

impl Builder {
    fn new(errors: RowErrors, cells_left: Vec<usize>, keeps_key: bool) -> Builder {
        let needs_bytes = vec![false; errors.len()];
        Builder { errors, cells_left, needs_bytes, keeps_key, empty_fields: EmptyFields::default() }
    }

    fn for_rows<'a>(rows: impl Iterator<Item = &'a Row>, keeps_key: bool) -> Builder {
        let (errors, cells_left) = rows.map(|row| (row.missing.clone(), CELLS_PER_BYTE_MAX * row.bytes())).unzip();
        Builder::new(errors, cells_left, keeps_key)
    }

    /// For a field without a column. Only the bytes of the key or the value can fill it later.
    fn defer(&mut self, row: usize, prefix: &str, name: &str, empty: &Value) {
        let is_whole_key = prefix.is_empty() && name == KEY_FIELDS;
        if !is_whole_key && !prefix.starts_with(KEY_FIELDS) {
            self.empty_fields.add(name, empty);
            self.needs_bytes[row] = true;
        } else if self.keeps_key {
            self.empty_fields.add(name, empty);
            self.empty_fields.add(KEY_FIELDS, &NULL);
        } else if is_whole_key {
            // A key whose fields are all excluded or null loses nothing.
            for (name, value) in empty.members().into_iter().flatten().filter(|(_, value)| value.is_empty()) {
                self.defer(row, &format!("{KEY_FIELDS}."), name, value);
            }
        } else {
            self.mismatch(row, format_args!("{prefix}{name} is empty and has no column"));
        }
    }

    fn fail(&mut self, row: usize, kind: ErrorKind, text: std::fmt::Arguments) {
        let text: String = text.to_string().chars().take(ERROR_CHARS_MAX).collect();
        let gives_way =
            |first: &RowError| first.kind == ErrorKind::Mismatch && Concern::of(&first.text) < Concern::of(&text);
        if self.errors[row].as_deref().is_none_or(gives_way) {
            self.errors[row] = Some(Arc::new(RowError { kind, text }));
        }
    }

    fn mismatch(&mut self, row: usize, text: std::fmt::Arguments) {
        self.fail(row, ErrorKind::Mismatch, text);
    }

    fn decode<'a>(&mut self, position: usize, row: &'a Row, decoder: &Decoder) -> Value<'a> {
        let (value, error) = decoder.decode(row);
        if let Some(error) = error {
            self.fail(position, error.kind, format_args!("{}", error.text));
        }
        if row.time().is_none() && row.timestamp != -1 {
            self.mismatch(position, format_args!("the timestamp {} {WRONG_TIME}", row.timestamp));
        }
        if row.had_wrong_offset {
            self.mismatch(position, format_args!("{WRONG_OFFSET}"));
        }
        if row.headers.iter().any(|header| str::from_utf8(&header.key).is_err()) {
            self.mismatch(position, format_args!("{WRONG_HEADER}"));
        }
        value
    }

    /// An array for each field of the structs in `cells`. `prefix` is empty, or ends with a dot.
    fn children(&mut self, fields: &[FieldRef], prefix: &str, cells: &[Cell]) -> Result<Vec<ArrayRef>> {
        let positions: HashMap<&str, usize> = fields.iter().map(|field| field.name().as_str()).zip(0..).collect();
        let mut found: Vec<Vec<(usize, &Value)>> = vec![Vec::new(); fields.len()];
        for (index, cell) in cells.iter().enumerate() {
            let Some(members) = cell.value.members() else { continue };
            for (name, value) in members {
                match positions.get(name.as_ref()).map(|position| &mut found[*position]) {
                    Some(values) if values.last().is_none_or(|(last, _)| *last < index) => values.push((index, value)),
                    Some(_) => self.mismatch(cell.row, format_args!("{prefix}{name} is repeated")),
                    None if value.is_empty() => self.defer(cell.row, prefix, name, value),
                    None if !value.has_type() => {}
                    None => self.mismatch(cell.row, format_args!("{prefix}{name} has no column")),
                }
            }
        }
        let arrays = fields.iter().zip(found).map(|(field, values)| {
            let mut cells: Vec<Cell> = cells.iter().map(|cell| Cell { row: cell.row, value: &NULL }).collect();
            values.into_iter().for_each(|(index, value)| cells[index].value = value);
            let notes = &Notes::parse(field.metadata().get("doc").map(String::as_str));
            self.array(&Column { field, path: &format!("{prefix}{}", field.name()), notes, cells: &cells })
        });
        arrays.collect()
    }

    fn convert<'a, T>(
        &mut self,
        column: &Column<'a, '_>,
        convert: impl Fn(&'a Value<'a>) -> Option<T>,
    ) -> Vec<Option<T>> {
        let converted = column.cells.iter().map(|cell| {
            let value = if let Value::Aliased(_, value) = cell.value { value } else { cell.value };
            let converted = match value {
                Value::Null => return None,
                Value::Logical(logical) if column.notes.is_json => convert(&logical.raw),
                Value::Logical(logical) => convert(&logical.meant).or_else(|| convert(&logical.raw)),
                other => convert(other),
            };
            if converted.is_none() {
                self.mismatch(cell.row, format_args!("{} does not fit the type of its column", column.path));
            }
            converted
        });
        converted.collect()
    }

    fn lists<'a, T>(
        &mut self,
        column: &Column<'a, '_>,
        items: fn(&'a Value<'a>) -> Option<&'a Vec<T>>,
    ) -> Vec<Option<&'a Vec<T>>> {
        let (DataType::List(item) | DataType::Map(item, _)) = column.field.data_type() else {
            unreachable!("the caller has matched it")
        };
        let width = width(item);
        let mut lists = self.convert(column, items);
        for (list, cell) in lists.iter_mut().zip(column.cells) {
            if let Some(left) = self.cells_left[cell.row].checked_sub(width * list.map_or(0, Vec::len)) {
                self.cells_left[cell.row] = left;
            } else {
                *list = None;
                self.mismatch(cell.row, format_args!("{} has too many empty fields", column.path));
            }
        }
        lists
    }

    fn numbers<T: ArrowPrimitiveType>(
        &mut self,
        column: &Column,
        convert: impl Fn(&Value) -> Option<T::Native>,
    ) -> ArrayRef {
        let array: PrimitiveArray<T> = self.convert(column, convert).into_iter().collect();
        Arc::new(array.with_data_type(column.field.data_type().clone()))
    }

    fn array(&mut self, column: &Column) -> Result<ArrayRef> {
        let Column { field, path, notes, cells } = *column;
        Ok(match field.data_type() {
            DataType::Struct(fields) => {
                let fits =
                    |value: &Value| value.members().is_some() && (notes.is_union || !matches!(value, Value::Union(_)));
                let structs = self.convert(column, |value| fits(value).then_some(value));
                let cells =
                    cells.iter().zip(&structs).map(|(cell, value)| Cell { value: value.unwrap_or(&NULL), ..*cell });
                let children = self.children(fields, &format!("{path}."), &Vec::from_iter(cells))?;
                Arc::new(StructArray::try_new(fields.clone(), children, nulls(&structs))?)
            }
            DataType::List(field) => {
                let lists = self.lists(column, content_of!(Value::List));
                let values = self.array(&Column {
                    field,
                    path: &format!("{path}[]"),
                    notes,
                    cells: &items(cells, &lists, |item| item),
                })?;
                Arc::new(ListArray::try_new(field.clone(), offsets(&lists), values, nulls(&lists))?)
            }
            DataType::Map(entry, _)
                if let DataType::Struct(pair) = entry.data_type()
                    && *pair[0].data_type() == DataType::Utf8 =>
            {
                let maps = self.lists(column, pairs);
                let keys: Vec<&str> = maps.iter().flatten().copied().flatten().map(|(key, _)| key.as_ref()).collect();
                let values = self.array(&Column {
                    field: &pair[1],
                    path,
                    notes,
                    cells: &items(cells, &maps, |(_, item)| item),
                })?;
                let entries =
                    StructArray::try_new(pair.clone(), vec![Arc::new(StringArray::from(keys)), values], None)?;
                Arc::new(MapArray::try_new(entry.clone(), offsets(&maps), entries, nulls(&maps), false)?)
            }
            _ => self.primitives(column),
        })
    }

    fn primitives(&mut self, column: &Column) -> ArrayRef {
        match column.field.data_type() {
            DataType::Boolean => {
                let values = self.convert(column, content_of!(Value::Bool));
                Arc::new(values.into_iter().map(|value| value.copied()).collect::<BooleanArray>())
            }
            DataType::Int32 => self.numbers::<Int32Type>(column, |value| value.as_long()?.try_into().ok()),
            DataType::Int64 => self.numbers::<Int64Type>(column, |value| value.as_long()),
            DataType::Float32 => self.numbers::<Float32Type>(column, |value| {
                let double = value.as_double()?;
                Some(double as f32).filter(|float| f64::from(*float) == double || double.is_nan())
            }),
            DataType::Float64 => self.numbers::<Float64Type>(column, |value| value.as_double()),
            DataType::Decimal128(precision, scale) => self.numbers::<Decimal128Type>(column, |value| {
                value
                    .as_unscaled(*scale as u32)
                    .filter(|number| number.unsigned_abs() < 10_u128.pow(u32::from(*precision)))
            }),
            DataType::Date32 => self.numbers::<Date32Type>(column, |value| value.as_date()),
            DataType::Time64(_) => self.numbers::<Time64MicrosecondType>(column, |value| value.as_time()),
            DataType::Timestamp(_, zone) => {
                self.numbers::<TimestampMicrosecondType>(column, |value| value.as_timestamp(zone.is_some()))
            }
            // Avro and Protobuf let a field change between text and bytes.
            DataType::Utf8 => Arc::new(StringArray::from_iter(self.convert(column, |value| match value {
                _ if column.notes.is_json => Some(Cow::<str>::Owned(value.to_json())),
                Value::Text(text) => Some(Cow::Borrowed(text.as_ref())),
                Value::Binary(bytes) => str::from_utf8(bytes).ok().map(Cow::Borrowed),
                Value::Json(_) => Some(value.to_json().into()),
                Value::Time(_) => value.as_time().map(|_| value.to_json().replace('"', "").into()),
                _ => None,
            }))),
            DataType::LargeBinary => Arc::new(LargeBinaryArray::from_iter(self.convert(column, |value| match value {
                Value::Binary(bytes) => Some(bytes.as_ref()),
                Value::Text(text) => Some(text.as_bytes()),
                _ => None,
            }))),
            // Another program has added this column.
            other => new_null_array(other, self.convert(column, |_| None::<()>).len()),
        }
    }
}
