//! `milepost connections`, `log-level` and `support-bundle`. They send their requests to the client listener of each broker.
//! A broker that fails does not hide the results of the others, but the exit code is then 1.

use std::path::PathBuf;

use clap::Subcommand;
use milepost_admin::reports::ConnectionFilter;
use milepost_base::config::path;
use milepost_types::input;

use crate::args::{ChangeArgs, ConfigScope};

mod brokers;
mod connections;
mod log_level;
mod support_bundle;

#[derive(Debug, Subcommand)]
pub enum DiagnosisCommand {
    /// List the connections of clients, those with the most bytes first
    Connections {
        #[command(flatten)]
        filter: ConnectionFilter,
        #[command(flatten)]
        scope: ConfigScope,
    },
    /// Show the log levels of running brokers, or change them until the next restart
    LogLevel {
        /// As debug or milepost.fetch=trace, separated by commas or spaces. A level alone is for the logger milepost
        #[arg(value_name = "[LOGGER=]LEVEL", value_delimiter = ',', value_parser = logger_and_level)]
        levels: Vec<(String, String)>,
        /// Return to the levels of the setting `log_filter`
        #[arg(long, conflicts_with = "levels")]
        reset: bool,
        #[command(flatten)]
        scope: ConfigScope,
    },
    /// Write the state and configuration of the cluster to a JSON file, without secrets and records
    SupportBundle {
        /// The file to create
        #[arg(value_parser = path())]
        file: PathBuf,
        #[command(flatten)]
        args: ChangeArgs,
    },
}

/// Also accepts the forms of `log_filter`. Brokers check both parts.
fn logger_and_level(text: &str) -> Result<(String, String), &'static str> {
    let (logger, level) = text.split_once('=').unwrap_or(("milepost", text));
    let logger = input::trim(logger).to_lowercase().replace("::", ".");
    let level = if input::is_keyword(level, "warning") { "warn" } else { input::trim(level) };
    if logger.is_empty() || level.is_empty() {
        return Err("expected a level such as debug, or LOGGER=LEVEL");
    }
    Ok((logger, level.to_owned()))
}

pub async fn run(command: DiagnosisCommand) -> anyhow::Result<()> {
    match command {
        DiagnosisCommand::Connections { filter, scope } => connections::run(filter, &scope).await,
        DiagnosisCommand::LogLevel { levels, reset, scope } => log_level::run(&levels, reset, &scope).await,
        DiagnosisCommand::SupportBundle { file, args } => support_bundle::run(&file, &args).await,
    }
}
