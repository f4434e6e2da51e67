//! `milepost topics restore` and `groups restore`, and the hints at them that destructive commands print.

mod configs;
mod group;
mod hint;
mod topic;

use serde::de::DeserializeOwned;

pub(super) use configs::{Configured, with_way_back};
pub(crate) use group::restore_group;
pub(super) use hint::{UndoPoint, hint_at_undelete};
pub(crate) use topic::restore_topic;

use crate::cli::any_broker::AnyBroker;
use crate::cli::mirror::requests::change;
use crate::mirror::MirrorRequest;
use crate::mirror::undo::UndoRequest;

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
