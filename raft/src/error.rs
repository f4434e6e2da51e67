use std::io;
use std::path::PathBuf;

use crate::{GroupId, NodeId};

/// The state machine cannot process an entry or a snapshot. Stops the replica.
#[derive(Clone, Debug, thiserror::Error)]
#[error("state machine rejected its input: {0}")]
pub struct StateMachineError(pub String);

#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("invalid configuration: {0}")]
    Config(String),
    #[error("{operation}: {cause}")]
    Io { operation: String, cause: io::Error },
    #[error("{0} is in use by another process")]
    Locked(PathBuf),
    /// The votes and entries of the node are lost. It must rejoin under a new id
    /// ([`crate::RaftConfig::log_must_exist`]).
    #[error("{dir} contains no log, but this node has run before and must not start again under its old id", dir = .0.display())]
    LogMissing(PathBuf),
    /// The bytes on disk differ from the bytes that were written. No file was changed. An operator has to inspect the
    /// file.
    #[error("{file} is damaged at byte {position}: {reason}", file = file.display())]
    Damaged { file: PathBuf, position: u64, reason: String },
    /// A replica in the directory has applied different entries than the rest of its group. Start with an empty
    /// directory.
    #[error("{dir} must not be used again: {reason}", dir = .dir.display())]
    Diverged { dir: PathBuf, reason: String },
    /// The directory belongs to another cluster or node.
    #[error("{dir} belongs to {found}, not to {expected}", dir = dir.display())]
    WrongIdentity { dir: PathBuf, found: String, expected: String },
    #[error("group {0} is already open")]
    AlreadyOpen(GroupId),
    /// This node does not lead the group. Send the request to `leader`.
    #[error("not the leader (leader: {leader:?})")]
    NotLeader { leader: Option<NodeId> },
    /// The group does not allow the change. Nothing happened.
    #[error("rejected: {0}")]
    Refused(String),
    #[error("not finished in time: {0}")]
    Timeout(String),
    /// The replica or the node has stopped. Restart the process.
    #[error("stopped: {0}")]
    Stopped(String),
}

impl NodeError {
    pub(crate) fn io(operation: impl Into<String>) -> impl FnOnce(io::Error) -> NodeError {
        let operation = operation.into();
        move |cause| NodeError::Io { operation, cause }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was not delivered. It is safe to send it again.
    #[error("peer is unreachable: {0}")]
    Unreachable(String),
    /// The request was sent, but there was no response. The peer may have processed it.
    #[error("no response: {0}")]
    OutcomeUnknown(String),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The payload is not in the log and never will be.
    #[error("not the leader in that term (leader: {leader:?})")]
    NotLeader { leader: Option<NodeId> },
    /// The payload may still be applied.
    #[error("outcome of the proposal is unknown: {reason}")]
    OutcomeUnknown { reason: String },
    /// The payload is not in the log and never will be.
    #[error("payload of {bytes} bytes is above the limit of {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// The replica has stopped. The other replicas may still apply proposals that were enqueued earlier.
    #[error("replica has stopped")]
    Stopped,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("not the leader (leader: {leader:?})")]
    NotLeader { leader: Option<NodeId> },
    /// This node considers itself the leader, but no majority confirmed it.
    #[error("no majority responded")]
    NoQuorum,
    #[error("replica has stopped")]
    Stopped,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    #[error("not applied in time")]
    Timeout,
    #[error("replica has stopped")]
    Stopped,
}
