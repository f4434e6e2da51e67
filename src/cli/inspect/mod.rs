//! `milepost inspect`: prints Raft log entries as JSON lines, or the index of an object.
//!
//! Never writes. Can run while the broker is running.

mod raft_log;

use std::path::PathBuf;

use anyhow::Context;
use clap::Subcommand;
use milepost_base::config::{StoreUrl, StoreUrls};
use milepost_storage::{self as storage, ObjectKey};
use serde_json::to_string;

#[derive(Debug, Subcommand)]
pub enum InspectCommand {
    /// Print the entries of a Raft log
    RaftLog {
        /// Data directory of a broker
        dir: PathBuf,
    },
    /// Print the index of an object
    Object {
        /// Object store, or several separated by commas, as in the setting `store`
        #[arg(value_delimiter = ',', num_args = 1, required = true)]
        store: Vec<StoreUrl>,
        key: String,
    },
}

/// Runs `milepost inspect …`.
pub async fn run(command: InspectCommand) -> anyhow::Result<()> {
    match command {
        InspectCommand::RaftLog { dir } => raft_log::print_raft_log(&dir),
        InspectCommand::Object { store, key } => {
            let urls = StoreUrls::new(store).map_err(anyhow::Error::msg)?;
            let store = storage::open_cluster_store(&urls, None).await?;
            let key = ObjectKey::parse(&key).context("invalid object key")?;
            println!("{}", to_string(&storage::inspect(&*store, &key).await?)?);
            Ok(())
        }
    }
}
