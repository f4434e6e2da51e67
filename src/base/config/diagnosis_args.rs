//! Arguments of `connections`, `log-level` and `support-bundle`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use serde::{Deserialize, Serialize};

use super::ChangeArgs;
use super::access_args::user;
use super::command_values::name;
use super::connection_args::path;
use super::maintenance_args::ConfigScope;
use crate::types::input;

/// The most connections in a report.
pub(crate) const CONNECTIONS_MAX: u16 = 10_000;

#[derive(Debug, Subcommand)]
pub(crate) enum DiagnosisCommand {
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

// Also a part of the request to brokers.
#[derive(Debug, Clone, Args, Serialize, Deserialize)]
pub(crate) struct ConnectionFilter {
    /// Only those of this user
    #[arg(long, value_parser = user)]
    pub user: Option<String>,
    /// Only those whose client id begins with this text
    #[arg(long, value_name = "PREFIX", value_parser = name)]
    pub client_id: Option<String>,
    /// Only those from this IP address
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// The most connections to print
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..=i64::from(CONNECTIONS_MAX)))]
    pub limit: u16,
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
