//! The command line.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytesize::ByteSize;
use clap::error::ErrorKind;
use clap::{ArgGroup, Args, Parser, ValueEnum};
use milepost_connection::Connection;
use milepost_connection::{ClientSecurityArgs, HostPort, broker_address, path};
use milepost_types::input;

use crate::properties::{self, Properties};
use crate::registry::{Part, RegistryClient, SchemaId};
use crate::rows::{DeclaredColumn, Decoder, ExcludedField, PartitionBy};
use crate::table::{Catalog, Rest, Warehouse};

const REGISTRY_VARIABLE: &str = "MILEPOST_TABLES_REGISTRY";
/// For the program, its threads and its connections.
const PROCESS_BYTES: u64 = 32 << 20;
const TABLE_BYTES_MIN: u64 = 32 << 20;
/// Each needs a thread.
const TABLES_MAX: usize = 256;

/// Writes the topics of a Milepost cluster to Iceberg tables
#[derive(Parser)]
#[command(name = "milepost-tables", version)]
pub enum Command {
    /// Write each committed record as one row, and maintain the tables
    Run(Box<RunArgs>),
    /// Show the rows, files, errors and lag of tables
    Status {
        #[command(flatten)]
        tables: Box<TableArgs>,
        /// Print JSON, with the offset of each partition
        #[arg(long)]
        json: bool,
    },
    /// Decode the values in the lines of `milepost read --json`, from standard input
    Decode {
        /// URL of the schema registry, with USER:PASSWORD@ if needed
        #[arg(long, value_name = "URL", env = REGISTRY_VARIABLE, hide_env_values = true)]
        registry: String,
        /// File with the login for the registry, in the properties of Confluent's clients
        #[arg(long, value_name = "FILE", value_parser = path())]
        registry_config: Option<PathBuf>,
        /// Topic of the records. A registry with several contexts needs it to select the schemas
        #[arg(long, value_parser = name)]
        topic: Option<String>,
    },
}

#[derive(Args)]
#[command(group = ArgGroup::new("place").required(true))]
pub struct TableArgs {
    /// Each topic has one table
    #[arg(required = true, value_delimiter = ',', value_name = "TOPIC", value_parser = name)]
    pub topics: Vec<String>,
    /// A directory, or a URL with s3://, gs:// or az://. A table is in URL/NAMESPACE/TABLE
    #[arg(long, group = "place", value_name = "URL")]
    warehouse: Option<String>,
    /// URL of an Iceberg REST catalog, without /v1
    #[arg(long, group = "place", value_name = "URL")]
    catalog: Option<String>,
    /// File with Iceberg's properties for the catalog, such as warehouse, credential and s3.endpoint
    #[arg(long, conflicts_with = "warehouse", value_name = "FILE", value_parser = path())]
    catalog_config: Option<PathBuf>,
    /// Namespace of the tables. Dots separate its levels
    #[arg(long, default_value = "milepost", value_parser = name)]
    namespace: String,
    /// Name of the table [default: the topic, with _ for . and -]
    #[arg(long, value_parser = name)]
    table: Option<String>,
    /// Addresses of brokers, separated by commas [default: MILEPOST_BOOTSTRAP, --command-config, or 127.0.0.1:9092]
    #[arg(long, alias = "bootstrap-server", value_delimiter = ',', value_parser = broker_address)]
    bootstrap: Vec<HostPort>,
    #[command(flatten)]
    security: ClientSecurityArgs,
}

#[derive(Args)]
pub struct RunArgs {
    /// How values become columns
    #[arg(long, ignore_case = true)]
    pub format: Format,
    /// How keys become the fields of the column _kafka_key_fields
    #[arg(long, ignore_case = true, default_value = "raw", value_name = "FORMAT")]
    pub key_format: Format,
    /// URL of the schema registry, with USER:PASSWORD@ if needed
    #[arg(long, value_name = "URL", env = REGISTRY_VARIABLE, hide_env_values = true)]
    registry: Option<String>,
    /// File with the login for the registry, in the properties of Confluent's clients, such as bearer.auth.token
    #[arg(long, value_name = "FILE", value_parser = path())]
    registry_config: Option<PathBuf>,
    /// Write the records of this schema as invalid rows. Otherwise a schema that cannot be used stops its table
    #[arg(long = "ignore-schema", value_name = "ID")]
    pub ignored_schemas: Vec<SchemaId>,
    /// For the format protobuf: the result of protoc --include_imports --descriptor_set_out
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub descriptor: Option<PathBuf>,
    /// Full name of the values' message in --descriptor, such as shop.Order
    #[arg(long, value_name = "NAME")]
    pub message: Option<String>,
    /// Full name of the keys' message in --descriptor
    #[arg(long, value_name = "NAME")]
    pub key_message: Option<String>,
    /// Type of a column, such as price=double, at=timestamptz(ms), labels=json or items[].price=decimal(9,2).
    /// If the column has another type, the table is rewritten [default: inferred]
    #[arg(long = "column", value_name = "PATH=TYPE")]
    pub columns: Vec<DeclaredColumn>,
    /// Field that new rows do not have, also not in _kafka_value, such as user.email, _kafka_key_fields.email or _kafka_key
    #[arg(long = "exclude", value_name = "PATH")]
    pub excluded: Vec<ExcludedField>,
    /// A new table of --catalog is in URL/TABLE [default: the catalog chooses, or the location of the namespace]
    #[arg(long, conflicts_with = "warehouse", value_name = "URL", value_parser = location)]
    pub location: Option<String>,
    /// day(COLUMN), hour(COLUMN) or none [default for a new table: day(_kafka_timestamp)]
    #[arg(long, value_name = "TRANSFORM")]
    pub partition_by: Option<PartitionBy>,
    /// Time between commits. A full buffer is committed earlier
    #[arg(long, default_value = "1min", value_name = "TIME", value_parser = humantime::parse_duration)]
    pub commit_interval: Duration,
    /// Memory of the process, which the tables share equally
    #[arg(long, default_value = "512MiB", value_name = "SIZE", value_parser = size)]
    memory: ByteSize,
    /// Write the records that are committed now, maintain the tables, and exit
    #[arg(long)]
    pub once: bool,
    /// Consumer group that gets a copy of the offsets, for monitoring
    #[arg(long, default_value = "milepost-tables")]
    pub group: String,
    /// How long a replaced snapshot stays readable. It must exceed the longest query
    #[arg(long, default_value = "6h", value_name = "TIME", value_parser = humantime::parse_duration)]
    pub snapshot_retention: Duration,
    /// Neither merge files nor expire snapshots, for a catalog that does so itself
    #[arg(long)]
    pub no_maintenance: bool,
    /// Address for Prometheus metrics at /metrics
    #[arg(long, value_name = "HOST:PORT")]
    pub metrics_listen: Option<String>,
    #[command(flatten)]
    pub tables: TableArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
pub enum Format {
    /// Only the bytes
    Raw,
    /// A JSON object
    Json,
    /// Avro, Protobuf or JSON, with the id of a schema in --registry
    Registry,
    /// JSON with `schema` and `payload`, the default of Kafka Connect and Debezium
    ConnectJson,
    /// A message of --descriptor, without a prefix
    Protobuf,
    /// Text in UTF-8, in the field `value`
    String,
}

impl Format {
    pub fn name(self) -> String {
        self.to_possible_value().expect("none is hidden").get_name().to_owned()
    }
}

/// The sizes for one table. The rest of its share is for copies, encoders and metadata.
#[derive(Clone, Copy)]
pub struct Memory {
    pub buffer_bytes: usize,
    pub fetch_bytes: usize,
    pub file_bytes: usize,
    /// Before compression.
    pub row_group_bytes: usize,
}

fn name(text: &str) -> Result<String, &'static str> {
    let text = input::trim(text);
    let is_valid = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    is_valid.then(|| text.to_owned()).ok_or("expected letters, digits, '.', '_' and '-'")
}

fn size(text: &str) -> Result<ByteSize, String> {
    text.replace(char::is_whitespace, " ").parse()
}

fn location(text: &str) -> Result<String, &'static str> {
    let text = input::trim(text);
    text.contains(":/").then(|| text.to_owned()).ok_or("expected a URL, such as s3://BUCKET/PREFIX")
}

/// Confluent's clients accept their keys with a prefix too.
fn registry_properties(config: Option<&Path>) -> Result<Properties> {
    let all = properties::read("--registry-config", config)?.into_iter();
    Ok(all.map(|(key, value)| (key.trim_start_matches("schema.registry.").to_owned(), value)).collect())
}

pub fn registry_client(url: &str, config: Option<&Path>) -> Result<RegistryClient> {
    RegistryClient::new(url, &registry_properties(config)?)
}

/// Warns of the properties that are not used.
pub fn check_registry(url: &str, config: Option<&Path>) -> Result<()> {
    properties::warn_of_unused(
        "--registry-config",
        &registry_properties(config)?,
        &Vec::from_iter(RegistryClient::properties()),
    );
    registry_client(url, config).map(drop)
}

fn sql_name(name: &str) -> String {
    name.replace(['.', '-'], "_")
}

impl Command {
    pub fn checked(self) -> Result<Command, clap::Error> {
        let result = match &self {
            Command::Run(args) => args.check(),
            Command::Status { tables, .. } => tables.check(),
            Command::Decode { .. } => Ok(()),
        };
        result.map(|()| self).map_err(|e| clap::Error::raw(ErrorKind::ValueValidation, format!("{e}\n")))
    }
}

impl TableArgs {
    fn table_of(&self, topic: &str) -> String {
        sql_name(self.table.as_deref().unwrap_or(topic))
    }

    fn check(&self) -> Result<()> {
        ensure!(self.topics.len() <= TABLES_MAX, "a process takes at most {TABLES_MAX} topics");
        for (position, topic) in self.topics.iter().enumerate() {
            let table = self.table_of(topic);
            let is_unique = self.topics[..position].iter().all(|other| self.table_of(other) != table);
            ensure!(is_unique, "two topics would share the table {table}: give {topic} its own process and --table");
        }
        Ok(())
    }

    pub fn connection(&self) -> Result<Connection> {
        Connection::load(&self.bootstrap, &self.security, "milepost-tables")
    }

    fn catalog_properties(&self) -> Result<Properties> {
        properties::read("--catalog-config", self.catalog_config.as_deref())
    }

    /// Warns of the properties that are not used.
    pub fn check_catalog(&self) -> Result<()> {
        properties::warn_of_unused(
            "--catalog-config",
            &self.catalog_properties()?,
            &Vec::from_iter(Rest::properties()),
        );
        self.catalog_in(&[sql_name(&self.namespace)], &self.topics[0]).map(drop)
    }

    fn catalog_in(&self, namespace: &[String], topic: &str) -> Result<Catalog> {
        let table = &self.table_of(topic);
        match (&self.warehouse, &self.catalog) {
            (Some(url), _) => Warehouse::new(url, namespace, table).map(Catalog::Warehouse).context("--warehouse"),
            (_, url) => Rest::new(url.as_deref().unwrap_or_default(), self.catalog_properties()?, namespace, table)
                .map(|rest| Catalog::Rest(Box::new(rest)))
                .context("--catalog"),
        }
    }

    /// The place of the topic's table. Version 0.2.1 has replaced the dots of a namespace, and such a table is continued.
    pub async fn catalog(&self, topic: &str) -> Result<Catalog> {
        let levels: Vec<String> = self.namespace.split('.').map(sql_name).collect();
        let flat_name = sql_name(&self.namespace);
        let mut flat = self.catalog_in(std::slice::from_ref(&flat_name), topic)?;
        if levels.len() == 1 || levels.iter().any(String::is_empty) {
            return Ok(flat);
        }
        if flat.has_own_table().await? {
            tracing::warn!(
                "continuing the table in the namespace {flat_name}, where an earlier version has created it"
            );
            return Ok(flat);
        }
        self.catalog_in(&levels, topic)
    }
}

impl RunArgs {
    fn check(&self) -> Result<()> {
        self.tables.check()?;
        let needed = PROCESS_BYTES + TABLE_BYTES_MIN * self.tables.topics.len() as u64;
        ensure!(self.memory.0 >= needed, "--memory must be at least {}MiB for these topics", needed >> 20);
        for (part, flag, format, message_flag, message) in [
            (Part::Value, "--format", self.format, "--message", &self.message),
            (Part::Key, "--key-format", self.key_format, "--key-message", &self.key_message),
        ] {
            ensure!(format != Format::Registry || self.registry.is_some(), "{flag} registry needs --registry URL");
            let has_message = self.descriptor.is_some() && message.is_some();
            ensure!(
                format != Format::Protobuf || has_message,
                "{flag} protobuf needs --descriptor FILE and {message_flag} NAME"
            );
            ensure!(format == Format::Protobuf || message.is_none(), "{message_flag} needs {flag} protobuf");
            let excludes_field = self.excluded.iter().any(|field| field.part == part && field.is_field());
            ensure!(
                format != Format::String || !excludes_field,
                "{flag} string keeps the whole text, so it has no field to --exclude"
            );
        }
        for (position, column) in self.columns.iter().enumerate() {
            match column.part() {
                Part::Key => ensure!(self.key_format != Format::Raw, "{column} needs --key-format"),
                Part::Value => ensure!(self.format != Format::Raw, "--format raw has no --column"),
            }
            if let Some(other) = self.columns[..position].iter().find(|other| other.contradicts(column)) {
                bail!("{column} contradicts {other}");
            }
        }
        let excludes_value = self.excluded.iter().any(|field| field.part == Part::Value);
        ensure!(
            self.format != Format::Raw || !excludes_value,
            "--format raw keeps the whole value, so it has no --exclude"
        );
        let intervals = Duration::from_millis(1)..=Duration::from_hours(24);
        ensure!(intervals.contains(&self.commit_interval), "--commit-interval must be between 1ms and 24h");
        Ok(())
    }

    /// Checks the settings that all tables depend on.
    pub fn check_files(&self) -> Result<()> {
        self.tables.check_catalog()?;
        if [self.format, self.key_format].contains(&Format::Registry) {
            check_registry(self.registry.as_deref().unwrap_or_default(), self.registry_config.as_deref())?;
        }
        Decoder::new(self, "").map(drop)
    }

    pub fn registry_client(&self) -> Result<RegistryClient> {
        registry_client(self.registry.as_deref().unwrap_or_default(), self.registry_config.as_deref())
    }

    pub fn memory(&self) -> Memory {
        let share = (self.memory.0 - PROCESS_BYTES) as usize / self.tables.topics.len();
        Memory {
            buffer_bytes: share / 4,
            fetch_bytes: (share / 32).min(16 << 20),
            file_bytes: (share / 5).min(128 << 20),
            row_group_bytes: (share / 16).min(128 << 20),
        }
    }
}
