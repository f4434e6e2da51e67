//! The flags of `milepost cost`.

use std::path::PathBuf;

use clap::{Arg, Args};

use super::{Cloud, ClusterArgs};

#[derive(Debug, Args)]
#[command(arg = cloud_flag())]
pub struct CostArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Seconds for which a running cluster is measured; 0 for the time since the start of each broker
    #[arg(long, default_value_t = 10, conflicts_with = "mb_per_second")]
    pub seconds: u16,
    /// Print JSON instead of tables
    #[arg(long)]
    pub json: bool,
    /// Compute the cost of a planned cluster whose producers write this much in total, after compression
    #[arg(long, value_parser = positive, help_heading = PLANNED, conflicts_with_all = ["bootstrap", "internal"])]
    pub mb_per_second: Option<f64>,
    #[command(flatten)]
    pub planned: PlannedArgs,
}

const PLANNED: &str = "Planned cluster";

#[derive(Debug, Args)]
#[command(next_help_heading = PLANNED)]
#[group(multiple = true, requires = "mb_per_second")]
pub struct PlannedArgs {
    /// Brokers in all zones
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub brokers: u32,
    /// Zones with brokers and clients [default: 3, or the number of brokers if it is lower]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub zones: Option<u32>,
    /// Topics that are written to
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub topics: u32,
    /// Partitions of all topics [default: 16 for each topic]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub partitions: Option<u32>,
    /// How often each record is consumed
    #[arg(long, default_value_t = 1)]
    pub fan_out: u32,
    /// Consumers in all groups
    #[arg(long, default_value_t = 0)]
    pub group_members: u32,
    /// Size of the batches of producers. Without this flag, a light load has smaller ones, down to one record of 1 KB
    #[arg(long, default_value_t = 16.0, value_parser = positive)]
    pub batch_kb: f64,
    /// Producers are idempotent
    #[arg(long)]
    pub idempotent: bool,
    /// The setting `puts_per_second` of each broker
    #[arg(long, default_value_t = 10.0, value_parser = positive)]
    pub puts_per_second: f64,
    /// The setting `object_bytes`
    #[arg(long, default_value_t = 7.34, value_parser = positive)]
    pub object_mb: f64,
    /// File with prices, as in the setting `prices_file` [default: list prices of the cloud]
    #[arg(long)]
    pub prices_file: Option<PathBuf>,
}

/// Not a field of [`PlannedArgs`], which programs may build with a struct literal.
fn cloud_flag() -> Arg {
    Arg::new("cloud")
        .long("cloud")
        .value_name("CLOUD")
        .value_parser(clap::value_parser!(Cloud))
        .requires("mb_per_second")
        .help_heading(PLANNED)
        .help("The cloud whose list prices apply [default: aws]")
}

fn positive(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|number| (1e-6..=1e9).contains(number)).ok_or("must be a number from 0.000001 to 1e9")
}
