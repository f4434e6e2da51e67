//! `milepost topics restore` and `groups restore`, and the hints at them that destructive commands print.

mod configs;
mod group;
mod hint;
mod topic;

use clap::Args;
use serde::de::DeserializeOwned;

pub(super) use configs::{Configured, with_way_back};
pub(crate) use group::{RestoreGroupArgs, restore_group};
pub(super) use hint::{UndoPoint, hint_at_undelete};
pub(crate) use topic::{RestoreTopicArgs, restore_topic};

use milepost_admin::mirror::MirrorRequest;
use milepost_admin::mirror::undo::UndoRequest;
use milepost_base::config::PointInTime;

use crate::any_broker::AnyBroker;
use crate::args::ChangeArgs;
use crate::mirror::requests::change;

#[derive(Debug, Args)]
pub struct UndoArgs {
    /// A time (2026-03-01T08:00:00Z) or a duration before now (90min), within the restore window
    #[arg(long, value_name = "TIME")]
    pub to: PointInTime,
    /// Make the change
    #[arg(long)]
    pub execute: bool,
    #[command(flatten)]
    pub args: ChangeArgs,
}

/// Repeats the request until the broker has loaded the restore point.
async fn load<T: DeserializeOwned>(broker: &AnyBroker, request: UndoRequest) -> anyhow::Result<T> {
    let request = MirrorRequest::Undo(request);
    loop {
        match change(broker, &request).await? {
            Some(loaded) => return Ok(loaded),
            None => eprintln!("reading the log archive"),
        }
    }
}
