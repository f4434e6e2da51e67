//! Converts stored rows to a schema in which columns have other types.
//!
//! - Only the top-level columns that differ are built again. The others keep their arrays.
//! - A row with a mismatch is decoded again, and takes only the changed fields. It loses its error if it now equals the record.
//! - A value that does not fit the new type becomes null. Its row gets an error, and its fields as JSON in `_kafka_value`.

use std::sync::Arc;

use anyhow::{Context, Result};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, LargeBinaryArray, RecordBatch, StringArray};
use arrow_schema::{FieldRef, SchemaRef};

use super::arrays::{Concern, arrays, record_batch};
use super::columns::NewType;
use super::path::Step;
use super::repair::repaired;
use super::stored::Stored;
use super::stored_error::{MISMATCH, StoredError};
use super::{
    Decoder, EmptyFields, ErrorCounts, Header, KEY_FIELDS, Row, TIMESTAMP_COLUMN, TypeChange, Value, is_record_column,
};

const ERROR: &str = "_kafka_error";
pub const VALUE: &str = "_kafka_value";

pub struct Refill<'a> {
    pub schema: &'a SchemaRef,
    pub changes: &'a [TypeChange],
    /// With the layout of `schema`.
    pub decoder: &'a Decoder,
}

#[derive(Clone, Default)]
pub struct RefillCounts {
    /// Rows that have lost their error.
    pub repaired: u64,
    /// Rows that have got one.
    pub spoiled: u64,
    /// Rows with a value that does not fit. They may have had an error before.
    pub unfit: u64,
    pub first_unfit: Option<String>,
    /// Such a value is neither in a column nor in `_kafka_value`.
    pub has_lost_value: bool,
    /// Of the rows that were decoded again.
    pub empty_fields: EmptyFields,
}

impl RefillCounts {
    pub fn add(&mut self, other: &RefillCounts) {
        self.repaired += other.repaired;
        self.spoiled += other.spoiled;
        self.unfit += other.unfit;
        self.first_unfit = self.first_unfit.take().or_else(|| other.first_unfit.clone());
        self.has_lost_value |= other.has_lost_value;
        self.empty_fields.extend(other.empty_fields);
    }
}

pub(super) fn column<'a>(batch: &'a RecordBatch, name: &str) -> Result<&'a ArrayRef> {
    batch.column_by_name(name).with_context(|| format!("the table lacks the column {name}"))
}

pub(super) fn errors(batch: &RecordBatch) -> Result<&StringArray> {
    column(batch, ERROR)?.as_string_opt().context("_kafka_error is no string")
}

pub(super) fn stored(batch: &RecordBatch, is_wanted: impl Fn(&FieldRef) -> bool) -> Vec<Stored<'_>> {
    let all = batch.schema_ref().fields().iter().zip(batch.columns());
    all.filter(|(field, _)| is_wanted(field)).map(|(field, array)| Stored::new(field, array)).collect()
}

/// The record of a row, and whether it is a tombstone.
pub(super) fn record_of(columns: &[Stored], position: usize) -> Result<(Row, bool)> {
    let bytes = |value: &Value| if let Value::Binary(bytes) = value { Some(Box::from(&**bytes)) } else { None };
    let header = |header: &Value| {
        let part = |name| Some(&header.members()?.iter().find(|(other, _)| other == name)?.1);
        let Value::Text(key) = part("key")? else { return None };
        Some(Header { key: key.as_bytes().into(), value: part("value").and_then(bytes) })
    };
    let mut row = Row { timestamp: -1, ..Row::default() };
    let mut is_tombstone = false;
    for (name, value) in Stored::fields(columns, position)? {
        match (name.as_ref(), &value) {
            ("_kafka_partition", Value::Int(partition)) => row.partition = *partition,
            ("_kafka_offset", Value::Long(offset)) => row.offset = *offset,
            (TIMESTAMP_COLUMN, Value::Timestamptz { micros, .. }) => row.timestamp = micros.div_euclid(1000),
            ("_kafka_key", _) => row.key = bytes(&value),
            (VALUE, _) => row.value = bytes(&value),
            ("_kafka_headers", Value::List(headers)) => row.headers = headers.iter().filter_map(header).collect(),
            ("_kafka_tombstone", Value::Bool(is_set)) => is_tombstone = *is_set,
            _ => {}
        }
    }
    Ok((row, is_tombstone))
}

pub(super) fn has_key_fields(batch: &RecordBatch, position: usize) -> bool {
    batch.column_by_name(KEY_FIELDS).is_some_and(|fields| fields.is_valid(position))
}

/// The mismatched rows that can be decoded again, and their positions. A row includes its key only if the key was decoded before.
pub fn repairable_rows(batch: &RecordBatch, decoder: &Decoder) -> Result<(Vec<usize>, Vec<Row>)> {
    let columns = stored(batch, |field| is_record_column(field.name()));
    let mut found = (Vec::new(), Vec::new());
    for (position, error) in errors(batch)?.iter().enumerate() {
        if let Some(error) = error.map(StoredError::parse)
            && let Some(concern) = error.mismatch
            && decoder.reads_kept_value(error)
            && let (mut row, is_tombstone) = record_of(&columns, position)?
            && (row.value.is_some() || is_tombstone)
        {
            row.key = row.key.filter(|_| has_key_fields(batch, position) || concern == Concern::Key);
            found.extend([(position, row)]);
        }
    }
    Ok(found)
}

fn wrap_in_union(value: &mut Value, steps: &[Step], branch: &str) {
    match (value, steps) {
        (Value::Null, _) => {}
        (value, []) => *value = Value::Union(vec![(branch.to_owned().into(), std::mem::replace(value, Value::Null))]),
        (Value::List(items), [_, rest @ ..]) => items.iter_mut().for_each(|item| wrap_in_union(item, rest, branch)),
        (Value::Struct(fields) | Value::Map(fields), [step, rest @ ..]) => {
            let matching = fields.iter_mut().filter(|(name, _)| !matches!(step, Step::Name(wanted) if wanted != name));
            matching.for_each(|(_, value)| wrap_in_union(value, rest, branch));
        }
        _ => {}
    }
}

/// The columns `_kafka_error` and `_kafka_value` of a batch.
pub(super) struct Outcomes {
    pub errors: Vec<Option<String>>,
    pub values: Vec<Option<Vec<u8>>>,
}

impl Outcomes {
    pub fn of(batch: &RecordBatch) -> Result<Outcomes> {
        let bytes = column(batch, VALUE)?.as_binary_opt::<i64>().context("_kafka_value is not binary")?;
        Ok(Outcomes {
            errors: errors(batch)?.iter().map(|text| text.map(str::to_owned)).collect(),
            values: bytes.iter().map(|bytes| bytes.map(Vec::from)).collect(),
        })
    }

    /// `None` for another column.
    pub fn array(&self, name: &str) -> Option<ArrayRef> {
        match name {
            ERROR => Some(Arc::new(StringArray::from_iter(&self.errors))),
            VALUE => Some(Arc::new(LargeBinaryArray::from_iter(&self.values))),
            _ => None,
        }
    }
}

impl Refill<'_> {
    /// `repairable` is from [`repairable_rows`], and the decoder has its schemas.
    pub fn batch(
        &self,
        old: &RecordBatch,
        repairable: &(Vec<usize>, Vec<Row>),
        counts: &mut RefillCounts,
    ) -> Result<RecordBatch> {
        let is_kept =
            |field: &FieldRef| [old.schema_ref(), self.schema].iter().all(|of| of.fields()[..].contains(field));
        let changed: Vec<FieldRef> = self.schema.fields().iter().filter(|field| !is_kept(field)).cloned().collect();
        let mut outcomes = Outcomes::of(old)?;
        let mut built = self.convert(old, &stored(old, |field| !is_kept(field)), &changed, &mut outcomes, counts)?;

        if !repairable.1.is_empty() {
            self.repair(old, repairable, &changed, &mut built, &mut outcomes, counts)?;
        }

        let mut built = built.into_iter();
        let arrays = self.schema.fields().iter().map(|field| match field.name().as_str() {
            _ if !is_kept(field) => built.next().context("a column was not built"),
            name => outcomes.array(name).map_or_else(|| column(old, name).cloned(), Ok),
        });
        Ok(RecordBatch::try_new(self.schema.clone(), arrays.collect::<Result<_>>()?)?)
    }

    /// Decodes the rows again. `built` has the columns `changed`.
    fn repair(
        &self,
        old: &RecordBatch,
        (positions, rows): &(Vec<usize>, Vec<Row>),
        changed: &[FieldRef],
        built: &mut [ArrayRef],
        outcomes: &mut Outcomes,
        counts: &mut RefillCounts,
    ) -> Result<()> {
        let fresh = record_batch(
            self.schema,
            &Vec::from_iter(rows),
            self.decoder,
            &mut ErrorCounts::new(),
            &mut counts.empty_fields,
        )?;
        let mut sources = vec![None; old.num_rows()];
        for (index, error) in errors(&fresh)?.iter().enumerate() {
            sources[positions[index]] =
                error.map(StoredError::parse).is_none_or(StoredError::is_mismatch).then_some(index);
        }
        let mut columns = Vec::new();
        for field in self.schema.fields().iter().filter(|field| !is_record_column(field.name())) {
            let fresh = column(&fresh, field.name())?;
            let own = if let Some(at) = changed.iter().position(|of| of == field) {
                built[at] = repaired(old.schema_ref().fields(), field, &built[at], fresh, &sources)?;
                &built[at]
            } else {
                column(old, field.name())?
            };
            columns.push((field.name() == KEY_FIELDS, own.clone(), fresh));
        }
        let changes_key = changed.iter().any(|field| field.name() == KEY_FIELDS);
        let values = column(&fresh, VALUE)?.as_binary::<i64>();
        for (position, index) in sources.iter().enumerate().filter_map(|(position, index)| Some((position, (*index)?)))
        {
            // The bytes of the key may be excluded.
            let has_key = rows[index].key.is_some();
            let keeps_error = match StoredError::parse(errors(old)?.value(position)).mismatch {
                Some(Concern::Record) | None => true,
                Some(Concern::Key) => !has_key,
                Some(Concern::Value) => !has_key && changes_key && has_key_fields(old, position),
            };
            let mut compared = columns.iter().filter(|(is_key, ..)| has_key || !is_key);
            let kept = || values.is_valid(index).then(|| values.value(index).to_vec());
            if keeps_error {
                continue;
            } else if errors(&fresh)?.is_valid(index) {
                outcomes.errors[position] = Some(errors(&fresh)?.value(index).to_owned());
                outcomes.values[position] = kept();
            } else if compared.all(|(_, own, fresh)| *own.slice(position, 1) == *fresh.slice(index, 1)) {
                outcomes.errors[position] = None;
                outcomes.values[position] = kept();
                counts.repaired += 1;
            }
        }
        Ok(())
    }

    /// Builds the columns `changed` from their present values.
    fn convert(
        &self,
        old: &RecordBatch,
        present: &[Stored],
        changed: &[FieldRef],
        outcomes: &mut Outcomes,
        counts: &mut RefillCounts,
    ) -> Result<Vec<ArrayRef>> {
        let mut values = Vec::with_capacity(old.num_rows());
        for position in 0..old.num_rows() {
            let value = values.push_mut(Value::Struct(Stored::fields(present, position)?));
            for change in self.changes {
                if let NewType::Union(branch) = &change.to {
                    wrap_in_union(value, &change.path.0, branch);
                }
            }
            self.decoder.layout().apply(value);
        }
        let (built, errors) = arrays(changed, &values)?;
        let of_record = stored(old, |field| is_record_column(field.name()));
        let of_value = stored(old, |field| !is_record_column(field.name()) && field.name() != KEY_FIELDS);
        let changes_key = changed.iter().any(|field| field.name() == KEY_FIELDS);
        for (position, error) in
            errors.iter().enumerate().filter_map(|(position, error)| Some((position, error.as_ref()?)))
        {
            let (row, is_tombstone) = record_of(&of_record, position)?;
            counts
                .first_unfit
                .get_or_insert_with(|| format!("partition {}, offset {}: {}", row.partition, row.offset, error.text));
            counts.unfit += 1;
            counts.has_lost_value |= changes_key && row.key.is_none();
            if outcomes.values[position].is_none() && !is_tombstone {
                let json = self.decoder.encode(Value::Struct(Stored::fields(&of_value, position)?));
                counts.has_lost_value |= json.is_none();
                outcomes.values[position] = json;
            }
            if outcomes.errors[position].is_none() {
                outcomes.errors[position] = Some(format!("{MISMATCH}{}", error.text));
                counts.spoiled += 1;
            }
        }
        Ok(built)
    }
}
