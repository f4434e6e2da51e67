//! The flag `--partition-by`, and the partition of the table for a row.

use std::str::FromStr;

use anyhow::{Context, Result, bail};
use iceberg::spec::{Literal, PartitionSpec, PrimitiveType, Schema, Struct, StructType, Transform, Type};
use milepost_types::input;

use super::value::DAY_MICROS;
use super::{Decoder, RESERVED, Row, TIMESTAMP_COLUMN};
use crate::Fatal;

#[derive(Clone)]
pub struct PartitionBy(Option<(Transform, String)>);

impl Default for PartitionBy {
    fn default() -> PartitionBy {
        PartitionBy(Some((Transform::Day, TIMESTAMP_COLUMN.to_owned())))
    }
}

impl FromStr for PartitionBy {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<PartitionBy> {
        if input::is_keyword(text, "none") {
            return Ok(PartitionBy(None));
        }
        let (name, column) =
            input::trim(text).strip_suffix(')').and_then(|text| text.split_once('(')).unwrap_or_default();
        let transform = match name.trim().to_lowercase().as_str() {
            "day" | "days" => Transform::Day,
            "hour" | "hours" => Transform::Hour,
            _ => bail!("expected day(COLUMN), hour(COLUMN) or none"),
        };
        Ok(PartitionBy(Some((transform, column.trim().replace("\\.", ".")))))
    }
}

impl PartitionBy {
    pub fn spec(&self, schema: &Schema) -> Result<PartitionSpec> {
        let Some((transform, column)) = &self.0 else { return Ok(PartitionSpec::unpartition_spec()) };
        let builder = PartitionSpec::builder(schema.clone());
        let spec =
            builder.add_partition_field(column, format!("{RESERVED}{transform}"), *transform).and_then(|of| of.build());
        spec.ok().filter(|spec| Partitioner::new(spec, schema).is_ok()).with_context(|| {
            format!("--partition-by: {column:?} is no time column: declare it, as in --column {column}=timestamptz")
        })
    }
}

#[derive(PartialEq)]
pub enum Partitioner {
    None,
    ByTime { path: Vec<String>, column_type: PrimitiveType, unit_micros: i64 },
}

fn find(fields: &StructType, id: i32) -> Option<(Vec<String>, PrimitiveType)> {
    fields.fields().iter().find_map(|field| {
        let (mut path, column_type) = match &*field.field_type {
            Type::Primitive(primitive) if field.id == id => (Vec::new(), primitive.clone()),
            Type::Struct(inner) => find(inner, id)?,
            _ => return None,
        };
        path.insert(0, field.name.clone());
        Some((path, column_type))
    })
}

impl Partitioner {
    pub fn new(spec: &PartitionSpec, schema: &Schema) -> Result<Partitioner> {
        let unsupported =
            || Fatal("the table must be partitioned by the day or hour of one column, or not at all".into());
        let (id, unit_micros) = match spec.fields() {
            [] => return Ok(Partitioner::None),
            [field] if field.transform == Transform::Day => (field.source_id, DAY_MICROS),
            [field] if field.transform == Transform::Hour => (field.source_id, DAY_MICROS / 24),
            _ => bail!(unsupported()),
        };
        let (path, column_type) = find(schema.as_struct(), id).ok_or_else(unsupported)?;
        Ok(Partitioner::ByTime { path, column_type, unit_micros })
    }

    /// The days or hours since 1970, by the value that the column gets.
    pub fn key(&self, row: &Row, decoder: &Decoder) -> Option<i32> {
        let Partitioner::ByTime { path, column_type, unit_micros } = self else { return None };
        if path[0] == TIMESTAMP_COLUMN {
            return Some(row.time()?.div_euclid(*unit_micros) as i32);
        }
        let (record, _) = decoder.decode(row);
        let mut value = &record;
        for name in path {
            value = value.members()?.iter().find(|(other, _)| other == name)?.1.meant();
        }
        match column_type {
            PrimitiveType::Date => value.as_date(),
            other => Some(value.as_timestamp(*other == PrimitiveType::Timestamptz)?.div_euclid(*unit_micros) as i32),
        }
    }

    pub fn partition(&self, key: Option<i32>) -> Struct {
        if *self == Partitioner::None { Struct::empty() } else { Struct::from_iter([key.map(Literal::int)]) }
    }
}
