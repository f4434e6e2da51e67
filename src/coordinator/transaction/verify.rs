//! Verifies transactional batches: the broker that receives a batch sends a request to the coordinator of its
//! transaction.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{BufMut, Bytes, BytesMut};
use milepost_base::rpc::{self, RpcResponse};
use milepost_cluster::metadata::{Cluster, TRANSACTION_STATE};
use milepost_cluster::replica::{LeaderCandidates, LocalShard, LocalShards};
use milepost_records::commit::with_shard;
use milepost_records::produce::VerifyTransaction;
use milepost_shard::transaction::{input_shard, put_partitions, read_partitions};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{Partition, Producer, ShardId, TopicId};
use milepost_wire::protocol::ErrorCode;

use crate::coordinator_partition;
use crate::transaction::TransactionCoordinators;
use crate::transaction::state_machine::{AddPartitions, TransactionRequest, TransactionResponse};

/// Longer than a change of the coordinator, which takes about a second. After this time, the producer gets a retriable
/// error.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Client of the transaction coordinators of all brokers.
pub struct TransactionVerifier {
    cluster: Cluster,
    shards: Arc<LocalShards>,
}

/// A request to check that partitions belong to the producer's open transaction, or to add them to it.
#[derive(Debug, PartialEq, Eq)]
pub struct VerifyRequest {
    /// The partition of `__transaction_state` that the transactional id belongs to.
    pub state_partition: Partition,
    pub id: String,
    pub producer: Producer,
    pub add: bool,
    pub partitions: Vec<(Partition, ShardId)>,
}

impl TransactionVerifier {
    pub fn new(cluster: Cluster, shards: Arc<LocalShards>) -> Self {
        TransactionVerifier { cluster, shards }
    }

    async fn send(
        &self,
        id: &str,
        producer: Producer,
        partitions: &[Partition],
        add: bool,
    ) -> Result<Vec<Result<u64, ErrorCode>>, ErrorCode> {
        let view = self.cluster.view();
        let topic = view.topic_by_name(TRANSACTION_STATE).filter(|topic| topic.is_live());
        let located = topic.and_then(|topic| coordinator_partition(topic, id));
        let (shard, state_partition) = located.ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let find_shard = |partition: &Partition| {
            if let Some(shard) = input_shard(partition) {
                return Some((*partition, shard));
            }
            let placement = &view.topic(partition.topic)?.placement;
            Some((*partition, *placement.get(usize::try_from(partition.index).ok()?)?))
        };
        let partitions: Option<Vec<(Partition, ShardId)>> = partitions.iter().map(find_shard).collect();
        let partitions = partitions.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let request = VerifyRequest { state_partition, id: id.to_owned(), producer, add, partitions };
        let body = with_shard(shard, &request.encode());
        let leader = LeaderCandidates::new(self.cluster.clone(), self.shards.clone(), shard);
        let response = leader.call(rpc::VERIFY_TRANSACTION, body, TIMEOUT).await.map_err(|e| {
            tracing::debug!(shard = shard.0, %id, error = %e, "transaction coordinator not reached");
            ErrorCode::CoordinatorNotAvailable
        })?;
        let results = decode_verify_response(&response).map_err(|_| ErrorCode::CoordinatorNotAvailable)?;
        let is_complete = results.len() == request.partitions.len();
        if is_complete { Ok(results) } else { Err(ErrorCode::CoordinatorNotAvailable) }
    }
}

#[async_trait]
impl VerifyTransaction for TransactionVerifier {
    async fn verify(
        &self,
        transactional_id: &str,
        producer: Producer,
        partitions: &[Partition],
        add: bool,
    ) -> Vec<Result<u64, ErrorCode>> {
        if transactional_id.is_empty() {
            return vec![Err(ErrorCode::InvalidRequest); partitions.len()];
        }
        let results = self.send(transactional_id, producer, partitions, add).await;
        results.unwrap_or_else(|error| vec![Err(error); partitions.len()])
    }
}

/// Handles a [`VerifyRequest`] on the leader of the shard.
pub async fn handle_verify(coordinators: &TransactionCoordinators, shard: &LocalShard, body: Bytes) -> RpcResponse {
    let Ok(request) = VerifyRequest::decode(&body) else {
        return RpcResponse::Rejected("malformed verify request of a transaction".into());
    };
    let VerifyRequest { state_partition, id, producer, add, partitions } = request;
    let count = partitions.len();
    let request = if add {
        TransactionRequest::Add(AddPartitions { producer, partitions })
    } else {
        let partitions = partitions.into_iter().map(|(partition, _)| partition).collect();
        TransactionRequest::Verify { producer, partitions }
    };
    let results = match coordinators.call(shard.id, state_partition, &id, request).await {
        TransactionResponse::Failed(ErrorCode::NotCoordinator | ErrorCode::CoordinatorLoadInProgress) => {
            return RpcResponse::NotLeader { leader: shard.leader() };
        }
        TransactionResponse::Failed(error) => vec![Err(error); count],
        TransactionResponse::Added { txn_no } => vec![Ok(txn_no); count],
        TransactionResponse::Verified(results) => results,
        TransactionResponse::Producer(_) | TransactionResponse::NeedsProducerId => return RpcResponse::OutcomeUnknown,
    };
    RpcResponse::Done(encode_verify_response(&results))
}

impl VerifyRequest {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64 + self.id.len());
        out.put_slice(self.state_partition.topic.as_bytes());
        varint::put(&mut out, self.state_partition.index as u64);
        varint::put_bytes(&mut out, self.id.as_bytes());
        varint::put_signed(&mut out, self.producer.id);
        varint::put_signed(&mut out, self.producer.epoch.into());
        out.put_u8(self.add.into());
        put_partitions(&mut out, &self.partitions);
        out.freeze()
    }

    pub fn decode(bytes: &[u8]) -> Result<VerifyRequest, MalformedBytes> {
        let mut r = VarintReader::new(bytes);
        let state_partition = Partition { topic: TopicId::from_bytes(r.array()?), index: r.int()? };
        let id = r.string()?;
        let producer = Producer { id: r.signed()?, epoch: r.signed_int()? };
        let add = r.byte()? != 0;
        let partitions = read_partitions(&mut r)?;
        r.finish()?;
        Ok(VerifyRequest { state_partition, id, producer, add, partitions })
    }
}

/// For each partition an error code, or 0 and the number of the transaction.
pub(super) fn encode_verify_response(results: &[Result<u64, ErrorCode>]) -> Bytes {
    let mut out = BytesMut::with_capacity(2 + results.len() * 4);
    varint::put(&mut out, results.len() as u64);
    for result in results {
        match result {
            Ok(txn_no) => {
                varint::put_signed(&mut out, 0);
                varint::put(&mut out, *txn_no);
            }
            Err(error) => varint::put_signed(&mut out, error.code().into()),
        }
    }
    out.freeze()
}

pub fn decode_verify_response(bytes: &[u8]) -> Result<Vec<Result<u64, ErrorCode>>, MalformedBytes> {
    let mut r = VarintReader::new(bytes);
    let result = |r: &mut VarintReader| match r.signed_int::<i16>()? {
        0 => Ok(Ok(r.u64()?)),
        code => PARTITION_ERRORS.into_iter().find(|error| error.code() == code).map(Err).ok_or(MalformedBytes),
    };
    let results = (0..r.count(1)?).map(|_| result(&mut r)).collect::<Result<_, _>>()?;
    r.finish()?;
    Ok(results)
}

/// The errors that a coordinator returns for partitions.
pub(super) const PARTITION_ERRORS: [ErrorCode; 7] = [
    ErrorCode::InvalidProducerIdMapping,
    ErrorCode::ProducerFenced,
    ErrorCode::ConcurrentTransactions,
    ErrorCode::TransactionAbortable,
    ErrorCode::CoordinatorNotAvailable,
    ErrorCode::NotCoordinator,
    ErrorCode::UnknownServerError,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verify_requests_and_responses_decode_to_the_encoded_values() {
        let partition = |topic: u8, index| Partition { topic: TopicId::from_bytes([topic; 16]), index };
        let request = VerifyRequest {
            state_partition: partition(1, 49),
            id: "id ä".into(),
            producer: Producer { id: 1 << 40, epoch: 3 },
            add: true,
            partitions: vec![
                (partition(2, 0), ShardId(1)),
                (partition(2, 7), ShardId(300)),
                (partition(3, 1), ShardId(2)),
            ],
        };
        let bytes = request.encode();
        for cut in 0..bytes.len() {
            assert!(VerifyRequest::decode(&bytes[..cut]).is_err(), "cut at {cut}");
        }
        assert_eq!(VerifyRequest::decode(&bytes), Ok(request));
        let results: Vec<_> = [Ok(1), Ok(1 << 40)].into_iter().chain(PARTITION_ERRORS.map(Err)).collect();
        assert_eq!(decode_verify_response(&encode_verify_response(&results)), Ok(results));
        assert!(decode_verify_response(&[1, 2]).is_err(), "not an error of a coordinator");
        assert!(decode_verify_response(&[]).is_err());
    }
}
