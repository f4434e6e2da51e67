//! Requests to the leaders of share partitions, on this broker or another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use milepost_base::rpc;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::{LeaderCandidates, LocalShards};
use milepost_records::commit::with_shard;
use milepost_types::{Offset, Partition, ShardId};
use milepost_wire::protocol::ErrorCode;
use tokio::time::{Instant, timeout, timeout_at};

use crate::share_partition::SharePartitionManager;
use crate::share_partition::sessions::{ClosedShareSession, MemberKey};
use crate::share_partition::wire::{
    AckBatch, AcquiredPartition, ShareLeaderRequest, ShareLeaderResponse, ShareOperation, SharePartitionOffset, pack,
    unpack,
};

/// A leader election takes about a second. After this timeout, and the time for a sync, the client gets a retriable error.
/// Short, because a fetch waits for one shard after another.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that one request waits for records. Then it is repeated, so that a failed leader is detected.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The limits for the records that one fetch acquires.
#[derive(Debug, Clone, Copy)]
pub struct AcquireLimits {
    pub records: u32,
    pub bytes: u64,
    /// The limits may be exceeded up to the end of a batch.
    pub whole_batches: bool,
}

/// Sends an operation to the leader of the shard's share partitions.
///
/// # Errors
/// NOT_LEADER_OR_FOLLOWER if no leader responds within the timeout. Retriable.
pub async fn send_to_leader(
    cluster: &Cluster,
    shards: &Arc<LocalShards>,
    shard: ShardId,
    group_id: &str,
    operation: ShareOperation,
) -> Result<ShareLeaderResponse, ErrorCode> {
    let body = with_shard(shard, &pack(&ShareLeaderRequest { group_id: group_id.to_owned(), operation }));
    let leader = LeaderCandidates::new(cluster.clone(), shards.clone(), shard);
    let response =
        leader.call(rpc::SHARE_GROUP, body, TIMEOUT + cluster.node().sync_allowance()).await.map_err(|e| {
            tracing::debug!(shard = shard.0, %group_id, error = %e, "request to share partition leader failed");
            ErrorCode::NotLeaderOrFollower
        })?;
    unpack(&response).map_err(|e| {
        tracing::warn!(shard = shard.0, %group_id, error = %e, "invalid response from share partition leader");
        ErrorCode::UnknownServerError
    })
}

impl SharePartitionManager {
    /// See [`send_to_leader`].
    async fn send(
        &self,
        shard: ShardId,
        group_id: &str,
        operation: ShareOperation,
    ) -> Result<ShareLeaderResponse, ErrorCode> {
        send_to_leader(&self.cluster, &self.shards, shard, group_id, operation).await
    }

    /// Acquires records. Returns when there are some, when a partition has an error, or at the deadline.
    ///
    /// Requests go to one shard after another, in the order of their first partitions, so that a member never acquires
    /// more than the limits. If no shard has records, this waits for all of them together.
    pub async fn acquire(
        &self,
        key: &MemberKey,
        partitions: &[(Partition, ShardId)],
        limits: AcquireLimits,
        deadline: Instant,
    ) -> Vec<AcquiredPartition> {
        if limits.records == 0 || limits.bytes == 0 {
            return Vec::new();
        }
        let by_shard = group_by_shard(partitions);
        let is_single_shard = by_shard.len() == 1;
        loop {
            let wait = WAIT_MAX.min(deadline.saturating_duration_since(Instant::now()));
            let wait_ms = if is_single_shard { wait.as_millis() as u64 } else { 0 };
            let mut remaining = limits;
            let mut all = Vec::with_capacity(partitions.len());
            for (shard, partitions) in &by_shard {
                if remaining.records == 0 || remaining.bytes == 0 {
                    break;
                }
                let operation = ShareOperation::Acquire {
                    member_id: key.member_id.clone(),
                    records_max: remaining.records,
                    bytes_max: remaining.bytes,
                    wait_ms,
                    whole_batches: limits.whole_batches,
                    partitions: partitions.clone(),
                };
                let acquired = match self.send(*shard, &key.group_id, operation).await {
                    Ok(ShareLeaderResponse::Acquired(acquired)) => acquired,
                    Ok(_) => with_error(partitions, ErrorCode::UnknownServerError),
                    Err(error) => with_error(partitions, error),
                };
                let records: u64 = acquired.iter().map(AcquiredPartition::record_count).sum();
                let bytes: u64 =
                    acquired.iter().flat_map(|acquired| &acquired.pointers).map(|pointer| pointer.len).sum();
                remaining.records = remaining.records.saturating_sub(records.min(u32::MAX.into()) as u32);
                remaining.bytes = remaining.bytes.saturating_sub(bytes);
                all.extend(acquired);
            }
            let is_done = all.iter().any(|acquired| acquired.error_code != 0 || !acquired.ranges.is_empty());
            if is_done || Instant::now() >= deadline {
                return all;
            }
            if !is_single_shard {
                self.await_records(&key.group_id, &by_shard, wait.as_millis() as u64, deadline).await;
            }
        }
    }

    /// Returns when one of the shards has records to acquire, or an error.
    async fn await_records(
        &self,
        group_id: &str,
        by_shard: &[(ShardId, Vec<Partition>)],
        wait_ms: u64,
        deadline: Instant,
    ) {
        let requests = by_shard.iter().map(async |(shard, partitions)| {
            let operation = ShareOperation::AwaitRecords { wait_ms, partitions: partitions.clone() };
            !matches!(self.send(*shard, group_id, operation).await, Ok(ShareLeaderResponse::Ready(false)))
        });
        let mut requests: FuturesUnordered<_> = requests.collect();
        while let Ok(Some(false)) = timeout_at(deadline, requests.next()).await {}
    }

    /// Returns one error code for each partition, ordered by shard.
    pub async fn acknowledge(
        &self,
        key: &MemberKey,
        acks: Vec<(Partition, ShardId, Vec<AckBatch>)>,
    ) -> Vec<(Partition, ErrorCode)> {
        let mut by_shard: BTreeMap<ShardId, Vec<(Partition, Vec<AckBatch>)>> = BTreeMap::new();
        for (partition, shard, acks) in acks {
            by_shard.entry(shard).or_default().push((partition, acks));
        }
        let requests = by_shard.into_iter().map(async |(shard, acks)| {
            let partitions: Vec<Partition> = acks.iter().map(|(partition, _)| *partition).collect();
            let operation = ShareOperation::Acknowledge { member_id: key.member_id.clone(), partitions: acks };
            self.send_for_error_codes(shard, &key.group_id, operation, partitions).await
        });
        join_all(requests).await.concat()
    }

    /// Whether acknowledgements in this partition wait for the log archive.
    fn is_strict(&self, partition: &Partition) -> bool {
        self.cluster.view().topic(partition.topic).is_some_and(|topic| topic.is_strict())
    }

    /// Replaces the successes in strict topics by REQUEST_TIMED_OUT, unless their shards are archived in time.
    pub async fn wait_for_archive(&self, results: &mut [(Partition, ErrorCode)]) {
        let strict =
            results.iter_mut().filter(|(partition, error)| *error == ErrorCode::None && self.is_strict(partition));
        let (shards, errors): (Vec<ShardId>, Vec<&mut ErrorCode>) =
            strict.filter_map(|(partition, error)| Some((self.shard_of(partition).ok()?, error))).unzip();
        let within = TIMEOUT + self.cluster.node().sync_allowance();
        if !shards.is_empty() && timeout(within, self.cluster.wait_for_archive(&shards)).await.is_err() {
            for error in errors {
                *error = ErrorCode::RequestTimedOut;
            }
        }
    }

    /// Releases all records that the member has acquired in this session. If a leader does not respond, the records
    /// become available when their acquisition locks expire.
    pub async fn release(&self, session: ClosedShareSession) {
        let ClosedShareSession { key, partitions } = session;
        let view = self.cluster.view();
        let find_shard = |partition: &Partition| {
            let topic = view.topic(partition.topic)?;
            Some((*partition, *topic.placement.get(usize::try_from(partition.index).ok()?)?))
        };
        let placed: Vec<(Partition, ShardId)> = partitions.iter().filter_map(find_shard).collect();
        let requests = group_by_shard(&placed).into_iter().map(|(shard, partitions)| {
            let operation =
                ShareOperation::Release { member_id: key.member_id.clone(), partitions: partitions.clone() };
            self.send_for_error_codes(shard, &key.group_id, operation, partitions)
        });
        for (partition, error) in join_all(requests).await.concat() {
            if error != ErrorCode::None {
                tracing::debug!(
                    ?partition,
                    ?key,
                    ?error,
                    "release failed: records stay acquired until the lock timeout"
                );
            }
        }
    }

    /// Sends an operation and returns an error code for each of `partitions`.
    pub(crate) async fn send_for_error_codes(
        &self,
        shard: ShardId,
        group_id: &str,
        operation: ShareOperation,
        partitions: Vec<Partition>,
    ) -> Vec<(Partition, ErrorCode)> {
        let errors = match self.send(shard, group_id, operation).await {
            Ok(ShareLeaderResponse::ErrorCodes(codes)) if codes.len() == partitions.len() => {
                codes.into_iter().map(error_from_code).collect()
            }
            Ok(_) => vec![ErrorCode::UnknownServerError; partitions.len()],
            Err(error) => vec![error; partitions.len()],
        };
        partitions.into_iter().zip(errors).collect()
    }

    /// The group's offsets in these partitions, or in all partitions of the shard.
    ///
    /// # Errors
    /// See [`send_to_leader`].
    pub async fn describe(
        &self,
        shard: ShardId,
        group_id: &str,
        partitions: Option<Vec<Partition>>,
    ) -> Result<Vec<SharePartitionOffset>, ErrorCode> {
        match self.send(shard, group_id, ShareOperation::Describe { partitions }).await? {
            ShareLeaderResponse::Offsets(offsets) => Ok(offsets),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Restarts delivery of these partitions at the given offsets.
    pub async fn reset_offsets(
        &self,
        shard: ShardId,
        group_id: &str,
        start_offsets: Vec<(Partition, Offset)>,
    ) -> Vec<(Partition, ErrorCode)> {
        let partitions = start_offsets.iter().map(|(partition, _)| *partition).collect();
        self.send_for_error_codes(shard, group_id, ShareOperation::ResetOffsets { start_offsets }, partitions).await
    }
}

fn with_error(partitions: &[Partition], error: ErrorCode) -> Vec<AcquiredPartition> {
    let failed =
        |partition: &Partition| AcquiredPartition { error_code: error.code(), ..AcquiredPartition::empty(*partition) };
    partitions.iter().map(failed).collect()
}

/// Shards are ordered by their first partition.
fn group_by_shard(partitions: &[(Partition, ShardId)]) -> Vec<(ShardId, Vec<Partition>)> {
    let mut by_shard: Vec<(ShardId, Vec<Partition>)> = Vec::new();
    for (partition, shard) in partitions {
        match by_shard.iter_mut().find(|(known, _)| known == shard) {
            Some((_, partitions)) => partitions.push(*partition),
            None => by_shard.push((*shard, vec![*partition])),
        }
    }
    by_shard
}

/// Decodes an error code of a share partition leader.
pub fn error_from_code(code: i16) -> ErrorCode {
    const LEADER_ERRORS: [ErrorCode; 9] = [
        ErrorCode::None,
        ErrorCode::UnknownTopicOrPartition,
        ErrorCode::NotLeaderOrFollower,
        ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::CoordinatorNotAvailable,
        ErrorCode::InvalidRequest,
        ErrorCode::InvalidGroupId,
        ErrorCode::InvalidRecordState,
        ErrorCode::UnknownServerError,
    ];
    // No client knows this code. Kafka replaces it too (`SharePartition.fetchPersisterError`).
    if code == ErrorCode::FencedStateEpoch.code() {
        return ErrorCode::NotLeaderOrFollower;
    }
    LEADER_ERRORS.into_iter().find(|error| error.code() == code).unwrap_or(ErrorCode::UnknownServerError)
}
