//! Finds the transaction of each transactional batch. The transaction coordinator verifies it before the batch is
//! stored. Also checks the permission for the transactional id.

use std::collections::HashMap;

use async_trait::async_trait;
use milepost_security::{Operation, Permissions, Resource};
use milepost_shard::BatchTransaction;
use milepost_types::{Partition, Producer};
use milepost_wire::batch::BatchHeader;
use milepost_wire::protocol::ErrorCode;
use milepost_wire::protocol::produce::ProduceRequest;

use crate::produce::accept::AcceptedPartition;
use crate::produce::{ProduceService, error_codes};

/// First Produce version that adds its partitions to the transaction implicitly (KIP-890, transaction version 2).
const ADDS_PARTITIONS_SINCE: i16 = 12;

/// Verifies transactions at their coordinators. Implemented by
/// [`TransactionVerifier`](milepost_coordinator::transaction::TransactionVerifier); this module must not import
/// coordinators.
#[async_trait]
pub trait VerifyTransaction: Send + Sync {
    /// Returns one result per partition, in the order of `partitions`: the number of the producer's open transaction if
    /// the partition is part of it, otherwise an error. With `add`, the coordinator first adds missing partitions, and
    /// begins a transaction if none is open.
    ///
    /// Transactions of a producer id are numbered from 1. If the producer's previous transaction is still ending, the
    /// coordinator may wait for it for a short time.
    ///
    /// # Errors
    /// The error codes of Kafka's coordinator. Produce translates them for its clients.
    async fn verify(
        &self,
        transactional_id: &str,
        producer: Producer,
        partitions: &[Partition],
        add: bool,
    ) -> Vec<Result<u64, ErrorCode>>;
}

/// The transaction that a producer's batches for one partition belong to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TransactionMembership {
    pub transaction: BatchTransaction,
    /// Read from this broker's replica of the partition, which may lag behind. If the partition rejects the batch, the
    /// producer retries, and then the coordinator verifies the transaction.
    pub unverified: bool,
}

pub(super) type TransactionMemberships = HashMap<(Producer, Partition), Result<TransactionMembership, ErrorCode>>;

/// Whether the request has transactional batches, but the client may not use its transactional id. If there is no such
/// id, [`ProduceService::transaction_memberships`] rejects them.
pub(super) fn is_transaction_denied(request: &ProduceRequest, permissions: &Permissions) -> bool {
    let id = request.transactional_id.as_deref().filter(|_| !permissions.is_unrestricted());
    id.is_some_and(|id| {
        has_transactional_batch(request) && !permissions.allows(Operation::Write, Resource::TransactionalId(id))
    })
}

fn has_transactional_batch(request: &ProduceRequest) -> bool {
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.any(|partition| {
        let mut rest = &partition.records[..];
        // Partitions with a damaged batch are rejected as a whole.
        while let Ok(header) = BatchHeader::peek(rest) {
            if header.attributes.is_transactional() {
                return true;
            }
            rest = &rest[header.total_len..];
        }
        false
    })
}

impl ProduceService {
    /// Finds the transactions of all accepted batches, with one coordinator request per producer. Partitions are not
    /// verified if their local replica has an open transaction of the producer (Kafka: `hasOngoingTransaction`). If
    /// that transaction has ended, the partition rejects the batch when the log entry is applied.
    pub(super) async fn transaction_memberships<'a>(
        &self,
        version: i16,
        transactional_id: Option<&str>,
        accepted: impl Iterator<Item = &'a AcceptedPartition>,
    ) -> TransactionMemberships {
        let adds_partitions = version >= ADDS_PARTITIONS_SINCE;
        let membership = |number, unverified| TransactionMembership {
            transaction: BatchTransaction { number, bumps_epoch: adds_partitions },
            unverified,
        };
        let mut memberships = TransactionMemberships::new();
        let mut to_verify: HashMap<Producer, Vec<Partition>> = HashMap::new();
        for accepted in accepted {
            for batch in accepted.batches.iter().filter(|batch| batch.header().attributes.is_transactional()) {
                let producer = batch.header().producer;
                let key = (producer, accepted.partition);
                if memberships.contains_key(&key) {
                    continue;
                }
                // A request without a transactional id must not append to an open transaction.
                let open = transactional_id.and_then(|_| self.open_transaction(accepted, producer));
                let local = open.map(|number| membership(number, true));
                memberships.insert(key, local.ok_or(ErrorCode::UnknownServerError));
                if local.is_none() {
                    to_verify.entry(producer).or_default().push(accepted.partition);
                }
            }
        }
        for (producer, partitions) in to_verify {
            let results = match transactional_id {
                Some(id) => self.verifier.verify(id, producer, &partitions, adds_partitions).await,
                None => vec![Err(ErrorCode::TransactionalIdAuthorizationFailed); partitions.len()],
            };
            for (partition, result) in partitions.into_iter().zip(results) {
                let result = result.map(|number| membership(number, false));
                let result = result.map_err(|e| error_codes::verification_error_code(e, version));
                memberships.insert((producer, partition), result);
            }
        }
        memberships
    }

    /// The number of the producer's open transaction, according to this broker's replica of the partition.
    fn open_transaction(&self, accepted: &AcceptedPartition, producer: Producer) -> Option<u64> {
        let shard = self.shards.get(accepted.shard)?;
        shard.replica().read(|state| {
            let state = state.partition_in_slot(accepted.slot)?.producer(producer.id)?;
            Some(state.open_transaction.filter(|_| state.epoch == producer.epoch)?.number)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use milepost_security::{AclStore, Authorizer, AuthorizerMode, Caller, Principal};
    use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};
    use milepost_wire::protocol::produce::{ProducePartition, ProduceTopic};
    use milepost_wire::protocol::{StrBytes, TopicRef};

    use super::*;

    #[test]
    fn a_transactional_id_needs_permission_if_any_batch_is_transactional() {
        let caller = Caller { principal: Principal::anonymous(), address: Ipv4Addr::LOCALHOST.into() };
        let authorizer = Arc::new(Authorizer { mode: AuthorizerMode::Acl, ..Authorizer::default() });
        let none = Permissions::new(&authorizer, &AclStore::default(), &caller);
        let request = |id: Option<&'static str>, transactional: &[bool]| {
            let mut records = Vec::new();
            for transactional in transactional.iter().copied() {
                let options = BatchOptions { transactional, ..BatchOptions::default() };
                records.extend_from_slice(&batch(&[NewRecord::value(b"v", 1)], &options));
            }
            let topic = TopicRef::Name(StrBytes::from_static_str("t"));
            let partitions = vec![ProducePartition { index: 0, records: records.into() }];
            ProduceRequest {
                transactional_id: id.map(StrBytes::from_static_str),
                acks: -1,
                timeout_ms: 0,
                topics: vec![ProduceTopic { topic, partitions }],
            }
        };
        let second_is_transactional = request(Some("id"), &[false, true]);
        assert!(is_transaction_denied(&second_is_transactional, &none));
        assert!(!is_transaction_denied(&second_is_transactional, &Permissions::unrestricted()));
        assert!(!is_transaction_denied(&request(Some("id"), &[false]), &none));
        assert!(!is_transaction_denied(&request(None, &[true]), &none));
    }
}
