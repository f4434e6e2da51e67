//! The log entries that a coordinator proposes to its shard.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesOrdered, StreamExt};
use milepost_base::rpc::RpcResponse;
use milepost_records::commit::{Sequencers, decode_outcome};
use milepost_shard::{EntryOutcome, ShardEntry};
use milepost_types::ShardId;
use milepost_wire::protocol::ErrorCode;

/// The outcome of an applied entry, if entries of its kind have one; or an error code for clients.
pub type ProposalResult = Result<Option<EntryOutcome>, ErrorCode>;

/// Log entries of a coordinator that are proposed and not yet applied, each with a context. Completed in order.
pub struct Proposals<C> {
    shard: ShardId,
    sequencers: Arc<Sequencers>,
    in_flight: FuturesOrdered<BoxFuture<'static, (C, RpcResponse)>>,
}

impl<C: Send + 'static> Proposals<C> {
    pub(super) fn new(shard: ShardId, sequencers: Arc<Sequencers>) -> Proposals<C> {
        Proposals { shard, sequencers, in_flight: FuturesOrdered::new() }
    }

    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Proposes an entry. The runtime passes its result and the context to
    /// [`Coordinator::complete_proposal`](crate::Coordinator::complete_proposal).
    pub fn propose(&mut self, entry: &ShardEntry, context: C) {
        let response = self.sequencers.propose(self.shard, entry.encode());
        let response = async move { (context, response.await.unwrap_or(RpcResponse::OutcomeUnknown)) };
        self.in_flight.push_back(response.boxed());
    }

    /// Like [`Proposals::propose`], for an entry that no client waits for: it waits while the shard has too many
    /// proposals, instead of being rejected.
    pub fn propose_when_possible(&mut self, entry: &ShardEntry, context: C) {
        let sequencers = self.sequencers.clone();
        let shard = self.shard;
        let payload = entry.encode();
        let response = async move { (context, sequencers.propose_when_possible(shard, payload).await) };
        self.in_flight.push_back(response.boxed());
    }

    /// Waits for the result of the oldest entry in flight. `None` if there is none. Cancel safe.
    pub(super) async fn next_result(&mut self, not_leader: ErrorCode) -> Option<(C, ProposalResult)> {
        let (context, response) = self.in_flight.next().await?;
        Some((context, proposal_result(response, not_leader)))
    }

    /// Proposes an entry with the time of the shard's clock, from which the next coordinator continues. Nothing waits
    /// for its result.
    pub fn save_clock(&self, term: u64, clock_ms: u64) {
        let sequencers = self.sequencers.clone();
        let shard = self.shard;
        let payload = ShardEntry::AdvanceClock { term, clock_ms }.encode();
        tokio::spawn(async move { sequencers.propose_when_possible(shard, payload).await });
    }
}

/// Removes the items for the next log entry from a queue: at most `count_max` items with a total size of at most
/// `size_max`, but at least one item.
pub fn take_batch<T>(queue: &mut Vec<T>, count_max: usize, size_max: usize, size: impl Fn(&T) -> usize) -> Vec<T> {
    let mut total = 0;
    let fits = |item: &&T| {
        total += size(item);
        total <= size_max
    };
    let count = queue.iter().take(count_max).take_while(fits).count().max(1);
    queue.drain(..count.min(queue.len())).collect()
}

fn proposal_result(response: RpcResponse, not_leader: ErrorCode) -> ProposalResult {
    match response {
        RpcResponse::Done(body) if body.is_empty() => Ok(None),
        RpcResponse::Done(body) => match decode_outcome(&body) {
            Ok(EntryOutcome::Fenced) | Err(_) => {
                tracing::debug!("coordinator entry was not applied in its term");
                Err(not_leader)
            }
            Ok(outcome) => Ok(Some(outcome)),
        },
        RpcResponse::NotLeader { .. } => Err(not_leader),
        RpcResponse::OutcomeUnknown => Err(ErrorCode::CoordinatorNotAvailable),
        RpcResponse::Rejected(reason) => {
            tracing::warn!(reason, "coordinator entry was rejected");
            Err(ErrorCode::UnknownServerError)
        }
    }
}

#[cfg(test)]
mod tests {
    use milepost_records::commit::encode_outcome;

    use super::*;

    #[test]
    fn batches_are_limited_by_count_and_size() {
        let mut queue = vec![9, 1, 2, 3, 1, 1];
        let mut take = || take_batch(&mut queue, 2, 5, |size| *size);
        assert_eq!(take(), [9], "a batch is never empty");
        assert_eq!([take(), take(), take(), take()], [vec![1, 2], vec![3, 1], vec![1], vec![]]);
    }

    #[test]
    fn proposal_results_have_error_codes_for_clients() {
        let result = |response| proposal_result(response, ErrorCode::NotCoordinator);
        assert_eq!(result(RpcResponse::Done(bytes::Bytes::new())), Ok(None));
        let fenced = encode_outcome(&EntryOutcome::Fenced);
        assert_eq!(result(RpcResponse::Done(fenced)), Err(ErrorCode::NotCoordinator));
        assert_eq!(result(RpcResponse::OutcomeUnknown), Err(ErrorCode::CoordinatorNotAvailable));
        assert_eq!(result(RpcResponse::Rejected("too large".into())), Err(ErrorCode::UnknownServerError));
    }
}
