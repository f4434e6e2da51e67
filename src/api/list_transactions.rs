use std::collections::HashSet;

use bytes::Bytes;
use kafka_protocol::messages::list_transactions_response::TransactionState;
use kafka_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse};
use milepost_base::runtime::now_ms;
use milepost_coordinator::group::consumer::TopicPattern;
use milepost_coordinator::wait_for_coordinator_read;
use milepost_security::{Operation, Resource};
use milepost_shard::transaction::TransactionMetadata;
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};
use tokio::task::yield_now;

use crate::{ApiResult, RequestContext};

/// Kafka's states, for the validation of filters. Some of them never occur here.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

/// ListTransactions (API 66, KIP-664): the transactional ids that this broker coordinates. Clients send the request to
/// every broker.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn list_transactions(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let transactions = &context.services.transactions;
    let request: ListTransactionsRequest = decode(version, body)?;
    let unknown = request.state_filters.iter().filter(|state| !STATES.contains(&state.as_str()));
    let response = ListTransactionsResponse::default().with_unknown_state_filters(unknown.cloned().collect());
    let pattern = request.transactional_id_pattern.as_deref().filter(|pattern| !pattern.is_empty());
    let Ok(pattern) = pattern.map(TopicPattern::parse).transpose() else {
        return encode(version, &response.with_error_code(ErrorCode::InvalidRegularExpression.code()));
    };
    let filters = Filters::new(&request);
    let now = now_ms();
    let mut states = Vec::new();
    for shard in transactions.shards.all() {
        match wait_for_coordinator_read(&shard, transactions.cluster.node_id()).await {
            Ok(()) => {}
            Err(ErrorCode::NotCoordinator) => continue,
            Err(error) => return encode(version, &response.with_error_code(error.code())),
        }
        let ids = shard.replica().read(|state| state.transactions().clone());
        let matching = ids.all().filter(|(_, id, transaction)| {
            filters.accept(transaction, now)
                && context.permissions.includes(Operation::Describe, Resource::TransactionalId(id))
        });
        states.extend(matching.map(|(_, id, transaction)| {
            TransactionState::default()
                .with_transactional_id(StrBytes::from_string(id.clone()).into())
                .with_producer_id(transaction.producer_id.into())
                .with_transaction_state(StrBytes::from_static_str(transaction.state.name()))
        }));
    }
    if let Some(pattern) = pattern {
        states = match with_matching_id(states, &pattern).await {
            Ok(matching) => matching,
            Err(error) => return encode(version, &response.with_error_code(error.code())),
        };
    }
    encode(version, &response.with_transaction_states(states))
}

/// The transactions whose whole id matches the pattern (KIP-1152). Ids longer than a topic name never match.
///
/// # Errors
/// INVALID_REGULAR_EXPRESSION if the pattern takes too many steps.
async fn with_matching_id(
    states: Vec<TransactionState>,
    pattern: &TopicPattern,
) -> Result<Vec<TransactionState>, ErrorCode> {
    let mut matching = Vec::new();
    for state in states {
        // A complex pattern takes a millisecond for each id.
        yield_now().await;
        if pattern.matches(&state.transactional_id).ok_or(ErrorCode::InvalidRegularExpression)? {
            matching.push(state);
        }
    }
    Ok(matching)
}

/// The other filters of a request. An empty one accepts every transaction.
struct Filters<'a> {
    states: HashSet<&'a str>,
    producer_ids: HashSet<i64>,
    duration_ms: i64,
}

impl<'a> Filters<'a> {
    fn new(request: &'a ListTransactionsRequest) -> Filters<'a> {
        Filters {
            states: request.state_filters.iter().map(|state| state.as_str()).collect(),
            producer_ids: request.producer_id_filters.iter().map(|id| id.0).collect(),
            duration_ms: request.duration_filter,
        }
    }

    fn accept(&self, transaction: &TransactionMetadata, now: i64) -> bool {
        let duration_ms = now.saturating_sub(transaction.started_at);
        (self.states.is_empty() || self.states.contains(transaction.state.name()))
            && (self.producer_ids.is_empty() || self.producer_ids.contains(&transaction.producer_id))
            && (self.duration_ms < 0 || duration_ms > self.duration_ms)
    }
}
