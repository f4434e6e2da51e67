//! Avro values, decoded with the schema of their writer.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, Result, bail, ensure};
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{DecimalSchema, Name, ResolvedSchema, Schema, SchemaKind, UnionSchema};
use apache_avro::types::Value as Avro;
use apache_avro::{AvroResult, validator};

use super::Ancestors;
use crate::rows::{DEPTH_MAX, Fields, Value};

/// For one value. A few bytes can announce any length.
const ALLOCATION_BYTES_MAX: usize = 16 << 20;
const PRECISION_MAX: usize = 38;

pub struct AvroSchema {
    /// Each follows its references. The last one is that of the values.
    schemas: Vec<Schema>,
    named: HashMap<Name, Schema>,
}

/// Generated namespaces often have the hyphens of a topic's name.
struct AnyName;

impl validator::SchemaNameValidator for AnyName {
    fn validate(&self, full_name: &str) -> AvroResult<usize> {
        Ok(full_name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl validator::SchemaNamespaceValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

/// Removes defaults, which are often invalid and do not affect decoding. A UUID in a string keeps its spelling.
fn simplify(schema: &mut serde_json::Value) {
    let is_uuid = schema.get("logicalType").is_some_and(|of| of == "uuid") && schema["type"] == "string";
    if let Some(members) = schema.as_object_mut() {
        members.retain(|name, _| !(name == "default" || is_uuid && name == "logicalType"));
        members.values_mut().for_each(simplify);
    }
    schema.as_array_mut().into_iter().flatten().for_each(simplify);
}

impl AvroSchema {
    pub fn parse(text: &str, references: &BTreeMap<String, String>) -> Result<AvroSchema> {
        // Only the first of these calls have an effect. An optional record takes three levels.
        apache_avro::util::max_allocation_bytes(ALLOCATION_BYTES_MAX);
        apache_avro::util::max_decode_recursion_depth(4 * DEPTH_MAX);
        drop(validator::set_schema_name_validator(Box::new(AnyName)));
        drop(validator::set_schema_namespace_validator(Box::new(AnyName)));
        let simplified = |text: &str| {
            let mut json = serde_json::from_str(text)?;
            simplify(&mut json);
            anyhow::Ok(json.to_string())
        };
        let references = references.values().map(|text| simplified(text)).collect::<Result<BTreeSet<_>>>()?;
        let (root, mut unordered) = Schema::parse_str_with_list(&simplified(text)?, references)?;
        let mut schemas: Vec<Schema> = Vec::new();
        let can_follow = |earlier: &[Schema], next: &Schema| {
            ResolvedSchema::new_with_schemata(earlier.iter().chain([next]).collect()).is_ok()
        };
        while let Some(position) = unordered.iter().position(|next| can_follow(&schemas, next)) {
            schemas.push(unordered.swap_remove(position));
        }
        schemas.push(root);
        let resolved = ResolvedSchema::new_with_schemata(schemas.iter().collect())?;
        let named = resolved.get_names().iter().map(|(name, schema)| (name.clone(), (*schema).clone())).collect();
        Ok(AvroSchema { schemas, named })
    }

    fn root(&self) -> &Schema {
        self.schemas.last().expect("it was added")
    }

    fn resolve<'a>(&'a self, schema: &'a Schema) -> Result<&'a Schema> {
        let Schema::Ref { name } = schema else { return Ok(schema) };
        self.named.get(name).with_context(|| format!("the type {name} is not defined"))
    }

    pub fn decode(&self, mut bytes: &[u8]) -> Result<Value<'static>> {
        // Confluent's serializers write no length for this schema.
        if matches!(self.root(), Schema::Bytes) {
            return Ok(Value::Binary(bytes.to_vec().into()));
        }
        let reader =
            GenericDatumReader::builder(self.root()).writer_schemata(self.schemas.iter().collect())?.build()?;
        let value = reader.read_value(&mut bytes)?;
        ensure!(bytes.is_empty(), "{} bytes follow the value", bytes.len());
        self.convert(self.root(), value, &mut Ancestors::default())
    }

    fn convert(&self, schema: &Schema, value: Avro, ancestors: &mut Ancestors) -> Result<Value<'static>> {
        Ok(match (self.resolve(schema)?, value) {
            (Schema::Record(record), Avro::Record(values)) => ancestors.within(record.name.as_ref(), |ancestors| {
                let fields = record.fields.iter().zip(values);
                fields
                    .map(|(field, (name, value))| Ok((name.into(), self.convert(&field.schema, value, ancestors)?)))
                    .collect()
            })?,
            (Schema::Union(union), Avro::Union(index, value)) => {
                let branch = union.get_variant(index as usize)?;
                match self.convert(branch, *value, ancestors)? {
                    value if value == Value::Null || branches(union).count() == 1 => value,
                    value => Value::Struct(vec![(branch_name(union, branch).into(), value)]),
                }
            }
            (Schema::Array(array), Avro::Array(items)) => Value::List(
                items.into_iter().map(|item| self.convert(&array.items, item, ancestors)).collect::<Result<_>>()?,
            ),
            (Schema::Map(map), Avro::Map(pairs)) => {
                let pairs = BTreeMap::from_iter(pairs).into_iter();
                Value::Map(
                    pairs
                        .map(|(key, value)| Ok((key.into(), self.convert(&map.types, value, ancestors)?)))
                        .collect::<Result<_>>()?,
                )
            }
            (Schema::Decimal(schema), Avro::Decimal(number)) => {
                decimal(schema, apache_avro::BigDecimal::new(number.into(), 0))?
            }
            (_, other) => primitive(other)?,
        })
    }

    pub fn example(&self) -> Result<Value<'static>> {
        self.example_of(self.root(), &mut Ancestors::default())
    }

    fn example_of(&self, schema: &Schema, ancestors: &mut Ancestors) -> Result<Value<'static>> {
        Ok(match self.resolve(schema)? {
            Schema::Record(record) => ancestors.example(record.name.as_ref(), |ancestors| {
                record
                    .fields
                    .iter()
                    .map(|field| Ok((field.name.clone().into(), self.example_of(&field.schema, ancestors)?)))
                    .collect()
            })?,
            Schema::Union(union) => {
                let all =
                    branches(union).map(|of| Ok((branch_name(union, of).into(), self.example_of(of, ancestors)?)));
                let mut all = all.collect::<Result<Fields>>()?;
                if all.len() == 1 { all.remove(0).1 } else { Value::Struct(all) }
            }
            Schema::Array(array) => Value::List(vec![self.example_of(&array.items, ancestors)?]),
            Schema::Map(map) => Value::Map(vec![("".into(), self.example_of(&map.types, ancestors)?)]),
            Schema::Decimal(schema) => decimal(schema, 0.into())?,
            Schema::Uuid(_) | Schema::BigDecimal | Schema::Enum(_) => Value::Text("".into()),
            Schema::Fixed(_) => Value::Binary(Vec::new().into()),
            // Zeros are a value of each other type.
            other => primitive(GenericDatumReader::builder(other).build()?.read_value(&mut std::io::repeat(0))?)?,
        })
    }
}

fn branches(union: &UnionSchema) -> impl Iterator<Item = &Schema> {
    union.variants().iter().filter(|schema| !matches!(schema, Schema::Null))
}

fn branch_name(union: &UnionSchema, branch: &Schema) -> String {
    let Some(name) = branch.name() else { return format!("{:?}", SchemaKind::from(branch)).to_lowercase() };
    let is_unique = branches(union).filter_map(Schema::name).filter(|other| other.name() == name.name()).count() == 1;
    if is_unique { name.name().to_owned() } else { name.to_string().replace('.', "_") }
}

/// Text if Iceberg has no such precision.
fn decimal(schema: &DecimalSchema, unscaled: apache_avro::BigDecimal) -> Result<Value<'static>> {
    const BITS_MAX: u64 = 4096;
    let (unscaled, _) = unscaled.into_bigint_and_exponent();
    ensure!(unscaled.bits() <= BITS_MAX, "a decimal has too many digits");
    Ok(match i128::try_from(&unscaled) {
        Ok(unscaled) if schema.precision.get() <= PRECISION_MAX => {
            Value::Decimal { unscaled, precision: schema.precision.get() as u32, scale: schema.scale as u32 }
        }
        _ => Value::Text(apache_avro::BigDecimal::new(unscaled, schema.scale as i64).to_string().into()),
    })
}

fn primitive(value: Avro) -> Result<Value<'static>> {
    let micros =
        |millis: i64, time: fn(i64) -> Value<'static>| millis.checked_mul(1000).map_or(Value::Long(millis), time);
    Ok(match value {
        Avro::Null => Value::Null,
        Avro::Boolean(value) => Value::Bool(value),
        Avro::Int(value) => Value::Int(value),
        Avro::Long(value) | Avro::TimestampNanos(value) | Avro::LocalTimestampNanos(value) => Value::Long(value),
        Avro::Float(value) => Value::Float(value),
        Avro::Double(value) => Value::Double(value),
        Avro::Bytes(bytes) | Avro::Fixed(_, bytes) => Value::Binary(bytes.into()),
        Avro::String(text) | Avro::Enum(_, text) => Value::Text(text.into()),
        Avro::Uuid(id) => Value::Text(id.to_string().into()),
        Avro::BigDecimal(number) => {
            let (unscaled, scale) = number.into_bigint_and_exponent();
            Value::Text(format!("{unscaled}e{}", -i128::from(scale)).into())
        }
        Avro::Date(days) => Value::Date(days),
        Avro::TimeMillis(millis) => micros(millis.into(), Value::Time),
        Avro::TimeMicros(micros) => Value::Time(micros),
        Avro::TimestampMillis(millis) => micros(millis, Value::timestamptz),
        Avro::TimestampMicros(micros) => Value::timestamptz(micros),
        Avro::LocalTimestampMillis(millis) => micros(millis, Value::Timestamp),
        Avro::LocalTimestampMicros(micros) => Value::Timestamp(micros),
        Avro::Duration(of) => {
            let parts: [(&str, u32); 3] =
                [("months", of.months().into()), ("days", of.days().into()), ("millis", of.millis().into())];
            Value::Struct(parts.map(|(name, count)| (name.into(), Value::Long(count.into()))).into())
        }
        Avro::Union(..) | Avro::Array(_) | Avro::Map(_) | Avro::Record(_) | Avro::Decimal(_) => {
            bail!("a value differs from its schema")
        }
    })
}
