//! Empty values: `[]`, `{}`, and lists and objects that have only nulls and such values.
//!
//! They give a column no type. While their field has no column, the row keeps the bytes of its record. Once it has one,
//! [`fill_batch`] copies them from there. It changes no other value, because an engine may have written it.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Result;
use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_schema::FieldRef;
use arrow_select::interleave::interleave;
use serde::{Deserialize, Serialize};

use super::arrays::column_array;
use super::refill::{Outcomes, VALUE, column, errors, has_key_fields, record_of, stored};
use super::stored::Stored;
use super::stored_error::{MISMATCH, StoredError};
use super::{Decoder, Fields, KEY_FIELDS, RefillCounts, Row, Value, is_record_column};

/// A Bloom filter of the names of fields with empty values. Records may have any number of names, and each snapshot stores it.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct EmptyFields(u64);

impl EmptyFields {
    fn bit(name: &str) -> u64 {
        1 << (crc32fast::hash(name.as_bytes()) % u64::BITS)
    }

    pub fn may_contain(self, name: &str) -> bool {
        self.0 & EmptyFields::bit(name) != 0
    }

    pub fn extend(&mut self, other: EmptyFields) {
        self.0 |= other.0;
    }

    /// Also the fields within the value, which may get their columns later.
    pub(super) fn add(&mut self, name: &str, value: &Value) {
        self.0 |= EmptyFields::bit(name);
        match value.meant() {
            Value::List(items) => items.iter().for_each(|item| self.add(name, item)),
            Value::Struct(fields) | Value::Map(fields) | Value::Union(fields) => {
                fields.iter().filter(|(_, value)| value.is_empty()).for_each(|(name, value)| self.add(name, value));
            }
            _ => {}
        }
    }
}

fn contains_empty(value: &Value) -> bool {
    match value.meant() {
        Value::List(items) => value.is_empty() || items.iter().any(contains_empty),
        Value::Struct(fields) | Value::Map(fields) | Value::Union(fields) => {
            value.is_empty() || fields.iter().any(|(_, value)| contains_empty(value))
        }
        _ => false,
    }
}

/// Copies the empty values within `value` that `stored` lacks. Returns whether there was one.
fn add_empty<'a>(stored: &mut Value<'a>, value: &Value<'a>) -> bool {
    let mut is_added = false;
    match (stored, value.meant()) {
        (stored @ Value::Null, value) if value.is_empty() => {
            *stored = value.clone();
            is_added = true;
        }
        (Value::List(own), Value::List(items)) if own.len() == items.len() => {
            own.iter_mut().zip(items).for_each(|(own, item)| is_added |= add_empty(own, item));
        }
        (Value::Struct(own) | Value::Map(own), Value::Struct(fields) | Value::Map(fields) | Value::Union(fields)) => {
            let positions: HashMap<_, usize> = own.iter().map(|(name, _)| name.clone()).zip(0..).collect();
            for (name, value) in fields {
                if let Some(position) = positions.get(name) {
                    is_added |= add_empty(&mut own[*position].1, value);
                } else if value.is_empty() {
                    own.push((name.clone(), value.clone()));
                    is_added = true;
                }
            }
        }
        _ => {}
    }
    is_added
}

/// The rows whose bytes may have an empty value, and their positions.
pub fn fillable_rows(batch: &RecordBatch, decoder: &Decoder, names: EmptyFields) -> Result<(Vec<usize>, Vec<Row>)> {
    let columns = stored(batch, |field| is_record_column(field.name()));
    let values = column(batch, VALUE)?;
    let mut found = (Vec::new(), Vec::new());
    for (position, error) in errors(batch)?.iter().enumerate() {
        // The key of a row from before `--key-format` may look like any schema id.
        let reads_key = names.may_contain(KEY_FIELDS) && (has_key_fields(batch, position) || !decoder.has_key_ids());
        if error.map(StoredError::parse).is_none_or(StoredError::is_mismatch)
            && (reads_key || values.is_valid(position))
        {
            let (row, _) = record_of(&columns, position)?;
            found.extend([(position, Row { key: row.key.filter(|_| reads_key), ..row })]);
        }
    }
    Ok(found)
}

/// A row whose record is decoded again.
struct Candidate<'a> {
    position: usize,
    row: &'a Row,
    /// Those that contain an empty value.
    fields: Fields<'a>,
    /// A column of the value has got one.
    is_filled: bool,
    /// An empty value still has no column.
    needs_bytes: bool,
    mismatch: Option<String>,
}

/// `fillable` is from [`fillable_rows`], and the decoder has its schemas. A row whose empty value does not fit gets an error.
pub fn fill_batch(
    batch: &RecordBatch,
    (positions, rows): &(Vec<usize>, Vec<Row>),
    decoder: &Decoder,
    counts: &mut RefillCounts,
) -> Result<RecordBatch> {
    let errors = errors(batch)?;
    let lacks_column = |name: &str| name != KEY_FIELDS && (is_record_column(name) || column(batch, name).is_err());
    let mut candidates = Vec::new();
    for (&position, row) in positions.iter().zip(rows) {
        let error = errors.is_valid(position).then(|| StoredError::parse(errors.value(position)));
        let mut fields = decoder.decode_kept(row, error);
        fields.retain(|(_, value)| contains_empty(value));
        let needs_bytes = fields.iter().any(|(name, _)| lacks_column(name));
        candidates.push(Candidate { position, row, fields, is_filled: false, needs_bytes, mismatch: None });
    }
    if candidates.iter().all(|candidate| candidate.fields.is_empty()) {
        return Ok(batch.clone());
    }
    let mut arrays = batch.columns().to_vec();
    for (field, array) in batch.schema_ref().fields().iter().zip(&mut arrays) {
        if !is_record_column(field.name()) {
            *array = fill_column(field, array, &mut candidates)?;
        }
    }
    let mut outcomes = Outcomes::of(batch)?;
    for candidate in candidates.iter().filter(|candidate| errors.is_null(candidate.position)) {
        if let Some(text) = &candidate.mismatch {
            outcomes.errors[candidate.position] = Some(format!("{MISMATCH}{text}"));
            counts.spoiled += 1;
        } else if candidate.is_filled && !candidate.needs_bytes {
            outcomes.values[candidate.position] = None;
        }
    }
    let fields = batch.schema_ref().fields().iter();
    let arrays = fields.zip(arrays).map(|(field, array)| outcomes.array(field.name()).unwrap_or(array));
    Ok(RecordBatch::try_new(batch.schema(), arrays.collect())?)
}

/// A row with a mismatch in this column keeps its present value.
fn fill_column(field: &FieldRef, own: &ArrayRef, candidates: &mut [Candidate]) -> Result<ArrayRef> {
    let column = [Stored::new(field, own)];
    let mut changed = Vec::new();
    let mut values = Vec::new();
    for (index, candidate) in candidates.iter().enumerate() {
        let fields: Fields = candidate.fields.iter().filter(|(name, _)| name == field.name()).cloned().collect();
        if fields.is_empty() {
            continue;
        }
        let mut value = Value::Struct(Stored::fields(&column, candidate.position)?);
        if add_empty(&mut value, &Value::Struct(fields)) {
            changed.push(index);
            values.push(value);
        }
    }
    if changed.is_empty() {
        return Ok(Arc::clone(own));
    }
    let built = column_array(field, &values, changed.iter().map(|index| candidates[*index].row))?;
    let mut sources: Vec<_> = (0..own.len()).map(|position| (0, position)).collect();
    for (at, index) in changed.into_iter().enumerate() {
        let candidate = &mut candidates[index];
        candidate.is_filled |= field.name() != KEY_FIELDS;
        candidate.needs_bytes |= built.needs_bytes[at];
        match &built.errors[at] {
            Some(error) => candidate.mismatch = Some(error.text.clone()),
            None => sources[candidate.position] = (1, at),
        }
    }
    Ok(interleave(&[own.as_ref(), built.array.as_ref()], &sources)?)
}
