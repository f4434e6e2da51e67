//! Many Raft groups on one node, built on openraft.
//!
//! **In:** opaque payloads to replicate ([`RaftGroup::propose`]), a deterministic [`StateMachine`] per group, a store
//! for snapshots ([`SnapshotStore`]), the addresses of the other nodes ([`RaftNode::set_address`]) and a handler for
//! the application's own requests ([`Service`]).
//!
//! **Out:** applied entries in the same order on every replica, [`Leadership`] changes, responses to requests.
//!
//! **Promises**
//! * When a [`Proposal`] succeeds, its entry is durable on a majority and applied on this node.
//! * Proposals of one task enter the log in call order, and only in the term that the caller passed.
//! * [`ProposeError::NotLeader`] means that the entry is not in the log and never will be. After
//!   [`ProposeError::OutcomeUnknown`] it may still be applied.
//! * A vote is durable before it is granted. A failed write or sync is never retried: it poisons the log, and every
//!   group on the node stops with that reason.
//! * A replica that has applied different entries than most voters stops, and its data directory is rejected from then
//!   on.
//! * Secrets in the state of a group are only sent to its members ([`StateMachine::snapshot_without_secrets`]).
//! * A damaged log is rejected with the file and the byte position. Recovery removes only the incomplete end that a
//!   crash can leave.
//!
//! **Never:** interprets a payload, depends on objects, Kafka or zones, issues node ids, or uses time for anything but
//! timers.
//!
//! **Structure:** `node` starts everything and opens groups. `group` is the handle to one group, `replica` the part of
//! it that does not depend on the type of the state machine. openraft calls `log` (storage), `apply` (state machine)
//! and `network`, which sends through `transport`. `dispatch` passes the requests of other nodes to the replicas and to
//! the application.
//!
//! **Limits:** frames and queues are limited in bytes (see [`RaftConfig`]); a full queue is an error for the caller. A
//! group costs a few tasks: a node can run hundreds of groups, not thousands.

mod apply;
mod checksum;
mod codec;
mod config;
mod data_dir;
mod dispatch;
mod election_pacer;
mod error;
mod failover;
mod group;
mod heartbeat;
#[macro_use]
mod id;
mod address_shares;
pub mod inspect;
mod log;
mod log_limit;
mod messages;
mod network;
mod node;
mod replica;
pub mod runtime;
mod service;
#[cfg(feature = "simulation")]
pub mod simulation;
mod snapshot;
mod snapshot_file;
mod snapshot_transfer;
mod socket_meter;
mod state_machine;
mod sync;
mod transport;
mod types;

#[cfg(test)]
mod cluster_test;
#[cfg(test)]
mod decoders_test;
#[cfg(test)]
mod divergence_test;
#[cfg(test)]
mod golden_test;
#[cfg(test)]
mod membership_test;
#[cfg(test)]
mod quiet_test;
#[cfg(test)]
mod reopen_test;
#[cfg(test)]
mod snapshot_cluster_test;
#[cfg(test)]
mod storm_test;
#[cfg(test)]
mod testing;

pub use address_shares::{AddressShare, AddressShares, client_address};
pub use checksum::Divergence;
pub use config::{COMMIT_TIME_MAX, NodeIdentity, RaftConfig, SYNC_TIME_MAX};
pub use data_dir::DataDirUsage;
pub use error::{CallError, NodeError, ProposeError, ReadError, StateMachineError, WaitError};
pub use group::{Leadership, MemberProgress, Proposal, RaftGroup, ReplicationProgress, StateCopy};
pub use log::disk::{LogDisk, LogFile, open_disk};
pub use log_limit::LogLimit;
pub use node::{ClosedGroup, LogSyncs, RaftNode};
pub use service::{Caller, PeerIdentity, Service};
pub use socket_meter::{MeteredWriter, SocketHandle, SocketMeter, WireBytes};
pub use state_machine::{SnapshotStore, StateMachine, WriteSnapshot};
pub use transport::{APPEND_KIND, PeerClient, PeerTraffic, TlsConfigs, TransportTls, raft_kind_name};

id_type! {
    /// A member of a Raft cluster. The application issues one id per data directory and never reuses the id of a lost
    /// directory. 0 means "not a member yet".
    NodeId(u64)
}

id_type! {
    /// Id of a Raft group.
    GroupId(u32)
}

impl From<GroupId> for u64 {
    fn from(id: GroupId) -> u64 {
        id.0.into()
    }
}

/// Required by openraft's storage test suite.
#[cfg(test)]
impl From<u64> for NodeId {
    fn from(id: u64) -> NodeId {
        NodeId(id)
    }
}

/// The position of an entry in the log of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    pub index: u64,
    pub term: u64,
}
