use milepost_shard::group::GroupChange;
use milepost_types::Slot;

use crate::group::RequestId;

/// An instruction of a group state machine to the
/// [`GroupCoordinator`](crate::group::coordinator::GroupCoordinator).
#[derive(Debug, Clone, PartialEq)]
pub enum CoordinatorCommand<Response, Proposal> {
    /// Send the response to this request.
    Respond(RequestId, Response),
    /// Propose the change to the shard's log, in the order of the commands. Then pass `proposal` and the result to the
    /// state machine's `complete_proposal`.
    Propose { slot: Slot, group_id: String, change: GroupChange, proposal: Proposal },
}

impl<Response, Proposal> CoordinatorCommand<Response, Proposal> {
    /// Converts a command of one group type to a command for all types.
    pub fn map<R, P>(
        self,
        map_response: impl Fn(Response) -> R,
        map_proposal: impl Fn(Proposal) -> P,
    ) -> CoordinatorCommand<R, P> {
        match self {
            CoordinatorCommand::Respond(request_id, response) => {
                CoordinatorCommand::Respond(request_id, map_response(response))
            }
            CoordinatorCommand::Propose { slot, group_id, change, proposal } => {
                CoordinatorCommand::Propose { slot, group_id, change, proposal: map_proposal(proposal) }
            }
        }
    }
}
