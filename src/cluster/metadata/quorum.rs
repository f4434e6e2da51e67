use std::time::Duration;

use bytes::Bytes;
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_raft::{NodeId, ReplicationProgress};
use milepost_types::ROOT_SHARD;
use serde::{Deserialize, Serialize};

use crate::metadata::{Cluster, MetadataError};

/// The members of the root shard and their replication progress, according to its leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum {
    pub term: u64,
    pub leader: NodeId,
    /// Index of the last committed entry.
    pub commit_index: u64,
    pub members: Vec<QuorumMember>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumMember {
    pub node: NodeId,
    pub voter: bool,
    /// Index of the last entry known to be replicated to this member.
    pub match_index: Option<u64>,
    /// Milliseconds since the member's last acknowledgement.
    pub silent_ms: Option<u64>,
}

impl Quorum {
    pub fn new(leader: NodeId, progress: ReplicationProgress) -> Quorum {
        let members = progress.members.into_iter().map(|member| QuorumMember {
            node: member.node,
            voter: member.is_voter,
            match_index: member.matched,
            silent_ms: member.since_last_ack.map(|silent| silent.as_millis() as u64),
        });
        Quorum { term: progress.term, leader, commit_index: progress.committed, members: members.collect() }
    }

    /// Index of the last entry in the leader's log.
    pub fn last_log_index(&self) -> u64 {
        let leader = self.members.iter().find(|member| member.node == self.leader);
        leader.and_then(|leader| leader.match_index).unwrap_or(self.commit_index)
    }
}

impl Cluster {
    /// Returns the members of the root shard, from its leader.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`] if the leader was not reached in time.
    pub async fn quorum(&self, timeout: Duration) -> Result<Quorum, MetadataError> {
        let known_leader = || self.root().leadership().borrow().leader;
        let response =
            rpc::call_leader(self.node(), ROOT_SHARD, known_leader, rpc::DESCRIBE_QUORUM, Bytes::new(), timeout).await;
        let response = response.map_err(|_: LeaderError| MetadataError::Unavailable)?;
        rmp_serde::from_slice(&response).map_err(|_| MetadataError::OutcomeUnknown)
    }

    /// Handles [`rpc::DESCRIBE_QUORUM`].
    pub fn handle_describe_quorum(&self) -> RpcResponse {
        let leadership = *self.root().leadership().borrow();
        match self.root().progress().filter(|_| leadership.is_ready) {
            Some(progress) => {
                let quorum = Quorum::new(self.node_id(), progress);
                RpcResponse::Done(rmp_serde::to_vec(&quorum).expect("writing to memory does not fail").into())
            }
            None => RpcResponse::NotLeader { leader: leadership.leader.filter(|leader| *leader != self.node_id()) },
        }
    }
}
