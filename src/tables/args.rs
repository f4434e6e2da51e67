//! The command line.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytesize::ByteSize;
use clap::error::ErrorKind;
use clap::{ArgGroup, Args, Parser, ValueEnum};

use crate::config::{ClientSecurityArgs, HostPort, broker_address, path};
use crate::kafka_client::{Connection, Properties};
use crate::rows::{DeclaredColumn, PartitionBy};
use crate::table::{Catalog, Rest, Warehouse};
use crate::types::input;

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
    },
}

#[derive(Args)]
#[command(group = ArgGroup::new("place").required(true))]
pub struct TableArgs {
    /// Each topic has one table
    #[arg(required = true, value_delimiter = ',', value_name = "TOPIC", value_parser = name)]
    topics: Vec<String>,
    /// A directory, or a URL with s3://, gs:// or az://. A table is in URL/NAMESPACE/TABLE
    #[arg(long, group = "place", value_name = "URL")]
    warehouse: Option<String>,
    /// URL of an Iceberg REST catalog, without /v1
    #[arg(long, group = "place", value_name = "URL")]
    catalog: Option<String>,
    /// File with Iceberg's properties for the catalog, such as warehouse, credential and s3.endpoint
    #[arg(long, conflicts_with = "warehouse", value_name = "FILE", value_parser = path())]
    catalog_config: Option<PathBuf>,
    /// Namespace of the tables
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
    /// URL of the schema registry, with USER:PASSWORD@ if needed
    #[arg(long, value_name = "URL", env = REGISTRY_VARIABLE, hide_env_values = true)]
    pub registry: Option<String>,
    /// Type of a column, such as price=double, at=timestamptz, labels=json or items[].price=decimal(9,2) [default: inferred]
    #[arg(long = "column", value_name = "PATH=TYPE")]
    pub columns: Vec<DeclaredColumn>,
    /// day(COLUMN), hour(COLUMN) or none [default for a new table: day(_kafka_timestamp)]
    #[arg(long, value_name = "TRANSFORM")]
    pub partition_by: Option<PartitionBy>,
    /// Time between commits. A full buffer is committed earlier
    #[arg(long, default_value = "1min", value_name = "TIME", value_parser = humantime::parse_duration)]
    pub commit_interval: Duration,
    /// Memory of the process, which the tables share equally
    #[arg(long, default_value = "512MiB", value_name = "SIZE")]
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
        Connection::load(&self.bootstrap, &self.security)
    }

    /// Each topic, and the place of its table.
    pub fn catalogs(&self) -> Result<Vec<(&str, Catalog)>> {
        let mut properties = BTreeMap::new();
        if let Some(path) = &self.catalog_config {
            let read = || Properties::decode(&std::fs::read(path)?);
            let file = read().with_context(|| format!("--catalog-config {}", path.display()))?;
            properties.extend(file.keys().filter_map(|key| Some((key.to_owned(), file.get(key)?.to_owned()))));
        }
        let namespace = sql_name(&self.namespace);
        let catalog = |table: &str| match (&self.warehouse, &self.catalog) {
            (Some(url), _) => Warehouse::new(url, &namespace, table).map(Catalog::Warehouse).context("--warehouse"),
            (_, url) => Rest::new(url.as_deref().unwrap_or_default(), properties.clone(), &namespace, table)
                .map(|rest| Catalog::Rest(Box::new(rest)))
                .context("--catalog"),
        };
        self.topics.iter().map(|topic| Ok((topic.as_str(), catalog(&self.table_of(topic))?))).collect()
    }
}

impl RunArgs {
    fn check(&self) -> Result<()> {
        self.tables.check()?;
        let needed = PROCESS_BYTES + TABLE_BYTES_MIN * self.tables.topics.len() as u64;
        ensure!(self.memory.0 >= needed, "--memory must be at least {}MiB for these topics", needed >> 20);
        ensure!(self.format != Format::Registry || self.registry.is_some(), "--format registry needs --registry URL");
        ensure!(self.format != Format::Raw || self.columns.is_empty(), "--format raw has no --column");
        let intervals = Duration::from_millis(1)..=Duration::from_hours(24);
        ensure!(intervals.contains(&self.commit_interval), "--commit-interval must be between 1ms and 24h");
        Ok(())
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
