//! Votes of a replica that was retired and opened again: see [`GroupLog::vote_floor`](crate::log::GroupLog::vote_floor).

use openraft::raft::{VoteRequest, VoteResponse};

use super::RaftReplica;
use crate::types::TypeConfig;

impl RaftReplica {
    /// Returns the response to a candidate whose log ends before the vote floor, or before a known commit.
    pub(super) fn reject_below_vote_floor(
        &self,
        request: &VoteRequest<TypeConfig>,
    ) -> Option<VoteResponse<TypeConfig>> {
        if request.last_log_id.map(|last| last.index) < self.parts.log.missing_commit() {
            return Some(VoteResponse::new(self.metrics().vote, None, false));
        }
        let floor = self.parts.log.vote_floor().filter(|floor| request.last_log_id < Some(*floor))?;
        Some(VoteResponse::new(self.parts.log.vote()?, Some(floor), false))
    }

    pub(crate) fn may_campaign(&self) -> bool {
        self.parts.log.may_campaign()
    }
}
