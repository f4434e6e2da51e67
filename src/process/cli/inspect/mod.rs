//! `milepost inspect`: prints Raft log entries as JSON lines, or the index of an object.
//!
//! Never writes. Can run while the broker is running.

mod raft_log;

use anyhow::Context;
use serde_json::to_string;

use crate::config::{InspectCommand, StoreUrls};
use crate::storage::{self, ObjectKey};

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
