//! Arguments of `milepost write`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum, value_parser};
use milepost_base::config::PointInTime;
use milepost_base::config::command_values::{key_and_value, name};

use crate::args::ChangeArgs;

#[derive(Debug, Args)]
pub struct WriteArgs {
    #[arg(value_parser = name)]
    pub topic: String,
    /// A line is a value, or a record as `read --format json` prints it [default: value]
    #[arg(long)]
    pub format: Option<InputFormat>,
    /// The key of all records that have none
    #[arg(long, short)]
    pub key: Option<String>,
    /// Each line has a key, this text, and the value. \t is a tab
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["key", "format"])]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub key_separator: Option<String>,
    /// A header for all records. May be repeated
    #[arg(long, short = 'H', value_name = "KEY=VALUE", value_parser = key_and_value)]
    pub header: Vec<(String, String)>,
    /// The timestamp of all records that have none: a time, or a duration before now [default: now]
    #[arg(long, value_name = "TIME")]
    pub timestamp: Option<PointInTime>,
    /// Write to this partition [default: by the key, as Kafka's Java producer does]
    #[arg(long, short, value_parser = value_parser!(i32).range(0..))]
    pub partition: Option<i32>,
    /// Write each record to the partition that its JSON names
    #[arg(long, conflicts_with = "partition", requires = "format")]
    pub keep_partitions: bool,
    /// Compression of the batches
    #[arg(long, default_value = "none")]
    pub compression: Compression,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum InputFormat {
    Value,
    Json,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}
