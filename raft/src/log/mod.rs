//! The log that all groups of a node share.
//!
//! **In:** appends, votes, truncations and purges of many groups ([`GroupLog`], one per group, implements openraft's
//! log storage). **Out:** the stored entries, served from memory; at startup, the recovered state of all groups
//! ([`recover()`]).
//!
//! One thread writes ([`writer`]). It takes all queued operations, writes and syncs them together, then completes them.
//! The files are append-only segments; [`record`] defines their format. A segment is deleted when it contains no live
//! records. When most bytes are dead, the live records of the oldest segment are copied forward to the newest
//! ([`segments`]), so that groups with little traffic do not keep old segments alive.
//!
//! **Promises:** a vote for a new candidate or an append is only reported as done after its sync. After a failed write or
//! sync, neither is reported as done again. Recovery removes only data that a crash can have left incomplete at the end of the last
//! segment, and rejects all other damage.
//!
//! **Never:** reads a segment while running, except to copy it forward, or preallocates file space. File sizes
//! therefore grow only with data that has arrived, and a complete record with a wrong checksum is damage and not a torn
//! write.

mod copy_forward;
pub(crate) mod disk;
mod group_log;
pub(crate) mod record;
mod recovery;
mod segments;
mod sync_timer;
mod writer;

#[cfg(test)]
mod crash_test;
#[cfg(any(test, feature = "simulation"))]
pub(crate) mod disk_memory;
#[cfg(test)]
mod group_log_test;
#[cfg(test)]
mod suite_test;

pub(crate) use group_log::GroupLog;
pub(crate) use recovery::{GroupLogState, list_segments, recover};
pub(crate) use segments::segment_file_name;
pub(crate) use writer::{LogConfig, SharedLog};
