//! The flag `--column`.

use std::str::FromStr;

use anyhow::{Context, Result, ensure};
use iceberg::spec::{Schema, Type};

use super::columns::{primitive_type, widens};
use super::{DEPTH_MAX, Fields, JSON_COMMENT, Value};
use crate::types::input;

#[derive(Clone)]
pub struct DeclaredColumn {
    text: String,
    /// A record that has only this column.
    pub example: Fields<'static>,
}

fn example_of(type_name: &str) -> Option<Value<'static>> {
    Some(match type_name {
        "boolean" => Value::Bool(false),
        "long" => Value::Long(0),
        "double" => Value::Double(0.0),
        "string" => Value::Text("".into()),
        "date" => Value::Date(0),
        "timestamp" => Value::Timestamp(0),
        "timestamptz" => Value::timestamptz(0),
        "json" => Value::Json(Box::new(Value::Null)),
        other => {
            let (precision, scale) = other.strip_prefix("decimal(")?.strip_suffix(')')?.split_once(',')?;
            let precision = precision.trim().parse().ok().filter(|precision| (1..=38).contains(precision))?;
            Value::Decimal {
                unscaled: 0,
                precision,
                scale: scale.trim().parse().ok().filter(|scale| *scale <= precision)?,
            }
        }
    })
}

impl FromStr for DeclaredColumn {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<DeclaredColumn> {
        let (path, type_name) = text.rsplit_once('=').context("expected PATH=TYPE, such as price=double")?;
        let mut value = example_of(&input::trim(type_name).to_lowercase()).context(
            "the types are boolean, long, double, decimal(P,S), string, date, timestamp, timestamptz and json",
        )?;
        // No argument contains a zero byte.
        let path = input::trim(path).replace("\\.", "\0");
        ensure!(path.matches(['.', '[']).count() < DEPTH_MAX, "the path is deeper than {DEPTH_MAX}");
        // Iceberg stores no comment for an element.
        ensure!(!path.ends_with("[]") || !matches!(value, Value::Json(_)), "declare the whole list as json");
        for mut name in path.rsplit('.') {
            while let Some(list) = name.strip_suffix("[]") {
                (name, value) = (list, Value::List(vec![value]));
            }
            ensure!(!name.is_empty(), "the path has an empty name");
            value = Value::Struct(vec![(name.replace('\0', ".").into(), value)]);
        }
        let Value::Struct(example) = value else { unreachable!("a path has a name") };
        Ok(DeclaredColumn { text: text.to_owned(), example })
    }
}

impl DeclaredColumn {
    /// Fails unless the schema has this column.
    pub fn check(&self, schema: &Schema) -> Result<()> {
        let refused = || format!("--column {}: the name is reserved or ambiguous, or the table is full", self.text);
        let (name, first) = &self.example[0];
        let mut value = first;
        let mut field = schema.as_struct().field_by_name(name).with_context(refused)?;
        loop {
            (field, value) = match (&*field.field_type, value) {
                (Type::List(list), Value::List(items)) => (&list.element_field, &items[0]),
                (Type::Struct(all), Value::Struct(one)) => {
                    (all.field_by_name(&one[0].0).with_context(refused)?, &one[0].1)
                }
                _ => break,
            };
        }
        let is_json = field.doc.as_deref() == Some(JSON_COMMENT);
        let fits = match (primitive_type(value), field.field_type.as_primitive_type()) {
            (Some(declared), Some(present)) => !is_json && (declared == *present || widens(&declared, present, false)),
            _ => is_json && matches!(value, Value::Json(_)),
        };
        let present = if is_json { "json".to_owned() } else { field.field_type.to_string() };
        ensure!(
            fits,
            "--column {}: {:?} has the type {present}, which cannot change: choose another --table",
            self.text,
            field.name
        );
        Ok(())
    }
}
