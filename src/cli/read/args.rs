//! Arguments of `milepost read`.

use std::path::PathBuf;

use clap::{Args, ValueEnum, value_parser};
use milepost_base::config::{PointInTime, StoreUrl, path};
use milepost_types::input;
use serde::{Deserialize, Serialize};

use crate::args::{ChangeArgs, Isolation, TopicSelection};

#[derive(Debug, Args)]
pub struct ReadArgs {
    /// A topic, several as in a,b or 'shop-.*', or partitions as in orders:0,3 or orders:0-2
    #[arg(value_name = "TOPIC[:PARTITIONS]")]
    pub topic: TopicSelection,
    /// Where to begin: earliest, latest, a time (2026-03-01T08:00:00Z) or a duration before now (90min)
    #[arg(long, default_value = "earliest", value_name = "TIME", value_parser = log_position)]
    pub from: LogPosition,
    /// Begin at this offset, which each selected partition must have. -10 is up to ten offsets before each end
    #[arg(long, conflicts_with = "from", value_name = "OFFSET", allow_negative_numbers = true)]
    pub from_offset: Option<i64>,
    /// Begin with the newest N records of all selected partitions together, in the order of their timestamps
    #[arg(long, value_name = "N", conflicts_with_all = ["from", "from_offset", "output"])]
    #[arg(value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub last: Option<u32>,
    /// End before the first record at or after this time [default: at the end offsets when the command starts]
    #[arg(long, value_name = "TIME")]
    pub to: Option<PointInTime>,
    /// Wait for new records, and do not end
    #[arg(long, short, conflicts_with = "to")]
    pub follow: bool,
    /// End after this many records
    #[arg(long, short = 'n', conflicts_with = "output", value_parser = value_parser!(u64).range(1..))]
    pub count: Option<u64>,
    /// Whether to leave out the records of aborted and open transactions
    #[arg(long, default_value = "read_committed")]
    pub isolation: Isolation,
    /// A line with the value, a line of JSON, or Kafka's record batches [default: value; json with --json or --output]
    #[arg(long)]
    pub format: Option<OutputFormat>,
    /// Write a file for each partition to this directory. A later run continues where this one has ended
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub output: Option<PathBuf>,
    /// Load compacted records from this store with your own credentials, for brokers with direct_reads=keys
    #[arg(long, value_name = "URL")]
    pub store: Option<StoreUrl>,
    /// Get all records from a broker, also if it offers direct reads
    #[arg(long, conflicts_with = "store")]
    pub no_direct: bool,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Clone, Copy)]
pub enum LogPosition {
    Earliest,
    Latest,
    Time(PointInTime),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutputFormat {
    Value,
    Json,
    Batches,
}

fn log_position(text: &str) -> Result<LogPosition, String> {
    match input::trim(text).to_ascii_lowercase().as_str() {
        "earliest" | "beginning" | "start" | "oldest" => Ok(LogPosition::Earliest),
        "latest" | "end" | "newest" => Ok(LogPosition::Latest),
        // As a duration, it would mean the end of the log.
        "0" | "-0" => Err("write earliest, or --from-offset 0".to_owned()),
        _ => text
            .parse()
            .map(LogPosition::Time)
            .map_err(|e| format!("{e}; or earliest, latest, --from-offset or --last")),
    }
}
