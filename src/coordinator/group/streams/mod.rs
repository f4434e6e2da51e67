//! Streams groups (KIP-1071): the coordinator assigns the tasks of a Kafka Streams application.
//!
//! - **In**: heartbeats, with the topology in the first one; topics and configs; the time.
//! - **Out**: active and standby tasks, missing internal topics, and the endpoints for queries.
//! - **Promises**: a task is active in one member, and a process has one copy of it. A member gets a task only after the
//!   previous owner has confirmed its revocation or was removed. Responses contain only committed changes.
//! - **Never**: creates topics (the handler does, with the caller's ACLs); warm-up tasks, patterns, or another topology
//!   while the group has members.
//! - **Limits**: the constants of `layout.rs` and `group.rs`.
//!
//! Streams groups do not use `modern`. A group is changed in its stored form, and the log entry is the difference to the
//! previous revision.

mod assignor;
mod group;
mod groups;
mod layout;
mod messages;
mod reconcile;
#[cfg(test)]
mod test;

pub(super) use group::{Inputs, StreamsGroup};
pub(super) use groups::StreamsGroups;
pub use layout::{Layout, check_topology};
pub use messages::*;

pub(super) const GROUP_TYPE: &str = "streams";
