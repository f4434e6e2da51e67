//! The flag `--column`.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Result, ensure};
use milepost_types::input;

use super::logical::Unit;
use super::path::{ColumnPath, Step};
use super::{KEY_FIELDS, Value};
use crate::registry::Part;

const TYPES: &str = "the types are boolean, long, double, decimal(P,S), string, json, date, time, timestamp, timestamptz \
    and union(BRANCH). For numbers, write date(d), or a time with the unit s, ms, us or ns, as in timestamptz(ms)";

#[derive(Clone)]
pub struct DeclaredColumn {
    text: String,
    pub(super) path: ColumnPath,
    pub(super) declared: Declared,
}

#[derive(Clone, PartialEq)]
pub(super) enum Declared {
    Type {
        example: Value<'static>,
        unit: Option<Unit>,
    },
    /// The present column becomes this branch of an Avro union.
    Union(String),
}

fn example_of(type_name: &str) -> Option<Value<'static>> {
    Some(match type_name {
        "boolean" => Value::Bool(false),
        "long" => Value::Long(0),
        "double" => Value::Double(0.0),
        "string" => Value::Text("".into()),
        "date" => Value::Date(0),
        "time" => Value::Time(0),
        "timestamp" => Value::Timestamp(0),
        "timestamptz" => Value::timestamptz(0),
        "json" => Value::Json(Box::new(Value::Null)),
        _ => return None,
    })
}

fn parse_type(text: &str) -> Option<Declared> {
    let Some((name, argument)) = text.strip_suffix(')').and_then(|text| text.split_once('(')) else {
        return Some(Declared::Type { example: example_of(&text.to_lowercase())?, unit: None });
    };
    let name = name.trim().to_lowercase();
    let argument = argument.trim();
    Some(match (name.as_str(), Unit::parse(&argument.to_lowercase())) {
        ("union", _) if !argument.is_empty() => Declared::Union(argument.to_owned()),
        ("decimal", _) => {
            let (precision, scale) = argument.split_once(',')?;
            let precision = precision.trim().parse().ok().filter(|precision| (1..=38).contains(precision))?;
            let scale = scale.trim().parse().ok().filter(|scale| *scale <= precision)?;
            Declared::Type { example: Value::Decimal { unscaled: 0, precision, scale }, unit: None }
        }
        ("date" | "time" | "timestamp" | "timestamptz", Some(unit)) if (name == "date") == (unit == Unit::Days) => {
            Declared::Type { example: example_of(&name)?, unit: Some(unit) }
        }
        _ => return None,
    })
}

impl FromStr for DeclaredColumn {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<DeclaredColumn> {
        let (path, type_name) = text.rsplit_once('=').context("expected PATH=TYPE, such as price=double")?;
        let declared = parse_type(input::trim(type_name)).context(TYPES)?;
        let column = DeclaredColumn { text: text.to_owned(), path: path.parse()?, declared };
        ensure!(
            column.part() == Part::Value || column.path.0.len() > 1,
            "name a field of the key, as in {KEY_FIELDS}.id"
        );
        Ok(column)
    }
}

impl fmt::Display for DeclaredColumn {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "--column {}", self.text)
    }
}

impl DeclaredColumn {
    pub fn part(&self) -> Part {
        if matches!(&self.path.0[0], Step::Name(name) if name == KEY_FIELDS) { Part::Key } else { Part::Value }
    }

    /// A record that has only this column.
    pub(super) fn example(&self) -> Option<Value<'static>> {
        let Declared::Type { example, .. } = &self.declared else { return None };
        Some(self.path.0.iter().rev().fold(example.clone(), |value, step| match step {
            Step::Name(name) => Value::Struct(vec![(name.clone().into(), value)]),
            Step::Element => Value::List(vec![value]),
        }))
    }

    /// No table can have both columns.
    pub fn contradicts(&self, other: &DeclaredColumn) -> bool {
        match self.path.0.iter().zip(&other.path.0).find(|(own, other)| own != other) {
            Some(steps) => !matches!(steps, (Step::Name(_), Step::Name(_))),
            None => self.path != other.path || self.declared != other.declared,
        }
    }
}
