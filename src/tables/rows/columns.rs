//! Adds and widens the columns of a schema, so that values fit.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Result;
use iceberg::spec::{ListType, MapType, NestedField, NestedFieldRef, PrimitiveType, Schema, StructType, Type};

use super::value::is_integer;
use super::{Fields, JSON_COMMENT, RESERVED, Value};

/// Named fields of values, at all depths.
const COLUMNS_MAX: usize = 500;
const NAME_BYTES_MAX: usize = 255;
/// In a path, it follows the name of a list or map.
const ELEMENT: &str = ".\0";

pub struct Columns {
    root: Struct,
    /// In lower case, joined by dots. Iceberg and Parquet find columns by such paths, so each must be unique.
    paths: Vec<String>,
    count: usize,
}

#[derive(Default)]
struct Struct {
    columns: Vec<(String, Column)>,
    positions: HashMap<String, usize>,
}

struct Column {
    /// `None` for a new column.
    field: Option<NestedFieldRef>,
    path: String,
    shape: Shape,
}

enum Shape {
    Primitive(PrimitiveType),
    /// A new column of JSON text.
    Json,
    Struct(Struct),
    List(Box<Column>),
    Map(Box<Column>),
    /// A new column before its first value.
    Unknown,
}

impl Struct {
    fn push(&mut self, name: &str, column: Column) -> usize {
        self.positions.insert(name.to_owned(), self.columns.len());
        self.columns.push((name.to_owned(), column));
        self.columns.len() - 1
    }

    fn into_fields(self, last_id: &mut i32) -> Vec<NestedFieldRef> {
        self.columns.into_iter().filter_map(|(name, column)| column.into_field(&name, last_id)).collect()
    }
}

impl Columns {
    /// Those that every table has.
    pub fn of_new_table() -> Result<Schema> {
        let mut columns = Columns::of(&Schema::builder().build()?);
        let mut root = Struct::default();
        // With another parent than the root, the reserved names are allowed.
        columns.add_fields(&mut root, ELEMENT, &super::arrays::example_of_reserved());
        Ok(Schema::builder().with_fields(root.into_fields(&mut 0)).build()?)
    }

    pub fn of(schema: &Schema) -> Columns {
        let mut columns = Columns { root: Struct::default(), paths: Vec::new(), count: 0 };
        columns.root = columns.existing_struct(schema.as_struct(), "");
        columns
    }

    fn existing_struct(&mut self, fields: &StructType, parent: &str) -> Struct {
        let mut all = Struct::default();
        for field in fields.fields() {
            let path = child_path(parent, &field.name);
            self.count += usize::from(!is_reserved(&path));
            all.push(&field.name, self.existing_column(field, path));
        }
        all
    }

    fn existing_column(&mut self, field: &NestedFieldRef, path: String) -> Column {
        let mut element = |field| Box::new(self.existing_column(field, format!("{path}{ELEMENT}")));
        let shape = match &*field.field_type {
            Type::Primitive(primitive) => Shape::Primitive(primitive.clone()),
            Type::List(list) => Shape::List(element(&list.element_field)),
            Type::Map(map) => Shape::Map(element(&map.value_field)),
            Type::Struct(fields) => Shape::Struct(self.existing_struct(fields, &path)),
            Type::Variant(_) => unreachable!("format version 2 has no variants"),
        };
        self.paths.push(path.clone());
        Column { field: Some(field.clone()), path, shape }
    }

    fn new_column(&mut self, path: String) -> Column {
        self.paths.push(path.clone());
        Column { field: None, path, shape: Shape::Unknown }
    }

    pub fn add(&mut self, fields: &Fields) {
        let mut root = std::mem::take(&mut self.root);
        self.add_fields(&mut root, "", fields);
        self.root = root;
    }

    fn add_fields(&mut self, all: &mut Struct, parent: &str, fields: &Fields) {
        for (name, value) in fields.iter().filter(|(name, _)| !parent.is_empty() || !name.starts_with(RESERVED)) {
            let position = match all.positions.get(name.as_ref()) {
                Some(position) => *position,
                None if self.may_add(parent, name, value) => {
                    self.count += 1;
                    all.push(name, self.new_column(child_path(parent, name)))
                }
                None => continue,
            };
            self.add_value(&mut all.columns[position].1, value);
        }
    }

    fn may_add(&self, parent: &str, name: &str, value: &Value) -> bool {
        let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
        if self.count >= COLUMNS_MAX || !is_valid || !has_type(value) {
            return false;
        }
        let path = child_path(parent, name);
        // The elements of a list or map have several paths, such as `tags.element` and `tags.list.element`.
        let is_below = |path: &str, list: &str| {
            path.strip_prefix(list).is_some_and(|rest| rest.starts_with('.') && !rest.starts_with(ELEMENT))
        };
        let collides = |other: &String| {
            *other == path
                || other.strip_suffix(ELEMENT).is_some_and(|list| is_below(&path, list))
                || matches!(value, Value::List(_) | Value::Map(_)) && is_below(other, &path)
        };
        !is_reserved(&path) && !self.paths.iter().any(collides)
    }

    fn add_value(&mut self, column: &mut Column, value: &Value) {
        if matches!(column.shape, Shape::Unknown) && has_type(value) {
            let mut element = || Box::new(self.new_column(format!("{}{ELEMENT}", column.path)));
            column.shape = match value {
                Value::Struct(_) => Shape::Struct(Struct::default()),
                Value::List(_) => Shape::List(element()),
                Value::Map(_) => Shape::Map(element()),
                other => primitive_type(other).map_or(Shape::Json, Shape::Primitive),
            };
        }
        match (&mut column.shape, value) {
            (Shape::Struct(all), Value::Struct(fields)) => self.add_fields(all, &column.path, fields),
            (Shape::List(element), Value::List(items)) => items.iter().for_each(|item| self.add_value(element, item)),
            (Shape::Map(element), Value::Map(pairs)) => {
                pairs.iter().for_each(|(_, item)| self.add_value(element, item))
            }
            (Shape::Primitive(present), _) => {
                if let Some(wider) =
                    primitive_type(value).filter(|other| widens(present, other, column.field.is_none()))
                {
                    *present = wider;
                }
            }
            _ => {}
        }
    }

    /// New columns get the ids after `last_id`.
    pub fn into_schema(self, base: &Schema, mut last_id: i32) -> Result<Schema> {
        let builder = Schema::builder().with_identifier_field_ids(base.identifier_field_ids());
        Ok(builder.with_fields(self.root.into_fields(&mut last_id)).build()?)
    }
}

impl Column {
    /// `None` if it has no type. Parquet has no empty structs.
    fn into_field(self, name: &str, last_id: &mut i32) -> Option<NestedFieldRef> {
        let next_id = |last_id: &mut i32| {
            *last_id += 1;
            *last_id
        };
        let doc = matches!(self.shape, Shape::Json).then(|| JSON_COMMENT.to_owned());
        let field_type = match self.shape {
            Shape::Unknown => return None,
            Shape::Primitive(primitive) => primitive.into(),
            Shape::Json => PrimitiveType::String.into(),
            Shape::Struct(all) => {
                Type::Struct(StructType::new(Some(all.into_fields(last_id)).filter(|fields| !fields.is_empty())?))
            }
            Shape::List(element) => Type::List(ListType::new(element.into_field("element", last_id)?)),
            Shape::Map(element) => {
                let key = match self.field.as_ref().map(|field| &*field.field_type) {
                    Some(Type::Map(map)) => map.key_field.clone(),
                    _ => NestedField::map_key_element(next_id(last_id), PrimitiveType::String.into()).into(),
                };
                Type::Map(MapType::new(key, element.into_field("value", last_id)?))
            }
        };
        Some(Arc::new(match self.field {
            Some(field) => NestedField { field_type: Box::new(field_type), ..(*field).clone() },
            None => NestedField { doc, ..NestedField::optional(next_id(last_id), name, field_type) },
        }))
    }
}

fn child_path(parent: &str, name: &str) -> String {
    format!("{parent}.{}", name.to_lowercase())
}

/// Spark and pyarrow cannot read a table that has the name of one of their metadata columns.
fn is_reserved(path: &str) -> bool {
    const OF_ENGINES: &str = "_file _pos _deleted _spec_id _partition _row_id _last_updated_sequence_number \
        __filename __fragment_index __batch_index __last_in_fragment";
    path[1..].starts_with(RESERVED) || OF_ENGINES.split(' ').any(|name| name == &path[1..])
}

fn has_type(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::List(items) => items.iter().any(has_type),
        Value::Struct(fields) | Value::Map(fields) => fields.iter().any(|(_, value)| has_type(value)),
        _ => true,
    }
}

pub(super) fn primitive_type(value: &Value) -> Option<PrimitiveType> {
    Some(match value {
        Value::Bool(_) => PrimitiveType::Boolean,
        Value::Int(_) => PrimitiveType::Int,
        Value::Long(_) => PrimitiveType::Long,
        Value::Number(text) if is_integer(text) => PrimitiveType::Long,
        Value::Float(_) => PrimitiveType::Float,
        Value::Double(_) | Value::Number(_) => PrimitiveType::Double,
        Value::Decimal { precision, scale, .. } => PrimitiveType::Decimal { precision: *precision, scale: *scale },
        Value::Text(_) => PrimitiveType::String,
        Value::Binary(_) => PrimitiveType::Binary,
        Value::Date(_) => PrimitiveType::Date,
        Value::Time(_) => PrimitiveType::Time,
        Value::Timestamp(_) => PrimitiveType::Timestamp,
        Value::Timestamptz { .. } => PrimitiveType::Timestamptz,
        Value::Null | Value::List(_) | Value::Struct(_) | Value::Map(_) | Value::Json(_) => return None,
    })
}

/// Iceberg's type promotions. A column that is in no file yet can also change from long to double.
pub(super) fn widens(from: &PrimitiveType, to: &PrimitiveType, is_new: bool) -> bool {
    use PrimitiveType::{Decimal, Double, Float, Int, Long};
    match (from, to) {
        (Int, Long) | (Float, Double) => true,
        (Int | Long, Double) => is_new,
        (Decimal { precision, scale }, Decimal { precision: wider, scale: same }) => wider > precision && same == scale,
        _ => false,
    }
}
