//! Deletes the records below an offset, through the leader of the shard (Kafka: DeleteRecords).

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::{LeaderCandidates, LocalShard, LocalShards};
use milepost_shard::{ShardEntry, Slot};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{Offset, Partition, ShardId, TopicId};

use crate::commit::Sequencers;
use crate::commit::wire::with_shard;

/// A request with this offset deletes up to the high watermark (Kafka: `DeleteRecordsRequest.HIGH_WATERMARK`).
const HIGH_WATERMARK: Offset = Offset(-1);

/// The result for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeleteRecordsResult {
    /// The new log start offset.
    LogStart(Offset),
    /// The offset is negative or past the high watermark.
    OutOfRange,
    /// The partition is not in the shard: it has been deleted.
    UnknownPartition,
}

/// Requests new log start offsets for these partitions from the leader of the shard. Returns one result for each
/// partition.
///
/// # Errors
/// The leader was not reached in time. Retrying is safe.
pub async fn delete_records(
    cluster: &Cluster,
    shards: &Arc<LocalShards>,
    shard: ShardId,
    offsets: &[(Partition, Offset)],
    timeout: Duration,
) -> Result<Vec<DeleteRecordsResult>, LeaderError> {
    let body = with_shard(shard, &encode_delete_request(offsets));
    let leader = LeaderCandidates::new(cluster.clone(), shards.clone(), shard);
    let response = leader.call(rpc::DELETE_RECORDS, body, timeout).await?;
    let results = decode_delete_response(&response).map_err(|_| LeaderError::OutcomeUnknown)?;
    if results.len() == offsets.len() { Ok(results) } else { Err(LeaderError::OutcomeUnknown) }
}

impl Sequencers {
    /// Handles the request on the leader, with one log entry for all partitions. The returned offsets are read from the
    /// applied state after it.
    pub async fn delete_records(&self, shard: &LocalShard, body: Bytes) -> RpcResponse {
        let Ok(offsets) = decode_delete_request(&body) else {
            return RpcResponse::Rejected("malformed DeleteRecords request".into());
        };
        let leadership = *shard.group.leadership().borrow();
        if !leadership.is_ready {
            return RpcResponse::NotLeader { leader: leadership.leader };
        }
        let checked: Vec<Result<(Slot, Offset), DeleteRecordsResult>> = shard.replica().read(|state| {
            let check = |(partition, offset): &(Partition, Offset)| {
                let partition = state.partition(partition).ok_or(DeleteRecordsResult::UnknownPartition)?;
                let log_start = if *offset == HIGH_WATERMARK { partition.high_watermark } else { *offset };
                if (Offset(0)..=partition.high_watermark).contains(&log_start) {
                    Ok((partition.slot, log_start))
                } else {
                    Err(DeleteRecordsResult::OutOfRange)
                }
            };
            offsets.iter().map(check).collect()
        });
        let log_start_offsets: Vec<(Slot, Offset)> = checked.iter().flatten().copied().collect();
        if !log_start_offsets.is_empty() {
            match self.propose(shard.id, ShardEntry::AdvanceLogStart { log_start_offsets }.encode()).await {
                Ok(RpcResponse::Done(_)) => {}
                Ok(other) => return other,
                Err(_) => return RpcResponse::OutcomeUnknown,
            }
        }
        let results: Vec<DeleteRecordsResult> = shard.replica().read(|state| {
            let result = |checked: &Result<(Slot, Offset), DeleteRecordsResult>| match checked {
                Ok((slot, _)) => match state.partition_in_slot(*slot) {
                    Some(partition) => DeleteRecordsResult::LogStart(partition.log_start_offset),
                    None => DeleteRecordsResult::UnknownPartition,
                },
                Err(rejected) => *rejected,
            };
            checked.iter().map(result).collect()
        });
        RpcResponse::Done(encode_delete_response(&results))
    }
}

fn encode_delete_request(offsets: &[(Partition, Offset)]) -> Bytes {
    let mut out = BytesMut::new();
    varint::put(&mut out, offsets.len() as u64);
    for (partition, offset) in offsets {
        out.put_slice(partition.topic.as_bytes());
        varint::put(&mut out, partition.index as u64);
        varint::put_signed(&mut out, offset.0);
    }
    out.freeze()
}

pub fn decode_delete_request(bytes: &[u8]) -> Result<Vec<(Partition, Offset)>, MalformedBytes> {
    let mut r = VarintReader::new(bytes);
    let read_offset = |r: &mut VarintReader| {
        let partition = Partition { topic: TopicId::from_bytes(r.array()?), index: r.int()? };
        Ok((partition, Offset(r.signed()?)))
    };
    let offsets = (0..r.count(18)?).map(|_| read_offset(&mut r)).collect::<Result<_, MalformedBytes>>()?;
    r.finish()?;
    Ok(offsets)
}

fn encode_delete_response(results: &[DeleteRecordsResult]) -> Bytes {
    let mut out = BytesMut::new();
    varint::put(&mut out, results.len() as u64);
    for result in results {
        let offset = match result {
            DeleteRecordsResult::LogStart(offset) => *offset,
            DeleteRecordsResult::OutOfRange => Offset(-1),
            DeleteRecordsResult::UnknownPartition => Offset(-2),
        };
        varint::put_signed(&mut out, offset.0);
    }
    out.freeze()
}

pub fn decode_delete_response(bytes: &[u8]) -> Result<Vec<DeleteRecordsResult>, MalformedBytes> {
    let mut r = VarintReader::new(bytes);
    let to_result = |number| match number {
        0.. => Ok(DeleteRecordsResult::LogStart(Offset(number))),
        -1 => Ok(DeleteRecordsResult::OutOfRange),
        -2 => Ok(DeleteRecordsResult::UnknownPartition),
        _ => Err(MalformedBytes),
    };
    let results = (0..r.count(1)?).map(|_| to_result(r.signed()?)).collect::<Result<_, _>>()?;
    r.finish()?;
    Ok(results)
}

#[cfg(test)]
mod tests {
    use milepost_test_support::golden;

    use super::*;

    #[test]
    fn requests_and_responses_decode_to_the_encoded_values() {
        let partition = |index| Partition { topic: TopicId::from_bytes([7; 16]), index };
        let offsets = vec![(partition(0), Offset(-1)), (partition(300), Offset(1 << 40)), (partition(2), Offset::MIN)];
        assert_eq!(decode_delete_request(&encode_delete_request(&offsets)), Ok(offsets));
        let results = vec![
            DeleteRecordsResult::LogStart(Offset(1 << 40)),
            DeleteRecordsResult::OutOfRange,
            DeleteRecordsResult::UnknownPartition,
            DeleteRecordsResult::LogStart(Offset(0)),
        ];
        assert_eq!(decode_delete_response(&encode_delete_response(&results)), Ok(results));
        assert_eq!(decode_delete_response(&[1, 5]), Err(MalformedBytes));
    }

    #[test]
    fn requests_and_responses_keep_their_bytes() {
        let partition = |index| Partition { topic: TopicId::from_bytes([7; 16]), index };
        let offsets = vec![(partition(0), HIGH_WATERMARK), (partition(300), Offset(1 << 40))];
        golden::check("commit/trim_request", &encode_delete_request(&offsets));
        assert_eq!(decode_delete_request(&golden::read("commit/trim_request")), Ok(offsets));
        let results = vec![
            DeleteRecordsResult::LogStart(Offset(1 << 40)),
            DeleteRecordsResult::OutOfRange,
            DeleteRecordsResult::UnknownPartition,
        ];
        golden::check("commit/trim_response", &encode_delete_response(&results));
        assert_eq!(decode_delete_response(&golden::read("commit/trim_response")), Ok(results));
    }
}
