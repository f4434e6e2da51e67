//! A client of the API of Confluent's schema registry, and the framing of its serializers.

mod avro;
mod known_types;
mod protobuf;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use url::Url;
use uuid::Uuid;

use crate::rows::{DEPTH_MAX, Fields, Row, Value, parse_json};
use crate::{Fatal, http, one_line};

const ID_HEADER: &[u8] = b"__value_schema_id";
/// The error codes for a subject, a version and a schema that do not exist.
const NOT_FOUND: std::ops::RangeInclusive<i64> = 40401..=40403;
/// A replica of the registry may not have a new schema yet.
const UNKNOWN_TIME_MIN: Duration = Duration::from_secs(60);
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// With more, only those of the present rows are kept.
const SCHEMAS_MAX: usize = 256;
const REFERENCES_MAX: usize = 1000;
/// Types that are used twice at each depth would have an exponential example.
const EXAMPLE_STRUCTS_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SchemaId {
    Number(i32),
    Guid(Uuid),
}

enum Schema {
    Avro(Box<avro::AvroSchema>),
    Protobuf(prost_reflect::FileDescriptor),
    Json,
    Unusable(String),
    Unknown { since: Instant, asked_at: Instant },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Registered {
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

struct Frame<'a> {
    id: SchemaId,
    /// What follows the id, if that is in a header.
    header_rest: Option<&'a [u8]>,
    payload: &'a [u8],
}

impl<'a> Frame<'a> {
    fn of(row: &'a Row) -> Option<Frame<'a>> {
        let value = row.value.as_deref().filter(|_| row.missing.is_none())?;
        let header =
            row.headers.iter().rfind(|header| &*header.key == ID_HEADER).and_then(|header| header.value.as_deref());
        let (id, rest) = match header.unwrap_or(value).split_first()? {
            (0, rest) => {
                rest.split_first_chunk().map(|(id, rest)| (SchemaId::Number(i32::from_be_bytes(*id)), rest))?
            }
            (1, rest) => rest.split_first_chunk().map(|(id, rest)| (SchemaId::Guid(Uuid::from_bytes(*id)), rest))?,
            _ => return None,
        };
        let frame =
            Frame { id, header_rest: header.map(|_| rest), payload: if header.is_some() { value } else { rest } };
        // A registry may answer such an id with another error, for which the table would wait.
        (!matches!(id, SchemaId::Number(..=0))).then_some(frame)
    }

    /// Takes the indexes that select a message of a Protobuf schema.
    fn take_indexes(&mut self) -> Result<Vec<usize>> {
        protobuf::take_indexes(self.header_rest.as_mut().unwrap_or(&mut self.payload))
    }
}

/// The named types around a value.
#[derive(Default)]
struct Ancestors {
    names: Vec<String>,
    structs: usize,
}

impl Ancestors {
    /// Iceberg has neither recursive nor empty structs, so these become JSON.
    fn within(
        &mut self,
        name: &str,
        fields: impl FnOnce(&mut Self) -> Result<Fields<'static>>,
    ) -> Result<Value<'static>> {
        let is_recursive = self.contains(name);
        self.names.push(name.to_owned());
        self.structs += 1;
        let fields = fields(self)?;
        self.names.pop();
        let is_json = is_recursive || fields.is_empty() && !self.names.is_empty();
        Ok(if is_json { Value::Json(Box::new(Value::Struct(fields))) } else { Value::Struct(fields) })
    }

    fn example(
        &mut self,
        name: &str,
        fields: impl FnOnce(&mut Self) -> Result<Fields<'static>>,
    ) -> Result<Value<'static>> {
        if self.contains(name) {
            Ok(Value::Json(Box::new(Value::Null)))
        } else if self.structs >= EXAMPLE_STRUCTS_MAX {
            Ok(Value::Null)
        } else {
            self.within(name, fields)
        }
    }

    fn contains(&self, name: &str) -> bool {
        self.names.iter().any(|other| other == name)
    }
}

fn depth(value: &Value) -> usize {
    match value {
        Value::List(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Struct(fields) | Value::Map(fields) => {
            1 + fields.iter().map(|(_, value)| depth(value)).max().unwrap_or(0)
        }
        _ => 0,
    }
}

/// A value that is no record gets one column.
fn into_fields(value: Value) -> Result<Fields> {
    ensure!(depth(&value) <= DEPTH_MAX, "the value is deeper than {DEPTH_MAX}");
    Ok(if let Value::Struct(fields) = value { fields } else { vec![("value".into(), value)] })
}

pub struct Registry {
    client: reqwest::Client,
    url: Url,
    schemas: BTreeMap<SchemaId, Schema>,
}

impl Registry {
    pub fn new(url: &str) -> Result<Registry> {
        Ok(Registry {
            client: http::client()?,
            url: http::parse_url(url).context("--registry")?,
            schemas: BTreeMap::new(),
        })
    }

    /// Looks up the schemas of the rows. Returns the shortest time for which one of them has been unknown.
    pub async fn load(&mut self, rows: &[Row]) -> Result<Option<Duration>> {
        let ids: BTreeSet<SchemaId> = rows.iter().filter_map(Frame::of).map(|frame| frame.id).collect();
        if self.schemas.len() > SCHEMAS_MAX {
            self.schemas.retain(|id, _| ids.contains(id));
        }
        for id in &ids {
            let since = match self.schemas.get(id) {
                None => None,
                Some(Schema::Unknown { since, asked_at }) if asked_at.elapsed() >= LOOKUP_INTERVAL => Some(*since),
                Some(_) => continue,
            };
            let found = self.look_up(*id).await.context("schema registry")?;
            let asked_at = Instant::now();
            self.schemas.insert(*id, found.unwrap_or(Schema::Unknown { since: since.unwrap_or(asked_at), asked_at }));
        }
        let unknown_times = ids.iter().filter_map(|id| match self.schemas[id] {
            Schema::Unknown { since, asked_at } => Some(asked_at - since),
            _ => None,
        });
        Ok(unknown_times.min())
    }

    /// Returns when each schema is loaded, or surely does not exist. `known` has decoded earlier rows of the table.
    pub async fn wait_for(&mut self, rows: &[Row], known: Option<SchemaId>) -> Result<()> {
        while let Some(unknown_for) = self.load(rows).await? {
            if unknown_for >= UNKNOWN_TIME_MIN {
                let is_right = match known.filter(|_| self.known_id().is_none()) {
                    Some(id) => self.look_up(id).await.context("schema registry")?.is_some(),
                    None => self.known_id().is_some(),
                };
                ensure!(is_right, Fatal("the registry has none of the records' schemas: check --registry".into()));
                break;
            }
            if unknown_for.is_zero() {
                tracing::warn!("the registry lacks the schema of a record: waiting for up to a minute");
            }
            tokio::time::sleep(LOOKUP_INTERVAL).await;
        }
        Ok(())
    }

    /// The newest one that was found.
    pub fn known_id(&self) -> Option<SchemaId> {
        self.schemas.iter().rfind(|(_, schema)| !matches!(schema, Schema::Unknown { .. })).map(|(id, _)| *id)
    }

    async fn get(&self, url: Url) -> Result<Option<Registered>> {
        // Older registries have no route for GUIDs, and any bytes may look like one.
        let is_guid = url.path().contains("/schemas/guids/");
        let response = http::send(&self.client, self.client.get(url).build()?).await?;
        let error: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let is_absent = error["error_code"].as_i64().is_some_and(|code| is_guid || NOT_FOUND.contains(&code));
        if response.status == 404 && is_absent { Ok(None) } else { response.json().map(Some) }
    }

    async fn look_up(&self, id: SchemaId) -> Result<Option<Schema>> {
        let url = match id {
            SchemaId::Number(id) => http::join(&self.url, &["schemas", "ids", &id.to_string()]),
            SchemaId::Guid(id) => http::join(&self.url, &["schemas", "guids", &id.to_string()]),
        };
        let Some(Registered { schema, schema_type, references }) = self.get(url).await? else { return Ok(None) };
        let Some(references) = self.follow(references).await? else { return Ok(None) };
        let parsed = match schema_type.as_deref().unwrap_or("AVRO") {
            "AVRO" => avro::AvroSchema::parse(&schema, &references).map(|of| Schema::Avro(Box::new(of))),
            "PROTOBUF" => protobuf::compile(schema, references).map(Schema::Protobuf),
            "JSON" => Ok(Schema::Json),
            other => Err(anyhow::anyhow!("its type is {other}")),
        };
        Ok(Some(parsed.unwrap_or_else(|e| Schema::Unusable(one_line(&e)))))
    }

    /// The texts of the references and of theirs, by name. `None` if one does not exist.
    async fn follow(&self, references: Option<Vec<Reference>>) -> Result<Option<BTreeMap<String, String>>> {
        let mut pending = std::collections::VecDeque::from(references.unwrap_or_default());
        let mut texts = BTreeMap::new();
        while let Some(Reference { name, subject, version }) = pending.pop_front() {
            if texts.contains_key(&name) || texts.len() == REFERENCES_MAX {
                continue;
            }
            let mut url = http::join(&self.url, &["subjects", &subject, "versions", &version.to_string()]);
            url.query_pairs_mut().append_pair("deleted", "true");
            let Some(found) = self.get(url).await? else { return Ok(None) };
            pending.extend(found.references.unwrap_or_default());
            texts.insert(name, found.schema);
        }
        Ok(Some(texts))
    }

    /// For each type of the rows, a record in which no field is null or empty.
    pub fn examples(&self, rows: &[Row]) -> impl Iterator<Item = Fields<'static>> {
        let mut seen = HashSet::new();
        rows.iter().filter_map(Frame::of).filter_map(move |mut frame| {
            let example = match self.schemas.get(&frame.id)? {
                Schema::Avro(schema) => seen.insert((frame.id, Vec::new())).then(|| schema.example()),
                Schema::Protobuf(file) => {
                    let indexes = frame.take_indexes().ok()?;
                    seen.insert((frame.id, indexes.clone())).then(|| protobuf::example(file, &indexes))
                }
                _ => None,
            };
            example?.and_then(into_fields).ok()
        })
    }

    pub fn decode<'a>(&self, row: &'a Row) -> Result<Fields<'a>> {
        let mut frame = Frame::of(row).context("the value has no schema id")?;
        match (&self.schemas[&frame.id], frame.id) {
            (Schema::Avro(schema), _) => into_fields(schema.decode(frame.payload)?),
            (Schema::Protobuf(file), _) => into_fields(protobuf::decode(file, &frame.take_indexes()?, frame.payload)?),
            (Schema::Json, _) => parse_json(frame.payload),
            (Schema::Unusable(cause), _) => bail!("the schema cannot be used: {cause}"),
            (Schema::Unknown { .. }, SchemaId::Number(id)) => bail!("the registry lacks schema {id} or a reference"),
            (Schema::Unknown { .. }, SchemaId::Guid(id)) => bail!("the registry lacks schema {id} or a reference"),
        }
    }
}
